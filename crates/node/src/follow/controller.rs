//! The primary's control loop for `quorate follow`. It commits requested changes of the writer to
//! the Raft log, keeps mysqld configured for the current writer, and publishes the replication
//! status.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::Consensus;
use quorate_consensus::apply::FOLLOW_LEVEL;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::{
    ClusterSettings, ClusterWriteMode, Command, Epoch, FollowStatus, GtidSet, Members,
};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::sleep;
use tonic::Status;

use super::configurator::{ExternalReplicationConfigurator, ExternalReplicationSetupError};
use super::requests::{ClusterWriterChangeRequest, ExternalReplicationState};
use super::source::{self, ExternalSourceGtidSamples};
use crate::core::context::NodeContext;
use crate::core::leadership::{
    LEADER_STEP_TIMEOUT, LeaderHandle, MemberVersionTooOldError, require_apply_level,
};
use crate::core::server::ManagedServer;
use crate::core::server::state::MysqldProcessAndSessions;
use crate::core::shared_state::set_if_changed;
use crate::feature_state::FeatureState;
use crate::rpc::unavailable;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Poll interval in a cluster that has never followed a source. It can be long, because the writer
/// changes only by an admin request, which wakes the loop.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The reason why the cluster's state does not allow a change of the writer.
#[derive(Debug, thiserror::Error)]
enum ClusterWriterChangeError {
    #[error("a concurrent request changed who writes to the cluster: check the status and retry")]
    ConcurrentChange,
    #[error("the cluster is missing transactions {0}")]
    MissingTransactions(GtidSet),
    #[error(
        "an online schema change of {table} is running: wait for it to finish, or cancel it \
         with `quorate alter --stop`"
    )]
    SchemaChangeRunning { table: String },
    #[error(transparent)]
    OutdatedMember(#[from] MemberVersionTooOldError),
}

/// Controls replication from an external source while this node is the primary. A new instance is
/// created for each epoch.
pub(super) struct ExternalReplicationController<'a, N, H: Host> {
    context: &'a NodeContext,
    consensus: &'a Consensus,
    server: &'a ManagedServer<N, H>,
    epoch: Epoch,
    observation: &'a watch::Sender<Option<ExternalReplicationState>>,
    configurator: ExternalReplicationConfigurator<'a, N, H>,
    /// The most recent problem, remembered so that it is not logged on every poll.
    last_problem: String,
}

impl<N: Net, H: Host> ExternalReplicationController<'_, N, H> {
    pub(super) async fn run(
        context: Arc<NodeContext>,
        consensus: Consensus,
        server: Arc<ManagedServer<N, H>>,
        state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
        mut requests: mpsc::Receiver<ClusterWriterChangeRequest>,
        observation: watch::Sender<Option<ExternalReplicationState>>,
    ) {
        let mut control = context.shared.control();
        loop {
            let phase = control.borrow_and_update().phase.clone();
            let Some(epoch) = primary_epoch(&phase) else {
                tokio::select! {
                    biased;
                    changed = control.changed() => if changed.is_err() { return },
                    // This node is not the primary, so drop the request. The client will retry.
                    Some(_) = requests.recv() => {}
                }
                continue;
            };
            let mut controller = ExternalReplicationController {
                context: &context,
                consensus: &consensus,
                server: &server,
                epoch,
                observation: &observation,
                configurator: ExternalReplicationConfigurator::new(
                    &context, &server, &state, epoch,
                ),
                last_problem: String::new(),
            };
            let ended = async {
                let is_over = |phase: &MysqldLifecycleState| primary_epoch(phase) != Some(epoch);
                let _ = control.wait_for(|now| is_over(&now.phase)).await;
            };
            tokio::select! {
                biased;
                () = ended => {}
                () = controller.serve(&mut requests) => {}
            }
            controller.publish(None);
        }
    }

    async fn serve(&mut self, requests: &mut mpsc::Receiver<ClusterWriterChangeRequest>) {
        let mut committed_request = None;
        loop {
            let settings = self.context.applied_state().settings.clone();
            let progress = watch::Sender::new(ExternalSourceGtidSamples::new());
            let (context, net) = (self.context, &self.server.net);
            let poll_source = async {
                match settings.writer.source() {
                    Some(login) => source::poll(context, net, login.clone(), &progress).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                next = self.reconcile(&settings, &progress, committed_request.take(), requests) => committed_request = next,
                () = poll_source => {}
            }
        }
    }

    /// Keeps mysqld configured for `settings` and handles requests, until the settings change. A
    /// request gets its response only once mysqld is configured for the new writer, so a committed
    /// request is returned, to be passed to the next call as `committed_request`.
    async fn reconcile(
        &mut self,
        settings: &ClusterSettings,
        progress: &watch::Sender<ExternalSourceGtidSamples>,
        mut committed_request: Option<ClusterWriterChangeRequest>,
        requests: &mut mpsc::Receiver<ClusterWriterChangeRequest>,
    ) -> Option<ClusterWriterChangeRequest> {
        while self.context.applied_state().settings == *settings {
            let address = progress.borrow().address.clone();
            let result = self.configurator.configure(settings, address).await;
            let result = result.map_err(|error| error.to_status());
            let failure = result.as_ref().err().map(Status::message);
            self.update_status(settings, &progress.borrow(), failure);
            if let Some(request) = committed_request.take() {
                let _ = request.result_tx.send(result);
            }
            self.halt_if_refused(settings).await;
            let is_idle = settings.writer_changes == 0;
            let request = tokio::select! {
                biased;
                Some(request) = requests.recv() => request,
                () = sleep(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }) => continue,
            };
            self.configurator
                .disabled_events
                .clone_from(&request.disabled_events);
            match self
                .commit_writer(request.writer.clone(), request.after, &request.required)
                .await
            {
                Ok(()) => committed_request = Some(request),
                Err(refusal) => drop(request.result_tx.send(Err(refusal))),
            }
        }
        committed_request
    }

    /// Records in the Raft log that replication is halted, if the source refused the channel and
    /// all received transactions are applied. Otherwise the next primary would connect to the
    /// source again.
    async fn halt_if_refused(&self, settings: &ClusterSettings) {
        let channel = &self.configurator.channel;
        if settings.writer.source().is_none()
            || !channel.is_refused
            || !self.configurator.is_drained()
        {
            return;
        }
        let halted = ClusterWriteMode::Halted(channel.receive_error.clone());
        if self
            .commit_writer(halted, settings.writer_changes, &GtidSet::new())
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
    /// all of `required` and the writer has changed exactly `after` times before. Repeating a
    /// committed change has no effect.
    async fn commit_writer(
        &self,
        writer: ClusterWriteMode,
        after: u64,
        required: &GtidSet,
    ) -> Result<(), Status> {
        let leadership = LeaderHandle::obtain(self.consensus, LEADER_STEP_TIMEOUT).await;
        let leadership = leadership.map_err(unavailable)?;
        if leadership.id() != self.epoch.0.leader {
            return Err(unavailable(ExternalReplicationSetupError::NotPrimary));
        }
        let state = self.context.applied_state();
        let next = ClusterSettings {
            apply_level: state.settings.apply_level.max(FOLLOW_LEVEL),
            writer,
            writer_changes: after.saturating_add(1),
        };
        if state.settings == next {
            return Ok(());
        }
        let missing = required.difference(&state.accepted);
        let change = FeatureState::of(self.context)
            .schema_change
            .borrow()
            .clone();
        let running = change.filter(|change| change.ended.is_none());
        let refusal = check_writer_change(
            state.settings.writer_changes == after,
            missing,
            running.map(|change| change.table),
            &state.members,
        );
        refusal.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let committed = leadership
            .commit(Command::Settings(next), LEADER_STEP_TIMEOUT)
            .await;
        committed.map_err(unavailable)
    }

    /// Publishes the replication status for the status page and for requests, and logs new
    /// problems.
    fn update_status(
        &mut self,
        settings: &ClusterSettings,
        progress: &ExternalSourceGtidSamples,
        failure: Option<&str>,
    ) {
        if settings.writer == ClusterWriteMode::Clients {
            if let Some(reason) = failure.filter(|reason| self.last_problem != *reason) {
                tracing::warn!(
                    error = %reason,
                    "failed to enable writes on the primary, will retry"
                );
                reason.clone_into(&mut self.last_problem);
            }
            return self.publish(None);
        }
        let accepted = self.context.accepted();
        let mut view = FollowStatus::default();
        if let Some(login) = settings.writer.source() {
            let missing = progress
                .executed()
                .map(|executed| executed.difference(&accepted));
            let address = progress.address.as_ref().map(ToString::to_string);
            view.source = address.unwrap_or_else(|| login.addresses.join(", "));
            view.lag_transactions = missing.map_or(0, |missing| missing.count());
            view.lag_ms = progress.lag(&accepted).as_millis() as u64;
            view.silent_ms = progress.since_last_response().as_millis() as u64;
        }
        let is_full = self.server.writability.is_log_full(self.epoch);
        let problems = [
            failure.map(str::to_owned),
            match &settings.writer {
                ClusterWriteMode::Halted(reason) => Some(format!(
                    "the source refused to continue replication: {reason}"
                )),
                _ => None,
            },
            is_full.then(|| "the Raft log is nearly full (see retention.budget_bytes)".to_owned()),
            Some(progress.error.clone()),
            Some(self.configurator.channel.error_message()),
        ];
        let mut problems = problems.into_iter().flatten();
        view.trouble = problems
            .find(|problem| !problem.is_empty())
            .unwrap_or_default();
        if self.last_problem.is_empty() && !view.trouble.is_empty() {
            tracing::warn!(reason = %view.trouble, "replication from the source is interrupted");
        }
        self.last_problem.clone_from(&view.trouble);
        self.publish(Some(ExternalReplicationState {
            writer_changes: settings.writer_changes,
            view,
            channel: self.configurator.channel.clone(),
            source_executed: progress.executed().cloned(),
        }));
    }

    fn publish(&self, observation: Option<ExternalReplicationState>) {
        let view = observation
            .as_ref()
            .map(|observation| observation.view.clone());
        set_if_changed(&FeatureState::of(self.context).following, view);
        self.observation.send_replace(observation);
    }
}

/// Checks that the writer may change now. `is_current` is whether the request knows of all earlier
/// changes, and `altered_table` is the table of a running online schema change.
fn check_writer_change(
    is_current: bool,
    missing: GtidSet,
    altered_table: Option<String>,
    members: &Members,
) -> Result<(), ClusterWriterChangeError> {
    if !is_current {
        Err(ClusterWriterChangeError::ConcurrentChange)
    } else if !missing.is_empty() {
        Err(ClusterWriterChangeError::MissingTransactions(missing))
    } else if let Some(table) = altered_table {
        Err(ClusterWriterChangeError::SchemaChangeRunning { table })
    } else {
        Ok(require_apply_level(members, FOLLOW_LEVEL)?)
    }
}

fn primary_epoch(phase: &MysqldLifecycleState) -> Option<Epoch> {
    match phase {
        MysqldLifecycleState::Primary { epoch } => Some(*epoch),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{Incarnation, Member, NodeId};

    use super::ClusterWriterChangeError::{
        ConcurrentChange, MissingTransactions, OutdatedMember, SchemaChangeRunning,
    };
    use super::*;
    use crate::testing::up_to;

    fn members(apply_level: u32) -> Members {
        let member = Member {
            incarnation: Incarnation(1),
            apply_level,
            ..Member::default()
        };
        Members::from([(NodeId(1), member)])
    }

    #[test]
    fn each_obstacle_prevents_a_writer_change() {
        let (current, old) = (members(FOLLOW_LEVEL), members(FOLLOW_LEVEL - 1));
        let none = GtidSet::new;
        assert!(check_writer_change(true, none(), None, &current).is_ok());
        let stale = check_writer_change(false, none(), None, &current);
        assert!(matches!(stale, Err(ConcurrentChange)));
        let behind = check_writer_change(true, up_to(2), None, &current);
        assert!(matches!(behind, Err(MissingTransactions(set)) if set == up_to(2)));
        let altering = check_writer_change(true, none(), Some("app.t".to_owned()), &current);
        assert!(matches!(altering, Err(SchemaChangeRunning { table }) if table == "app.t"));
        let outdated = check_writer_change(true, none(), None, &old);
        assert!(matches!(outdated, Err(OutdatedMember(_))));
    }
}
