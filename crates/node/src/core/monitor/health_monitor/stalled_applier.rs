//! Reports and repairs a replication applier that makes no progress although it has no error.

use std::time::Duration;

use quorate_mysqld::{AdminSession, ApplierState, Host, ReplicationStatus, XaDeadlock};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, RoleInput};
use quorate_types::error_chain;
use tokio::time::{Instant, timeout};

use super::slow_response::await_status;
use super::{HealthCheckFailure, HealthMonitor, await_response};
use crate::core::server::SERVER_RESPONSE_TIMEOUT;
use crate::core::server::applier::kill_blockers;
use crate::core::server::stall_detector::{ApplierStallRecoveryStep, lock_wait_max};
use crate::core::shared_state::warnings::WarningKind;

/// `STOP REPLICA` waits for the applier threads, so it may hang just as they do.
const RESTART_REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

impl<N: Net, H: Host> HealthMonitor<N, H> {
    /// Returns the reason why the server is unhealthy, if its applier is stalled.
    pub(super) fn applier_stall(&self) -> Option<String> {
        let state = self.stall_detector.stall()?;
        Some(format!(
            "the replication applier makes no progress ({state})"
        ))
    }

    /// Checks the applier's progress, and runs the next repair if one is due.
    pub(super) async fn watch_applier(
        &mut self,
        session: &mut AdminSession,
        status: &ReplicationStatus,
    ) -> Result<(), HealthCheckFailure> {
        if !self.stall_detector.is_paused() {
            self.set_blocking_report(None);
        }
        if !self.is_replica() && !self.is_promoting() {
            self.stall_detector.reset();
            return Ok(());
        }
        let accepted = self.context.accepted();
        let outstanding = accepted.difference(&status.executed).count();
        let applied = accepted.count() - outstanding;
        let detector = &mut self.stall_detector;
        // Threads that have stopped or cannot connect are handled by the health evaluator instead.
        if !detector.on_progress(applied, outstanding, Instant::now()) || !status.is_healthy() {
            return Ok(());
        }
        let activity =
            await_status(&self.context, &mut self.spare, session.applier_activity()).await?;
        if let Some(deadlock) = await_response(session.find_xa_deadlock(&activity)).await? {
            return self.resolve_xa_deadlock(session, deadlock).await;
        }
        let mut lock_wait_max = lock_wait_max(
            &self.context.cluster_view(),
            self.context.config.read_only.max_lag,
        );
        if self.context.placement().is_reporting {
            lock_wait_max = Duration::MAX;
            let blocker = match activity.state {
                ApplierState::Blocked(_) => {
                    await_response(session.describe_applier_blocker()).await?
                }
                _ => None,
            };
            self.set_blocking_report(blocker);
        }
        let was_stalled = self.stall_detector.stall().is_some();
        let repair = self.stall_detector.on_sample(&activity, lock_wait_max);
        if let Some(state) = self.stall_detector.stall().filter(|_| !was_stalled) {
            tracing::warn!(
                state,
                outstanding,
                "the replication applier makes no progress"
            );
        }
        match repair {
            None => {}
            Some(ApplierStallRecoveryStep::KillBlockers) => {
                await_response(kill_blockers(session)).await?;
            }
            Some(ApplierStallRecoveryStep::RestartReplication) => {
                self.restart_replication(session).await
            }
            Some(ApplierStallRecoveryStep::RestartServer) => self.restart_server().await,
        }
        Ok(())
    }

    fn set_blocking_report(&self, blocker: Option<String>) {
        let text = blocker.map(|blocker| format!("replication waits for {blocker}"));
        self.context
            .shared
            .warnings
            .set(WarningKind::ReportBlocksReplication, text);
    }

    /// Tries a restart first: it releases the shared and gap locks of prepared transactions, and costs less than a clone.
    async fn resolve_xa_deadlock(
        &mut self,
        session: &mut AdminSession,
        deadlock: XaDeadlock,
    ) -> Result<(), HealthCheckFailure> {
        if self.stall_detector.has_restarted_server() {
            return await_response(session.interrupt_applier(deadlock)).await;
        }
        tracing::warn!(
            "the replication applier is deadlocked with a prepared XA transaction; restarting \
             mysqld"
        );
        self.restart_server().await;
        Ok(())
    }

    /// Restarts replication, or mysqld if that fails.
    async fn restart_replication(&mut self, session: &mut AdminSession) {
        // A promotion holds this lock and is about to stop replication, which must not be restarted
        // meanwhile.
        let state = self.state.clone();
        let Ok(between_jobs) = timeout(SERVER_RESPONSE_TIMEOUT, state.lock()).await else {
            return;
        };
        if !self.is_replica() {
            return;
        }
        tracing::warn!("the replication applier makes no progress; restarting replication");
        let restart = self.server.start_replication(session);
        let error = match timeout(RESTART_REPLICATION_TIMEOUT, restart).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error_chain(&error),
            Err(elapsed) => elapsed.to_string(),
        };
        drop(between_jobs);
        tracing::warn!(
            error,
            "the replication applier makes no progress, and restarting replication failed"
        );
        self.restart_server().await;
    }

    async fn restart_server(&mut self) {
        self.stall_detector.on_server_restart();
        let stalled = RoleInput::Server(MysqldHealthEvent::ApplierStalled);
        self.context.notify_control(stalled).await;
    }
}
