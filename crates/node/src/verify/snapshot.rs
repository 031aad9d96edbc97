//! Takes a consistent snapshot of one table on this node's mysqld, and computes its checksum.
//!
//! mysqld keeps running a checksum query after its client has gone away, and DDL on the table waits
//! for that query; on a replica, that blocks the applier. The query is therefore killed when its
//! caller stops waiting, and whenever any statement waits for a table lock.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Definitions, KeyRange, TableName};
use quorate_types::{Epoch, GtidSet};
use quorate_wire::v1::ChecksumTableReply;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::error::{ChecksumError, ServerQueryError};
use super::{OPERATION_TIMEOUT, with_timeout};
use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::core::server::connector::ServerAccessError;

/// The interval at which a running checksum checks whether it must be aborted, for example because
/// it blocks another statement.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of attempts to kill an abandoned checksum query, with a pause of [`OPERATION_TIMEOUT`]
/// between them.
const KILL_ATTEMPTS: u32 = 60;
const ER_WRONG_VALUE_FOR_VAR: u16 = 1231;

/// A summary of a table's content that is compared between servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableDigest {
    /// The row count and the checksum of the rows, as text.
    pub(crate) rows: String,
    /// Identifies the stopwords of the table's full-text indexes. Empty if it has no such index, or
    /// if the stopwords are unknown.
    pub(crate) stop_words: String,
}

impl TableDigest {
    /// The value of `rows` when the requested key range does not match the table's primary key. It
    /// is sent to other nodes and compared as a checksum, so the text must not change.
    pub(super) const OTHER_KEY: &str = "rows with another primary key";

    pub(super) fn into_reply(self) -> ChecksumTableReply {
        ChecksumTableReply {
            checksum: self.rows,
            stop_words: self.stop_words,
            ..ChecksumTableReply::default()
        }
    }
}

/// Opens the sessions for consistency checks on this node's mysqld, and kills abandoned ones.
#[derive(Clone)]
pub(crate) struct ChecksumSessionFactory {
    pub(crate) server: Arc<dyn ServerHandle>,
    /// A file whose existence means that checksum queries may be running on mysqld, even after a
    /// restart of the node.
    pub(crate) flag_file: PathBuf,
    /// Serializes reads of stopwords, which go through a global variable of the server.
    pub(crate) stop_words_lock: Arc<Mutex<()>>,
}

/// An open snapshot of one table. If it is dropped while its checksum is being computed, the query
/// is killed on mysqld.
pub(super) struct TableSnapshot {
    /// Empty for a snapshot of the definitions, or of several small tables.
    table: TableName,
    pub(super) session: AdminSession,
    /// A second session, which detects whether the snapshot blocks other statements.
    monitor: AdminSession,
    /// The time limit for computing the checksum.
    time_limit: Duration,
    server: ChecksumSessionFactory,
}

impl ChecksumSessionFactory {
    pub(super) async fn session(&self) -> Result<AdminSession, ServerAccessError> {
        self.server.open_session().await
    }

    /// Opens a snapshot of `table`, or returns `None` if the table does not exist. DDL on the table
    /// waits until the snapshot has been read or dropped.
    pub(super) async fn snapshot(
        &self,
        session: AdminSession,
        monitor: AdminSession,
        table: &TableName,
        time_limit: Duration,
    ) -> Result<Option<TableSnapshot>, AdminSessionError> {
        let mut snapshot = self.prepare_snapshot(session, monitor, table, time_limit);
        Ok(snapshot.open().await?.then_some(snapshot))
    }

    /// Returns a snapshot that is not open yet.
    pub(super) fn prepare_snapshot(
        &self,
        session: AdminSession,
        monitor: AdminSession,
        table: &TableName,
        time_limit: Duration,
    ) -> TableSnapshot {
        TableSnapshot {
            table: table.clone(),
            session,
            monitor,
            time_limit,
            server: self.clone(),
        }
    }

    /// Returns a guard that, unless it is disarmed, kills the comparison running in `session` when
    /// it is dropped.
    pub(super) fn kill_on_drop(&self, session: &AdminSession) -> KillSessionGuard {
        KillSessionGuard {
            server: self.clone(),
            id: Some(session.id()),
        }
    }

    /// Returns whether mysqld may still be running checksum queries that a previous process of this
    /// node started.
    pub(crate) fn may_have_orphans(&self) -> bool {
        self.flag_file.exists()
    }

    /// Kills the comparisons that a previous process of this node left running on mysqld.
    pub(crate) async fn kill_orphans(self) {
        if self.kill_comparisons(None).await {
            let _ = std::fs::remove_file(&self.flag_file);
        }
    }

    /// Kills the comparison in the session `only`, or all comparisons, with retries. Returns
    /// whether mysqld confirmed that.
    async fn kill_comparisons(&self, only: Option<u64>) -> bool {
        for _ in 0..KILL_ATTEMPTS {
            let killed = async {
                let mut session = self.session().await.ok()?;
                session.kill_check_sessions(only).await.ok()
            };
            if let Ok(Some(_)) = timeout(OPERATION_TIMEOUT, killed).await {
                return true;
            }
            tokio::time::sleep(OPERATION_TIMEOUT).await;
        }
        false
    }
}

/// The position in the log at which a snapshot was opened.
pub(super) struct SnapshotPosition {
    /// Exactly the transactions that the snapshot contains.
    pub(super) executed: GtidSet,
    pub(super) has_table: bool,
}

impl TableSnapshot {
    /// Opens the snapshot, or replaces it with a newer one. Returns whether the table exists.
    async fn open(&mut self) -> Result<bool, AdminSessionError> {
        self.session.begin_snapshot(self.time_limit).await?;
        Ok(self.table == TableName::default() || self.session.lock_definition(&self.table).await?)
    }

    /// Like [`Self::open`], but also determines the snapshot's position. Returns `None` if a commit interfered.
    pub(super) async fn open_at_known_position(
        &mut self,
    ) -> Result<Option<SnapshotPosition>, AdminSessionError> {
        let executed = self.monitor.gtid_executed().await?;
        let has_table = self.open().await?;
        let is_exact = self.monitor.has_committed_only(&executed).await?;
        Ok(is_exact.then_some(SnapshotPosition {
            executed,
            has_table,
        }))
    }

    /// Returns the range of `rows` rows that follows the key `after`, or `None` if the table has no usable key. Aborts
    /// if this node leaves `epoch`.
    pub(super) async fn next_key_range(
        mut self,
        context: &NodeContext,
        epoch: Epoch,
        after: &[String],
        rows: u64,
    ) -> Result<Option<KeyRange>, ChecksumError> {
        let kill_guard = self.begin_scan()?;
        let read = self.session.next_key_range(&self.table, after, rows);
        let read = unless_aborted(read, &mut self.monitor, context, epoch, self.time_limit).await?;
        kill_guard.disarm();
        Ok(read?)
    }

    /// Reads the checksums of all definitions. Aborts if this node leaves `epoch`.
    pub(super) async fn definitions(
        mut self,
        context: &NodeContext,
        epoch: Epoch,
    ) -> Result<Definitions, ChecksumError> {
        let kill_guard = self.begin_scan()?;
        let read = self.session.definitions();
        let read = unless_aborted(read, &mut self.monitor, context, epoch, self.time_limit).await?;
        kill_guard.disarm();
        Ok(read?)
    }

    /// Computes the checksums of several tables. Aborts if this node leaves `epoch`.
    pub(super) async fn small_table_checksums(
        mut self,
        context: &NodeContext,
        epoch: Epoch,
        tables: &[TableName],
    ) -> Result<Vec<String>, ChecksumError> {
        let kill_guard = self.begin_scan()?;
        let read = self.session.checksum_small_tables(tables);
        let read = unless_aborted(read, &mut self.monitor, context, epoch, self.time_limit).await?;
        kill_guard.disarm();
        Ok(read?)
    }

    /// Makes sure that the next query is killed if its caller or this process goes away.
    fn begin_scan(&self) -> Result<KillSessionGuard, ChecksumError> {
        // The flag file is written only once, so that a stalled disk does not block the runtime at every range.
        if !self.server.flag_file.exists() {
            std::fs::write(&self.server.flag_file, "").map_err(ChecksumError::FlagFile)?;
        }
        Ok(self.server.kill_on_drop(&self.session))
    }

    /// Computes the checksum of `range`, or of the whole table. Aborts if this node leaves `epoch`.
    pub(super) async fn checksum(
        mut self,
        context: &NodeContext,
        epoch: Epoch,
        range: Option<&KeyRange>,
    ) -> Result<TableDigest, ChecksumError> {
        let kill_guard = self.begin_scan()?;
        let read = async {
            match range {
                Some(range) => self.session.checksum_range(&self.table, range).await,
                None => self.session.checksum_table(&self.table).await.map(Some),
            }
        };
        let read = unless_aborted(read, &mut self.monitor, context, epoch, self.time_limit).await?;
        kill_guard.disarm();
        let rows = read?.unwrap_or_else(|| TableDigest::OTHER_KEY.to_owned());
        // The stopwords belong to the table's first range.
        if range.is_some_and(|range| !range.after.is_empty()) {
            return Ok(TableDigest {
                rows,
                ..TableDigest::default()
            });
        }
        let _only_reader = self.server.stop_words_lock.lock().await;
        let stop_words =
            timeout(OPERATION_TIMEOUT, self.session.stopword_config(&self.table)).await;
        let stop_words =
            match stop_words.map_err(|_| ChecksumError::Monitor(ServerQueryError::Timeout))? {
                // Not all MySQL versions report stopwords. The rows are compared regardless.
                Err(error) if error.server_code() == Some(ER_WRONG_VALUE_FOR_VAR) => None,
                result => result?,
            };
        Ok(TableDigest {
            rows,
            stop_words: stop_words.unwrap_or_default(),
        })
    }
}

/// Awaits a scan of a table, unless it takes too long, blocks another statement or outlasts `epoch`.
async fn unless_aborted<T>(
    scan: impl Future<Output = T>,
    monitor: &mut AdminSession,
    context: &NodeContext,
    epoch: Epoch,
    time_limit: Duration,
) -> Result<T, ChecksumError> {
    tokio::select! {
        biased;
        result = scan => Ok(result),
        reason = wait_for_abort_reason(monitor, context, epoch) => Err(reason),
        () = tokio::time::sleep(time_limit) => Err(ChecksumError::Timeout(time_limit)),
    }
}

/// Waits until a running checksum must be aborted, and returns the reason.
async fn wait_for_abort_reason(
    monitor: &mut AdminSession,
    context: &NodeContext,
    epoch: Epoch,
) -> ChecksumError {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if context.applied_state().epoch != Some(epoch) {
            return ChecksumError::PrimaryChanged;
        }
        match with_timeout(monitor.has_table_lock_waiters()).await {
            Ok(false) => {}
            Ok(true) => return ChecksumError::BlocksStatement,
            Err(error) => return ChecksumError::Monitor(error),
        }
    }
}

/// A guard that kills a comparison's session on mysqld when it is dropped.
pub(super) struct KillSessionGuard {
    server: ChecksumSessionFactory,
    /// The id of the session to kill, or `None` once the guard is disarmed.
    id: Option<u64>,
}

impl KillSessionGuard {
    pub(super) fn disarm(mut self) {
        self.id = None;
    }
}

impl Drop for KillSessionGuard {
    fn drop(&mut self) {
        let (Some(id), Ok(runtime)) = (self.id, tokio::runtime::Handle::try_current()) else {
            return;
        };
        let server = self.server.clone();
        runtime.spawn(async move {
            server.kill_comparisons(Some(id)).await;
        });
    }
}
