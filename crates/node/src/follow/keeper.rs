//! Keeps the primary's server as the log's writer needs it, and changes the writer by order.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::apply::FOLLOW_LEVEL;
use quorate_mysqld::{
    ChannelStatus, ControlError, Host, Session, SourceAddress, SourceChannel, TlsFiles,
};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_role::Phase;
use quorate_types::{Command, Epoch, FollowingView, Settings, SourceLogin, Writer, chain};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::orders::{Order, Seen};
use super::source::{self, Heard};
use crate::context::Context;
use crate::findings::set_if_changed;
use crate::leadership::{Leadership, STEP_MAX, all_know};
use crate::server::Server;
use crate::server::logins::ServerError;
use crate::server::state::ServerState;

const LOOK: Duration = Duration::from_millis(200);
/// Between two starts of a channel that an error ended. Each writes to the server's log.
const AGAIN: Duration = Duration::from_secs(5);
/// A channel stops when its open transactions have ended.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// Clients that want to write wait behind `super_read_only=ON` for so long.
const LOCK_WAIT_S: u32 = 2;

#[derive(Debug, thiserror::Error)]
enum SettleError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("write the certificates for the source")]
    Files(#[from] std::io::Error),
    #[error("this node does not serve as the primary now")]
    NotPrimary,
}

impl SettleError {
    /// Only one that is `UNAVAILABLE` is worth asking again at once.
    fn status(&self) -> Status {
        match self {
            Self::Server(ServerError::Control(ControlError::InFlight)) => {
                Status::aborted("a long statement or LOCK TABLES keeps writes from being stopped")
            }
            _ => Status::unavailable(chain(self)),
        }
    }
}

impl From<ControlError> for SettleError {
    fn from(error: ControlError) -> Self {
        Self::Server(error.into())
    }
}

/// It lives while its node serves in one epoch.
pub(super) struct Keeper<'a, N, H: Host> {
    context: &'a Context,
    server: &'a Server<N, H>,
    /// Locked while a job runs.
    state: &'a Mutex<ServerState<N, H>>,
    epoch: Epoch,
    seen: &'a watch::Sender<Option<Seen>>,
    session: Option<Session>,
    /// The channel is set up for this change of the writer and this address.
    set_up: Option<(u64, SourceAddress)>,
    started: Instant,
    channel: ChannelStatus,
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
                    // Whoever gave it asks again.
                    Some(_) = orders.recv() => {}
                }
                continue;
            };
            let mut keeper = Keeper {
                context: &context,
                server: &server,
                state: &state,
                epoch,
                seen: &seen,
                session: None,
                set_up: None,
                started: Instant::now(),
                channel: ChannelStatus::default(),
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

    /// Until the writer changes. An order is answered when the server is set by it, so it goes to the next call.
    async fn keep(
        &mut self,
        settings: &Settings,
        heard: &watch::Sender<Heard>,
        mut obeyed: Option<Order>,
        orders: &mut mpsc::Receiver<Order>,
    ) -> Option<Order> {
        while self.context.applied_state().settings == *settings {
            let address = heard.borrow().address.clone();
            let settled = self.settle(settings, address).await;
            let settled = settled.map_err(|error| error.status());
            let failed = settled.as_ref().err().map(Status::message);
            self.tell(settings, &heard.borrow(), failed);
            if let Some(order) = obeyed.take() {
                let _ = order.answer.send(settled);
            }
            // A cluster that never followed has nothing to look at, until it is told to.
            let rests = settings.writer_changes == 0;
            let order = tokio::select! {
                biased;
                Some(order) = orders.recv() => order,
                () = sleep(if rests { AGAIN } else { LOOK }) => continue,
            };
            match self.obey(&order).await {
                Ok(()) => obeyed = Some(order),
                Err(refusal) => drop(order.answer.send(Err(refusal))),
            }
        }
        obeyed
    }

    /// Has the log name the writer.
    async fn obey(&self, order: &Order) -> Result<(), Status> {
        let unknown = |error: &dyn std::error::Error| Status::unavailable(error.to_string());
        let leadership = Leadership::obtain(&self.context.consensus, STEP_MAX).await;
        let leadership = leadership.map_err(|error| unknown(&error))?;
        if leadership.id() != self.epoch.0.leader {
            return Err(unknown(&SettleError::NotPrimary));
        }
        let state = self.context.applied_state();
        let next = Settings {
            apply_level: state.settings.apply_level.max(FOLLOW_LEVEL),
            writer: order.writer.clone(),
            writer_changes: order.after.saturating_add(1),
        };
        if state.settings == next {
            return Ok(());
        }
        let lacks = order.needed.difference(&state.accepted);
        let change = self.context.latest.table_change.borrow().clone();
        let refusal = if state.settings.writer_changes != order.after {
            Err("somebody else changed who writes: look again".to_owned())
        } else if !lacks.is_empty() {
            Err(format!("the cluster lacks {lacks}"))
        } else if let Some(change) = change.filter(|change| change.ended.is_none()) {
            Err(format!(
                "{} is being changed: wait for that, or end it with `quorate alter --stop`",
                change.table
            ))
        } else {
            all_know(&state.members, FOLLOW_LEVEL)
        };
        refusal.map_err(Status::failed_precondition)?;
        let committed = leadership.commit(Command::Settings(next), STEP_MAX).await;
        committed.map_err(|error| unknown(&error))
    }

    /// Sets the server by the writer, between two jobs.
    async fn settle(
        &mut self,
        settings: &Settings,
        address: Option<SourceAddress>,
    ) -> Result<(), SettleError> {
        if settings.writer == Writer::Clients && !self.server.is_closed_in(self.epoch) {
            return Ok(());
        }
        let state = self.state;
        let settle = async {
            let _between_jobs = state.lock().await;
            let mut session = match self.session.take() {
                Some(session) => session,
                None => self.server.session().await?,
            };
            // A demotion stops the channel, and none may start behind it.
            if *self.context.roles.serving().borrow() != Some(self.epoch) {
                return Err(SettleError::NotPrimary);
            }
            match &settings.writer {
                Writer::Clients => self.open(&mut session).await?,
                Writer::Nobody | Writer::Source(_) => self.close(&mut session).await?,
            }
            if let Some(login) = settings.writer.source() {
                let address = address.map(|address| (settings.writer_changes, address));
                self.follow(&mut session, login, address).await?;
            } else if settings.writer == Writer::Nobody && self.set_up.is_some() {
                self.forget(&mut session).await?;
            }
            self.session = Some(session);
            Ok(())
        };
        let late = ServerError::Late("setting the server", SETTLE_MAX);
        let settled = timeout(SETTLE_MAX, settle).await;
        settled.unwrap_or(Err(late.into()))
    }

    async fn close(&self, session: &mut Session) -> Result<(), SettleError> {
        set_if_changed(&self.server.closed, Some(self.epoch));
        if session.variable("super_read_only").await?.as_deref() != Some("1") {
            session.set_read_only(LOCK_WAIT_S).await?;
        }
        Ok(())
    }

    async fn open(&mut self, session: &mut Session) -> Result<(), SettleError> {
        self.forget(session).await?;
        if *self.server.writes_stopped.borrow() != Some(self.epoch) {
            // As at a promotion: whatever is written waits for its ACK.
            session.verify_semi_sync_source().await?;
            session.set_writable().await?;
            if self.context.config.mysqld.enable_events
                && let Err(error) = session.enable_replica_events().await
            {
                tracing::warn!(error = chain(&error), "scheduled events stay disabled");
            }
        }
        self.server.closed.send_replace(None);
        tracing::info!("clients write: the cluster follows no source");
        Ok(())
    }

    async fn forget(&mut self, session: &mut Session) -> Result<(), SettleError> {
        session.forget_followed().await?;
        (self.set_up, self.channel) = (None, ChannelStatus::default());
        write_files(&self.context.config.dir, &SourceLogin::default())?;
        Ok(())
    }

    /// A source that does not answer changes nothing: the server may hold transactions of it that nobody else has.
    async fn follow(
        &mut self,
        session: &mut Session,
        login: &SourceLogin,
        wanted: Option<(u64, SourceAddress)>,
    ) -> Result<(), SettleError> {
        let found = session.channel_status().await?;
        self.channel = found.clone().unwrap_or_default();
        if *self.server.writes_stopped.borrow() == Some(self.epoch) {
            return Ok(());
        }
        let is_new = found.is_none() || self.set_up != wanted;
        let has_ended = self.channel.receiver_ended || !self.channel.applying;
        match wanted {
            Some((_, ref address)) if is_new => {
                session.verify_semi_sync_source().await?;
                let files = &write_files(&self.context.config.dir, login)?;
                let source = SourceChannel {
                    login,
                    address,
                    files,
                };
                // Before the channel may be there.
                self.set_up = wanted.clone();
                session.follow_source(source).await?;
                tracing::info!(%address, "the cluster follows its source");
            }
            _ if !is_new && has_ended && self.started.elapsed() >= AGAIN => {
                session.verify_semi_sync_source().await?;
                session.reload_accounts().await?;
                session.start_following(login).await?;
            }
            _ => return Ok(()),
        }
        self.started = Instant::now();
        Ok(())
    }

    fn tell(&mut self, settings: &Settings, heard: &Heard, failed: Option<&str>) {
        if settings.writer == Writer::Clients {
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
            is_full.then(|| "the log is near its budget".to_owned()),
            Some(heard.trouble.clone()),
            Some(self.channel.trouble()),
        ];
        let mut troubles = troubles.into_iter().flatten();
        view.trouble = troubles.find(|one| !one.is_empty()).unwrap_or_default();
        if self.said.is_empty() && !view.trouble.is_empty() {
            tracing::warn!("no transaction comes from the source: {}", view.trouble);
        }
        self.said.clone_from(&view.trouble);
        self.publish(Some(Seen {
            writer_changes: settings.writer_changes,
            view,
            channel: self.channel.clone(),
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

/// The server reads certificates from files only. Those that the login lacks are removed.
fn write_files(folder: &Path, login: &SourceLogin) -> std::io::Result<TlsFiles> {
    let write = |name: &str, pem: &str| -> std::io::Result<Option<PathBuf>> {
        let path = std::path::absolute(folder.join(name))?;
        if pem.is_empty() {
            let _ = std::fs::remove_file(&path);
            return Ok(None);
        }
        let mut options = std::fs::File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&path)?.write_all(pem.as_bytes())?;
        Ok(Some(path))
    };
    Ok(TlsFiles {
        ca: write("source-ca.pem", &login.ca)?,
        certificate: write("source-cert.pem", &login.certificate)?,
        key: write("source-key.pem", login.key.expose())?,
    })
}
