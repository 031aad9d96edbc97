//! The primary's control loop for `quorate follow`. It commits requested changes of the writer to
//! the Raft log, keeps mysqld configured for the current writer, and publishes the replication
//! status.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::apply::FOLLOW_LEVEL;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{Command, Epoch, FollowingView, GtidSet, Settings, Writer};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::sleep;
use tonic::Status;

use super::orders::{Order, Seen};
use super::setter::{Setter, SettleError};
use super::source::{self, Heard};
use crate::context::Context;
use crate::findings::set_if_changed;
use crate::leadership::{Leadership, STEP_MAX, all_know};
use crate::rpc::unavailable;
use crate::server::Server;
use crate::server::state::ServerState;

const LOOK: Duration = Duration::from_millis(200);
/// Poll interval in a cluster that has never followed a source. It can be long, because the writer
/// changes only by an admin request, which wakes the loop.
const REST: Duration = Duration::from_secs(5);

/// Controls replication from an external source while this node is the primary. A new instance is
/// created for each epoch.
pub(super) struct Keeper<'a, N, H: Host> {
    context: &'a Context,
    server: &'a Server<N, H>,
    epoch: Epoch,
    seen: &'a watch::Sender<Option<Seen>>,
    setter: Setter<'a, N, H>,
    /// The most recent problem, remembered so that it is not logged on every poll.
    said: String,
}

impl<N: Net, H: Host> Keeper<'_, N, H> {
    pub(super) async fn run(
        context: Arc<Context>,
        server: Arc<Server<N, H>>,
        state: Arc<Mutex<ServerState<N, H>>>,
        (mut orders, seen): (mpsc::Receiver<Order>, watch::Sender<Option<Seen>>),
    ) {
        let mut control = context.latest.control.subscribe();
        loop {
            let phase = control.borrow_and_update().phase.clone();
            let Some(epoch) = primary_in(&phase) else {
                tokio::select! {
                    biased;
                    changed = control.changed() => if changed.is_err() { return },
                    // This node is not the primary, so drop the request. The client will retry.
                    Some(_) = orders.recv() => {}
                }
                continue;
            };
            let mut keeper = Keeper {
                context: &context,
                server: &server,
                epoch,
                seen: &seen,
                setter: Setter::new(&context, &server, &state, epoch),
                said: String::new(),
            };
            let ended = async {
                let is_over = |phase: &Phase| primary_in(phase) != Some(epoch);
                let _ = control.wait_for(|now| is_over(&now.phase)).await;
            };
            tokio::select! {
                biased;
                () = ended => {}
                () = keeper.serve(&mut orders) => {}
            }
            keeper.publish(None);
        }
    }

    async fn serve(&mut self, orders: &mut mpsc::Receiver<Order>) {
        let mut obeyed = None;
        loop {
            let settings = self.context.applied_state().settings.clone();
            let heard = watch::Sender::new(Heard::new());
            let (context, net) = (self.context, &self.server.net);
            let ask = async {
                match settings.writer.source() {
                    Some(login) => source::ask(context, net, login.clone(), &heard).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                next = self.keep(&settings, &heard, obeyed.take(), orders) => obeyed = next,
                () = ask => {}
            }
        }
    }

    /// Keeps mysqld configured for `settings` and handles requests, until the settings change. A
    /// request gets its response only once mysqld is configured for the new writer, so a committed
    /// request is returned, to be passed to the next call as `obeyed`.
    async fn keep(
        &mut self,
        settings: &Settings,
        heard: &watch::Sender<Heard>,
        mut obeyed: Option<Order>,
        orders: &mut mpsc::Receiver<Order>,
    ) -> Option<Order> {
        while self.context.applied_state().settings == *settings {
            let address = heard.borrow().address.clone();
            let settled = self.setter.settle(settings, address).await;
            let settled = settled.map_err(|error| error.status());
            let failed = settled.as_ref().err().map(Status::message);
            self.tell(settings, &heard.borrow(), failed);
            if let Some(order) = obeyed.take() {
                let _ = order.answer.send(settled);
            }
            self.halt_if_refused(settings).await;
            let rests = settings.writer_changes == 0;
            let order = tokio::select! {
                biased;
                Some(order) = orders.recv() => order,
                () = sleep(if rests { REST } else { LOOK }) => continue,
            };
            self.setter
                .disabled_events
                .clone_from(&order.disabled_events);
            match self
                .name_writer(order.writer.clone(), order.after, &order.needed)
                .await
            {
                Ok(()) => obeyed = Some(order),
                Err(refusal) => drop(order.answer.send(Err(refusal))),
            }
        }
        obeyed
    }

    /// Records in the Raft log that replication is halted, if the source refused the channel and
    /// all received transactions are applied. Otherwise the next primary would connect to the
    /// source again.
    async fn halt_if_refused(&self, settings: &Settings) {
        let channel = &self.setter.channel;
        if settings.writer.source().is_none() || !channel.is_refused || !self.setter.is_drained() {
            return;
        }
        let halted = Writer::Halted(channel.receive_error.clone());
        if self
            .name_writer(halted, settings.writer_changes, &GtidSet::new())
            .await
            .is_ok()
        {
            tracing::error!(
                error = %channel.receive_error,
                "stopped following the source: it refused to continue replication"
            );
        }
    }

    /// Commits `writer` as the new writer to the Raft log. Fails unless the cluster has accepted
    /// all of `needed` and the writer has changed exactly `after` times before. Repeating a
    /// committed change has no effect.
    async fn name_writer(
        &self,
        writer: Writer,
        after: u64,
        needed: &GtidSet,
    ) -> Result<(), Status> {
        let leadership = Leadership::obtain(&self.context.consensus, STEP_MAX).await;
        let leadership = leadership.map_err(unavailable)?;
        if leadership.id() != self.epoch.0.leader {
            return Err(unavailable(SettleError::NotPrimary));
        }
        let state = self.context.applied_state();
        let next = Settings {
            apply_level: state.settings.apply_level.max(FOLLOW_LEVEL),
            writer,
            writer_changes: after.saturating_add(1),
        };
        if state.settings == next {
            return Ok(());
        }
        let lacks = needed.difference(&state.accepted);
        let change = self.context.latest.table_change.borrow().clone();
        let refusal = if state.settings.writer_changes != after {
            Err("a concurrent request changed who writes to the cluster: check the status and retry".to_owned())
        } else if !lacks.is_empty() {
            Err(format!("the cluster is missing transactions {lacks}"))
        } else if let Some(change) = change.filter(|change| change.ended.is_none()) {
            Err(format!(
                "an online schema change of {} is running: wait for it to finish, or cancel it \
                 with `quorate alter --stop`",
                change.table
            ))
        } else {
            all_know(&state.members, FOLLOW_LEVEL)
        };
        refusal.map_err(Status::failed_precondition)?;
        let committed = leadership.commit(Command::Settings(next), STEP_MAX).await;
        committed.map_err(unavailable)
    }

    /// Publishes the replication status for the status page and for requests, and logs new
    /// problems.
    fn tell(&mut self, settings: &Settings, heard: &Heard, failed: Option<&str>) {
        if settings.writer == Writer::Clients {
            if let Some(why) = failed.filter(|why| self.said != *why) {
                tracing::warn!(error = %why, "failed to enable writes on the primary, will retry");
                why.clone_into(&mut self.said);
            }
            return self.publish(None);
        }
        let accepted = self.context.accepted();
        let mut view = FollowingView::default();
        if let Some(login) = settings.writer.source() {
            let lacks = heard.executed().map(|had| had.difference(&accepted));
            let address = heard.address.as_ref().map(ToString::to_string);
            view.source = address.unwrap_or_else(|| login.addresses.join(", "));
            view.lag_transactions = lacks.map_or(0, |lacks| lacks.count());
            view.lag_ms = heard.lag(&accepted).as_millis() as u64;
            view.silent_ms = heard.silent().as_millis() as u64;
        }
        let is_full = *self.server.writes_stopped.borrow() == Some(self.epoch);
        let troubles = [
            failed.map(str::to_owned),
            match &settings.writer {
                Writer::Halted(why) => Some(format!("the source refused to continue replication: {why}")),
                _ => None,
            },
            is_full.then(|| "the Raft log is nearly full (see retention.budget_bytes)".to_owned()),
            Some(heard.trouble.clone()),
            Some(self.setter.channel.trouble()),
        ];
        let mut troubles = troubles.into_iter().flatten();
        view.trouble = troubles.find(|one| !one.is_empty()).unwrap_or_default();
        if self.said.is_empty() && !view.trouble.is_empty() {
            tracing::warn!(reason = %view.trouble, "replication from the source is interrupted");
        }
        self.said.clone_from(&view.trouble);
        self.publish(Some(Seen {
            writer_changes: settings.writer_changes,
            view,
            channel: self.setter.channel.clone(),
            at_source: heard.executed().cloned(),
        }));
    }

    fn publish(&self, seen: Option<Seen>) {
        let view = seen.as_ref().map(|seen| seen.view.clone());
        set_if_changed(&self.context.latest.following, view);
        self.seen.send_replace(seen);
    }
}

fn primary_in(phase: &Phase) -> Option<Epoch> {
    match phase {
        Phase::Primary { epoch } => Some(*epoch),
        _ => None,
    }
}
