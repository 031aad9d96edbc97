//! The node's administrative connection to mysqld, and its core operations: running statements,
//! switching between read-only and writable, and controlling semi-sync.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quorate_mysql_wire::{
    ConnectError, ConnectOptions, Connection, QueryError, QueryResult, Row, ServerError,
};
use quorate_net::{BoxIo, Endpoint, Net};
pub(crate) use quorate_sql::{SYSTEM_SCHEMAS, quote, quote_name};
use quorate_types::{GtidSet, Uuid};

use crate::install::version::{Version, VersionError};
use crate::settings::rules::{COMMIT_SAFETY, SEMI_SYNC, TRANSACTION_BYTES_MAX};
use crate::settings::{SettingViolation, validate_variables};

/// The MySQL user with which the node administers its server.
pub const CONTROL_USER: &str = "quorate";

/// The statement that initializes every admin session. It overrides the global defaults, which
/// operators may tune for their applications, so that no value can break the node's SQL. In
/// particular, [`quote`] relies on backslash escapes, and an idle session must not time out.
const SESSION_INIT_SQL: &str = "SET NAMES utf8mb4, SESSION sql_mode='', SESSION autocommit=1, \
    SESSION wait_timeout=31536000, SESSION lock_wait_timeout=31536000, SESSION max_execution_time=0, \
    SESSION sql_safe_updates=0, SESSION sql_select_limit=18446744073709551615, SESSION sql_big_selects=1, \
    SESSION group_concat_max_len=1048576, SESSION completion_type='NO_CHAIN', \
    SESSION transaction_isolation='REPEATABLE-READ', SESSION transaction_read_only=0, \
    SESSION lc_messages='en_US'";
/// Keeps the node's polling out of the slow log. It needs a privilege that other accounts may not have.
const NO_SLOW_LOG_SQL: &str = ", SESSION min_examined_row_limit=18446744073709551615";

/// An error in opening or using an administrative session with mysqld.
#[derive(Debug, thiserror::Error)]
pub enum AdminSessionError {
    #[error("failed to connect to mysqld at {endpoint}")]
    Connect {
        endpoint: Endpoint,
        source: std::io::Error,
    },
    #[error("failed to log in to mysqld at {endpoint}")]
    Login {
        endpoint: Endpoint,
        source: ConnectError,
    },
    #[error("failed to {action}")]
    Query {
        action: &'static str,
        source: QueryError,
    },
    #[error("failed to {action}: unexpected response from mysqld")]
    UnexpectedResponse { action: &'static str },
    #[error("{variable} is {value}, but must be {expected}")]
    WrongVariable {
        variable: &'static str,
        value: String,
        expected: &'static str,
    },
    #[error("timed out waiting to set super_read_only=ON: commits may be in flight")]
    CommitsInFlight,
    #[error("unsupported server version")]
    Version(#[from] VersionError),
    #[error("failed to read random bytes from the operating system")]
    Random(#[source] std::io::Error),
}

impl AdminSessionError {
    /// Returns whether a failed login was refused because of the account or its password.
    #[must_use]
    pub fn is_login_refused(&self) -> bool {
        self.server_code()
            .is_some_and(|code| ServerError::LOGIN_REFUSED_CODES.contains(&code))
    }

    /// Returns whether the session is still usable after this error, which is so if the server
    /// responded, even with an error.
    #[must_use]
    pub fn session_is_usable(&self) -> bool {
        match self {
            Self::Query { source, .. } => source.connection_is_usable(),
            Self::Connect { .. } | Self::Login { .. } => false,
            Self::UnexpectedResponse { .. }
            | Self::WrongVariable { .. }
            | Self::CommitsInFlight
            | Self::Version(_)
            | Self::Random(_) => true,
        }
    }

    /// Returns the error that the server sent, if this is a server error.
    #[must_use]
    pub fn server_error(&self) -> Option<&ServerError> {
        match self {
            Self::Query { source, .. } => source.server_error(),
            Self::Login {
                source: ConnectError::Server(error),
                ..
            } => Some(error),
            _ => None,
        }
    }

    #[must_use]
    pub fn server_code(&self) -> Option<u16> {
        self.server_error().map(|error| error.code)
    }

    /// Returns whether this is a server error with one of these codes.
    pub fn has_code(&self, codes: &[u16]) -> bool {
        self.server_code().is_some_and(|code| codes.contains(&code))
    }
}

/// The UUID and version of a running mysqld.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MysqldIdentity {
    pub uuid: Uuid,
    pub version: Version,
    /// The unparsed value of `@@version`.
    pub version_text: String,
}

/// An administrative SQL connection to mysqld, normally as the node's control account.
///
/// **Errors.** Every method fails if one of its statements does. Only other causes, and the
/// exceptions, are documented.
///
/// **Timeouts.** No method has a timeout, so the caller must set one. After a call is cancelled,
/// all later calls on the session fail, and the caller must open a new session.
pub struct AdminSession {
    connection: Connection,
    /// The number of queries for open transactions so far. Gives each such query a unique tag.
    pub(crate) trx_query_count: u64,
}

impl fmt::Debug for AdminSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session({})", self.id())
    }
}

impl AdminSession {
    pub async fn open(
        net: &impl Net,
        endpoint: &Endpoint,
        options: &ConnectOptions,
    ) -> Result<Self, AdminSessionError> {
        let connect_error = |source| AdminSessionError::Connect {
            endpoint: endpoint.clone(),
            source,
        };
        let io = net.connect(endpoint).await.map_err(connect_error)?;
        Self::log_in(io, endpoint, options).await
    }

    /// Logs in on `io`, a new connection to `endpoint`.
    pub async fn log_in(
        io: BoxIo,
        endpoint: &Endpoint,
        options: &ConnectOptions,
    ) -> Result<Self, AdminSessionError> {
        let connection = Connection::connect(io, options).await;
        let connection = connection.map_err(|source| AdminSessionError::Login {
            endpoint: endpoint.clone(),
            source,
        })?;
        let mut session = Self {
            connection,
            trx_query_count: 0,
        };
        let mut sql = SESSION_INIT_SQL.to_owned();
        sql.extend((options.user == CONTROL_USER).then_some(NO_SLOW_LOG_SQL));
        session.run("initialize the admin session", &sql).await?;
        Ok(session)
    }

    /// Returns the connection id, as used by `KILL`.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.connection.connection_id().into()
    }

    /// Runs a statement. `action` is a verb phrase that completes "failed to …" in errors, and must
    /// not contain secrets.
    pub async fn run(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<QueryResult, AdminSessionError> {
        self.run_encoded(action, sql.as_bytes()).await
    }

    /// Runs a statement that is already encoded in the session's client character set.
    pub async fn run_encoded(
        &mut self,
        action: &'static str,
        sql: &[u8],
    ) -> Result<QueryResult, AdminSessionError> {
        let result = self.connection.query_encoded(sql).await;
        result.map_err(|source| AdminSessionError::Query { action, source })
    }

    /// Runs a statement and discards its result.
    pub async fn execute(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<(), AdminSessionError> {
        self.run(action, sql).await.map(drop)
    }

    /// Runs a statement. Returns `None` if the server rejects it with one of the error `codes`.
    pub async fn run_ignoring(
        &mut self,
        codes: &[u16],
        action: &'static str,
        sql: &str,
    ) -> Result<Option<QueryResult>, AdminSessionError> {
        match self.run(action, sql).await {
            Err(error) if error.has_code(codes) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Runs a query that must return a row, and returns the first one.
    pub(super) async fn query_first_row(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<Row, AdminSessionError> {
        let first = self.run(action, sql).await?.rows.into_iter().next();
        first.ok_or(AdminSessionError::UnexpectedResponse { action })
    }

    /// Runs a query and converts each row with `parse_row`. Skips rows for which `parse_row` returns `None`.
    pub async fn collect_rows<T, C: FromIterator<T>>(
        &mut self,
        action: &'static str,
        sql: &str,
        parse_row: fn(&Row) -> Option<T>,
    ) -> Result<C, AdminSessionError> {
        let result = self.run(action, sql).await?;
        Ok(result.rows.iter().filter_map(parse_row).collect())
    }

    /// Returns the underlying connection, for streaming a result row by row.
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    pub fn into_connection(self) -> Connection {
        self.connection
    }

    /// Pings the server. A ping cannot be blocked by a commit that is waiting for its ACK.
    pub async fn probe(&mut self) -> Result<(), AdminSessionError> {
        let action = "ping mysqld";
        let result = self.connection.ping().await;
        result.map_err(|source| AdminSessionError::Query { action, source })
    }

    pub async fn gtid_executed(&mut self) -> Result<GtidSet, AdminSessionError> {
        let action = "read gtid_executed";
        let result = self.run(action, "SELECT @@GLOBAL.gtid_executed").await?;
        parse_gtid_set(action, result.scalar())
    }

    /// Flushes InnoDB's redo log to disk. Returns the GTIDs that were executed before the flush,
    /// which now survive a power loss.
    pub async fn sync_engine(&mut self) -> Result<GtidSet, AdminSessionError> {
        let executed = self.gtid_executed().await?;
        // `LOCAL` keeps the statement out of the binlog.
        let action = "flush the InnoDB redo log";
        self.run(action, "FLUSH LOCAL ENGINE LOGS").await?;
        Ok(executed)
    }

    /// Starts a new binlog file. MySQL never logs this statement, so it takes no GTID.
    pub async fn rotate_binlog(&mut self) -> Result<(), AdminSessionError> {
        self.execute("rotate the binlog", "FLUSH BINARY LOGS").await
    }

    /// Deletes the binlog files before `file`.
    pub async fn purge_binlogs_before(&mut self, file: &str) -> Result<(), AdminSessionError> {
        let sql = format!("PURGE BINARY LOGS TO {}", quote(file));
        self.execute("purge binlog files", &sql).await
    }

    /// Deletes the binlog files that mysqld would otherwise delete at its next rotation.
    pub async fn purge_expired_binlogs(&mut self) -> Result<(), AdminSessionError> {
        let action = "purge expired binlog files";
        let sql =
            "SELECT @@GLOBAL.binlog_expire_logs_seconds * @@GLOBAL.binlog_expire_logs_auto_purge";
        let expiry_s: u64 = required_column(action, &self.query_first_row(action, sql).await?, 0)?;
        if expiry_s == 0 {
            return Ok(());
        }
        let sql = format!("PURGE BINARY LOGS BEFORE NOW() - INTERVAL {expiry_s} SECOND");
        self.execute(action, &sql).await
    }

    /// Marks `gtids` as executed without applying them, by adding them to `gtid_purged`.
    ///
    /// # Errors
    /// If the server has already executed one of them, or the connection fails.
    pub async fn mark_as_executed(&mut self, gtids: &GtidSet) -> Result<(), AdminSessionError> {
        let sql = format!("SET GLOBAL gtid_purged='+{gtids}'");
        let action = "add GTIDs to gtid_purged";
        self.execute(action, &sql).await
    }

    pub async fn identity(&mut self) -> Result<MysqldIdentity, AdminSessionError> {
        let action = "read the server UUID and version";
        let sql = "SELECT @@GLOBAL.server_uuid, @@GLOBAL.version";
        let row = self.query_first_row(action, sql).await?;
        let version_text: String = required_column(action, &row, 1)?;
        Ok(MysqldIdentity {
            uuid: required_column(action, &row, 0)?,
            version: Version::parse_supported(&version_text)?,
            version_text,
        })
    }

    /// Returns whether the server is read-only and not a semi-sync source, so that none of its
    /// commits can be waiting for an ACK. A restarted node can adopt such a server as it is.
    pub async fn is_safe_replica(&mut self) -> Result<bool, AdminSessionError> {
        let read_only = self.is_on("super_read_only").await?;
        let semi_sync = self.is_on("rpl_semi_sync_source_enabled").await?;
        Ok(read_only && !semi_sync)
    }

    /// Returns whether `read_only` is on.
    pub async fn is_read_only(&mut self) -> Result<bool, AdminSessionError> {
        self.is_on("read_only").await
    }

    /// Turns off the semi-sync source on a replica, and makes the replica read-only.
    ///
    /// # Errors
    /// [`AdminSessionError::CommitsInFlight`] if `super_read_only=ON` is blocked for one second.
    pub async fn make_safe_replica(&mut self) -> Result<(), AdminSessionError> {
        // Unlike on a primary, semi-sync is turned off first. A commit that waits here either comes
        // from the Raft log, or was written directly to the replica.
        self.disable_semi_sync_source().await?;
        self.set_read_only(1).await
    }

    pub async fn global_variables(
        &mut self,
    ) -> Result<BTreeMap<String, String>, AdminSessionError> {
        let action = "read the global variables";
        self.collect_rows(action, "SHOW GLOBAL VARIABLES", text_pair)
            .await
    }

    /// Returns whether these global variables still have the values that [`Self::global_variables`]
    /// returned for them, at a fifth of its cost. Returns false if one no longer exists.
    pub async fn has_global_values(
        &mut self,
        expected: &[(&str, &str)],
    ) -> Result<bool, AdminSessionError> {
        let names = expected.iter().map(|(name, _)| format!("@@GLOBAL.{name}"));
        let sql = format!("SELECT {}", comma_list(names));
        let unknown = [ServerError::UNKNOWN_SYSTEM_VARIABLE];
        let result = self
            .run_ignoring(&unknown, "read global variables", &sql)
            .await?;
        let row = result.as_ref().and_then(|result| result.rows.first());
        Ok(row.is_some_and(|row| {
            expected.iter().enumerate().all(|(column, (_, shown))| {
                // `SHOW` prints booleans as words, and NULL as an empty string.
                let selected = row.text(column).unwrap_or_default();
                selected == *shown || matches!((&*selected, *shown), ("1", "ON") | ("0", "OFF"))
            })
        }))
    }

    /// Returns all settings of the server that violate Quorate's requirements.
    pub async fn check_settings(&mut self) -> Result<Vec<SettingViolation>, AdminSessionError> {
        let variables = self.global_variables().await?;
        self.check_variables(&variables).await
    }

    /// Like [`Self::check_settings`], for global `variables` that the caller has just read.
    pub async fn check_variables(
        &mut self,
        variables: &BTreeMap<String, String>,
    ) -> Result<Vec<SettingViolation>, AdminSessionError> {
        let version = self.identity().await?.version;
        let mut findings = validate_variables(variables, version);
        findings.extend(self.check_redo_log().await?);
        findings.extend(self.check_filters(version).await?);
        Ok(findings)
    }

    /// Reports a disabled redo log. It shows only as a status variable, and `super_read_only` does
    /// not prevent disabling it.
    async fn check_redo_log(&mut self) -> Result<Option<SettingViolation>, AdminSessionError> {
        let variable = "Innodb_redo_log_enabled";
        let sql = format!("SHOW GLOBAL STATUS LIKE {}", quote(variable));
        let result = self.run("read the redo log status", &sql).await?;
        let value = result.rows.first().and_then(|row| row.text(1));
        let advice = "run ALTER INSTANCE ENABLE INNODB REDO_LOG: without the redo log, a crash or \
             kill destroys the data";
        Ok(value
            .filter(|value| !is_on(value))
            .map(|value| SettingViolation {
                variable,
                value: Some(value),
                advice: advice.to_owned(),
            }))
    }

    /// Configures and enables the semi-sync source, and verifies the variables. From then on every
    /// commit waits for an ACK.
    pub async fn enable_semi_sync_source(&mut self) -> Result<(), AdminSessionError> {
        for (name, value) in SEMI_SYNC {
            let sql = format!("SET GLOBAL {name}={value}");
            self.run("configure the semi-sync source", &sql).await?;
        }
        let sql = "SET GLOBAL rpl_semi_sync_source_enabled=ON";
        self.run("enable the semi-sync source", sql).await?;
        self.verify_semi_sync_source().await
    }

    /// Verifies that the semi-sync variables still make every commit wait for an ACK.
    pub async fn verify_semi_sync_source(&mut self) -> Result<(), AdminSessionError> {
        let enabled = ("rpl_semi_sync_source_enabled", "ON");
        self.verify_commit_variables(&[enabled]).await
    }

    /// Verifies the given global variables and those in [`SEMI_SYNC`] with one query. The error
    /// names the first wrong value.
    async fn verify_commit_variables(
        &mut self,
        required: &[(&'static str, &'static str)],
    ) -> Result<(), AdminSessionError> {
        let action = "read the semi-sync settings";
        let all = [required, SEMI_SYNC].concat();
        let names = comma_list(all.iter().map(|(name, _)| format!("@@GLOBAL.{name}")));
        let sql = format!("SELECT {names}");
        let row = self.query_first_row(action, &sql).await?;
        for (index, (variable, expected)) in all.into_iter().enumerate() {
            expect_value(variable, row.text(index), expected)?;
        }
        Ok(())
    }

    /// Disables the semi-sync source. On a primary, call this only after `super_read_only=ON` has
    /// succeeded. Otherwise it would release waiting commits and report success to their clients.
    pub async fn disable_semi_sync_source(&mut self) -> Result<(), AdminSessionError> {
        let sql = "SET GLOBAL rpl_semi_sync_source_enabled=OFF";
        self.run("disable the semi-sync source", sql).await?;
        self.expect_variable("rpl_semi_sync_source_enabled", "OFF")
            .await
    }

    /// Checks a primary's variables for a change that lets commits succeed without being in the
    /// Raft log, and returns a description of it. Blocks for up to a second while the server is
    /// turning semi-sync off (observed with MySQL 9.7.4).
    pub async fn find_bypass(&mut self) -> Result<Option<String>, AdminSessionError> {
        match self.verify_commit_variables(COMMIT_SAFETY).await {
            Ok(()) => Ok(None),
            Err(error @ AdminSessionError::WrongVariable { .. }) => Ok(Some(error.to_string())),
            Err(error) if error.has_code(&[ServerError::UNKNOWN_SYSTEM_VARIABLE]) => {
                Ok(Some("the semi-sync plugin is not loaded".to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::find_bypass`], but checks status variables. They show immediately whether
    /// semi-sync is on, and whether another replica can acknowledge commits. This is more
    /// expensive, because the server sums the counters of all sessions.
    pub async fn find_bypass_by_status(&mut self) -> Result<Option<String>, AdminSessionError> {
        let action = "read the semi-sync status";
        let sql = "SHOW GLOBAL STATUS WHERE Variable_name IN \
                   ('Rpl_semi_sync_source_clients', 'Rpl_semi_sync_source_status')";
        let parse_row = |row: &Row| Some((row.text(0)?.to_ascii_lowercase(), row.text(1)?));
        let status: BTreeMap<_, _> = self.collect_rows(action, sql, parse_row).await?;
        let (Some(clients), Some(state)) = (
            status.get("rpl_semi_sync_source_clients"),
            status.get("rpl_semi_sync_source_status"),
        ) else {
            return Ok(Some("the semi-sync plugin is not loaded".to_owned()));
        };
        if state != "ON" {
            return Ok(Some("semi-sync is off".to_owned()));
        }
        let clients: u64 = clients
            .parse()
            .map_err(|_| AdminSessionError::UnexpectedResponse { action })?;
        let has_other_replica = clients > 1;
        Ok(has_other_replica.then(|| "a second semi-sync replica is attached".to_owned()))
    }

    /// Turns on `super_read_only`. Success proves that no commit is in flight.
    ///
    /// # Errors
    /// [`AdminSessionError::CommitsInFlight`] if the change is blocked for about `lock_wait_timeout_s` seconds.
    /// The server is then still writable.
    pub async fn set_read_only(
        &mut self,
        lock_wait_timeout_s: u32,
    ) -> Result<(), AdminSessionError> {
        let seconds = lock_wait_timeout_s.max(1);
        let sql = format!("SET SESSION lock_wait_timeout={seconds}");
        self.run("set lock_wait_timeout", &sql).await?;
        let action = "turn on super_read_only";
        match self.run(action, "SET GLOBAL super_read_only=ON").await {
            Err(error) if error.has_code(&[ServerError::LOCK_WAIT_TIMEOUT]) => {
                return Err(AdminSessionError::CommitsInFlight);
            }
            result => result?,
        };
        self.expect_variable("super_read_only", "ON").await
    }

    /// Limits the size of transactions in new sessions, because every transaction that reaches the
    /// binlog must fit into the Raft log.
    ///
    /// `bytes` must be a multiple of 4096, and is capped at 2 GiB. The server checks the limit
    /// before each event, so the last event may exceed it.
    pub async fn limit_transaction_size(&mut self, bytes: u64) -> Result<(), AdminSessionError> {
        let bytes = bytes.min(TRANSACTION_BYTES_MAX);
        let sql = format!("SET GLOBAL max_binlog_cache_size={bytes}");
        self.execute("set max_binlog_cache_size", &sql).await
    }

    /// Makes the server writable. `read_only=OFF` also turns off `super_read_only` in the same
    /// step.
    pub async fn set_writable(&mut self) -> Result<(), AdminSessionError> {
        let action = "turn off super_read_only";
        self.run(action, "SET GLOBAL read_only=OFF").await?;
        self.expect_variable("super_read_only", "OFF").await
    }

    /// Reads a global variable. Returns `None` if it does not exist or is `NULL`.
    pub async fn global_variable(
        &mut self,
        name: &'static str,
    ) -> Result<Option<String>, AdminSessionError> {
        let unknown = [ServerError::UNKNOWN_SYSTEM_VARIABLE];
        let sql = format!("SELECT @@GLOBAL.{name}");
        let result = self
            .run_ignoring(&unknown, "read a global variable", &sql)
            .await?;
        Ok(result.and_then(|result| result.scalar()))
    }

    /// Returns whether the server can convert times to `zone`.
    pub async fn knows_time_zone(&mut self, zone: &str) -> Result<bool, AdminSessionError> {
        let sql = format!("SELECT CONVERT_TZ('2026-01-15', '+00:00', {})", quote(zone));
        let converted = self.run("look up a time zone", &sql).await?;
        Ok(converted.scalar().is_some())
    }

    async fn is_on(&mut self, name: &'static str) -> Result<bool, AdminSessionError> {
        Ok(self
            .global_variable(name)
            .await?
            .as_deref()
            .is_some_and(is_on))
    }

    async fn expect_variable(
        &mut self,
        variable: &'static str,
        expected: &'static str,
    ) -> Result<(), AdminSessionError> {
        expect_value(variable, self.global_variable(variable).await?, expected)
    }
}

/// Parses a GTID set in the server's format, which has a newline after each source UUID's
/// intervals.
pub(crate) fn parse_gtid_set(
    action: &'static str,
    text: Option<String>,
) -> Result<GtidSet, AdminSessionError> {
    let text = text.ok_or(AdminSessionError::UnexpectedResponse { action })?;
    let set = text.replace('\n', "").parse();
    set.map_err(|_| AdminSessionError::UnexpectedResponse { action })
}

fn expect_value(
    variable: &'static str,
    value: Option<String>,
    expected: &'static str,
) -> Result<(), AdminSessionError> {
    let value = value.unwrap_or_default();
    let is_expected = match expected {
        "ON" => is_on(&value),
        "OFF" => value == "0" || value.eq_ignore_ascii_case("OFF"),
        expected => value.eq_ignore_ascii_case(expected),
    };
    is_expected
        .then_some(())
        .ok_or(AdminSessionError::WrongVariable {
            variable,
            value,
            expected,
        })
}

fn is_on(value: &str) -> bool {
    value == "1" || value.eq_ignore_ascii_case("ON")
}

/// Parses a column that must not be `NULL`. `action` is that of the query.
pub(super) fn required_column<T: FromStr>(
    action: &'static str,
    row: &Row,
    column: usize,
) -> Result<T, AdminSessionError> {
    let value = row.text(column).and_then(|text| text.parse().ok());
    value.ok_or(AdminSessionError::UnexpectedResponse { action })
}

/// Returns the first two columns of a row, or `None` if either is `NULL`.
pub(crate) fn text_pair(row: &Row) -> Option<(String, String)> {
    Some((row.text(0)?, row.text(1)?))
}

/// Joins the items into a comma-separated SQL list.
pub fn comma_list(items: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}

/// Encodes bytes as uppercase hex, like MySQL's `HEX()`.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode_upper(bytes)
}
