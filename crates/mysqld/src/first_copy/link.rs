//! Connections to the source and the target of the initial copy, with the session settings that the
//! copy needs.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use quorate_mysql_wire::{QueryError, QueryResult, Row, ServerError};
use quorate_types::GtidSet;

use crate::first_copy::error::CopyError;
use crate::session::control::{ControlError, Session};

/// A function that opens a new session on a server each time it is called.
pub type OpenSession = Arc<
    dyn Fn() -> Pin<Box<dyn Future<Output = Result<Session, ControlError>> + Send>> + Send + Sync,
>;

/// The session settings for both servers.
///
/// Results are returned as the stored bytes, without character set conversion. The network timeouts
/// are long, because either side may have to wait for the other. `sql_mode` is not strict, because
/// stored values may be invalid; reading the rows back detects any value that the target changed as
/// a result.
const TERMS: &str = "SET SESSION character_set_client=utf8mb4, collation_connection=utf8mb4_0900_ai_ci, \
    character_set_results=binary, time_zone='+00:00', sql_quote_show_create=1, sql_auto_is_null=0, \
    sql_mode='NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION', \
    net_write_timeout=86400, net_read_timeout=86400, group_concat_max_len=1073741824, \
    cte_max_recursion_depth=1000, timestamp=DEFAULT";

/// Additional session settings for the target. They keep the copy out of the binlog, and let it
/// create tables unchanged, whatever rules the target enforces for new tables. Older release series
/// do not have all of these variables.
const TARGET_TERMS: [&str; 7] = [
    "sql_log_bin=0",
    "foreign_key_checks=0",
    "explicit_defaults_for_timestamp=1",
    "innodb_strict_mode=0",
    "sql_require_primary_key=0",
    "sql_generate_invisible_primary_key=0",
    "restrict_fk_on_non_standard_key=0",
];

/// A session on the source or the target of the initial copy. Its errors name the server that they
/// came from.
pub(crate) struct Link {
    session: Session,
    side: &'static str,
}

impl Link {
    pub(crate) async fn to_source(open: &OpenSession) -> Result<Self, CopyError> {
        let mut link = Self::open(open, "source").await?;
        link.run("activate the account's roles", "SET ROLE ALL")
            .await?;
        Ok(link)
    }

    pub(crate) async fn to_target(open: &OpenSession) -> Result<Self, CopyError> {
        let mut link = Self::open(open, "target").await?;
        for term in TARGET_TERMS {
            match link.set(term).await {
                Err(error) if error.has_code(&[ServerError::UNKNOWN_SYSTEM_VARIABLE]) => {}
                result => result?,
            }
        }
        Ok(link)
    }

    async fn open(open: &OpenSession, side: &'static str) -> Result<Self, CopyError> {
        let session = open().await;
        let session = session.map_err(|source| CopyError::Server { side, source })?;
        let mut link = Self { session, side };
        link.reset().await?;
        link.set("print_identified_with_as_hex=1").await?;
        Ok(link)
    }

    /// Applies the copy's standard session settings, undoing any later changes to those variables.
    pub(crate) async fn reset(&mut self) -> Result<(), CopyError> {
        self.run("configure the session", TERMS).await.map(drop)
    }

    pub(crate) async fn set(&mut self, settings: &str) -> Result<(), CopyError> {
        let sql = format!("SET SESSION {settings}");
        self.run("configure the session", sql).await.map(drop)
    }

    /// Closes the session cleanly, so that the server does not log an aborted connection.
    pub(crate) async fn close(self) {
        // The work is complete, so a failure to close the connection does not matter.
        let _ = self.session.into_connection().close().await;
    }

    pub(crate) async fn run(
        &mut self,
        what: &'static str,
        sql: impl AsRef<[u8]>,
    ) -> Result<QueryResult, CopyError> {
        let result = self.session.run_encoded(what, sql.as_ref()).await;
        result.map_err(|source| self.error(source))
    }

    /// Returns all rows of a query as strings, without a limit on their number. NULL becomes an
    /// empty string.
    pub(crate) async fn texts<const N: usize>(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<Vec<[String; N]>, CopyError> {
        self.begin_rows(what, sql).await?;
        let mut rows = Vec::new();
        while let Some(row) = self.next_row(what).await? {
            rows.push(row.texts());
        }
        Ok(rows)
    }

    /// Returns the set of values in the first column of a query's result.
    pub(crate) async fn names(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<BTreeSet<String>, CopyError> {
        let rows = self.texts(what, sql).await?;
        Ok(rows.into_iter().map(|[name]| name).collect())
    }

    pub(crate) async fn value<T: std::str::FromStr>(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<T, CopyError> {
        let value = self.run(what, sql).await?.scalar();
        let value = value.and_then(|value| value.parse().ok());
        value.ok_or_else(|| self.not_understood(what))
    }

    /// Returns the session's account as `user@host`.
    pub(crate) async fn account(&mut self) -> Result<String, CopyError> {
        let sql = "SELECT CURRENT_USER()";
        self.value("read the current account", sql).await
    }

    /// Reads a global variable. Returns `None` if the server's release series does not have it.
    pub(crate) async fn variable(
        &mut self,
        name: &'static str,
    ) -> Result<Option<String>, CopyError> {
        let value = self.session.variable(name).await;
        value.map_err(|source| self.error(source))
    }

    pub(crate) async fn gtid_executed(&mut self) -> Result<GtidSet, CopyError> {
        let executed = self.session.gtid_executed().await;
        executed.map_err(|source| self.error(source))
    }

    pub(crate) async fn begin_rows(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<(), CopyError> {
        let begun = self.session.connection().begin_rows(sql.as_bytes()).await;
        begun.map_err(|source| self.failed(what, source))
    }

    pub(crate) async fn next_row(&mut self, what: &'static str) -> Result<Option<Row>, CopyError> {
        let row = self.session.connection().next_row().await;
        row.map_err(|source| self.failed(what, source))
    }

    pub(crate) fn not_understood(&self, what: &'static str) -> CopyError {
        self.error(ControlError::Answer { what })
    }

    fn failed(&self, what: &'static str, source: QueryError) -> CopyError {
        self.error(ControlError::Query { what, source })
    }

    fn error(&self, source: ControlError) -> CopyError {
        CopyError::Server {
            side: self.side,
            source,
        }
    }
}
