//! Executes applier barriers: while the feed waits, gives the applier the settings of one
//! statement, and restores the usual ones after it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, SharedSettings};
use quorate_role::MysqldLifecycleState;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::diff::differing;
use crate::core::context::NodeContext;
use crate::core::shared_state::applier_barrier::SettingsBarrier;
use crate::settings::settings_history;

/// How long one check waits, in seconds, for the server to execute the transactions before a barrier.
const CATCH_UP_WAIT_S: f64 = 0.2;
/// The timeout, in seconds, for checking whether the server has executed a GTID set without waiting for it.
pub(super) const NO_WAIT_S: f64 = 0.001;
/// How long a barrier may keep failing before it is skipped. A server that receives no more
/// transactions is worse than one whose tables differ, which the consistency check detects.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the barriers on one mysqld process.
#[derive(Default)]
pub(super) struct BarrierExecutor {
    /// When the server reached the barrier at which the feed is waiting.
    reached_at: Option<Instant>,
    /// The server's own global values, while those of a statement override them. Otherwise empty.
    pub(super) saved: SharedSettings,
    /// The settings to which statements gave unusual values, with which the applier may have opened tables.
    overridden: BTreeSet<String>,
    /// The values of a statement that could not be undone, such as `partial_revokes` after a partial `REVOKE`.
    pub(super) kept: SharedSettings,
}

impl BarrierExecutor {
    /// Executes the pending barrier, if the server has executed all transactions before it.
    /// `job_lock` is locked while a job runs.
    pub(super) async fn poll(
        &mut self,
        context: &Arc<NodeContext>,
        job_lock: &Mutex<impl Send>,
        session: &mut AdminSession,
        stale_in_applier: &mut BTreeSet<String>,
    ) -> Result<(), AdminSessionError> {
        let shared = &context.shared.applier_settings;
        let Some(barrier) = shared.borrow().barrier.clone() else {
            return Ok(());
        };
        if !session
            .wait_for_gtids(&barrier.after, CATCH_UP_WAIT_S)
            .await?
        {
            return Ok(());
        }
        if self.reached_at.get_or_insert_with(Instant::now).elapsed() > BARRIER_TIMEOUT {
            tracing::warn!(
                "failed to change the applier's settings for a statement, or to restore the \
                 defaults after it; continuing replication anyway"
            );
            let saved = std::mem::take(&mut self.saved);
            stale_in_applier.extend(saved.keys().cloned());
            session.set_applier_settings(&saved, &saved, false).await?;
        } else if !self.execute(context, job_lock, session, &barrier).await? {
            return Ok(());
        }
        self.reached_at = None;
        // Clear only this barrier, because the feed may have published another one by now.
        shared.send_if_modified(|state| {
            state
                .barrier
                .take_if(|current| *current == barrier)
                .is_some()
        });
        Ok(())
    }

    /// Gives the applier the settings that the barrier requires. Returns false if a job is working
    /// on the server, so the caller must retry.
    async fn execute(
        &mut self,
        context: &Arc<NodeContext>,
        job_lock: &Mutex<impl Send>,
        session: &mut AdminSession,
        barrier: &SettingsBarrier,
    ) -> Result<bool, AdminSessionError> {
        let between_jobs = job_lock.try_lock();
        let phase = context.phase();
        let next = match &barrier.statement {
            Some((gtid, _)) => [*gtid].into_iter().collect(),
            None => context.accepted().as_ref().clone(),
        };
        let has_next = session.wait_for_gtids(&next, NO_WAIT_S).await?;
        let needs_applier = match phase {
            MysqldLifecycleState::Replica if between_jobs.is_ok() => {
                barrier.statement.is_none() || !has_next
            }
            // A promotion leaves the applier alone until everything is executed. After that it must
            // not be restarted.
            MysqldLifecycleState::Promoting { .. } => !has_next,
            MysqldLifecycleState::Primary { .. } => false,
            _ => return Ok(false),
        };
        match &barrier.statement {
            Some((gtid, settings)) if needs_applier => {
                settings_history::record_logged(context, *gtid, settings);
                self.use_settings(session, settings).await?;
            }
            None if !self.saved.is_empty() => {
                let mut usual = self.saved.clone();
                if !needs_applier {
                    // The promotion may have applied the cluster's values, which an older one must not replace.
                    usual.extend(SharedSettings::clone(&context.shared.settings.borrow()));
                }
                self.kept = session
                    .set_applier_settings(&usual, &usual, needs_applier)
                    .await?;
                // This searches the columns of all tables, for which no job must wait.
                drop(between_jobs);
                session.refresh_generated_columns(&self.overridden).await?;
                self.overridden.clear();
                self.saved.clear();
            }
            _ => {}
        }
        Ok(true)
    }

    async fn use_settings(
        &mut self,
        session: &mut AdminSession,
        statement: &SharedSettings,
    ) -> Result<(), AdminSessionError> {
        if self.saved.is_empty() {
            self.saved = session.new_session_settings().await?;
        }
        self.overridden
            .extend(differing(statement, &self.saved).into_keys());
        if self.overridden.is_empty() {
            // mysqld has restarted with these values since the barrier was set, so none follows to restore them.
            self.saved.clear();
            return Ok(());
        }
        let mut wanted = self.saved.clone();
        wanted.extend(statement.clone());
        for name in session
            .set_applier_settings(&wanted, &self.saved, true)
            .await?
            .keys()
        {
            tracing::info!(
                name,
                "mysqld rejects the value that a setting had for a statement on the primary"
            );
        }
        Ok(())
    }
}
