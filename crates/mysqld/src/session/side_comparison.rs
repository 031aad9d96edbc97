//! One server's part in comparing a follower's rows with those of its source before a switch
//! (protocol 4.13). The command runs the steps itself on a standalone server, and sends them as JSON
//! to the primary of a cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysql_wire::Row;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::session::admin::{AdminSession, AdminSessionError, SYSTEM_SCHEMAS};
use crate::session::verify::{KeyRange, TableName};

/// The server closes a session that blocks writes after this many idle seconds, so that a lost
/// command cannot block them for longer.
const BLOCK_IDLE_TIMEOUT_S: u32 = 4;
/// The errors with which accounts without `RELOAD`, and cloud services, refuse the global read lock.
const ACCESS_DENIED_CODES: [u16; 2] = [1045, 1227];
/// The errors of a read that overlaps DDL: a lock wait timeout, and a changed definition.
const CONCURRENT_DDL_CODES: [u16; 2] = [1205, 1412];
/// An `UPDATE_TIME` this far ahead of the clock is not a time. MySQL 9.7 can report 2^32 - 1.
const CLOCK_TOLERANCE_S: u64 = 3600;

/// A step of a comparison.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ComparisonStep {
    ListTables,
    /// Makes writes wait. On return, no commit to the user's tables is in flight.
    BlockWrites,
    OpenSnapshot,
    /// Succeeds only if writes have been blocked without interruption.
    UnblockWrites,
    /// Reads these tables in the snapshot, and closes it.
    Checksum(Vec<TableName>),
}

/// The result of a [`ComparisonStep`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ComparisonStepResult {
    Done,
    Tables(TableListing),
    /// One checksum for each requested table, in the same order.
    Checksums(Vec<TimedChecksum>),
    /// The lock or snapshot that the step needs is not available.
    Interrupted,
}

/// A server's tables, with the times of their last changes. Times are Unix seconds on that server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableListing {
    pub server_uuid: String,
    /// When mysqld started, to within a second.
    pub started_s: u64,
    /// A time from before the tables were listed.
    pub now_s: u64,
    pub tables: Vec<ListedTable>,
}

/// A table in a [`TableListing`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedTable {
    pub name: TableName,
    /// The time of the last `CREATE TABLE` or `ALTER TABLE`.
    pub defined_s: u64,
    /// The time of the last commit that changed rows, even through a cascade or with
    /// `sql_log_bin=0`. InnoDB keeps it in memory only.
    pub updated_s: Option<u64>,
    /// A setting of this server with which replicas may not reproduce the table's changes.
    pub unsafe_setting: Option<String>,
}

/// The checksum of a table, and the time that it took to compute.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TimedChecksum {
    /// `None` if concurrent DDL prevented the read.
    pub checksum: Option<String>,
    pub duration: Duration,
}

/// The contents of a table in a snapshot.
enum TableContents {
    Missing,
    /// The table has only virtual columns.
    RowCount(u64),
    Checksum(String),
}

impl TableContents {
    /// Returns the text that is compared with the other side's, which may come from another version.
    fn into_text(self) -> String {
        match self {
            Self::Missing => "no table".to_owned(),
            Self::RowCount(rows) => format!("{rows} rows"),
            Self::Checksum(text) => text,
        }
    }
}

/// The sessions that a comparison keeps open on one server between its steps.
#[derive(Debug, Default)]
pub struct ComparisonSessions {
    lock: Option<AdminSession>,
    snapshot: Option<AdminSession>,
}

impl ComparisonSessions {
    /// Runs `step`, and awaits `new_session` only if the step needs another session. A step that
    /// fails or is cancelled closes its session.
    pub async fn run<E: From<AdminSessionError>>(
        &mut self,
        step: ComparisonStep,
        new_session: impl Future<Output = Result<AdminSession, E>>,
    ) -> Result<ComparisonStepResult, E> {
        match step {
            ComparisonStep::ListTables => {
                let mut session = new_session.await?;
                let listing = session.list_table_changes().await?;
                return Ok(ComparisonStepResult::Tables(listing));
            }
            ComparisonStep::BlockWrites => {
                self.lock = None;
                let mut session = new_session.await?;
                if !session.block_all_writes().await? {
                    return Ok(ComparisonStepResult::Interrupted);
                }
                self.lock = Some(session);
            }
            ComparisonStep::OpenSnapshot => {
                self.snapshot = None;
                let mut session = new_session.await?;
                session.begin_snapshot(Duration::MAX).await?;
                self.snapshot = Some(session);
            }
            ComparisonStep::UnblockWrites => {
                let Some(mut session) = self.lock.take() else {
                    return Ok(ComparisonStepResult::Interrupted);
                };
                session.unlock_table().await?;
            }
            ComparisonStep::Checksum(tables) => {
                let Some(mut session) = self.snapshot.take() else {
                    return Ok(ComparisonStepResult::Interrupted);
                };
                let mut checksums = Vec::new();
                for table in &tables {
                    checksums.push(session.timed_checksum(table).await?);
                }
                return Ok(ComparisonStepResult::Checksums(checksums));
            }
        }
        Ok(ComparisonStepResult::Done)
    }
}

impl AdminSession {
    /// Returns `false` if a table was dropped before it could be locked.
    async fn block_all_writes(&mut self) -> Result<bool, AdminSessionError> {
        let action = "block writes";
        let sql = "SELECT 1 FROM information_schema.PROCESSLIST \
                   WHERE COMMAND IN ('Query', 'Execute') AND TIME > 1 AND INFO IS NOT NULL LIMIT 1";
        // Table locks starve under overlapping writers, so the global lock is preferred. But if it
        // times out behind a long statement, that statement's tables stay blocked until it ends.
        let mut is_locked = false;
        if self.run(action, sql).await?.rows.is_empty() {
            // Set the idle timeout first: the command may be lost as soon as the lock is granted.
            let sql =
                format!("SET SESSION lock_wait_timeout=1, wait_timeout={BLOCK_IDLE_TIMEOUT_S}");
            self.run(action, &sql).await?;
            let sql = "FLUSH LOCAL TABLES WITH READ LOCK";
            let locked = self.run_ignoring(&ACCESS_DENIED_CODES, action, sql);
            is_locked = locked.await?.is_some();
        }
        if !is_locked {
            let tables = self.base_tables().await?;
            let tables: Vec<_> = tables.into_iter().map(|table| table.name).collect();
            is_locked = tables.is_empty() || self.lock_tables(&tables).await?;
        }
        let sql = format!("SET SESSION wait_timeout={BLOCK_IDLE_TIMEOUT_S}");
        self.run(action, &sql).await?;
        Ok(is_locked)
    }

    async fn timed_checksum(
        &mut self,
        table: &TableName,
    ) -> Result<TimedChecksum, AdminSessionError> {
        let (action, started_at) = ("checksum a table in a snapshot", Instant::now());
        self.run(action, "SAVEPOINT before_table").await?;
        let checksum = match self.read_contents(table).await {
            Err(error) if error.has_code(&CONCURRENT_DDL_CODES) => None,
            read => Some(read?.into_text()),
        };
        // This releases the metadata lock, but keeps the snapshot.
        self.run(action, "ROLLBACK TO SAVEPOINT before_table")
            .await?;
        let duration = started_at.elapsed();
        Ok(TimedChecksum { checksum, duration })
    }

    async fn read_contents(
        &mut self,
        table: &TableName,
    ) -> Result<TableContents, AdminSessionError> {
        if !self.lock_definition(table).await? {
            return Ok(TableContents::Missing);
        }
        let action = "read the rows of a table";
        let contents = match self.stored_columns(table).await?.is_empty() {
            true => {
                let sql = format!("SELECT COUNT(*) FROM {}", table.quoted());
                let rows = self.run(action, &sql).await?.rows;
                rows.first()
                    .and_then(|row| number(row, 0))
                    .map(TableContents::RowCount)
            }
            false => self
                .checksum_range(table, &KeyRange::default())
                .await?
                .map(TableContents::Checksum),
        };
        contents.ok_or(AdminSessionError::UnexpectedResponse { action })
    }

    async fn list_table_changes(&mut self) -> Result<TableListing, AdminSessionError> {
        let action = "list the last changes of the tables";
        let sql = "SET SESSION information_schema_stats_expiry=0, SESSION time_zone='+00:00'";
        self.run(action, sql).await?;
        let sql = "SELECT @@GLOBAL.server_uuid, UNIX_TIMESTAMP(), @@GLOBAL.binlog_format";
        let server = self.run(action, sql).await?;
        let uptime = self.run(action, "SHOW GLOBAL STATUS LIKE 'Uptime'").await?;
        let parse = || {
            let (row, uptime_s) = (server.rows.first()?, number(uptime.rows.first()?, 1)?);
            Some((row.text(0)?, number(row, 1)?, row.text(2)?, uptime_s))
        };
        let (server_uuid, now_s, binlog_format, uptime_s) =
            parse().ok_or(AdminSessionError::UnexpectedResponse { action })?;
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, FLOOR(UNIX_TIMESTAMP(CREATE_TIME)), FLOOR(UNIX_TIMESTAMP(UPDATE_TIME)) \
             FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS}"
        );
        let read = |row: &Row| {
            Some(ListedTable {
                name: TableName::from_row(row)?,
                defined_s: number(row, 2).unwrap_or(0),
                updated_s: number(row, 3),
                unsafe_setting: None,
            })
        };
        let mut tables: Vec<ListedTable> = self.collect_rows(action, &sql, read).await?;
        let cascade_targets = self.targets_of_logged_cascades().await?;
        for table in &mut tables {
            table.updated_s = table
                .updated_s
                .filter(|updated_s| *updated_s < now_s + CLOCK_TOLERANCE_S);
            if binlog_format != "ROW" {
                table.unsafe_setting = Some(format!("binlog_format={binlog_format}"));
            } else if cascade_targets.contains(&table.name) {
                table.unsafe_setting = Some("innodb_native_foreign_keys=OFF".to_owned());
            }
        }
        Ok(TableListing {
            server_uuid,
            started_s: now_s.saturating_sub(uptime_s),
            now_s,
            tables,
        })
    }

    /// Lists the tables that cascades change, if the server performs cascades outside InnoDB.
    async fn targets_of_logged_cascades(
        &mut self,
    ) -> Result<BTreeSet<TableName>, AdminSessionError> {
        let native = self.global_variable("innodb_native_foreign_keys").await?;
        if native.as_deref() != Some("0") {
            return Ok(BTreeSet::new());
        }
        let sql = "SELECT CONSTRAINT_SCHEMA, TABLE_NAME FROM information_schema.REFERENTIAL_CONSTRAINTS \
                   WHERE UPDATE_RULE IN ('CASCADE', 'SET NULL') OR DELETE_RULE IN ('CASCADE', 'SET NULL')";
        self.collect_rows("list the cascading foreign keys", sql, TableName::from_row)
            .await
    }
}

fn number(row: &Row, index: usize) -> Option<u64> {
    row.text(index)?.parse().ok()
}
