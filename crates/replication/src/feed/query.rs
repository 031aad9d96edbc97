//! Handles the SQL statements that replicas, tools and client libraries send to the feed before
//! they request a binlog dump.

mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysql_wire::{ColumnKind, Row, ServerError};
use quorate_types::GtidSet;

use self::variables::{system_variable, variable_names};
use super::virtual_file::{END_FILE, START_FILE};
use super::{BinlogServerOptions, ServerVariableLookup};

/// MySQL's error code for "You have an error in your SQL syntax".
const ER_PARSE_ERROR: u16 = 1064;
/// Limits on the number of user variables per session and on the size of each. Consumers set only a
/// few.
const USER_VARIABLES_MAX: usize = 64;
const USER_VARIABLE_BYTES_MAX: usize = 256;
/// Maximum number of session setup statements that are remembered for replay when the connection is
/// handed over to mysqld.
const SETUP_STATEMENTS_MAX: usize = 64;
/// Maximum length of a statement that the feed parses. All replication statements are shorter, and
/// longer ones are treated as unsupported.
const STATEMENT_BYTES_MAX: usize = 64 << 10;

/// The feed's response to a SQL statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum QueryResponse {
    Ok,
    Rows {
        columns: Vec<(String, ColumnKind)>,
        rows: Vec<Row>,
    },
    Error(ServerError),
    /// The feed does not support the statement. It is forwarded to the local mysqld if there is
    /// one, and otherwise fails with this error.
    Unsupported(ServerError),
}

/// The values from which the feed builds its responses to SQL statements.
pub(super) struct BinlogServerQueryContext<'a> {
    pub(super) options: &'a BinlogServerOptions,
    pub(super) connection_id: u32,
    /// The GTID set to report as `gtid_executed`. Valid only for statements for which
    /// [`needs_gtid_executed`] is true.
    pub(super) gtid_executed: Arc<GtidSet>,
    pub(super) server_variable: &'a ServerVariableLookup,
}

/// Handles the SQL statements of one feed session and holds its session state. This is not a SQL
/// parser: it recognizes, regardless of case and whitespace, a fixed set of statements that
/// replicas, tools and libraries send before they request a dump.
#[derive(Debug, Default)]
pub(super) struct QueryHandler {
    user_variables: BTreeMap<String, String>,
    /// The successful `SET`, `USE` and `BEGIN` statements, which are replayed when the connection
    /// is handed over to mysqld.
    setup_statements: Vec<String>,
}

impl QueryHandler {
    pub(super) fn handle(
        &mut self,
        text: &str,
        context: &BinlogServerQueryContext<'_>,
    ) -> QueryResponse {
        if text.len() > STATEMENT_BYTES_MAX {
            return unsupported(text);
        }
        let text = trim_statement(text);
        let (keyword, rest) = split_word(&text);
        let keyword = keyword.to_ascii_lowercase();
        let response = match keyword.as_str() {
            "select" => self.select(rest, context),
            "set" => self.set(rest, context),
            "show" => self
                .show(rest, context)
                .unwrap_or_else(|| unsupported(&text)),
            "use" | "commit" | "rollback" | "begin" => QueryResponse::Ok,
            _ => unsupported(&text),
        };
        match keyword.as_str() {
            // Remember `BEGIN` too, because the handover to mysqld may happen inside the
            // transaction.
            "set" | "use" | "begin" if response == QueryResponse::Ok => {
                self.record_setup_statement(text)
            }
            "commit" | "rollback" => self.setup_statements.retain(|sql| !is_begin(sql)),
            _ => {}
        }
        response
    }

    pub(super) fn record_database(&mut self, name: &str) {
        self.record_setup_statement(format!("USE `{}`", name.replace('`', "``")));
    }

    fn record_setup_statement(&mut self, sql: String) {
        if self.setup_statements.len() < SETUP_STATEMENTS_MAX
            && sql.len() <= USER_VARIABLE_BYTES_MAX
        {
            self.setup_statements.push(sql);
        }
    }

    pub(super) fn setup_statements(&self) -> &[String] {
        &self.setup_statements
    }

    /// Returns whether the consumer announced that it supports CRC32 event checksums.
    pub(super) fn wants_checksums(&self) -> bool {
        let setting = self.variable_or_legacy("source_binlog_checksum", "master_binlog_checksum");
        setting.is_some_and(|value| value.eq_ignore_ascii_case("CRC32"))
    }

    /// Returns the heartbeat period that the consumer requested, or `None` if it wants no
    /// heartbeats.
    pub(super) fn heartbeat_period(&self) -> Option<Duration> {
        let setting =
            self.variable_or_legacy("source_heartbeat_period", "master_heartbeat_period")?;
        let nanoseconds: u64 = setting.parse().ok()?;
        // Enforce a minimum, so that a consumer cannot keep the feed busy with heartbeats.
        const MIN_PERIOD: Duration = Duration::from_millis(1);
        (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds).max(MIN_PERIOD))
    }

    fn variable_or_legacy(&self, new: &str, old: &str) -> Option<&String> {
        let variables = &self.user_variables;
        variables.get(new).or_else(|| variables.get(old))
    }

    fn select(&self, rest: &str, context: &BinlogServerQueryContext<'_>) -> QueryResponse {
        let mut columns = Vec::new();
        let mut values = Vec::new();
        for item in split_list(strip_limit(rest)) {
            let (expression, name) = split_alias(item);
            let value = match self.evaluate(expression, context) {
                Ok(value) => value,
                Err(error) if error.code == ER_PARSE_ERROR => {
                    return QueryResponse::Unsupported(error);
                }
                Err(error) => return QueryResponse::Error(error),
            };
            let is_text = unquote(expression).is_some() || is_user_variable(expression);
            let is_number = value
                .as_ref()
                .is_some_and(|value| value.parse::<u64>().is_ok());
            let kind = match is_number && !is_text {
                true => ColumnKind::Integer,
                false => ColumnKind::Text,
            };
            columns.push((name.to_owned(), kind));
            values.push(value);
        }
        let rows = vec![Row::from_iter(values)];
        QueryResponse::Rows { columns, rows }
    }

    /// Evaluates a simple SQL expression. `None` stands for NULL.
    fn evaluate(
        &self,
        expression: &str,
        context: &BinlogServerQueryContext<'_>,
    ) -> Result<Option<String>, ServerError> {
        let lower = expression.to_ascii_lowercase();
        if let Some(name) = lower.strip_prefix("@@") {
            let name = ["global.", "session.", "local."]
                .iter()
                .find_map(|scope| name.strip_prefix(scope))
                .unwrap_or(name)
                .trim_matches('`');
            let value =
                system_variable(name, context).ok_or_else(|| unknown_variable_error(name))?;
            return Ok(Some(value));
        }
        if let Some(name) = lower.strip_prefix('@') {
            return Ok(self.user_variables.get(name.trim_matches('`')).cloned());
        }
        if let Some(text) = unquote(expression) {
            return Ok(Some(text.to_owned()));
        }
        let is_number = !lower.is_empty() && lower.bytes().all(|byte| byte.is_ascii_digit());
        let compact: String = lower.chars().filter(|c| !c.is_whitespace()).collect();
        match compact.as_str() {
            "unix_timestamp()" => Ok(Some((context.options.unix_seconds)().to_string())),
            "version()" => Ok(Some(context.options.server_version.clone())),
            "connection_id()" => Ok(Some(context.connection_id.to_string())),
            "null" | "database()" | "schema()" => Ok(None),
            "true" => Ok(Some("1".to_owned())),
            "false" => Ok(Some("0".to_owned())),
            number if is_number => Ok(Some(number.to_owned())),
            _ => Err(syntax_error(expression)),
        }
    }

    fn set(&mut self, rest: &str, context: &BinlogServerQueryContext<'_>) -> QueryResponse {
        let mut assignments = Vec::new();
        for item in split_list(rest) {
            let lower = item.to_ascii_lowercase();
            let (keyword, _) = split_word(&lower);
            if matches!(keyword, "global" | "persist" | "persist_only" | "password")
                || lower.starts_with("@@global.")
                || lower.starts_with("@@persist")
            {
                let text = "Access denied; global settings cannot be changed through the \
                     replication feed";
                return QueryResponse::Error(ServerError::new(1227, "42000", text));
            }
            if !lower.starts_with('@') || lower.starts_with("@@") {
                // Session variables, such as character sets and timeouts, do not affect the feed.
                continue;
            }
            let Some((name, value)) = item.split_once('=') else {
                return QueryResponse::Error(syntax_error(item));
            };
            let name = lower[1..name.len()].trim_end_matches(':').trim();
            match self.evaluate(value.trim(), context) {
                Ok(value) => assignments.push((name.trim_matches('`').to_owned(), value)),
                Err(error) => return QueryResponse::Error(error),
            }
        }
        for (name, value) in assignments {
            let value = value.unwrap_or_default();
            let is_new = !self.user_variables.contains_key(&name);
            if name.len() + value.len() > USER_VARIABLE_BYTES_MAX
                || is_new && self.user_variables.len() >= USER_VARIABLES_MAX
            {
                let text = "Too many user variables, or a user variable is too long for the \
                     replication feed";
                return QueryResponse::Error(ServerError::new(1105, "HY000", text));
            }
            self.user_variables.insert(name, value);
        }
        QueryResponse::Ok
    }

    fn show(&self, rest: &str, context: &BinlogServerQueryContext<'_>) -> Option<QueryResponse> {
        let lower = rest.to_ascii_lowercase();
        let tokens: Vec<&str> = lower.split_whitespace().collect();
        let rows = |columns: &[&str], rows: Vec<Vec<String>>| {
            Some(QueryResponse::Rows {
                columns: columns.iter().map(|name| show_column(name)).collect(),
                rows: rows
                    .into_iter()
                    .map(|row| Row::from_iter(row.into_iter().map(Some)))
                    .collect(),
            })
        };
        match tokens[..] {
            ["variables", ..] | ["global" | "session" | "local", "variables", ..] => {
                let like = name_pattern(rest)?;
                let matching = variable_names().filter(|name| matches_like(name, &like));
                let matching = matching.filter_map(|name| {
                    Some(vec![
                        name.to_owned(),
                        format_for_show(system_variable(name, context)?, name),
                    ])
                });
                rows(&["Variable_name", "Value"], matching.collect())
            }
            ["master", "status"] | ["binary", "log", "status"] => {
                let row =
                    [END_FILE, "4", "", "", &context.gtid_executed.to_string()].map(str::to_owned);
                let columns = [
                    "File",
                    "Position",
                    "Binlog_Do_DB",
                    "Binlog_Ignore_DB",
                    "Executed_Gtid_Set",
                ];
                rows(&columns, vec![row.into()])
            }
            ["master" | "binary", "logs"] => {
                let row = [START_FILE, "4", "No"].map(str::to_owned);
                rows(&["Log_name", "File_size", "Encrypted"], vec![row.into()])
            }
            ["warnings"] => rows(&["Level", "Code", "Message"], Vec::new()),
            ["replicas"] | ["slave", "hosts"] => {
                let columns = ["Server_Id", "Host", "Port", "Source_Id", "Replica_UUID"];
                rows(&columns, Vec::new())
            }
            _ => None,
        }
    }
}

/// Returns the name of a `SHOW` result column together with the type that mysqld gives it.
fn show_column(name: &str) -> (String, ColumnKind) {
    let kind = match name {
        "Position" | "File_size" | "Server_Id" | "Port" | "Source_Id" => ColumnKind::Integer,
        _ => ColumnKind::Text,
    };
    (name.to_owned(), kind)
}

fn is_user_variable(expression: &str) -> bool {
    expression.starts_with('@') && !expression.starts_with("@@")
}

/// Returns whether the response to a statement may contain the executed GTID set. Every supported
/// statement that returns the set contains one of the keywords below.
pub(super) fn needs_gtid_executed(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let keywords = ["gtid_executed", "variables", "status"];
    keywords.iter().any(|keyword| text.contains(keyword))
}

fn is_begin(sql: &str) -> bool {
    split_word(sql).0.eq_ignore_ascii_case("begin")
}

/// Formats a value for `SHOW VARIABLES`, which prints booleans as `ON` and `OFF` where `SELECT`
/// returns 1 and 0.
fn format_for_show(value: String, name: &str) -> String {
    match name {
        "autocommit" | "log_bin" | "read_only" | "super_read_only" | "performance_schema" => {
            if value == "1" { "ON" } else { "OFF" }.to_owned()
        }
        _ => value,
    }
}

/// Strips leading comments, surrounding whitespace and trailing semicolons from a statement.
fn trim_statement(text: &str) -> String {
    let mut text = text.trim();
    while let Some(rest) = text.strip_prefix("/*") {
        match rest.split_once("*/") {
            Some((_, rest)) => text = rest.trim_start(),
            None => break,
        }
    }
    text.trim_end_matches(|c: char| c == ';' || c.is_whitespace())
        .to_owned()
}

fn split_word(text: &str) -> (&str, &str) {
    match text.split_once(char::is_whitespace) {
        Some((keyword, rest)) => (keyword, rest.trim_start()),
        None => (text, ""),
    }
}

/// Splits a list at the commas that are outside quotes and parentheses.
fn split_list(text: &str) -> Vec<&str> {
    let mut items = Vec::new();
    let (mut start, mut depth, mut quote) = (0, 0_usize, None);
    for (at, ch) in text.char_indices() {
        match (ch, quote) {
            (ch, Some(open)) if ch == open => quote = None,
            (_, Some(_)) => {}
            ('\'' | '"' | '`', None) => quote = Some(ch),
            ('(', None) => depth += 1,
            (')', None) => depth = depth.saturating_sub(1),
            (',', None) if depth == 0 => {
                items.push(text[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    items.push(text[start..].trim());
    items
}

fn strip_limit(text: &str) -> &str {
    let lower = text.to_ascii_lowercase();
    match lower.rfind(" limit ") {
        Some(at) if lower[at + 7..].trim().bytes().all(|b| b.is_ascii_digit()) => &text[..at],
        _ => text,
    }
}

/// Splits a `SELECT` item into its expression and its column name, which is the alias if there is
/// one.
fn split_alias(item: &str) -> (&str, &str) {
    let lower = item.to_ascii_lowercase();
    match lower.rfind(" as ") {
        Some(at) => {
            let name = item[at + 4..].trim();
            (item[..at].trim(), name.trim_matches(['`', '\'', '"']))
        }
        None => (item, item),
    }
}

fn unquote(text: &str) -> Option<&str> {
    ['\'', '"'].iter().find_map(|quote| {
        let inner = text.strip_prefix(*quote)?.strip_suffix(*quote)?;
        (!inner.contains(*quote)).then_some(inner)
    })
}

/// Extracts the name pattern from `SHOW VARIABLES LIKE 'x'` or
/// `SHOW VARIABLES WHERE variable_name = 'x'`. Without such a clause, the pattern matches all
/// names.
fn name_pattern(rest: &str) -> Option<String> {
    let lower = rest.to_ascii_lowercase();
    let after = lower.split_once("variables")?.1.trim();
    if after.is_empty() {
        return Some("%".to_owned());
    }
    let (keyword, rest) = split_word(after);
    let value = match keyword {
        "like" => rest,
        "where" => {
            let (name, value) = rest
                .split_once(['='])
                .or_else(|| rest.split_once(" like "))?;
            (name.trim().trim_matches('`') == "variable_name").then_some(value)?
        }
        _ => return None,
    };
    unquote(value.trim()).map(str::to_owned)
}

/// Returns whether `text` matches a SQL `LIKE` pattern. Both arguments must be in lowercase.
fn matches_like(text: &str, pattern: &str) -> bool {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let (mut at, mut like) = (0, 0);
    // The backtracking point to use if the pattern after the last `%` does not match.
    let mut retry = None;
    while at < text.len() {
        match pattern.get(like) {
            Some(b'%') => {
                retry = Some((like, at));
                like += 1;
            }
            Some(b'\\') if pattern.get(like + 1) == Some(&text[at]) => {
                at += 1;
                like += 2;
            }
            Some(ch) if *ch == b'_' || *ch == text[at] => {
                at += 1;
                like += 1;
            }
            _ => match retry {
                Some((percent, from)) => {
                    retry = Some((percent, from + 1));
                    at = from + 1;
                    like = percent + 1;
                }
                None => return false,
            },
        }
    }
    pattern[like..].iter().all(|ch| *ch == b'%')
}

fn unknown_variable_error(name: &str) -> ServerError {
    let text = format!("Unknown system variable '{name}'");
    ServerError::new(ServerError::UNKNOWN_SYSTEM_VARIABLE, "HY000", text)
}

fn syntax_error(near: &str) -> ServerError {
    let near: String = near.chars().take(80).collect();
    let text = format!(
        "Unsupported statement near '{near}': this is a replication feed, not a MySQL server"
    );
    ServerError::new(ER_PARSE_ERROR, "42000", text)
}

fn unsupported(text: &str) -> QueryResponse {
    QueryResponse::Unsupported(syntax_error(text))
}

#[cfg(test)]
mod tests;
