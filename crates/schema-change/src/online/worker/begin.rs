//! Starts an online schema change: decides whether the table must be copied at all, and creates the
//! shadow table.

use std::pin::pin;
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_mysqld::{AdminSession, TableName};
use quorate_types::{LogIndex, SchemaChangeSpec};
use tokio::time::{Instant, sleep};

use super::SchemaChangeWorker;
use crate::online::state::{
    SchemaChangeError, SchemaChangeOutcome, SchemaChangeState, ShadowTableCheckpoint,
    ShadowTableCopyProgress,
};
use crate::online::table_lock::kill_after;
use crate::online::{LOCK_TIMEOUT, POLL_INTERVAL};
use crate::sql::{
    AlterDryRun, AlterError, AlterTempSchemaSql, OnlineAlterRejectionReason, ShadowTableCopy,
    TableSizeEstimate,
};

/// How many times a metadata-only `ALTER TABLE` is attempted while other transactions hold the
/// table.
const DIRECT_ALTER_ATTEMPTS: u32 = 20;
/// The timeout for each wait before the first row is copied: for prepared XA transactions to commit
/// or roll back, and for mysqld to execute the accepted transactions.
const START_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// `ER_RUN_HOOK_ERROR`, with which a statement is rolled back if it is killed just before its commit.
const KILLED_BEFORE_COMMIT: u16 = 3100;

/// The result of trying to start an online schema change.
pub(super) enum SchemaChangeStartOutcome {
    /// The shadow table was created, and the copy can begin.
    Running(Box<SchemaChangeState>),
    /// The table was altered directly, without a shadow table.
    AlteredDirectly,
    /// Only a plain `ALTER TABLE` can make the change. The message gives the reason and the cost.
    Unsupported(String),
}

impl SchemaChangeWorker {
    /// Starts a schema change. An empty `ticket` means an admin request, which is executed directly
    /// if it needs no copy.
    ///
    /// A request with a ticket comes from the proxy, which has already established that the change
    /// needs a copy. If a plain `ALTER TABLE` is required, the client's own session runs it.
    pub(super) async fn begin(
        &self,
        alteration: &SchemaChangeSpec,
        ticket: &str,
        earlier: Vec<(String, SchemaChangeOutcome)>,
    ) -> Result<SchemaChangeStartOutcome, SchemaChangeError> {
        let mut session = self.open_copy_session().await?;
        let existing =
            TableSizeEstimate::find(&mut session, &TableName::from_alteration(alteration)).await?;
        let table = &existing.name;
        let is_admin_request = ticket.is_empty();
        // The session has joined the previous change, but consumers must see a direct change of the table.
        AlterTempSchemaSql::set_hidden(&mut session, false).await?;
        if is_admin_request
            && self
                .try_metadata_only_alter(&mut session, &existing, alteration)
                .await?
        {
            return Ok(SchemaChangeStartOutcome::AlteredDirectly);
        }
        let numbers_rows = ShadowTableCopy::is_needed_for_numbers(&mut session, alteration).await?;
        let started_ms = self.host.wall_ms();
        let state = SchemaChangeState {
            id: started_ms,
            ticket: ticket.to_owned(),
            cluster: self.host.cluster().0,
            schema: table.schema.clone(),
            table: table.table.clone(),
            change: alteration.change.clone(),
            settings: alteration.settings.clone(),
            started_s: started_ms / 1000,
            followed: ShadowTableCheckpoint::default(),
            made: false,
            made_with_extended_key: false,
            expected: None,
            copied: ShadowTableCopyProgress::None,
            rows: 0,
            rows_in_all: existing.rows,
            paused: false,
            ended: None,
            earlier,
        };
        match self.create_shadow_table(&mut session, state).await? {
            Ok((state, _)) => Ok(SchemaChangeStartOutcome::Running(Box::new(state))),
            Err(AlterError::Server(error)) => Err(error.into()),
            Err(reason) if numbers_rows => Ok(SchemaChangeStartOutcome::Unsupported(format!(
                "the rows of {table} cannot be numbered by a copy: {reason}"
            ))),
            Err(_) if is_admin_request && existing.is_small() => {
                AlterTempSchemaSql::set_hidden(&mut session, false).await?;
                existing.alter_directly(&mut session, alteration).await?;
                Ok(SchemaChangeStartOutcome::AlteredDirectly)
            }
            Err(reason) => Ok(SchemaChangeStartOutcome::Unsupported(
                existing.describe_refusal(&reason),
            )),
        }
    }

    /// Alters the table directly if that changes only metadata. Returns whether it did.
    async fn try_metadata_only_alter(
        &self,
        session: &mut AdminSession,
        existing: &TableSizeEstimate,
        alteration: &SchemaChangeSpec,
    ) -> Result<bool, SchemaChangeError> {
        if AlterDryRun::has_algorithm_clause(alteration) {
            return Ok(false);
        }
        if self
            .alter_with_retries(session, existing, alteration, "INSTANT")
            .await?
        {
            return Ok(true);
        }
        let mut dry_run = self.session().await?;
        self.hide_from_feed(&mut dry_run).await?;
        let is_metadata_only = AlterDryRun::is_metadata_only(&mut dry_run, alteration).await?;
        drop(dry_run);
        Ok(is_metadata_only
            && self
                .alter_with_retries(session, existing, alteration, "INPLACE")
                .await?)
    }

    /// Runs the `ALTER TABLE` with the given `ALGORITHM`, and returns false if the server does not
    /// support that. An attempt is killed after [`LOCK_TIMEOUT`] and retried, so that other statements
    /// are blocked only briefly.
    async fn alter_with_retries(
        &self,
        session: &mut AdminSession,
        existing: &TableSizeEstimate,
        alteration: &SchemaChangeSpec,
        algorithm: &str,
    ) -> Result<bool, SchemaChangeError> {
        let mut killer = self.session().await?;
        for attempt in 0..DIRECT_ALTER_ATTEMPTS {
            let id = session.id();
            let statement = pin!(existing.alter_with_algorithm(session, alteration, algorithm));
            match kill_after(LOCK_TIMEOUT, &mut killer, id, statement).await? {
                Err(error)
                    if matches!(
                        error.server_code(),
                        Some(ServerError::INTERRUPTED | KILLED_BEFORE_COMMIT)
                    ) =>
                {
                    sleep(LOCK_TIMEOUT * (attempt + 1)).await;
                }
                result => return Ok(result?),
            }
        }
        let table = existing.name.clone();
        Err(SchemaChangeError::fatal(
            OnlineAlterRejectionReason::TableLocked { table },
        ))
    }

    /// Creates the shadow table and resets the progress, replacing any earlier shadow table. The
    /// inner error means that the table could not be created.
    pub(super) async fn create_shadow_table(
        &self,
        session: &mut AdminSession,
        mut change: SchemaChangeState,
    ) -> Result<Result<(SchemaChangeState, ShadowTableCopy), AlterError>, SchemaChangeError> {
        (change.made, change.made_with_extended_key) = (false, false);
        change.expected = None;
        (change.copied, change.rows) = (ShadowTableCopyProgress::None, 0);
        change.followed = ShadowTableCheckpoint {
            next: self.wait_for_applied_log(session).await?.next().0,
            ..ShadowTableCheckpoint::default()
        };
        wait_for_prepared_xa(session).await?;
        change.followed.known_from = self.wait_for_applied_log(session).await?.next().0;
        let alteration = change.alteration();
        self.hide_from_feed(session).await?;
        let result = async {
            if !self.host.can_all_members_restore_triggers() {
                ShadowTableCopy::refuse_triggers(session, &change.table_name()).await?;
            }
            ShadowTableCopy::begin(session, &alteration, change.started_s, &change.to_json()).await
        };
        let copy = match result.await {
            Ok(copy) => copy,
            Err(error) => return Ok(Err(error)),
        };
        change.made_with_extended_key = copy.has_extended_key();
        change.expected = Some(copy.expected_definitions().clone());
        change.made = !change.made_with_extended_key && !copy.needs_settling();
        AlterTempSchemaSql::write_progress(session, &change.to_json())
            .await
            .map_err(SchemaChangeError::interrupted)?;
        session
            .run("commit the start of the online schema change", "COMMIT")
            .await
            .map_err(SchemaChangeError::interrupted)?;
        Ok(Ok((change, copy)))
    }

    /// Returns the index of the last applied log entry, after waiting until mysqld has executed all
    /// transactions up to it.
    async fn wait_for_applied_log(
        &self,
        session: &mut AdminSession,
    ) -> Result<LogIndex, SchemaChangeError> {
        let (index, accepted) = self.host.applied_position();
        match session
            .wait_for_gtids(&accepted, START_WAIT_TIMEOUT.as_secs_f64())
            .await?
        {
            true => Ok(index),
            false => Err(SchemaChangeError::Interrupted(
                "timed out waiting for mysqld to execute the accepted transactions".to_owned(),
            )),
        }
    }
}

/// Waits until all XA transactions that are currently prepared have been committed or rolled back.
async fn wait_for_prepared_xa(session: &mut AdminSession) -> Result<(), SchemaChangeError> {
    let action = "list prepared XA transactions";
    let initial = session.run(action, "XA RECOVER").await?.rows;
    let deadline = Instant::now() + START_WAIT_TIMEOUT;
    loop {
        let current = session.run(action, "XA RECOVER").await?.rows;
        if !current.iter().any(|row| initial.contains(row)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(SchemaChangeError::fatal(
                OnlineAlterRejectionReason::PreparedXaTransaction,
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
