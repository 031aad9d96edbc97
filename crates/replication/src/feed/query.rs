//! Handles the SQL statements that replicas, tools and client libraries send to the feed before
//! they request a binlog dump.

mod variables;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysql_wire::{ColumnKind, Row, ServerError};
use quorate_sql::{
    SqlDialect, SqlToken, SqlTokenizer, StatementKind, matches_like, quote_name, split_list,
    unquote,
};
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

/// The feed ignores a session's `sql_mode` and character set.
const DIALECT: SqlDialect = SqlDialect::DEFAULT;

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
/// parser: it recognizes, regardless of case, whitespace and comments, a fixed set of statements
/// that replicas, tools and libraries send before they request a dump.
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
        let text = text.trim_end_matches(|c: char| c == ';' || c.is_whitespace());
        let mut tokens = SqlTokenizer::with_dialect(text.as_bytes(), DIALECT);
        let (Some(first), span) = (tokens.next(), tokens.span()) else {
            return unsupported(text);
        };
        // Dump tools put statements that are meant for mysqld in version comments.
        if text[..span.start].contains("/*!") {
            return unsupported(text);
        }
        let (text, rest) = (&text[span.start..], &text[span.end..]);
        // Without the second token, `START TRANSACTION` is not recognized and goes to mysqld, which
        // may have to take a snapshot.
        let kind = StatementKind::from_tokens(first, None);
        let response = match kind {
            StatementKind::Select => self.select(rest, context),
            StatementKind::Set => self.set(rest, context),
            StatementKind::Show => self
                .show(rest, context)
                .unwrap_or_else(|| unsupported(text)),
            StatementKind::Use
            | StatementKind::Begin
            | StatementKind::Commit
            | StatementKind::Rollback => QueryResponse::Ok,
            _ => unsupported(text),
        };
        match kind {
            // Remember `BEGIN` too, because the handover to mysqld may happen inside the
            // transaction.
            StatementKind::Set | StatementKind::Use | StatementKind::Begin
                if response == QueryResponse::Ok =>
            {
                self.record_setup_statement(text.to_owned())
            }
            StatementKind::Commit | StatementKind::Rollback => {
                self.setup_statements.retain(|sql| !is_begin(sql))
            }
            _ => {}
        }
        response
    }

    pub(super) fn record_database(&mut self, name: &str) {
        self.record_setup_statement(format!("USE {}", quote_name(name)));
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
        for item in split_list(strip_limit(rest), DIALECT) {
            let tokens = tokenize(item);
            let (expression, alias) = split_alias(&tokens);
            let value = match self.evaluate(expression, item, context) {
                Ok(value) => value,
                Err(error) if error.code == ER_PARSE_ERROR => {
                    return QueryResponse::Unsupported(error);
                }
                Err(error) => return QueryResponse::Error(error),
            };
            let is_text = matches!(expression, [SqlToken::Quoted(_)])
                || variable_name(expression).is_some_and(|name| !name.starts_with('@'));
            let is_number = value
                .as_ref()
                .is_some_and(|value| value.parse::<u64>().is_ok());
            let kind = match is_number && !is_text {
                true => ColumnKind::Integer,
                false => ColumnKind::Text,
            };
            columns.push((alias.unwrap_or_else(|| item.to_owned()), kind));
            values.push(value);
        }
        let rows = vec![Row::from_iter(values)];
        QueryResponse::Rows { columns, rows }
    }

    /// Evaluates a simple SQL expression. `None` stands for NULL. `source` is the text to quote in
    /// an error.
    fn evaluate(
        &self,
        expression: &[SqlToken<'_>],
        source: &str,
        context: &BinlogServerQueryContext<'_>,
    ) -> Result<Option<String>, ServerError> {
        if let Some(name) = variable_name(expression) {
            let Some(name) = name.strip_prefix('@') else {
                return Ok(self.user_variables.get(&name).cloned());
            };
            let name = ["global.", "session.", "local."]
                .iter()
                .find_map(|scope| name.strip_prefix(scope))
                .unwrap_or(name);
            let value =
                system_variable(name, context).ok_or_else(|| unknown_variable_error(name))?;
            return Ok(Some(value));
        }
        let calls = |function: &str| match expression {
            [name, SqlToken::Symbol(b'('), SqlToken::Symbol(b')')] => name.is_word(function),
            _ => false,
        };
        Ok(Some(match expression {
            [SqlToken::Number(digits)] if digits.iter().all(u8::is_ascii_digit) => {
                String::from_utf8_lossy(digits).into_owned()
            }
            [word] if word.is_word("true") => "1".to_owned(),
            [word] if word.is_word("false") => "0".to_owned(),
            [word] if word.is_word("null") => return Ok(None),
            [literal] => string_value(literal).ok_or_else(|| syntax_error(source))?,
            _ if calls("unix_timestamp") => (context.options.unix_seconds)().to_string(),
            _ if calls("version") => context.options.server_version.clone(),
            _ if calls("connection_id") => context.connection_id.to_string(),
            _ if calls("database") || calls("schema") => return Ok(None),
            _ => return Err(syntax_error(source)),
        }))
    }

    fn set(&mut self, rest: &str, context: &BinlogServerQueryContext<'_>) -> QueryResponse {
        let mut assignments = Vec::new();
        for item in split_list(rest, DIALECT) {
            let tokens = tokenize(item);
            if tokens.first().is_some_and(starts_global_setting) {
                let text = "Access denied; global settings cannot be changed through the \
                     replication feed";
                return QueryResponse::Error(ServerError::new(1227, "42000", text));
            }
            let name = tokens.get(..1).and_then(variable_name);
            let Some(name) = name.filter(|name| !name.starts_with('@')) else {
                // Session variables, such as character sets and timeouts, do not affect the feed.
                continue;
            };
            let [_, SqlToken::Symbol(b'=') | SqlToken::Assign, value @ ..] = &tokens[..] else {
                return QueryResponse::Error(syntax_error(item));
            };
            match self.evaluate(value, item, context) {
                Ok(value) => assignments.push((name, value)),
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
        let tokens = SqlTokenizer::with_dialect(lower.as_bytes(), DIALECT).with_spans();
        let (words, tokens): (Vec<&str>, Vec<SqlToken<'_>>) =
            tokens.map(|(span, token)| (&lower[span], token)).unzip();
        let rows = |columns: &[&str], rows: Vec<Vec<String>>| {
            Some(QueryResponse::Rows {
                columns: columns.iter().map(|name| show_column(name)).collect(),
                rows: rows
                    .into_iter()
                    .map(|row| Row::from_iter(row.into_iter().map(Some)))
                    .collect(),
            })
        };
        match words[..] {
            ["variables", ..] | ["global" | "session" | "local", "variables", ..] => {
                let like = name_pattern(&tokens)?;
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

/// Returns whether the response to a statement may contain the executed GTID set. Every supported
/// statement that returns the set contains one of the keywords below.
pub(super) fn needs_gtid_executed(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let keywords = ["gtid_executed", "variables", "status"];
    keywords.iter().any(|keyword| text.contains(keyword))
}

/// Returns the statement that gives the feed's value, if `text` asks mysqld for one that differs:
/// - `gtid_purged`. The feed still has transactions that mysqld has purged, or that it got with a clone, but Debezium
///   would refuse to resume before them.
/// - `Ssl_version`, which is empty on mysqld's socket. Debezium would then ignore its key stores for the stream.
pub(super) fn replace_server_query(text: &[u8], tls_version: Option<&str>) -> Option<String> {
    let tokens: Vec<_> = SqlTokenizer::with_dialect(text, DIALECT).collect();
    match &tokens[..] {
        [select, variable @ ..] if select.is_word("select") => {
            let name = variable_name(variable)?;
            matches!(name.as_str(), "@gtid_purged" | "@global.gtid_purged")
                .then(|| format!("SELECT '' AS `@{name}`"))
        }
        [show, .., status, like, name]
            if show.is_word("show") && status.is_word("status") && like.is_word("like") =>
        {
            let version = tls_version.filter(|_| {
                string_value(name).is_some_and(|name| name.eq_ignore_ascii_case("ssl_version"))
            })?;
            Some(format!(
                "SELECT 'Ssl_version' AS Variable_name, '{version}' AS Value"
            ))
        }
        _ => None,
    }
}

fn is_begin(sql: &str) -> bool {
    StatementKind::of(SqlTokenizer::with_dialect(sql.as_bytes(), DIALECT)) == StatementKind::Begin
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

fn tokenize(text: &str) -> Vec<SqlToken<'_>> {
    SqlTokenizer::with_dialect(text.as_bytes(), DIALECT).collect()
}

fn strip_limit(text: &str) -> &str {
    let tokens = SqlTokenizer::with_dialect(text.as_bytes(), DIALECT).with_spans();
    let tokens: Vec<(Range<usize>, SqlToken<'_>)> = tokens.collect();
    match &tokens[..] {
        [.., (span, limit), (_, SqlToken::Number(_))] if limit.is_word("limit") => {
            &text[..span.start]
        }
        _ => text,
    }
}

/// Splits a `SELECT` item into its expression and its alias.
fn split_alias<'a, 't>(item: &'a [SqlToken<'t>]) -> (&'a [SqlToken<'t>], Option<String>) {
    match item {
        [
            expression @ ..,
            keyword,
            SqlToken::Word(alias) | SqlToken::Quoted(alias),
        ] if keyword.is_word("as") => (expression, Some(name_text(alias))),
        _ => (item, None),
    }
}

/// Returns a name without its quotes, if it has any.
fn name_text(name: &[u8]) -> String {
    let unquoted = match name {
        [b'`' | b'\'' | b'"', ..] => unquote(name, DIALECT),
        _ => None,
    };
    String::from_utf8_lossy(unquoted.as_deref().unwrap_or(name)).into_owned()
}

/// Returns the lowercase name of a variable without its first `@`, if the tokens are one variable.
fn variable_name(tokens: &[SqlToken<'_>]) -> Option<String> {
    let name = match tokens {
        [SqlToken::Variable(name)] => name_text(name),
        [
            SqlToken::Variable(scope @ ([b'@'] | [b'@', .., b'.'])),
            SqlToken::Quoted(name),
        ] => name_text(scope) + &name_text(name),
        _ => return None,
    };
    Some(name.to_ascii_lowercase())
}

fn string_value(token: &SqlToken<'_>) -> Option<String> {
    match token {
        SqlToken::Quoted(quoted @ [b'\'' | b'"', ..]) => {
            String::from_utf8(unquote(quoted, DIALECT)?).ok()
        }
        _ => None,
    }
}

/// Returns whether an item of a `SET` that starts with this token changes more than the session.
fn starts_global_setting(first: &SqlToken<'_>) -> bool {
    let keyword = match first {
        SqlToken::Variable([b'@', name @ ..]) => {
            SqlToken::Word(name.split(|byte| *byte == b'.').next().unwrap_or_default())
        }
        _ => *first,
    };
    keyword.is_any(&["global", "persist", "persist_only", "password"])
}

/// Extracts the name pattern from the tokens of `SHOW VARIABLES LIKE 'x'` or
/// `SHOW VARIABLES WHERE variable_name = 'x'`. Without such a clause, the pattern matches all
/// names.
fn name_pattern(tokens: &[SqlToken<'_>]) -> Option<String> {
    let at = tokens.iter().position(|token| token.is_word("variables"))?;
    match &tokens[at + 1..] {
        [] => Some("%".to_owned()),
        [like, pattern] if like.is_word("like") => string_value(pattern),
        [
            keyword,
            SqlToken::Word(column) | SqlToken::Quoted(column),
            operator,
            pattern,
        ] if keyword.is_word("where")
            && name_text(column) == "variable_name"
            && (*operator == SqlToken::Symbol(b'=') || operator.is_word("like")) =>
        {
            string_value(pattern)
        }
        _ => None,
    }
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
