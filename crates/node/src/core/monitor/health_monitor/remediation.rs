//! Restarts stopped replication, and reverts manual changes to the settings that make mysqld a
//! replica or the primary.
//!
//! These fixes run only between jobs, because jobs change the same settings. A job that starts
//! meanwhile waits.

use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Host, ReplicationStatus};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::{Epoch, Rule};
use tokio::time::Instant;

use super::{HealthCheckFailure, HealthMonitor, await_response};
use crate::core::monitor::health::ReplicationRepairAction;

/// The time in which the receiver connects to the feed again.
const FORMAT_SWITCH_GRACE: Duration = Duration::from_secs(2);
/// The time in which the applier finishes the transactions that it has received.
const FORMAT_SWITCH_WAIT_MAX: Duration = Duration::from_secs(60);

impl<N: Net, H: Host> HealthMonitor<N, H> {
    /// Applies `apply_fix` to get the replica replicating again. Does nothing while a job runs.
    pub(super) async fn apply_fix(
        &mut self,
        session: &mut AdminSession,
        fix: &ReplicationRepairAction,
        status: &ReplicationStatus,
    ) -> Result<(), HealthCheckFailure> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(());
        };
        if !self.is_replica() {
            return Ok(());
        }
        self.evaluator.on_fix_started();
        let reason = match fix {
            ReplicationRepairAction::RetryApplier => {
                if await_response(self.server.retry_with_workaround(session, status)).await? {
                    return Ok(());
                }
                self.evaluator.on_applier_retried(&status.executed);
                let reason = &status.apply_error;
                tracing::info!(
                    why = reason,
                    "the replication applier stopped with an error; restarting it"
                );
                let result = await_response(session.retry_applier()).await;
                self.context.serving.views.accounts.on_reloaded();
                return result.map(drop);
            }
            ReplicationRepairAction::StartReceiver => {
                let reason = &status.receive_error;
                tracing::warn!(
                    why = reason,
                    "the replication receiver stopped; restarting it"
                );
                return await_response(session.start_receiver(&self.server.feed)).await;
            }
            // The replica may also be idle because it has finished a long transaction since `status` was read.
            ReplicationRepairAction::RefetchIfIdle
                if await_response(session.is_replica_idle()).await?
                    && await_response(session.gtid_executed()).await? == status.executed =>
            {
                "the server has dropped transactions that it had received"
            }
            // The replica is still busy with a long transaction, which looks the same.
            ReplicationRepairAction::RefetchIfIdle => return Ok(()),
            ReplicationRepairAction::Reconfigure(reason) => reason,
        };
        tracing::warn!(reason = %reason, "setting up replication again");
        await_response(self.server.start_replication(session)).await
    }

    /// Restarts replication with statement format allowed. All replicas do that at the same transaction, so it must not
    /// interrupt their clients.
    pub(super) async fn allow_statement_format(
        &mut self,
        session: &mut AdminSession,
    ) -> Result<(), HealthCheckFailure> {
        self.format_switch_deadline
            .get_or_insert(Instant::now() + FORMAT_SWITCH_WAIT_MAX);
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(());
        };
        // `STOP REPLICA` would wait for the transactions that are being applied.
        if !self.is_replica() || !await_response(session.is_replica_idle()).await? {
            return Ok(());
        }
        tracing::info!("a transaction needs statement format; restarting replication to allow it");
        self.format_switch_deadline = Some(Instant::now() + FORMAT_SWITCH_GRACE);
        await_response(self.server.start_replication(session)).await
    }

    /// Hides the brief interruption that [`Self::allow_statement_format`] causes.
    pub(super) fn mask_format_switch(&self, status: &mut ReplicationStatus) {
        let is_recent = self
            .format_switch_deadline
            .is_some_and(|deadline| Instant::now() < deadline);
        if is_recent && self.is_replica() {
            *status = ReplicationStatus {
                executed: std::mem::take(&mut status.executed),
                configured: true,
                receiving: true,
                applying: true,
                ..ReplicationStatus::default()
            };
        }
    }

    /// Makes a replica read-only again, and turns its semi-sync source off. Returns the remaining
    /// problem, if any.
    pub(super) async fn restore_read_only(
        &self,
        session: &mut AdminSession,
    ) -> Result<Option<String>, AdminSessionError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(None);
        };
        if !self.is_replica() {
            return Ok(None);
        }
        // When the simulation disables a step of the demotion, do not hide the effect.
        if !Rule::ReplicasDoNotWait.holds() || !Rule::WritesEndBeforeTheEpoch.holds() {
            return Ok(Some("the demotion is incomplete".to_owned()));
        }
        match session.make_safe_replica().await {
            Ok(()) => {
                tracing::warn!(
                    "this replica was made writable or a semi-sync source manually; reverted \
                     the change"
                );
                Ok(None)
            }
            Err(AdminSessionError::CommitsInFlight) => Ok(Some(
                "this replica is writable, and an open transaction or LOCK TABLES prevents making \
                 it read-only; kill that session"
                    .to_owned(),
            )),
            Err(error) => Err(error),
        }
    }

    /// Makes a read-only primary writable again, unless there is a reason against writes. Returns the remaining problem, if any.
    pub(super) async fn restore_writable(
        &self,
        session: &mut AdminSession,
    ) -> Result<Option<String>, AdminSessionError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(None);
        };
        let Some(epoch) = self.serving_epoch() else {
            return Ok(None);
        };
        // The end of another writer has more steps than fit into a health check, and `follow` retries them.
        let writability = &self.server.writability;
        if !writability.has_other_writer()
            && session.is_read_only().await?
            && writability
                .enable(&self.context, session, epoch)
                .await?
                .is_none()
        {
            tracing::warn!("the primary was made read-only manually; reverted the change");
        }
        Ok(None)
    }

    fn serving_epoch(&self) -> Option<Epoch> {
        let now = self.context.clock.boot_time();
        let has_lease = self.context.serving.has_valid_lease(now);
        match self.context.phase() {
            MysqldLifecycleState::Primary { epoch } => has_lease.then_some(epoch),
            _ => None,
        }
    }
}
