//! What the sidecar says to its server in SQL.

use std::collections::BTreeMap;
use std::fmt;

use quorate_mysql_wire::{
    ConnectError, ConnectOptions, Connection, QueryError, QueryResult, Row, ServerError,
};
use quorate_net::{Endpoint, Net};
use quorate_types::{GtidSet, Uuid};

use crate::install::version::{Version, VersionError};
use crate::session::accounts::{CAPTURE_USER, CLONE_USER, CONTROL_USER};
use crate::settings::rules::{GATE, SEMI_SYNC, TRANSACTION_BYTES_MAX};
use crate::settings::{Finding, judge_variables};

const NO_SUCH_THREAD: u16 = 1094;
/// The schemas that every server has, as a list for `IN`.
pub(crate) const SYSTEM_SCHEMAS: &str =
    "('mysql', 'sys', 'information_schema', 'performance_schema')";

/// A session begins with what is set globally, which anybody may change for applications: no value may keep
/// the sidecar from its work. Quoting below counts on backslashes, and nothing here may end by being idle.
const OWN_TERMS: &str = "SET NAMES utf8mb4, SESSION sql_mode='', SESSION autocommit=1, \
    SESSION wait_timeout=31536000, SESSION lock_wait_timeout=31536000, SESSION max_execution_time=0, \
    SESSION sql_safe_updates=0, SESSION sql_select_limit=18446744073709551615, SESSION sql_big_selects=1, \
    SESSION group_concat_max_len=1048576, SESSION completion_type='NO_CHAIN', \
    SESSION transaction_isolation='REPEATABLE-READ', SESSION transaction_read_only=0, \
    SESSION lc_messages='en_US'";

/// Why a step of control failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("reach the server at {endpoint}")]
    Reach {
        endpoint: Endpoint,
        source: std::io::Error,
    },
    #[error("log in to the server at {endpoint}")]
    Login {
        endpoint: Endpoint,
        source: ConnectError,
    },
    #[error("{what}")]
    Query {
        what: &'static str,
        source: QueryError,
    },
    #[error("{what}: the server's answer is not understood")]
    Answer { what: &'static str },
    #[error("{variable} is {value}, not {wanted}")]
    Variable {
        variable: &'static str,
        value: String,
        wanted: &'static str,
    },
    #[error("super_read_only=ON waits behind something: commits may be in flight")]
    InFlight,
    #[error("the server is not supported")]
    Version(#[from] VersionError),
    #[error("read random bytes of the system")]
    Random(#[source] std::io::Error),
}

impl ControlError {
    /// Whether the session can still be used: the server answered, if only with a refusal.
    #[must_use]
    pub fn session_is_usable(&self) -> bool {
        match self {
            Self::Query { source, .. } => source.connection_is_usable(),
            Self::Reach { .. } | Self::Login { .. } => false,
            Self::Answer { .. }
            | Self::Variable { .. }
            | Self::InFlight
            | Self::Version(_)
            | Self::Random(_) => true,
        }
    }

    /// The server's refusal, if it is one.
    #[must_use]
    pub fn server_error(&self) -> Option<&ServerError> {
        match self {
            Self::Query { source, .. } => source.server(),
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

    /// Whether the server refused with one of these codes.
    pub(crate) fn has_code(&self, codes: &[u16]) -> bool {
        self.server_code().is_some_and(|code| codes.contains(&code))
    }
}

/// Who a server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub uuid: Uuid,
    pub version: Version,
    /// `@@version` says it so.
    pub version_text: String,
}

/// A session of the control account with its server.
///
/// **Bounds.** No call has a time limit of its own: the caller sets one. A call that was cancelled
/// leaves a session on which every later call fails; open another.
pub struct Session {
    connection: Connection,
    /// How often it asked for the open transactions.
    pub(crate) looks: u64,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session({})", self.id())
    }
}

/// Users of sessions that are no client's. One that has not logged in yet has done nothing, and may be ours.
const INTERNAL: [&str; 3] = ["system user", "event_scheduler", "unauthenticated user"];

/// What `SHOW PROCESSLIST` says of a session.
pub(crate) struct ListedSession {
    pub(crate) id: u64,
    pub(crate) user: String,
    pub(crate) state: String,
    /// Its first hundred characters.
    pub(crate) statement: String,
}

impl ListedSession {
    /// The feed's account reads for consumers, as any client does.
    fn is_of_sidecar(&self) -> bool {
        [CONTROL_USER, CAPTURE_USER, CLONE_USER].contains(&self.user.as_str())
    }

    fn is_internal(&self) -> bool {
        INTERNAL.contains(&self.user.as_str())
    }
}

impl Session {
    pub async fn open(
        net: &impl Net,
        endpoint: &Endpoint,
        options: &ConnectOptions,
    ) -> Result<Self, ControlError> {
        let reach = |source| ControlError::Reach {
            endpoint: endpoint.clone(),
            source,
        };
        let io = net.connect(endpoint).await.map_err(reach)?;
        let connection = Connection::connect(io, options).await;
        let connection = connection.map_err(|source| ControlError::Login {
            endpoint: endpoint.clone(),
            source,
        })?;
        let mut session = Self {
            connection,
            looks: 0,
        };
        session.run("set up a control session", OWN_TERMS).await?;
        Ok(session)
    }

    /// The id that `KILL` takes.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.connection.connection_id().into()
    }

    /// Runs a statement; `what` says in a verb phrase what it is for, without secrets.
    pub async fn run(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<QueryResult, ControlError> {
        self.run_encoded(what, sql.as_bytes()).await
    }

    /// Runs a statement in the character set that was set for this session.
    pub(crate) async fn run_encoded(
        &mut self,
        what: &'static str,
        sql: &[u8],
    ) -> Result<QueryResult, ControlError> {
        let result = self.connection.query_encoded(sql).await;
        result.map_err(|source| ControlError::Query { what, source })
    }

    /// Runs a statement whose answer is of no interest.
    pub(crate) async fn execute(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<(), ControlError> {
        self.run(what, sql).await.map(drop)
    }

    /// Runs a statement. Gives none if the server refuses it with one of these codes.
    pub(crate) async fn run_unless(
        &mut self,
        codes: &[u16],
        what: &'static str,
        sql: &str,
    ) -> Result<Option<QueryResult>, ControlError> {
        match self.run(what, sql).await {
            Err(error) if error.has_code(codes) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Collects what `read` makes of each row of the answer, and leaves out the rows of which it makes nothing.
    pub(crate) async fn list<T, C: FromIterator<T>>(
        &mut self,
        what: &'static str,
        sql: &str,
        read: fn(&Row) -> Option<T>,
    ) -> Result<C, ControlError> {
        let result = self.run(what, sql).await?;
        Ok(result.rows.iter().filter_map(read).collect())
    }

    /// Gives the connection, for answers that are read row by row.
    pub(crate) fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    pub(crate) fn into_connection(self) -> Connection {
        self.connection
    }

    /// Whether the server answers. It cannot queue behind a commit that waits for its ACK.
    pub async fn probe(&mut self) -> Result<(), ControlError> {
        let what = "probe the server";
        let result = self.connection.ping().await;
        result.map_err(|source| ControlError::Query { what, source })
    }

    pub async fn gtid_executed(&mut self) -> Result<GtidSet, ControlError> {
        let what = "read gtid_executed";
        let result = self.run(what, "SELECT @@GLOBAL.gtid_executed").await?;
        gtid_set(what, result.scalar())
    }

    /// Has the engine sync what it wrote; what was executed before that then survives a loss of power.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn sync_engine(&mut self) -> Result<GtidSet, ControlError> {
        let executed = self.gtid_executed().await?;
        // LOCAL: the statement is not logged.
        let what = "make what it executed durable";
        self.run(what, "FLUSH LOCAL ENGINE LOGS").await?;
        Ok(executed)
    }

    /// Has the server take transactions for executed without their events.
    ///
    /// # Errors
    /// If it executed one of them, or does not answer.
    pub async fn count_as_executed(&mut self, gtids: &GtidSet) -> Result<(), ControlError> {
        let sql = format!("SET GLOBAL gtid_purged='+{gtids}'");
        let what = "name transactions that left nothing";
        self.execute(what, &sql).await
    }

    pub async fn identity(&mut self) -> Result<Identity, ControlError> {
        let what = "read the server's uuid and version";
        let sql = "SELECT @@GLOBAL.server_uuid, @@GLOBAL.version";
        let result = self.run(what, sql).await?;
        let row = result.rows.first().ok_or(ControlError::Answer { what })?;
        let text = |i| row.text(i).ok_or(ControlError::Answer { what });
        let version_text = text(1)?;
        Ok(Identity {
            uuid: text(0)?
                .parse()
                .map_err(|_| ControlError::Answer { what })?,
            version: Version::parse_supported(&version_text)?,
            version_text,
        })
    }

    /// Whether it can be adopted as it is: it takes no writes, and no commit of it can wait.
    pub async fn is_safe_replica(&mut self) -> Result<bool, ControlError> {
        let read_only = self.is_on("super_read_only").await?;
        let semi_sync = self.is_on("rpl_semi_sync_source_enabled").await?;
        Ok(read_only && !semi_sync)
    }

    /// Whether clients cannot write.
    pub async fn is_read_only(&mut self) -> Result<bool, ControlError> {
        self.is_on("read_only").await
    }

    /// Makes a replica one that takes no writes, and whose own commits wait for nobody.
    ///
    /// # Errors
    /// [`ControlError::InFlight`] after a second if something holds it up.
    pub async fn make_safe_replica(&mut self) -> Result<(), ControlError> {
        // First, unlike a primary's: what waits here is of the log, or of somebody who wrote past it.
        self.disable_semi_sync_source().await?;
        self.set_read_only(1).await
    }

    /// Whether it logs what it applies as a replica.
    pub async fn logs_applied(&mut self) -> Result<bool, ControlError> {
        self.is_on("log_replica_updates").await
    }

    pub async fn global_variables(&mut self) -> Result<BTreeMap<String, String>, ControlError> {
        let what = "read the server's variables";
        self.list(what, "SHOW GLOBAL VARIABLES", pair).await
    }

    /// Everything wrong with the server's variables.
    pub async fn check_settings(&mut self) -> Result<Vec<Finding>, ControlError> {
        let variables = self.global_variables().await?;
        self.judge_settings(&variables).await
    }

    /// Finds everything wrong with variables that were just read.
    pub async fn judge_settings(
        &mut self,
        variables: &BTreeMap<String, String>,
    ) -> Result<Vec<Finding>, ControlError> {
        let version = self.identity().await?.version;
        let mut findings = judge_variables(variables, version);
        findings.extend(self.disabled_redo_log().await?);
        findings.extend(self.filters(version).await?);
        Ok(findings)
    }

    /// It is a status, not a variable, and `super_read_only` does not protect it.
    async fn disabled_redo_log(&mut self) -> Result<Option<Finding>, ControlError> {
        let variable = "Innodb_redo_log_enabled";
        let sql = format!("SHOW GLOBAL STATUS LIKE {}", quote(variable));
        let result = self.run("read a status", &sql).await?;
        let value = result.rows.first().and_then(|row| row.text(1));
        let advice = "run ALTER INSTANCE ENABLE INNODB REDO_LOG: without it a kill ends the data";
        Ok(value.filter(|value| !is_on(value)).map(|value| Finding {
            variable,
            value: Some(value),
            advice: advice.to_owned(),
        }))
    }

    /// From here on every commit waits for an ACK. Returns when every variable was seen to be set.
    pub async fn enable_semi_sync_source(&mut self) -> Result<(), ControlError> {
        for (name, value) in SEMI_SYNC {
            let sql = format!("SET GLOBAL {name}={value}");
            self.run("set up the semi-sync source", &sql).await?;
        }
        let sql = "SET GLOBAL rpl_semi_sync_source_enabled=ON";
        self.run("switch the semi-sync source on", sql).await?;
        self.verify_semi_sync_source().await
    }

    /// Checks that nobody changed what makes commits wait.
    pub async fn verify_semi_sync_source(&mut self) -> Result<(), ControlError> {
        let enabled = ("rpl_semi_sync_source_enabled", "ON");
        self.expect_commits_to_wait(&[enabled]).await
    }

    /// Reads these global variables and those of [`SEMI_SYNC`] in one statement. The first wrong one is the error.
    async fn expect_commits_to_wait(
        &mut self,
        gate: &[(&'static str, &'static str)],
    ) -> Result<(), ControlError> {
        let what = "look at what makes commits wait";
        let all = [gate, SEMI_SYNC].concat();
        let names = commas(all.iter().map(|(name, _)| format!("@@GLOBAL.{name}")));
        let result = self.run(what, &format!("SELECT {names}")).await?;
        let row = result.rows.first().ok_or(ControlError::Answer { what })?;
        for (at, (variable, wanted)) in all.into_iter().enumerate() {
            expect_value(variable, row.text(at), wanted)?;
        }
        Ok(())
    }

    /// Call it only after `super_read_only=ON` succeeded: it would release commits that wait, and their
    /// clients would be told OK.
    pub async fn disable_semi_sync_source(&mut self) -> Result<(), ControlError> {
        let sql = "SET GLOBAL rpl_semi_sync_source_enabled=OFF";
        self.run("switch the semi-sync source off", sql).await?;
        self.expect("rpl_semi_sync_source_enabled", "OFF").await
    }

    /// What lets commits of a primary be answered past the log, in words, by its variables; none if
    /// nothing does. Waits for up to a second while the server switches semi-sync off (tried with
    /// 9.7.4).
    pub async fn find_bypass(&mut self) -> Result<Option<String>, ControlError> {
        match self.expect_commits_to_wait(GATE).await {
            Ok(()) => Ok(None),
            Err(wrong @ ControlError::Variable { .. }) => Ok(Some(wrong.to_string())),
            Err(error) if error.has_code(&[ServerError::UNKNOWN_SYSTEM_VARIABLE]) => {
                Ok(Some("the semi-sync plugin is gone".to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Looks for a bypass in the server's status, which costs the server more: it adds up the counters of all sessions.
    /// Whether semi-sync is on is known here at once, and so is who else can release commits.
    pub async fn find_bypass_by_status(&mut self) -> Result<Option<String>, ControlError> {
        let what = "look at the status of semi-sync";
        let sql = "SHOW GLOBAL STATUS WHERE Variable_name IN \
                   ('Rpl_semi_sync_source_clients', 'Rpl_semi_sync_source_status')";
        let read = |row: &Row| Some((row.text(0)?.to_ascii_lowercase(), row.text(1)?));
        let status: BTreeMap<_, _> = self.list(what, sql, read).await?;
        let (Some(clients), Some(state)) = (
            status.get("rpl_semi_sync_source_clients"),
            status.get("rpl_semi_sync_source_status"),
        ) else {
            return Ok(Some("the semi-sync plugin is gone".to_owned()));
        };
        if state != "ON" {
            return Ok(Some("semi-sync is off".to_owned()));
        }
        let clients: u64 = clients.parse().map_err(|_| ControlError::Answer { what })?;
        let more = clients > 1;
        Ok(more.then(|| "a second semi-sync replica is attached".to_owned()))
    }

    /// Stops writes. Its success proves that no commit is in flight.
    ///
    /// # Errors
    /// [`ControlError::InFlight`] after about `lock_wait_timeout_s` seconds if something holds it
    /// up; the server then still takes writes.
    pub async fn set_read_only(&mut self, lock_wait_timeout_s: u32) -> Result<(), ControlError> {
        let seconds = lock_wait_timeout_s.max(1);
        let sql = format!("SET SESSION lock_wait_timeout={seconds}");
        self.run("bound the wait for locks", &sql).await?;
        let what = "switch super_read_only on";
        match self.run(what, "SET GLOBAL super_read_only=ON").await {
            Err(error) if error.has_code(&[ServerError::LOCK_WAIT_TIMEOUT]) => {
                return Err(ControlError::InFlight);
            }
            result => result?,
        };
        self.expect("super_read_only", "ON").await
    }

    /// From sessions that begin now, larger transactions are refused before they are in the binlog:
    /// what is there must get into the log. `bytes` is a multiple of 4096, and at most 2 GiB of it
    /// count. The server looks before each event, so the last one may go beyond.
    pub async fn limit_transactions(&mut self, bytes: u64) -> Result<(), ControlError> {
        let bytes = bytes.min(TRANSACTION_BYTES_MAX);
        let sql = format!("SET GLOBAL max_binlog_cache_size={bytes}");
        self.execute("limit transactions", &sql).await
    }

    /// Lets clients write. `read_only=OFF` switches both off in one step.
    pub async fn set_writable(&mut self) -> Result<(), ControlError> {
        let what = "switch super_read_only off";
        self.run(what, "SET GLOBAL read_only=OFF").await?;
        self.expect("super_read_only", "OFF").await
    }

    /// Kills every session but this one, those in `keep` and the server's own. Gives how many there
    /// were: a killed session takes a moment to end, so ask again until there are none.
    pub async fn end_foreign_sessions(&mut self, keep: &[u64]) -> Result<usize, ControlError> {
        let own = self.id();
        let is_kept = |session: &ListedSession| session.id == own || keep.contains(&session.id);
        self.end_sessions(is_kept).await
    }

    /// Kills every session of others than the sidecar and the server itself.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn end_client_sessions(&mut self) -> Result<usize, ControlError> {
        self.end_sessions(ListedSession::is_of_sidecar).await
    }

    async fn end_sessions(
        &mut self,
        is_kept: impl Fn(&ListedSession) -> bool,
    ) -> Result<usize, ControlError> {
        let mut sessions = self.sessions().await?;
        sessions.retain(|one| !is_kept(one) && !one.is_internal());
        for session in &sessions {
            self.end_session("end a session", session.id).await?;
        }
        Ok(sessions.len())
    }

    /// Stops what applications execute. Their sessions stay, and with them the locks that others wait for.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn stop_client_statements(&mut self) -> Result<usize, ControlError> {
        let mut sessions = self.sessions().await?;
        sessions
            .retain(|one| !one.statement.is_empty() && !one.is_of_sidecar() && !one.is_internal());
        for session in &sessions {
            self.stop_statement(session.id).await?;
        }
        Ok(sessions.len())
    }

    pub(crate) async fn sessions(&mut self) -> Result<Vec<ListedSession>, ControlError> {
        let what = "list the sessions";
        let result = self.run(what, "SHOW PROCESSLIST").await?;
        let listed = result.rows.iter().map(|row| {
            let [id, user, _, _, _, _, state, statement] = row.texts();
            Ok(ListedSession {
                id: id.parse().map_err(|_| ControlError::Answer { what })?,
                user,
                state,
                statement,
            })
        });
        listed.collect()
    }

    /// Stops what a session executes; the session stays. Also if it is gone already.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn stop_statement(&mut self, id: u64) -> Result<(), ControlError> {
        self.kill("stop what a session executes", &format!("KILL QUERY {id}"))
            .await
    }

    /// Ends another session of the sidecar, with the locks that it holds. Also if it is gone already.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn end_own(&mut self, id: u64) -> Result<(), ControlError> {
        self.end_session("end a session of the sidecar", id).await
    }

    /// Its connection is closed at once, and a commit that waits for its ACK goes on waiting. Also if it
    /// is gone already.
    pub(crate) async fn end_session(
        &mut self,
        what: &'static str,
        id: u64,
    ) -> Result<(), ControlError> {
        self.kill(what, &format!("KILL CONNECTION {id}")).await
    }

    async fn kill(&mut self, what: &'static str, sql: &str) -> Result<(), ControlError> {
        self.run_unless(&[NO_SUCH_THREAD], what, sql).await?;
        Ok(())
    }

    /// A global variable; none if the server has no such variable.
    pub async fn variable(&mut self, name: &'static str) -> Result<Option<String>, ControlError> {
        let unknown = [ServerError::UNKNOWN_SYSTEM_VARIABLE];
        let sql = format!("SELECT @@GLOBAL.{name}");
        let result = self.run_unless(&unknown, "read a variable", &sql).await?;
        Ok(result.and_then(|result| result.scalar()))
    }

    async fn is_on(&mut self, name: &'static str) -> Result<bool, ControlError> {
        Ok(self.variable(name).await?.as_deref().is_some_and(is_on))
    }

    async fn expect(
        &mut self,
        variable: &'static str,
        wanted: &'static str,
    ) -> Result<(), ControlError> {
        expect_value(variable, self.variable(variable).await?, wanted)
    }
}

/// A set as the server writes it: with a new line after each source.
pub(crate) fn gtid_set(what: &'static str, text: Option<String>) -> Result<GtidSet, ControlError> {
    let text = text.ok_or(ControlError::Answer { what })?;
    let set = text.replace('\n', "").parse();
    set.map_err(|_| ControlError::Answer { what })
}

fn expect_value(
    variable: &'static str,
    value: Option<String>,
    wanted: &'static str,
) -> Result<(), ControlError> {
    let value = value.unwrap_or_default();
    let is_right = match wanted {
        "ON" => is_on(&value),
        "OFF" => value == "0" || value.eq_ignore_ascii_case("OFF"),
        wanted => value.eq_ignore_ascii_case(wanted),
    };
    is_right.then_some(()).ok_or(ControlError::Variable {
        variable,
        value,
        wanted,
    })
}

fn is_on(value: &str) -> bool {
    value == "1" || value.eq_ignore_ascii_case("ON")
}

/// Reads the first two values of a row, unless one is NULL.
pub(crate) fn pair(row: &Row) -> Option<(String, String)> {
    Some((row.text(0)?, row.text(1)?))
}

/// Joins the items to a list as SQL has them.
pub(crate) fn commas(items: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}

/// Writes bytes as `HEX()` does.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

/// Writes a string literal of MySQL with an empty `sql_mode`.
pub(crate) fn quote(text: &str) -> String {
    let escaped = text.replace('\\', r"\\").replace('\'', r"\'");
    format!("'{}'", escaped.replace('\0', r"\0"))
}

pub(crate) fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_ends_its_quotes() {
        assert_eq!(quote(r"a'b\c"), r"'a\'b\\c'");
        assert_eq!(quote("\0"), r"'\0'");
    }
}
