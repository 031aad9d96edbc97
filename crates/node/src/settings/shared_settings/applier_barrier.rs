//! Executes applier barriers: while the feed waits, gives the applier the session settings of one
//! statement, and restores the defaults after it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, SharedSettings};
use quorate_role::MysqldLifecycleState;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::temporary_override::{CATCH_UP_WAIT_S, NO_WAIT_S};
use crate::core::context::NodeContext;
use crate::core::shared_state::applier_barrier::PendingApplierSettingsChange;

/// How long a barrier may keep failing before it is skipped. A server that receives no more
/// transactions is worse than one whose tables differ, which the consistency check detects.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the barriers on one mysqld process.
#[derive(Default)]
pub(super) struct BarrierExecutor {
    /// When the server reached the barrier at which the feed is waiting.
    reached_at: Option<Instant>,
    /// The applier's previous settings, while it runs with the session settings of one statement.
    /// Otherwise empty.
    applier_defaults: SharedSettings,
    /// The server's own stopword settings, while those of one statement's session may override them.
    /// Otherwise empty.
    saved_stopwords: SharedSettings,
    /// The settings to which statements or temporary overrides gave unusual values, with which the applier may have opened tables.
    pub(super) overridden: BTreeSet<String>,
}

impl BarrierExecutor {
    /// Returns the applier's previous settings if it currently has those of a statement.
    pub(super) fn applier_defaults(&self) -> Option<&SharedSettings> {
        Some(&self.applier_defaults).filter(|defaults| !defaults.is_empty())
    }

    pub(super) fn saved_stopwords(&self) -> &SharedSettings {
        &self.saved_stopwords
    }

    /// Executes the pending barrier, if the server has executed all transactions before it.
    /// `job_lock` is locked while a job runs.
    pub(super) async fn poll(
        &mut self,
        context: &NodeContext,
        job_lock: &Mutex<impl Send>,
        session: &mut AdminSession,
        stale_in_applier: &mut BTreeSet<String>,
    ) -> Result<(), AdminSessionError> {
        let barriers = &context.shared.applier_barrier;
        let Some(barrier) = barriers.borrow().clone() else {
            return Ok(());
        };
        let after = &barrier.after;
        if !session.wait_for_gtids(after, CATCH_UP_WAIT_S).await? {
            return Ok(());
        }
        if self.reached_at.get_or_insert_with(Instant::now).elapsed() > BARRIER_TIMEOUT {
            tracing::warn!(
                "failed to change the applier's settings for a statement, or to restore the \
                 defaults after it; continuing replication anyway"
            );
            let saved = std::mem::take(&mut self.saved_stopwords);
            if !saved.is_empty() {
                session.set_stopword_settings(&saved, false).await?;
            }
            stale_in_applier.extend(saved.into_keys());
            stale_in_applier.extend(std::mem::take(&mut self.applier_defaults).into_keys());
        } else if !self.execute(context, job_lock, session, &barrier).await? {
            return Ok(());
        }
        self.reached_at = None;
        // Clear only this barrier, because the feed may have published another one by now.
        barriers
            .send_if_modified(|current| current.take_if(|current| *current == barrier).is_some());
        Ok(())
    }

    /// Gives the applier the settings that the barrier requires. Returns false if a job is working
    /// on the server, so the caller must retry.
    async fn execute(
        &mut self,
        context: &NodeContext,
        job_lock: &Mutex<impl Send>,
        session: &mut AdminSession,
        barrier: &PendingApplierSettingsChange,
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
            Some((_, settings)) if needs_applier => self.use_settings(session, settings).await?,
            Some(_) => {}
            None => {
                self.restore_defaults(session, needs_applier).await?;
                // This searches the columns of all tables, for which no job must wait.
                drop(between_jobs);
                session.refresh_generated_columns(&self.overridden).await?;
                self.overridden.clear();
                self.applier_defaults.clear();
            }
        }
        Ok(true)
    }

    async fn use_settings(
        &mut self,
        session: &mut AdminSession,
        statement: &SharedSettings,
    ) -> Result<(), AdminSessionError> {
        let with_statement = |mut defaults: SharedSettings| {
            defaults.extend(statement.clone());
            defaults
        };
        if self.saved_stopwords.is_empty() {
            self.saved_stopwords = session.stopword_settings().await?;
        }
        let stopwords = with_statement(self.saved_stopwords.clone());
        session.set_stopword_settings(&stopwords, true).await?;
        if self.applier_defaults.is_empty() {
            self.applier_defaults = session.applier_settings().await?;
        }
        let settings = with_statement(self.applier_defaults.clone());
        let regular = session.new_session_settings().await?;
        for usual in [&self.applier_defaults, &regular] {
            let differs = |(name, value): &(&String, &String)| usual.get(*name) != Some(*value);
            let names = statement.iter().filter(differs).map(|(name, _)| name);
            self.overridden.extend(names.cloned());
        }
        session.set_applier_settings(&settings, &regular).await
    }

    async fn restore_defaults(
        &mut self,
        session: &mut AdminSession,
        needs_applier: bool,
    ) -> Result<(), AdminSessionError> {
        // The stopword settings are global, so restore them even if the applier is no longer needed.
        if !self.saved_stopwords.is_empty() {
            let saved = &self.saved_stopwords;
            session.set_stopword_settings(saved, needs_applier).await?;
            self.saved_stopwords.clear();
        }
        if let Some(defaults) = self.applier_defaults().filter(|_| needs_applier) {
            let regular = session.new_session_settings().await?;
            session.set_applier_settings(defaults, &regular).await?;
        }
        Ok(())
    }
}
