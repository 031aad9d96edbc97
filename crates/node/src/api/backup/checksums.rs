//! Computes table checksums to store with a backup, so that a test restore can verify the restored
//! data.

use std::pin::pin;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_role::MysqldLifecycleState;
use quorate_types::{GtidSet, error_chain};
use quorate_wire::v1::{CopyEnd, TableRows};
use tokio::time::{sleep, timeout};

use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::core::server::commit_pause::{COMMIT_PAUSES, pause_commits};
use crate::core::server::connector::ServerAccessError;

/// How long a replica may take to apply the transactions that it received before its feed was paused.
const CATCH_UP_WAIT_S: f64 = 30.0;
/// Interval between checks whether a running checksum query blocks another session.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout for listing the tables and opening the snapshot. The client gives up after two minutes of silence.
const OPEN_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit for one table. A checksum that blocks another session ends at once.
const TABLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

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
        let mut applied = context.raft.applied_state();
        let epoch = applied.borrow().epoch;
        let epoch_ends = async { drop(applied.wait_for(|state| state.epoch != epoch).await) };
        tokio::select! {
            biased;
            // A promotion must not wait for the paused feed.
            () = epoch_ends => {}
            opened = timeout(OPEN_TIMEOUT, open_snapshot(context, server)) => match opened {
                Ok(Ok(Some(snapshot))) => return Some(snapshot),
                Ok(Err(error)) => tracing::debug!(error = %error_chain(&error), "snapshot failed"),
                Ok(Ok(None)) | Err(_) => {}
            },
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

/// Opens a snapshot at a known position, without locking any table. Returns `None` if commits keep interfering.
async fn open_snapshot(
    context: &NodeContext,
    server: &dyn ServerHandle,
) -> Result<Option<ChecksumSnapshot>, ServerAccessError> {
    let (mut session, mut monitor) = (server.open_session().await?, server.open_session().await?);
    let tables = monitor.tables_by_size().await?;
    if tables.is_empty() {
        return Ok(None);
    }
    let is_replica = context.phase() == MysqldLifecycleState::Replica;
    let mut feed_pause = is_replica.then(|| context.shared.feed_pauses.pause());
    if let Some(feed_pause) = &mut feed_pause {
        let accepted = context.accepted();
        feed_pause.allow(GtidSet::clone(&accepted));
        monitor.wait_for_gtids(&accepted, CATCH_UP_WAIT_S).await?;
    }
    for pause in COMMIT_PAUSES {
        pause_commits(context, pause).await;
        let executed = monitor.gtid_executed().await?;
        session.begin_snapshot(TABLE_TIMEOUT).await?;
        if monitor.has_committed_only(&executed).await? {
            return Ok(Some(ChecksumSnapshot {
                session,
                monitor,
                tables,
                executed,
            }));
        }
    }
    Ok(None)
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
