//! Connections to the source and the target of the initial copy, with the session settings that the
//! copy needs.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use quorate_mysql_wire::{QueryError, QueryResult, Row, ServerError};
use quorate_mysqld::{AdminSession, AdminSessionError, KeyRange, TableName};
use quorate_sql::quote;
use quorate_types::GtidSet;

use crate::initial_copy::error::InitialCopyError;

/// A function that opens a new session on a server each time it is called.
pub type SessionFactory = Arc<
    dyn Fn() -> Pin<Box<dyn Future<Output = Result<AdminSession, AdminSessionError>> + Send>>
        + Send
        + Sync,
>;

/// The session settings for both servers.
///
/// Results are returned as the stored bytes, without character set conversion. The network timeouts
/// are long, because either side may have to wait for the other. `sql_mode` is not strict, because
/// stored values may be invalid; reading the rows back detects any value that the target changed as
/// a result.
const SESSION_SETTINGS: &str = "SET SESSION character_set_client=utf8mb4, collation_connection=utf8mb4_0900_ai_ci, \
    character_set_results=binary, time_zone='+00:00', sql_quote_show_create=1, sql_auto_is_null=0, \
    sql_mode='NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION', \
    net_write_timeout=86400, net_read_timeout=86400, group_concat_max_len=1073741824, \
    cte_max_recursion_depth=1000, timestamp=DEFAULT, optimizer_switch='use_invisible_indexes=on'";

/// Additional session settings for the target. They keep the copy out of the binlog, and let it
/// create tables unchanged, whatever rules the target enforces for new tables. Older release series
/// do not have all of these variables.
const TARGET_SETTINGS: [&str; 9] = [
    "sql_log_bin=0",
    "foreign_key_checks=0",
    "sql_safe_updates=0",
    // Without gap locks, tasks that delete and insert adjacent chunks cannot deadlock.
    "transaction_isolation='READ-COMMITTED'",
    "explicit_defaults_for_timestamp=1",
    "innodb_strict_mode=0",
    "sql_require_primary_key=0",
    "sql_generate_invisible_primary_key=0",
    "restrict_fk_on_non_standard_key=0",
];

/// A session on the source or the target of the initial copy. Its errors name the server that they
/// came from.
pub(crate) struct CopyConnection {
    session: AdminSession,
    side: &'static str,
}

impl CopyConnection {
    pub(crate) async fn open_source(open: &SessionFactory) -> Result<Self, InitialCopyError> {
        let mut conn = Self::open(open, "source").await?;
        conn.run("activate the account's roles", "SET ROLE ALL")
            .await?;
        Ok(conn)
    }

    pub(crate) async fn open_target(open: &SessionFactory) -> Result<Self, InitialCopyError> {
        let mut conn = Self::open(open, "target").await?;
        for setting in TARGET_SETTINGS {
            match conn.set(setting).await {
                Err(error) if error.has_code(&[ServerError::UNKNOWN_SYSTEM_VARIABLE]) => {}
                result => result?,
            }
        }
        Ok(conn)
    }

    pub(crate) async fn open(
        open: &SessionFactory,
        side: &'static str,
    ) -> Result<Self, InitialCopyError> {
        let session = open().await;
        let session = session.map_err(|source| InitialCopyError::Server { side, source })?;
        let mut conn = Self { session, side };
        conn.reset().await?;
        conn.set("print_identified_with_as_hex=1").await?;
        Ok(conn)
    }

    /// Applies the copy's standard session settings, undoing any later changes to those variables.
    pub(crate) async fn reset(&mut self) -> Result<(), InitialCopyError> {
        self.run("configure the session", SESSION_SETTINGS)
            .await
            .map(drop)
    }

    pub(crate) async fn set(&mut self, settings: &str) -> Result<(), InitialCopyError> {
        let sql = format!("SET SESSION {settings}");
        self.run("configure the session", sql).await.map(drop)
    }

    pub(crate) async fn set_time_zone(&mut self, zone: &str) -> Result<(), InitialCopyError> {
        self.set(&format!("time_zone={}", quote(zone))).await
    }

    pub(crate) async fn packet_bytes_max(&mut self) -> Result<usize, InitialCopyError> {
        let sql = "SELECT @@max_allowed_packet";
        self.query_value("read max_allowed_packet", sql).await
    }

    /// See [`AdminSession::next_key_filter`].
    pub(crate) async fn next_key_filter(
        &mut self,
        table: &TableName,
        after: &[String],
        rows: u64,
    ) -> Result<Option<(KeyRange, String)>, InitialCopyError> {
        let range = self.session.next_key_filter(table, after, rows).await;
        range.map_err(|source| self.error(source))
    }

    /// See [`AdminSession::stopword_config`].
    pub(crate) async fn stopword_config(
        &mut self,
        table: &TableName,
    ) -> Result<Option<String>, InitialCopyError> {
        let config = self.session.stopword_config(table).await;
        config.map_err(|source| self.error(source))
    }

    /// Closes the session cleanly, so that the server does not log an aborted connection.
    pub(crate) async fn close(self) {
        // The work is complete, so a failure to close the connection does not matter.
        let _ = self.session.into_connection().close().await;
    }

    pub(crate) async fn run(
        &mut self,
        action: &'static str,
        sql: impl AsRef<[u8]>,
    ) -> Result<QueryResult, InitialCopyError> {
        let result = self.session.run_encoded(action, sql.as_ref()).await;
        result.map_err(|source| self.error(source))
    }

    /// Returns all rows of a query as strings, without a limit on their number. NULL becomes an
    /// empty string.
    pub(crate) async fn query_rows<const N: usize>(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<Vec<[String; N]>, InitialCopyError> {
        self.begin_rows(action, sql).await?;
        let mut rows = Vec::new();
        while let Some(row) = self.next_row(action).await? {
            rows.push(row.texts());
        }
        Ok(rows)
    }

    /// Returns the set of values in the first column of a query's result.
    pub(crate) async fn query_names(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<BTreeSet<String>, InitialCopyError> {
        let rows = self.query_rows(action, sql).await?;
        Ok(rows.into_iter().map(|[name]| name).collect())
    }

    pub(crate) async fn query_value<T: std::str::FromStr>(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<T, InitialCopyError> {
        let value = self.run(action, sql).await?.scalar();
        let value = value.and_then(|value| value.parse().ok());
        value.ok_or_else(|| self.unexpected_result(action))
    }

    /// Returns the session's account as `user@host`.
    pub(crate) async fn current_account(&mut self) -> Result<String, InitialCopyError> {
        let sql = "SELECT CURRENT_USER()";
        self.query_value("read the current account", sql).await
    }

    /// Reads a global variable. Returns `None` if the server's release series does not have it.
    pub(crate) async fn variable(
        &mut self,
        name: &'static str,
    ) -> Result<Option<String>, InitialCopyError> {
        let value = self.session.global_variable(name).await;
        value.map_err(|source| self.error(source))
    }

    pub(crate) async fn gtid_executed(&mut self) -> Result<GtidSet, InitialCopyError> {
        let executed = self.session.gtid_executed().await;
        executed.map_err(|source| self.error(source))
    }

    pub(crate) async fn begin_rows(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<(), InitialCopyError> {
        let result = self
            .session
            .connection()
            .start_streaming_query(sql.as_bytes())
            .await;
        result.map_err(|source| self.query_error(action, source))
    }

    pub(crate) async fn next_row(
        &mut self,
        action: &'static str,
    ) -> Result<Option<Row>, InitialCopyError> {
        let row = self.session.connection().next_row().await;
        row.map_err(|source| self.query_error(action, source))
    }

    pub(crate) fn unexpected_result(&self, action: &'static str) -> InitialCopyError {
        self.error(AdminSessionError::UnexpectedResponse { action })
    }

    fn query_error(&self, action: &'static str, source: QueryError) -> InitialCopyError {
        self.error(AdminSessionError::Query { action, source })
    }

    fn error(&self, source: AdminSessionError) -> InitialCopyError {
        InitialCopyError::Server {
            side: self.side,
            source,
        }
    }
}
