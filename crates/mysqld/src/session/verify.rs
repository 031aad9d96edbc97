//! The SQL of consistency checks: table locks, snapshots and checksums with which servers compare a
//! table at the same position in the log (protocol 4.11).

mod definitions;
mod key_range;
mod small_tables;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_mysql_wire::Row;
use quorate_types::{GtidSet, SchemaChangeSpec};
use serde::{Deserialize, Serialize};

pub use self::definitions::Definitions;
pub use self::key_range::KeyRange;
use crate::session::accounts::CONTROL_USER;
use crate::session::admin::{
    AdminSession, AdminSessionError, SYSTEM_SCHEMAS, comma_list, quote, quote_name, text_pair,
};
use crate::session::process_list::ProcessListEntry;

/// MySQL's error codes for an unknown database and an unknown table.
const MISSING_TABLE_CODES: [u16; 2] = [1049, 1146];
/// The idle timeout of a session that holds a table lock, in seconds. The server then closes the
/// session, so that a stalled node cannot block writes.
const LOCK_IDLE_TIMEOUT_S: u32 = 2;
/// The idle timeout of a session that holds a snapshot, in seconds.
const SNAPSHOT_IDLE_TIMEOUT_S: u32 = 60;
/// This prefix and the next identify the statements of a consistency check in the process list, so
/// that they can be killed when they are abandoned or block others.
const LOCK_PREFIX: &str = "LOCK TABLES";
const CHECK_QUERY_PREFIX: &str = "SELECT /* compares a table */";
/// The prefix of the states of a session that waits for other sessions to release a table.
const TABLE_WAIT_PREFIX: &str = "Waiting for table ";

/// A table name that is qualified by its schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableName {
    pub schema: String,
    pub table: String,
}

impl std::fmt::Display for TableName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

impl TableName {
    #[must_use]
    pub fn new(schema: &str, table: &str) -> Self {
        let (schema, table) = (schema.to_owned(), table.to_owned());
        Self { schema, table }
    }

    #[must_use]
    pub fn from_alteration(alteration: &SchemaChangeSpec) -> Self {
        Self::new(&alteration.schema, &alteration.table)
    }

    /// Reads a table name from a row whose first two columns are the schema and the table.
    pub fn from_row(row: &Row) -> Option<Self> {
        text_pair(row).map(|(schema, table)| Self { schema, table })
    }

    /// Returns the schema and table names as SQL string literals.
    pub fn literals(&self) -> (String, String) {
        (quote(&self.schema), quote(&self.table))
    }

    /// Returns the SQL condition that selects this table in most `information_schema` views.
    pub fn condition(&self) -> String {
        let (schema, table) = self.literals();
        format!("TABLE_SCHEMA = {schema} AND TABLE_NAME = {table}")
    }

    pub fn quoted(&self) -> String {
        format!("{}.{}", quote_name(&self.schema), quote_name(&self.table))
    }
}

/// The name and storage engine of a base table, from `information_schema.TABLES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseTable {
    pub name: TableName,
    /// The storage engine, or empty if the server does not report one.
    pub engine: String,
}

impl BaseTable {
    /// Reads a row with the columns schema, table and engine.
    pub(crate) fn from_row(row: &Row) -> Option<Self> {
        let (name, engine) = (TableName::from_row(row)?, row.text(2).unwrap_or_default());
        Some(Self { name, engine })
    }

    /// Returns whether the table's engine supports consistent snapshots.
    #[must_use]
    pub fn supports_snapshots(&self) -> bool {
        self.engine.eq_ignore_ascii_case("InnoDB")
    }
}

impl AdminSession {
    /// Lists all base tables outside the system schemas.
    pub async fn base_tables(&mut self) -> Result<Vec<BaseTable>, AdminSessionError> {
        self.list_tables("1, 2").await
    }

    /// Lists the tables that support consistent snapshots, smallest first.
    pub async fn tables_by_size(&mut self) -> Result<Vec<TableName>, AdminSessionError> {
        let tables = self.list_tables("DATA_LENGTH, 1, 2").await?;
        let tables = tables.into_iter().filter(BaseTable::supports_snapshots);
        Ok(tables.map(|table| table.name).collect())
    }

    /// Returns a table's `CREATE_TIME`, which changes when the table is rebuilt. Empty if the table does not exist.
    pub async fn creation_time(&mut self, table: &TableName) -> Result<String, AdminSessionError> {
        let sql = format!(
            "SELECT UNIX_TIMESTAMP(CREATE_TIME) FROM information_schema.TABLES WHERE {}",
            table.condition()
        );
        let result = self.run("read the creation time of a table", &sql).await?;
        Ok(result.scalar().unwrap_or_default())
    }

    /// Returns the estimated size in bytes of each InnoDB table's rows, without secondary indexes.
    pub async fn table_sizes(&mut self) -> Result<BTreeMap<TableName, u64>, AdminSessionError> {
        let action = "read the sizes of the tables";
        // By default the view serves statistics that are up to a day old.
        let uncached = "SET SESSION information_schema_stats_expiry=0";
        self.execute(action, uncached).await?;
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, DATA_LENGTH FROM information_schema.TABLES \
             WHERE ENGINE = 'InnoDB' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS}"
        );
        let read = |row: &Row| Some((TableName::from_row(row)?, row.text(2)?.parse::<u64>().ok()?));
        self.collect_rows(action, &sql, read).await
    }

    async fn list_tables(&mut self, order: &str) -> Result<Vec<BaseTable>, AdminSessionError> {
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE FROM information_schema.TABLES \
             WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY {order}"
        );
        self.collect_rows("list the tables", &sql, BaseTable::from_row)
            .await
    }

    /// Blocks writes to the tables until [`AdminSession::unlock_table`] is called or the session closes,
    /// which happens after 2 s of inactivity. On return, every transaction that wrote to them
    /// is committed and in `gtid_executed`. Returns `false` if one of them does not exist.
    ///
    /// If this call is cancelled, the server keeps waiting for the lock for up to a second. See
    /// [`AdminSession::kill_check_sessions`].
    ///
    /// # Errors
    /// If a transaction holds one of the tables for more than a second.
    pub async fn lock_tables(&mut self, tables: &[TableName]) -> Result<bool, AdminSessionError> {
        let sql =
            format!("SET SESSION lock_wait_timeout=1, SESSION wait_timeout={LOCK_IDLE_TIMEOUT_S}");
        self.run("set the timeouts for a table lock", &sql).await?;
        let locks = comma_list(tables.iter().map(|table| table.quoted() + " READ"));
        let (action, sql) = (
            "lock a table against writes",
            format!("{LOCK_PREFIX} {locks}"),
        );
        Ok(self
            .run_ignoring(&MISSING_TABLE_CODES, action, &sql)
            .await?
            .is_some())
    }

    pub async fn unlock_table(&mut self) -> Result<(), AdminSessionError> {
        self.execute("unlock the tables", "UNLOCK TABLES").await
    }

    /// Starts a consistent snapshot of everything that is committed now. The server itself aborts
    /// any read in this session that takes more than `read_timeout`.
    pub async fn begin_snapshot(
        &mut self,
        read_timeout: Duration,
    ) -> Result<(), AdminSessionError> {
        let action = "start a consistent snapshot";
        // A limit of 0 would mean no limit. The time zone is fixed because the text of a
        // `TIMESTAMP` depends on it.
        let read_timeout_ms = read_timeout.as_millis().clamp(1, u32::MAX.into());
        let sql = format!(
            "SET SESSION lock_wait_timeout=1, SESSION wait_timeout={SNAPSHOT_IDLE_TIMEOUT_S}, \
             SESSION max_execution_time={read_timeout_ms}, SESSION time_zone='+00:00'"
        );
        self.run(action, &sql).await?;
        let level = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
        self.run(action, level).await?;
        self.execute(action, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
            .await
    }

    /// Returns whether a snapshot that was opened after `gtid_executed` was read as `executed` contains exactly those
    /// transactions.
    ///
    /// An unchanged `gtid_executed` does not prove that, because a commit group becomes visible before its GTIDs are
    /// added. But no group is between those two steps if no GTID is owned, or while a group waits for its ACK, which it
    /// does under the same mutex.
    pub async fn has_committed_only(
        &mut self,
        executed: &GtidSet,
    ) -> Result<bool, AdminSessionError> {
        let action = "check for commits in progress";
        let owned = self.run(action, "SELECT @@GLOBAL.gtid_owned = ''").await?;
        if owned.scalar().as_deref() != Some("1") {
            let sql = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_source_wait_sessions'";
            let status = self.run(action, sql).await?;
            let waiting = status.rows.first().and_then(|row| row.text(1));
            if waiting.is_none_or(|sessions| sessions == "0") {
                return Ok(false);
            }
        }
        Ok(self.gtid_executed().await? == *executed)
    }

    /// Takes a metadata lock that prevents DDL on the table until the snapshot ends. Returns
    /// `false` if the table does not exist.
    pub async fn lock_definition(&mut self, table: &TableName) -> Result<bool, AdminSessionError> {
        let sql = format!("SELECT 1 FROM {} LIMIT 1", table.quoted());
        let read = self.run_ignoring(
            &MISSING_TABLE_CODES,
            "take a metadata lock on a table",
            &sql,
        );
        Ok(read.await?.is_some())
    }

    /// Computes the checksum of one table in a snapshot that covers many, and then releases its
    /// metadata lock. DDL on a table therefore waits only while that table is being read.
    ///
    /// # Errors
    /// If the table was altered or dropped after the snapshot started.
    pub async fn checksum_and_release(
        &mut self,
        table: &TableName,
    ) -> Result<String, AdminSessionError> {
        let action = "checksum a table in a snapshot";
        self.run(action, "SAVEPOINT before_table").await?;
        let read = self.checksum_table(table).await;
        // This releases the metadata lock, but keeps the snapshot.
        self.run(action, "ROLLBACK TO SAVEPOINT before_table")
            .await?;
        read
    }

    /// Waits up to `wait_s` seconds for the server to execute all GTIDs in `set`. Returns `false`
    /// on timeout.
    pub async fn wait_for_gtids(
        &mut self,
        set: &GtidSet,
        wait_s: f64,
    ) -> Result<bool, AdminSessionError> {
        let sql = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{set}', {wait_s})");
        let result = self.run("wait for a GTID set to be executed", &sql).await?;
        Ok(result.scalar().as_deref() == Some("0"))
    }

    /// Returns the row count and the sum of the row checksums, as this session sees the table. The
    /// result is equal on servers with the same rows, regardless of their order and of how they
    /// were written.
    ///
    /// If this call is cancelled, the server keeps running the query. See
    /// [`AdminSession::kill_check_sessions`].
    pub async fn checksum_table(&mut self, table: &TableName) -> Result<String, AdminSessionError> {
        self.checksum_rows(table, "").await
    }

    /// Computes the checksum of the rows selected by `filter`, which is the SQL that follows the
    /// table name.
    async fn checksum_rows(
        &mut self,
        table: &TableName,
        filter: &str,
    ) -> Result<String, AdminSessionError> {
        let columns = self.stored_columns(table).await?;
        self.checksum_columns(table, &columns, filter).await
    }

    async fn checksum_columns(
        &mut self,
        table: &TableName,
        columns: &[(String, String)],
        filter: &str,
    ) -> Result<String, AdminSessionError> {
        let action = "compute the checksum of a table";
        if columns.is_empty() {
            // Callers recognize a missing table by the server's error.
            self.run(action, &format!("TABLE {} LIMIT 0", table.quoted()))
                .await?;
            return Err(AdminSessionError::UnexpectedResponse { action });
        }
        let sql = checksum_sql(table, columns) + filter;
        let result = self.run(action, &sql).await?;
        let text = |i| result.rows.first().and_then(|row| row.text(i));
        let rows = text(0).ok_or(AdminSessionError::UnexpectedResponse { action })?;
        // The sum of no rows is NULL.
        let sum = text(1).unwrap_or_else(|| "0".to_owned());
        Ok(format!("{rows} rows, {sum}"))
    }

    /// Returns the name and type of each stored column. Virtual columns are excluded, because their
    /// values depend on the reader's session settings.
    pub(super) async fn stored_columns(
        &mut self,
        table: &TableName,
    ) -> Result<Vec<(String, String)>, AdminSessionError> {
        let action = "list the columns of a table";
        let sql = format!(
            "SELECT COLUMN_NAME, DATA_TYPE FROM information_schema.COLUMNS WHERE {} \
             AND EXTRA NOT LIKE '%VIRTUAL GENERATED%' ORDER BY ORDINAL_POSITION",
            table.condition()
        );
        let result = self.run(action, &sql).await?;
        let columns: Option<Vec<_>> = result.rows.iter().map(text_pair).collect();
        columns.ok_or(AdminSessionError::UnexpectedResponse { action })
    }

    /// Kills the node's sessions that are locking or reading a table for a consistency check, and
    /// returns their number. If `only` is set, kills at most the session with that id.
    pub async fn kill_check_sessions(
        &mut self,
        only: Option<u64>,
    ) -> Result<usize, AdminSessionError> {
        let mut sessions = self.process_list().await?;
        sessions.retain(|session| {
            session.is_consistency_check() && only.is_none_or(|only| only == session.id)
        });
        for session in &sessions {
            self.kill_session("kill a consistency check session", session.id)
                .await?;
        }
        Ok(sessions.len())
    }

    /// Returns whether any session, including the applier, is waiting for a table lock. The process
    /// list does not show which table, so it may not be the one that is being checked.
    pub async fn has_table_lock_waiters(&mut self) -> Result<bool, AdminSessionError> {
        let sessions = self.process_list().await?;
        Ok(sessions.iter().any(ProcessListEntry::is_waiting_for_table))
    }
}

impl ProcessListEntry {
    fn is_consistency_check(&self) -> bool {
        let statement = &self.statement;
        self.user == CONTROL_USER
            && (statement.starts_with(CHECK_QUERY_PREFIX) || statement.starts_with(LOCK_PREFIX))
    }

    fn is_waiting_for_table(&self) -> bool {
        self.state.starts_with(TABLE_WAIT_PREFIX)
    }
}

/// Builds the checksum query. MySQL's `CHECKSUM TABLE` is unsuitable: for a multi-valued JSON index
/// it hashes memory addresses (observed with 9.7), so it differs between identical servers.
fn checksum_sql(table: &TableName, columns: &[(String, String)]) -> String {
    let column_checksum = |(name, data_type): &(String, String)| {
        // Convert `FLOAT` to double, because the text form of a `FLOAT` loses digits.
        let exact = if data_type == "float" { " + 0e0" } else { "" };
        format!("COALESCE(CRC32({}{exact}), 'N')", quote_name(name))
    };
    let row = comma_list(columns.iter().map(column_checksum));
    let table = table.quoted();
    // Use a sum instead of XOR, so that two identical rows do not cancel out.
    format!("{CHECK_QUERY_PREFIX} COUNT(*), SUM(CRC32(CONCAT_WS(',', {row}))) FROM {table}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_name_is_quoted_in_sql_and_plain_in_display() {
        let table = TableName::new("a`b", "c.d");
        assert_eq!(table.quoted(), "`a``b`.`c.d`");
        assert_eq!(table.to_string(), "a`b.c.d");
    }

    #[test]
    fn only_innodb_supports_snapshots() {
        let table = |engine: &str| BaseTable {
            name: TableName::new("app", "t"),
            engine: engine.to_owned(),
        };
        let engines = ["InnoDB", "INNODB", "MyISAM", ""];
        let snapshots = engines.map(|engine| table(engine).supports_snapshots());
        assert_eq!(snapshots, [true, true, false, false]);
    }

    #[test]
    fn recognizes_check_sessions_and_table_waits() {
        let session = |user: &str, state: &str, statement: &str| ProcessListEntry {
            id: 7,
            user: user.to_owned(),
            command: "Query".to_owned(),
            state: state.to_owned(),
            statement: statement.to_owned(),
        };
        let table = TableName::new("a", "b");
        let columns = [("x", "json"), ("y", "float")];
        let columns = columns.map(|(name, data_type)| (name.to_owned(), data_type.to_owned()));
        let check_query = checksum_sql(&table, &columns);
        assert_eq!(
            check_query,
            "SELECT /* compares a table */ COUNT(*), SUM(CRC32(CONCAT_WS(',', \
             COALESCE(CRC32(`x`), 'N'), COALESCE(CRC32(`y` + 0e0), 'N')))) FROM `a`.`b`"
        );
        let own = session(CONTROL_USER, "executing", &check_query);
        assert!(own.is_consistency_check() && !own.is_waiting_for_table());
        let waiting = "Waiting for table metadata lock";
        assert!(session(CONTROL_USER, waiting, "LOCK TABLES `a`.`b` READ").is_consistency_check());
        assert!(!session(CONTROL_USER, "", "SELECT 1").is_consistency_check());
        assert!(!session("root", "executing", &check_query).is_consistency_check());
        assert!(session("system user", waiting, "ALTER TABLE").is_waiting_for_table());
        assert!(session("app", "Waiting for table flush", "FLUSH TABLES").is_waiting_for_table());
        let commit = "Waiting for semi-sync ACK from replica";
        assert!(!session("app", commit, "COMMIT").is_waiting_for_table());
    }
}
