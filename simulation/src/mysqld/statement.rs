//! SQL execution in the simulated mysqld. It recognizes, by their text, the statements that the
//! sidecar, capture, replicas and the workload send.

mod clone;
mod comparison;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysql_wire::{Row, ServerError};
use quorate_types::{GtidSet, Secret};
use tokio::time::{Instant, timeout, timeout_at};

use super::engine::Change;
use super::machine::SimulatedDatadir;
use super::machine::process::replica::ReplicationSource;
use super::machine::process::{Process, SimulatedMysqldMemoryState};
use super::session_state::{MIGRATING_USER, SimulatedSession, password_of};

/// The server's response to a statement.
pub(crate) enum StatementResponse {
    Ok,
    Rows {
        columns: Vec<String>,
        rows: Vec<Row>,
    },
    Error(ServerError),
}

impl StatementResponse {
    /// Builds a result set with one row, and placeholder column names.
    fn row(values: impl IntoIterator<Item = String>) -> Self {
        let row: Vec<String> = values.into_iter().collect();
        let columns = (0..row.len()).map(|i| format!("c{i}")).collect();
        let rows = vec![Row::from_iter(row.into_iter().map(Some))];
        Self::Rows { columns, rows }
    }

    fn table(columns: &[&str], rows: Vec<Vec<String>>) -> Self {
        Self::Rows {
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            rows: rows
                .into_iter()
                .map(|row| Row::from_iter(row.into_iter().map(Some)))
                .collect(),
        }
    }

    fn error(code: u16, text: impl Into<String>) -> Self {
        Self::Error(ServerError::new(code, "HY000", text))
    }
}

impl From<Result<(), ServerError>> for StatementResponse {
    fn from(result: Result<(), ServerError>) -> Self {
        match result {
            Ok(()) => Self::Ok,
            Err(error) => Self::Error(error),
        }
    }
}

/// Executes one statement, and returns the response.
pub(crate) async fn run(
    process: &Arc<Process>,
    session: &mut SimulatedSession,
    sql: &str,
) -> StatementResponse {
    let sql = sql.trim().trim_end_matches(';');
    if let Some(response) = comparison::run(process, session, sql) {
        return response;
    }
    let keyword = sql.split_whitespace().next().unwrap_or_default();
    match keyword.to_ascii_uppercase().as_str() {
        "SELECT" => select(process, session.id, sql).await,
        "INSERT" | "UPDATE" => match parse_changes(sql) {
            Some(changes) => write(process, session, changes).await,
            None => unsupported(sql),
        },
        "BEGIN" => {
            session.open_transaction = Some(Vec::new());
            StatementResponse::Ok
        }
        "ROLLBACK" => {
            session.open_transaction = None;
            StatementResponse::Ok
        }
        "COMMIT" => match session.open_transaction.take() {
            Some(changes) if !changes.is_empty() => commit(process, session, changes).await,
            _ => StatementResponse::Ok,
        },
        "SET" => set(process, session, sql).await,
        "SHOW" => show(process, sql),
        "KILL" => kill(process, sql),
        "STOP" | "RESET" | "START" | "CHANGE" => replication(process, sql).await,
        "CREATE" | "GRANT" => StatementResponse::Ok,
        "XA" => StatementResponse::table(&["data"], vec![]),
        "ALTER" => alter_user(process, sql),
        "FLUSH" if sql.starts_with("FLUSH LOCAL TABLES") => StatementResponse::Ok,
        "FLUSH" if sql.starts_with("FLUSH LOCAL") => {
            process.sync_engine().await;
            StatementResponse::Ok
        }
        // Any other `FLUSH` changes no data, but is written to the binlog.
        "FLUSH" => commit(process, session, Vec::new()).await,
        "CLONE" => clone::clone_instance(process, sql).await,
        "SIM" => clone::donor_snapshot(process, &session.user).await,
        _ => unsupported(sql),
    }
}

/// Adds `changes` to the session's open transaction, or commits them immediately if there is none.
async fn write(
    process: &Arc<Process>,
    session: &mut SimulatedSession,
    changes: Vec<Change>,
) -> StatementResponse {
    let Some(open) = &mut session.open_transaction else {
        return commit(process, session, changes).await;
    };
    process.set_transaction_open(session.id, true);
    open.extend(changes);
    StatementResponse::Ok
}

async fn commit(
    process: &Arc<Process>,
    session: &mut SimulatedSession,
    changes: Vec<Change>,
) -> StatementResponse {
    let done = process
        .commit(session.id, session.tracks_gtids, changes)
        .await;
    // The transaction is finished, whether or not the commit succeeded.
    process.set_transaction_open(session.id, false);
    session.committed = done.as_ref().ok().copied().flatten();
    done.map(drop).into()
}

fn unsupported(sql: &str) -> StatementResponse {
    StatementResponse::error(
        1064,
        format!("the simulated server does not support this statement: {sql}"),
    )
}

/// Returns all decimal numbers in `text`, in order.
fn numbers(text: &str) -> Vec<u64> {
    let tokens = text.split(|c: char| !c.is_ascii_digit());
    tokens.filter_map(|keyword| keyword.parse().ok()).collect()
}

/// Returns all single-quoted strings in `text`, in order. Backslash escapes are not supported.
fn quoted(text: &str) -> Vec<String> {
    let parts = text.split('\'').skip(1).step_by(2);
    parts.map(str::to_owned).collect()
}

/// Parses `INSERT INTO t VALUES (k, v), …` or `UPDATE r SET v = V WHERE k = K`.
fn parse_changes(sql: &str) -> Option<Vec<Change>> {
    let numbers = numbers(sql);
    let (pairs, rest) = numbers.as_chunks::<2>();
    match (&sql[..6], pairs) {
        _ if pairs.is_empty() || !rest.is_empty() => None,
        ("INSERT", pairs) => Some(
            pairs
                .iter()
                .map(|[key, value]| Change::Insert {
                    key: *key,
                    value: *value,
                })
                .collect(),
        ),
        ("UPDATE", [[value, key]]) => Some(vec![Change::Set {
            key: *key,
            value: *value,
        }]),
        _ => None,
    }
}

async fn select(process: &Arc<Process>, session: u64, sql: &str) -> StatementResponse {
    let lower = sql.to_ascii_lowercase();
    if lower == "select 1" || lower.starts_with("select unix_timestamp") {
        return StatementResponse::row(["1".to_owned()]);
    }
    // The proxy's query for a session's settings, and the one that restores `FOUND_ROWS()` after
    // it. A simulated session inherits no settings.
    if lower.contains("as quorate_settings") || lower.starts_with("select 1 limit") {
        return StatementResponse::row(["0".to_owned()]);
    }
    if lower.starts_with("select sleep(") {
        return sleep_until_killed(process, session).await;
    }
    if lower.starts_with("select @source_binlog_checksum") {
        return StatementResponse::row(["CRC32".to_owned()]);
    }
    if lower.starts_with("select wait_for_executed_gtid_set") {
        return wait_for_executed(process, sql).await;
    }
    if lower.contains("from quorate_catalog.") {
        return StatementResponse::error(1049, "Unknown database");
    }
    if lower.contains("innodb_trx") {
        let (open, refreshed) = process.volatile(SimulatedMysqldMemoryState::list_transactions);
        let row = |id: u64, flag: u8| [id, 0, flag.into(), 0].map(|n| n.to_string()).to_vec();
        let mut rows: Vec<_> = open.into_iter().map(|id| row(id, 0)).collect();
        rows.push(row(session, u8::from(refreshed)));
        let columns = ["session", "rolls_back", "this_statement", "reads"];
        return StatementResponse::table(&columns, rows);
    }
    if let Some(response) = validation_query(&lower) {
        return response;
    }
    if lower.contains("information_schema.columns") {
        // Report two columns, neither of which is `AUTO_INCREMENT`.
        return StatementResponse::row(["2 0 0 ".to_owned()]);
    }
    if lower.contains("distinct cast(grantee") {
        return StatementResponse::row(["'app'@'%'".to_owned()]);
    }
    if lower.contains("from mysql.user where user in") {
        return client_account(sql);
    }
    if lower.contains("information_schema.events") {
        return StatementResponse::table(&["EVENT_SCHEMA", "EVENT_NAME", "DEFINER"], vec![]);
    }
    if lower.contains("clone_progress") {
        let stage = match process.volatile(|state| state.cloning) {
            true => "FILE COPY",
            false => "",
        };
        return StatementResponse::row([stage, "0", "0"].map(str::to_owned));
    }
    if lower.starts_with("select v from r where k = ") {
        let key = numbers(sql).first().copied().unwrap_or_default();
        let value = process.with_datadir(|dir| dir.engine.registers.get(&key).copied());
        return StatementResponse::row([value.flatten().unwrap_or(0).to_string()]);
    }
    if lower.starts_with("select v from t where k = ") {
        let key = numbers(sql).first().copied().unwrap_or_default();
        let value = process.with_datadir(|dir| dir.engine.inserted.get(&key).copied());
        let rows = value.flatten().map(|value| vec![value.to_string()]);
        return StatementResponse::table(&["v"], rows.into_iter().collect());
    }
    if lower.starts_with("select @@global.") {
        return variables(process, &lower);
    }
    unsupported(sql)
}

async fn sleep_until_killed(process: &Arc<Process>, session: u64) -> StatementResponse {
    let killed = process.volatile(|state| Some(state.sessions.get(&session)?.killed.subscribe()));
    if let Some(mut killed) = killed {
        drop(killed.wait_for(|killed| *killed).await);
    }
    StatementResponse::error(ServerError::INTERRUPTED, "Query execution was interrupted")
}

/// Responds to the lookup of a client's account. Only the account for migrating sessions is listed.
/// It has no password.
fn client_account(sql: &str) -> StatementResponse {
    let is_requested = quoted(sql).iter().any(|user| user == MIGRATING_USER);
    let name_and_passwords = [MIGRATING_USER, "%", "caching_sha2_password", "", ""];
    let flags = ["0", "0", "0", "1"];
    let columns = name_and_passwords.into_iter().chain(flags);
    let rows = is_requested.then(|| columns.map(str::to_owned).collect());
    StatementResponse::table(&["v"; 9], rows.into_iter().collect())
}

/// Responds to the queries with which a sidecar validates its server. All results describe a server
/// without problems.
fn validation_query(lower: &str) -> Option<StatementResponse> {
    if lower.contains("information_schema.plugins") {
        let active = |name: &str| vec![name.to_owned(), "ACTIVE".to_owned()];
        let rows = vec![active("clone"), active("rpl_semi_sync_source")];
        return Some(StatementResponse::table(
            &["PLUGIN_NAME", "PLUGIN_STATUS"],
            rows,
        ));
    }
    if lower.contains("mysql.time_zone_name") {
        return Some(StatementResponse::row(["1".to_owned()]));
    }
    let empty_tables = [
        "as dependent_table",
        "information_schema.user_privileges",
        "from mysql.user u where account_locked",
        "events_errors_summary_global_by_error",
        "from mysql.user where plugin",
        "information_schema.schemata",
        "information_schema.tables",
        "information_schema.files",
        "information_schema.referential_constraints",
        "information_schema.views",
        "information_schema.routines",
        "replication_connection_configuration",
        "replication_applier_global_filters",
        "replication_applier_status_by_coordinator",
        "variables_by_thread",
        "performance_schema.status_by_account",
        "from mysql.component",
        "information_schema.column_statistics",
        "performance_schema.variables_info",
        "performance_schema.persisted_variables",
    ];
    let matched = empty_tables.iter().any(|table| lower.contains(table));
    matched.then(|| StatementResponse::table(&["NAME", "VALUE"], vec![]))
}

fn variables(process: &Arc<Process>, lower: &str) -> StatementResponse {
    let mut values = Vec::new();
    for name in lower["select ".len()..].split(',') {
        let name = name.trim().trim_start_matches("@@global.");
        match variable(process, name) {
            Some(value) => values.push(value),
            None => {
                return StatementResponse::error(1193, format!("Unknown system variable '{name}'"));
            }
        }
    }
    StatementResponse::row(values)
}

fn variable(process: &Arc<Process>, name: &str) -> Option<String> {
    match name {
        "gtid_executed" => Some(process.executed_set().to_string()),
        // A node looks there only for GTIDs that a client has added, which no simulated client does.
        "gtid_purged" => Some(String::new()),
        "server_uuid" => Some(process.with_datadir(|dir| dir.uuid)?.to_string()),
        "version" => Some(process.machine.with(|state| state.version).to_owned()),
        "server_id" => Some(process.settings.server_id.to_string()),
        // In a `SELECT`, MySQL returns boolean variables as 1 or 0.
        name => Some(match process.variable(name)?.as_str() {
            "ON" => "1".to_owned(),
            "OFF" => "0".to_owned(),
            value => value.to_owned(),
        }),
    }
}

async fn wait_for_executed(process: &Arc<Process>, sql: &str) -> StatementResponse {
    let set: Option<GtidSet> = quoted(sql).first().and_then(|set| set.parse().ok());
    let seconds = sql
        .rsplit(',')
        .next()
        .and_then(|last| last.trim().trim_end_matches(')').parse::<f64>().ok());
    let (Some(set), Some(seconds)) = (set, seconds) else {
        return unsupported(sql);
    };
    let mut executed = process.executed.subscribe();
    let deadline = Instant::now() + Duration::from_secs_f64(seconds);
    while !process.executed_set().contains_set(&set) {
        if timeout_at(deadline, executed.changed()).await.is_err() {
            return StatementResponse::row(["1".to_owned()]);
        }
    }
    StatementResponse::row(["0".to_owned()])
}

async fn set(
    process: &Arc<Process>,
    session: &mut SimulatedSession,
    sql: &str,
) -> StatementResponse {
    let lower = sql.to_ascii_lowercase();
    if let Some(rest) = lower.strip_prefix("set global ") {
        let Some((name, value)) = rest.split_once('=') else {
            return unsupported(sql);
        };
        let value = value.trim().trim_matches('\'').to_ascii_uppercase();
        return set_global(process, session, name.trim(), value).await;
    }
    if let Some(value) = lower.strip_prefix("set session lock_wait_timeout=") {
        session.lock_wait_timeout = value.parse().unwrap_or(session.lock_wait_timeout);
    }
    session.tracks_gtids |= lower.starts_with("set session session_track_gtids = own_gtid");
    if lower.contains("@rpl_semi_sync_replica = 1") {
        session.semi_sync = true;
    }
    StatementResponse::Ok
}

async fn set_global(
    process: &Arc<Process>,
    session: &SimulatedSession,
    name: &str,
    value: String,
) -> StatementResponse {
    let put = |name: &str, value: &str| {
        process.volatile(|state| {
            state.variables.insert(name.to_owned(), value.to_owned());
        });
    };
    match (name, value.as_str()) {
        ("super_read_only", "ON") => {
            // This waits for running commits, and new commits queue behind it.
            let lock_timeout = Duration::from_secs(session.lock_wait_timeout);
            let Ok(_commit_lock) = timeout(lock_timeout, process.commit_lock.write()).await else {
                return StatementResponse::error(1205, "Lock wait timeout exceeded");
            };
            put("super_read_only", "ON");
            put("read_only", "ON");
        }
        ("read_only", "OFF") => {
            put("super_read_only", "OFF");
            put("read_only", "OFF");
        }
        ("gtid_purged", set) => {
            let set = set.trim_start_matches('+').to_ascii_lowercase();
            let Ok(added) = set.parse::<GtidSet>() else {
                return StatementResponse::error(1231, format!("gtid_purged can't be {set}"));
            };
            process.with_datadir(|dir| dir.engine.executed.union(&added));
        }
        ("rpl_semi_sync_source_enabled", "OFF") => {
            put(name, &value);
            process.release(None);
        }
        _ => put(name, &value),
    }
    StatementResponse::Ok
}

fn show(process: &Arc<Process>, sql: &str) -> StatementResponse {
    let lower = sql.to_ascii_lowercase();
    if lower == "show global variables" {
        let rows = process.volatile(|state| {
            let variables = state.variables.iter();
            variables
                .map(|(name, value)| vec![name.clone(), value.clone()])
                .collect()
        });
        return StatementResponse::table(&["Variable_name", "Value"], rows);
    }
    if lower.starts_with("show create user ") {
        return StatementResponse::table(&["CREATE USER"], vec![]);
    }
    if lower.starts_with("show global status ") {
        let status = |name: String| {
            let value = match name.as_str() {
                "innodb_redo_log_enabled" => "ON".to_owned(),
                "rpl_semi_sync_source_clients" => process
                    .volatile(|state| state.semi_sync_clients)
                    .to_string(),
                "rpl_semi_sync_source_status" => {
                    let on = process.is_on("rpl_semi_sync_source_enabled");
                    if on { "ON" } else { "OFF" }.to_owned()
                }
                _ => return None,
            };
            Some(vec![name, value])
        };
        let rows = quoted(&lower).into_iter().filter_map(status).collect();
        return StatementResponse::table(&["Variable_name", "Value"], rows);
    }
    if lower == "show processlist" {
        let rows = process.volatile(|state| {
            let sessions = state.sessions.iter();
            sessions
                .map(|(id, entry)| vec![id.to_string(), entry.user.clone()])
                .collect()
        });
        return StatementResponse::table(&["Id", "User"], rows);
    }
    if lower == "show binary log status" || lower == "show master status" {
        return StatementResponse::table(
            &["File", "Position", "Binlog_Do_DB", "Binlog_Ignore_DB"],
            vec![],
        );
    }
    if lower == "show replica status" {
        return replica_status(process);
    }
    unsupported(sql)
}

fn replica_status(process: &Arc<Process>) -> StatementResponse {
    let columns = [
        "Replica_IO_Running",
        "Replica_SQL_Running",
        "Last_IO_Errno",
        "Last_IO_Error",
        "Last_SQL_Error",
        "Executed_Gtid_Set",
    ];
    let yes = |yes: bool| if yes { "Yes" } else { "No" }.to_owned();
    let executed = process.executed_set().to_string();
    let row = process.volatile(|state| {
        let replica = &state.replica;
        replica.source.as_ref()?;
        Some(vec![
            match (replica.receiving, &replica.receiver) {
                (true, _) => "Yes".to_owned(),
                (false, Some(_)) => "Connecting".to_owned(),
                (false, None) => "No".to_owned(),
            },
            yes(replica.applying),
            // MySQL reports error 1236 from the source as 13114. The pattern matches the `Display`
            // text of `ServerError`.
            match replica.receive_error.contains("(error 1236") {
                true => "13114".to_owned(),
                false => "0".to_owned(),
            },
            replica.receive_error.clone(),
            replica.apply_error.clone(),
            executed,
        ])
    });
    StatementResponse::table(&columns, row.into_iter().collect())
}

fn kill(process: &Arc<Process>, sql: &str) -> StatementResponse {
    let id = numbers(sql).first().copied().unwrap_or_default();
    // `KILL QUERY` has no effect. The node sends it to no client's session.
    let is_kill_query = sql.starts_with("KILL QUERY");
    let found = process.volatile(|state| {
        let entry = state.sessions.get(&id)?;
        entry.killed.send_if_modified(|killed| {
            *killed |= !is_kill_query;
            !is_kill_query
        });
        Some(())
    });
    match found {
        Some(()) => StatementResponse::Ok,
        None => StatementResponse::error(1094, format!("Unknown thread id: {id}")),
    }
}

async fn replication(process: &Arc<Process>, sql: &str) -> StatementResponse {
    match sql {
        "STOP REPLICA" => {
            process.stop_replica();
            // Wait for the applier to finish its current transaction.
            drop(process.binlog_lock.lock().await);
        }
        "RESET REPLICA ALL" | "RESET REPLICA ALL FOR CHANNEL ''" => {
            process.volatile(|state| state.replica.source = None)
        }
        _ if sql.starts_with("CHANGE REPLICATION SOURCE TO") => {
            let port = sql.split_once("SOURCE_PORT=").map(|(_, rest)| rest);
            let port = port.and_then(|rest| numbers(rest).first().copied());
            let source = ReplicationSource {
                host: quoted(sql).into_iter().next().unwrap_or_default(),
                port: port.unwrap_or_default() as u16,
                user: String::new(),
                password: String::new(),
            };
            process.volatile(|state| state.replica.source = Some(source));
        }
        _ if sql.starts_with("START REPLICA IO_THREAD") => match &quoted(sql)[..] {
            [user, password] => process.start_receiver(user.clone(), password.clone()),
            _ => return unsupported(sql),
        },
        "START REPLICA SQL_THREAD" => process.start_applier(),
        _ if sql.starts_with("START REPLICA") => match &quoted(sql)[..] {
            [user, password] => process.start_replica(user.clone(), password.clone()),
            _ => return unsupported(sql),
        },
        _ => return unsupported(sql),
    }
    StatementResponse::Ok
}

/// Creates the accounts in the init file. The file contains only password hashes, so each account
/// gets its password from `password_of` instead.
pub(crate) fn run_init_file(dir: &mut SimulatedDatadir) {
    let statements = dir.init_file.as_deref().unwrap_or_default();
    let account_statements = statements
        .lines()
        .filter(|sql| sql.contains(" IDENTIFIED "));
    // A statement may itself be quoted, for `PREPARE`, so its quotes may be escaped.
    let user_of = |sql: &str| {
        let (_, account) = sql.split_once(" USER ")?;
        let mut parts = account.split(['\'', '\\']).skip(1);
        parts.find(|part| !part.is_empty()).map(str::to_owned)
    };
    for user in account_statements.filter_map(user_of) {
        let password = password_of(&user);
        dir.engine.accounts.insert(user, password);
    }
}

/// Executes `ALTER USER 'U'@'H' IDENTIFIED BY 'P' …`.
fn alter_user(process: &Arc<Process>, sql: &str) -> StatementResponse {
    let [user, _, password] = &quoted(sql)[..] else {
        return unsupported(sql);
    };
    let password = Secret::new(password.clone());
    process.with_datadir(|dir| dir.engine.accounts.insert(user.clone(), password));
    StatementResponse::Ok
}
