//! A MySQL client for tests, which distinguishes rejected statements from those with an unknown
//! outcome.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, InfileData, Opts, OptsBuilder, Row};
use quorate_mysqld::CONTROL_USER;
use quorate_types::GtidSet;

/// The reason why a statement did not succeed.
#[derive(Debug, PartialEq, Eq)]
pub enum SqlError {
    /// The server returned an error, so the statement did not take effect.
    Server { code: u16, message: String },
    /// The connection closed or the response timed out, so the statement may or may not have taken
    /// effect.
    Unknown(String),
}

impl std::fmt::Display for SqlError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Server { code, message } => write!(f, "error {code}: {message}"),
            Self::Unknown(reason) => write!(f, "unknown outcome: {reason}"),
        }
    }
}

impl std::error::Error for SqlError {}

impl From<mysql_async::Error> for SqlError {
    fn from(error: mysql_async::Error) -> Self {
        match error {
            // These codes only announce that the connection is closing. They do not reveal the
            // statement's outcome.
            mysql_async::Error::Server(server)
                if matches!(server.code, 1053 | 1079 | 2013 | 4031) =>
            {
                Self::Unknown(server.to_string())
            }
            mysql_async::Error::Server(server) => Self::Server {
                code: server.code,
                message: server.message,
            },
            other => Self::Unknown(other.to_string()),
        }
    }
}

/// A MySQL client session. It uses `mysql_async`, so tests do not depend on Quorate's own protocol
/// code.
pub struct SqlClient {
    connection: Conn,
}

impl SqlClient {
    /// Returns the connection ID from the server's greeting, with which a driver cancels a statement.
    #[must_use]
    pub fn driver_id(&self) -> u32 {
        self.connection.id()
    }

    /// Connects to a loopback port as the `app` user, with `app` as the default database.
    ///
    /// # Errors
    /// If the connection fails or takes more than ten seconds.
    pub async fn connect(port: u16) -> Result<Self, SqlError> {
        Self::connect_as(port, "app", Some("app"), Some("app")).await
    }

    /// Connects to a loopback port with the given credentials.
    ///
    /// # Errors
    /// If the connection fails or takes more than ten seconds.
    pub async fn connect_as(
        port: u16,
        user: &str,
        password: Option<&str>,
        database: Option<&str>,
    ) -> Result<Self, SqlError> {
        let options = OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(port)
            .user(Some(user))
            .pass(password)
            .db_name(database)
            // Ends the wait for a response once a machine that lost power has returned.
            .tcp_keepalive(Some(Duration::from_secs(10)))
            .prefer_socket(false);
        Self::open(options).await
    }

    /// Connects as root to a server's Unix socket, bypassing the proxy and the gate.
    ///
    /// # Errors
    /// If the connection fails or takes more than ten seconds.
    pub async fn connect_root(path: &Path) -> Result<Self, SqlError> {
        let options = OptsBuilder::default()
            .socket(Some(path.display().to_string()))
            .user(Some("root"));
        Self::open(options).await
    }

    pub(crate) async fn open(options: OptsBuilder) -> Result<Self, SqlError> {
        let options = options.stmt_cache_size(0).wait_timeout(Some(600));
        let connecting = Conn::new(Opts::from(options));
        match tokio::time::timeout(Duration::from_secs(10), connecting).await {
            Ok(connection) => Ok(Self {
                connection: connection?,
            }),
            Err(_) => Err(SqlError::Unknown(
                "failed to connect within 10 s".to_owned(),
            )),
        }
    }

    /// Executes a statement and discards its result.
    ///
    /// # Errors
    /// If the server returns an error or the outcome is unknown.
    pub async fn run(&mut self, sql: &str) -> Result<(), SqlError> {
        Ok(self.connection.query_drop(sql).await?)
    }

    /// Runs statements that must all succeed.
    pub async fn run_all(&mut self, statements: &[&str]) {
        for statement in statements {
            self.run(statement).await.expect(statement);
        }
    }

    /// Returns the number of sessions whose commit waits for a semi-sync ACK.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn commits_waiting_for_ack(&mut self) -> Result<usize, SqlError> {
        let query = "SELECT id FROM performance_schema.processlist \
                     WHERE state LIKE '%semi-sync ACK%'";
        Ok(self.rows(query).await?.len())
    }

    /// Closes the node's idle sessions on this server, as a tool such as pt-kill does.
    pub async fn kill_idle_control_sessions(&mut self) {
        let query = format!(
            "SELECT id FROM performance_schema.processlist \
             WHERE user = '{CONTROL_USER}' AND command = 'Sleep'"
        );
        let sessions = self.rows(&query).await.expect("list the sessions");
        assert!(!sessions.is_empty(), "the node has no idle session");
        for session in sessions {
            // A session may have ended by itself.
            let _ = self.run(&format!("KILL {}", session[0])).await;
        }
    }

    pub async fn gtid_executed(&mut self) -> GtidSet {
        let set = self.value("SELECT @@GLOBAL.gtid_executed").await;
        let set = set.expect("read gtid_executed").replace('\n', "");
        set.parse().expect("gtid_executed is not a valid GTID set")
    }

    /// Executes a statement with a timeout, after which its outcome counts as unknown.
    ///
    /// # Errors
    /// If the server returns an error or the outcome is unknown.
    pub async fn run_within(&mut self, sql: &str, timeout: Duration) -> Result<(), SqlError> {
        match tokio::time::timeout(timeout, self.run(sql)).await {
            Ok(result) => result,
            Err(_) => Err(SqlError::Unknown(format!("no response within {timeout:?}"))),
        }
    }

    /// Executes `sql` as a prepared statement and discards its result.
    ///
    /// # Errors
    /// If the server returns an error or the outcome is unknown.
    pub async fn run_prepared(&mut self, sql: &str) -> Result<(), SqlError> {
        Ok(self.connection.exec_drop(sql, ()).await?)
    }

    /// Executes a statement and returns the value that it passed to `LAST_INSERT_ID()`.
    ///
    /// # Errors
    /// If the server returns an error or no ID, or the outcome is unknown.
    pub async fn run_for_id(&mut self, sql: &str) -> Result<u64, SqlError> {
        self.run(sql).await?;
        let id = self.connection.last_insert_id();
        id.ok_or_else(|| SqlError::Unknown(format!("no last insert ID returned by {sql}")))
    }

    /// Executes a statement and returns the info text of its OK packet.
    ///
    /// # Errors
    /// If the server returns an error or the outcome is unknown.
    pub async fn run_for_info(&mut self, sql: &str) -> Result<String, SqlError> {
        self.run(sql).await?;
        Ok(self.connection.info().into_owned())
    }

    /// Executes a `LOAD DATA LOCAL INFILE` statement, sending `chunks` as the file's contents.
    ///
    /// # Errors
    /// If the server returns an error or the outcome is unknown.
    pub async fn load_data(
        &mut self,
        sql: &str,
        chunks: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<(), SqlError> {
        let file: InfileData = chunks.map(Ok).boxed();
        // `mysql_async` requires a `Sync` future, but the stream is only `Send`.
        let file = Mutex::new(file);
        self.connection.set_infile_handler(async move {
            Ok(file.into_inner().unwrap_or_else(PoisonError::into_inner))
        });
        self.run(sql).await
    }

    /// Runs a query and returns all rows, with each value as text. SQL NULL becomes the string
    /// `NULL`.
    ///
    /// # Errors
    /// If the server returns an error or the outcome is unknown.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>, SqlError> {
        let rows: Vec<Row> = self.connection.query(sql).await?;
        Ok(rows
            .into_iter()
            .map(|row| row.unwrap().iter().map(value_to_string).collect())
            .collect())
    }

    /// Runs a query, pauses before it reads the rows, and returns their number.
    ///
    /// # Errors
    /// If the server returns an error or the connection is lost.
    pub async fn count_rows_after(
        &mut self,
        sql: &str,
        pause: Duration,
    ) -> Result<usize, SqlError> {
        let mut result = self.connection.query_iter(sql).await?;
        tokio::time::sleep(pause).await;
        Ok(result.reduce(0, |count, _: Row| count + 1).await?)
    }

    /// Runs a query and returns the first column of the first row.
    ///
    /// # Errors
    /// If the server returns an error or no row, or the outcome is unknown.
    pub async fn value(&mut self, sql: &str) -> Result<String, SqlError> {
        let rows = self.rows(sql).await?;
        let first = rows
            .into_iter()
            .next()
            .and_then(|row| row.into_iter().next());
        first.ok_or_else(|| SqlError::Unknown(format!("no row returned by {sql}")))
    }
}

fn value_to_string(value: &mysql_async::Value) -> String {
    match value {
        mysql_async::Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => other.as_sql(true).trim_matches('\'').to_owned(),
    }
}
