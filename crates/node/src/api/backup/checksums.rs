//! Computes table checksums to store with a backup, so that a test restore can verify the restored
//! data.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_role::MysqldLifecycleState;
use quorate_types::{GtidSet, error_chain};
use quorate_wire::v1::{CopyEnd, TableRows};
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;
use crate::server::ServerHandle;

/// Number of attempts to open a snapshot while no transaction commits. On a replica, each attempt
/// blocks the applier for at most one second.
const SNAPSHOT_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long to wait after opening a snapshot on a primary, where a commit becomes visible shortly
/// before it appears in `gtid_executed`.
const GTID_VISIBILITY_DELAY: Duration = Duration::from_millis(50);
/// Interval between checks whether a running checksum query blocks another session.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for one attempt to open a snapshot, which normally takes very little time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// A consistent snapshot of all tables at a known GTID set, opened just after the backup was taken.
pub(super) struct ChecksumSnapshot {
    session: AdminSession,
    monitor: AdminSession,
    /// The tables to checksum, smallest first.
    tables: Vec<TableName>,
    executed: GtidSet,
}

impl ChecksumSnapshot {
    /// Opens the snapshot. Returns `None` if every attempt overlaps with a commit or fails; the
    /// backup is also valid without checksums.
    pub(super) async fn begin(context: &NodeContext, server: &dyn ServerHandle) -> Option<Self> {
        let mut locked_tables = BTreeSet::new();
        for _ in 0..SNAPSHOT_ATTEMPTS {
            match timeout(
                ATTEMPT_TIMEOUT,
                try_open_snapshot(context, server, &mut locked_tables),
            )
            .await
            {
                Ok(Ok(Some(snapshot))) => return Some(snapshot),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => tracing::debug!(error = %error_chain(&error), "snapshot failed"),
                Err(_) => break,
            }
            sleep(RETRY_DELAY).await;
        }
        tracing::info!("backup will have no table checksums: no consistent snapshot available");
        None
    }

    /// Returns the connection id of the session that reads the tables.
    pub(super) fn session_id(&self) -> u64 {
        self.session.id()
    }

    /// Computes the checksum of each table in turn and adds it to `end`. If the future is dropped,
    /// `end` keeps the checksums computed so far.
    pub(super) async fn compute_checksums(mut self, end: &mut CopyEnd) {
        end.executed_gtid_set = self.executed.to_wire().into();
        for table in &self.tables {
            let rows = checksum(&mut self.session, &mut self.monitor, table).await;
            match rows {
                Ok(rows) => end.tables.push(TableRows {
                    schema: table.schema.clone(),
                    table: table.table.clone(),
                    rows,
                }),
                // Skip the table: it was altered after the snapshot, or the query was killed
                // because it blocked another session.
                Err(error) if error.session_is_usable() => {}
                Err(_) => return,
            }
        }
    }
}

/// Tries once to open a snapshot. Returns `None` if a transaction committed meanwhile. Tables in
/// `locked_tables` are skipped; tables that other transactions keep locked are added to it.
async fn try_open_snapshot(
    context: &NodeContext,
    server: &dyn ServerHandle,
    locked_tables: &mut BTreeSet<TableName>,
) -> Result<Option<ChecksumSnapshot>, AdminSessionError> {
    let session = || async {
        let session = server.open_session().await;
        session.map_err(|_| AdminSessionError::UnexpectedResponse {
            action: "open a session for table checksums",
        })
    };
    let (mut session, mut monitor, mut lock_session) =
        (session().await?, session().await?, session().await?);
    let mut tables = monitor.tables_by_size().await?;
    tables.retain(|table| !locked_tables.contains(table));
    if tables.is_empty() {
        return Ok(None);
    }
    // Lock the tables only on a replica, where that blocks just the applier. On a primary it would
    // block clients.
    let use_locks = context.phase() == MysqldLifecycleState::Replica;
    if use_locks {
        let before = monitor.write_locked_tables().await?;
        match lock_session.lock_tables(&tables).await {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) => {
                let after = monitor.write_locked_tables().await?;
                locked_tables.extend(before.intersection(&after).map(|(table, _)| table.clone()));
                return Err(error);
            }
        }
    }
    let before = monitor.gtid_executed().await?;
    let max_duration = context.config.verify.table_max;
    session.begin_snapshot(max_duration).await?;
    if !use_locks {
        sleep(GTID_VISIBILITY_DELAY).await;
    }
    let executed = monitor.gtid_executed().await?;
    lock_session.unlock_table().await?;
    Ok((before == executed).then_some(ChecksumSnapshot {
        session,
        monitor,
        tables,
        executed,
    }))
}

/// Computes the checksum of one table. Kills the query if any session is waiting for a table lock.
async fn checksum(
    session: &mut AdminSession,
    monitor: &mut AdminSession,
    table: &TableName,
) -> Result<String, AdminSessionError> {
    let id = session.id();
    let mut reading = pin!(session.checksum_and_release(table));
    loop {
        tokio::select! {
            biased;
            read = &mut reading => return read,
            () = sleep(LOCK_POLL_INTERVAL) => {}
        }
        if monitor.has_table_lock_waiters().await? {
            monitor.kill_query(id).await?;
        }
    }
}
