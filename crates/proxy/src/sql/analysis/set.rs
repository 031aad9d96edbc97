//! Parses `SET` statements, and decides whether replaying them on another server has the same
//! effect.

use std::collections::BTreeSet;

use quorate_sql::{contains_ignore_case, split_at_commas};

use super::SessionStateEffect;
use super::scanner::scan_effect;
use crate::sql::SqlToken;
use crate::sql::names::{unquoted_name, user_variable_name};
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::session_setting::{
    ExpressionToken, ServerDependence, SessionSetting, SetExpression,
};

const UNSUPPORTED: SessionStateEffect = SessionStateEffect::Pin(SessionPinReason::UnknownSet);

/// Variables that must not be replayed: their values would be wrong the second time, are consumed
/// by the next statement, or make the server collect data about the session's statements.
const NOT_REPLAYABLE: [&[u8]; 14] = [
    b"gtid_next",
    b"identity",
    b"insert_id",
    b"last_insert_id",
    b"optimizer_trace",
    b"original_commit_timestamp",
    b"profiling",
    b"pseudo_replica_mode",
    b"pseudo_slave_mode",
    b"pseudo_thread_id",
    b"rand_seed1",
    b"rand_seed2",
    b"sql_log_bin",
    b"timestamp",
];
/// Variables for which `SET @@name`, without `SESSION`, affects only the next transaction.
const TRANSACTION_VARIABLES: [&[u8]; 2] = [b"transaction_isolation", b"transaction_read_only"];
/// The variables that `SET NAMES` and `SET CHARACTER SET` change.
const CHARSET_VARIABLES: [&str; 4] = [
    "character_set_client",
    "character_set_connection",
    "character_set_results",
    "collation_connection",
];
/// Prefixes of the functions that need no parentheses, such as `CURRENT_TIMESTAMP` and `UTC_DATE`.
const BARE_FUNCTION_PREFIXES: [&[u8]; 3] = [b"current", b"localtime", b"utc_"];
/// System variables that a replayed expression may read, because the replay gives them the values
/// that they had in the original session.
const SHARED_VARIABLES: [&[u8]; 16] = [
    b"autocommit",
    b"character_set_client",
    b"character_set_connection",
    b"character_set_results",
    b"collation_connection",
    b"foreign_key_checks",
    b"group_concat_max_len",
    b"lc_time_names",
    b"max_allowed_packet",
    b"max_execution_time",
    b"session_track_system_variables",
    b"sql_mode",
    b"sql_notes",
    b"sql_safe_updates",
    b"time_zone",
    b"unique_checks",
];
/// Deterministic functions, which a replayed expression may call.
const DETERMINISTIC_FUNCTIONS: [&str; 13] = [
    "cast",
    "coalesce",
    "concat",
    "concat_ws",
    "convert",
    "if",
    "ifnull",
    "lower",
    "nullif",
    "regexp_replace",
    "replace",
    "trim",
    "upper",
];

/// Returns the effect of a `SET` statement, given the tokens after `SET`.
pub(super) fn analyze_set<'t>(tokens: impl Iterator<Item = SqlToken<'t>>) -> SessionStateEffect {
    let mut tokens: Vec<_> = tokens.collect();
    if tokens.last() == Some(&SqlToken::Symbol(b';')) {
        tokens.pop();
    }
    if tokens.contains(&SqlToken::ConditionalComment) {
        return UNSUPPORTED;
    }
    let is = |at: usize, word| tokens.get(at).is_some_and(|token| token.is_word(word));
    let is_assigned = |at: usize| {
        matches!(
            tokens.get(at),
            Some(SqlToken::Symbol(b'=') | SqlToken::Assign)
        )
    };
    // These statements change an account, not the session, and must not be replayed.
    if is(0, "password") || is(0, "default") && is(1, "role") {
        return SessionStateEffect::Nothing;
    }
    let is_of_component = tokens.get(2) == Some(&SqlToken::Symbol(b'.')) && is_assigned(4);
    if is_assigned(1)
        || is_assigned(2)
        || is_of_component
        || tokens.len() < 2
        || sets_charset(&tokens)
    {
        return analyze_assignments(&tokens);
    }
    if is(0, "transaction") {
        return SessionStateEffect::TransientPin(SessionPinReason::NextTransaction);
    }
    if is(1, "transaction") {
        return match is(0, "global") {
            true => SessionStateEffect::Nothing,
            false => analyze_set_transaction(&tokens),
        };
    }
    if is(0, "role") {
        let mut setting = SessionSetting::for_target("role");
        // These forms depend on the roles that the account has at the time.
        if is(1, "default") || is(1, "all") {
            setting.server_dependence = ServerDependence::GlobalValue;
        }
        return SessionStateEffect::Setting(setting);
    }
    UNSUPPORTED
}

/// Returns the effect of `SET SESSION TRANSACTION`, which sets the isolation level, the access
/// mode, or both.
fn analyze_set_transaction(tokens: &[SqlToken<'_>]) -> SessionStateEffect {
    let has = |word| tokens.iter().any(|token| token.is_word(word));
    let targets: &[&str] = match (has("isolation"), has("only") || has("write")) {
        (true, true) => &["transaction_isolation", "transaction_read_only"],
        (true, false) => &["transaction_isolation"],
        (false, true) => &["transaction_read_only"],
        (false, false) => return UNSUPPORTED,
    };
    SessionStateEffect::Setting(SessionSetting::for_targets(targets))
}

fn analyze_assignments(tokens: &[SqlToken<'_>]) -> SessionStateEffect {
    let mut setting = SessionSetting::default();
    let mut unknown = BTreeSet::new();
    let mut global = false;
    for assignment in split_at_commas(tokens) {
        if sets_charset(assignment) {
            setting
                .targets
                .extend(SessionSetting::for_targets(&CHARSET_VARIABLES).targets);
            let dependence = charset_dependence(assignment);
            setting.server_dependence = setting.server_dependence.max(dependence);
            continue;
        }
        match parse_assignment(assignment) {
            Some((VariableScope::Global, _, _)) => global = true,
            Some((VariableScope::Session, name, tokens)) => {
                let dependence = value_dependence(&name, tokens);
                setting.server_dependence = setting.server_dependence.max(dependence);
                let value = match (name.starts_with(b"@"), dependence) {
                    (true, ServerDependence::GlobalValue) => None,
                    (true, _) => {
                        parse_expression(tokens).map(SetExpression::with_implicit_dependencies)
                    }
                    (false, _) => parse_expression(tokens),
                };
                if value.is_none() {
                    match scan_effect(tokens.iter().copied()) {
                        None => {}
                        Some(SessionStateEffect::Variables(more)) => unknown.extend(more),
                        Some(_) => return UNSUPPORTED,
                    }
                    unknown.insert(name.clone());
                }
                setting.targets.insert(name, value);
            }
            None => return UNSUPPORTED,
        }
    }
    if !unknown.is_empty() {
        let is_variable = |name: &Vec<u8>| name.starts_with(b"@");
        unknown.extend(setting.targets.into_keys());
        return match !global && unknown.iter().all(is_variable) {
            true => SessionStateEffect::Variables(unknown),
            false => UNSUPPORTED,
        };
    }
    match (global, setting.targets.is_empty()) {
        (true, true) => SessionStateEffect::Nothing,
        (false, false) => SessionStateEffect::Setting(setting),
        _ => UNSUPPORTED,
    }
}

/// Returns whether the tokens start with `NAMES`, `CHARACTER SET` or `CHARSET`, which may appear in
/// a list of assignments.
fn sets_charset(tokens: &[SqlToken<'_>]) -> bool {
    let is = |at: usize, word| tokens.get(at).is_some_and(|token| token.is_word(word));
    is(0, "names") || is(0, "charset") || is(0, "character") && is(1, "set")
}

/// Classifies `SET NAMES` or `SET CHARACTER SET`. The latter takes the connection's collation from
/// the default database.
fn charset_dependence(tokens: &[SqlToken<'_>]) -> ServerDependence {
    let has_default = tokens.iter().any(|token| token.is_word("default"));
    match tokens {
        [names, charset, ..] if names.is_word("names") && !has_default => match is_utf8(*charset) {
            true => ServerDependence::Nothing,
            false => ServerDependence::Dialect,
        },
        _ => ServerDependence::GlobalValue,
    }
}

/// Classifies the assignment of an expression to the variable `name`.
fn value_dependence(name: &[u8], value: &[SqlToken<'_>]) -> ServerDependence {
    let is_global = |token: &SqlToken<'_>| match token {
        SqlToken::Variable(name) => starts_with_ignore_case(name, b"@global."),
        _ => token.is_word("default"),
    };
    match (name, value) {
        _ if value.iter().any(is_global) => ServerDependence::GlobalValue,
        (b"character_set_client", [charset]) if is_utf8(*charset) => ServerDependence::Nothing,
        (b"character_set_client", _) => ServerDependence::Dialect,
        (b"sql_auto_is_null", [SqlToken::Number(b"0")]) => ServerDependence::Nothing,
        (b"sql_auto_is_null", _) => ServerDependence::Dialect,
        (b"sql_mode", _) if may_enable_ansi_quotes(value) => ServerDependence::Dialect,
        _ => ServerDependence::Nothing,
    }
}

fn is_utf8(charset: SqlToken<'_>) -> bool {
    matches!(
        charset,
        SqlToken::Word(name) | SqlToken::Quoted([_, name @ ..])
            if starts_with_ignore_case(name, b"utf8")
    )
}

/// Returns `false` only for the values of `sql_mode` that connectors send, which are not worth a
/// query: strings without `ANSI`, possibly concatenated with the current value.
fn may_enable_ansi_quotes(value: &[SqlToken<'_>]) -> bool {
    let mut letters = Vec::new();
    for token in value {
        match token {
            SqlToken::Quoted(text) if !text.iter().any(u8::is_ascii_digit) => {
                letters.extend(text.iter().copied().filter(u8::is_ascii_alphabetic));
            }
            SqlToken::Symbol(b'(' | b')' | b',') => {}
            _ if token.is_word("concat") || token.is_system_variable(&["sql_mode"]) => {}
            _ => return true,
        }
    }
    contains_ignore_case(&letters, b"ansi")
}

fn starts_with_ignore_case(text: &[u8], prefix: &[u8]) -> bool {
    let start = text.get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[derive(PartialEq, Eq)]
enum VariableScope {
    Session,
    Global,
}

/// Splits an assignment into scope, variable name and value tokens. Returns `None` if it cannot be
/// replayed.
fn parse_assignment<'a, 't>(
    assignment: &'a [SqlToken<'t>],
) -> Option<(VariableScope, Vec<u8>, &'a [SqlToken<'t>])> {
    let at = assignment
        .iter()
        .position(|token| matches!(token, SqlToken::Symbol(b'=') | SqlToken::Assign))?;
    let value = &assignment[at + 1..];
    let (scope, name) = match &assignment[..at] {
        [SqlToken::Variable(name)] => match name.strip_prefix(b"@") {
            None => {
                let name = user_variable_name(name)?.to_ascii_lowercase();
                return Some((VariableScope::Session, name, value));
            }
            Some(name) => {
                let name = name.to_ascii_lowercase();
                match name.iter().position(|byte| *byte == b'.') {
                    Some(dot) => (Some(name[..dot].to_vec()), name[dot + 1..].to_vec()),
                    None if TRANSACTION_VARIABLES.contains(&&*name) => return None,
                    None => (None, name),
                }
            }
        },
        [name] => (None, lowercase_name(name)?),
        [SqlToken::Word(scope), name] => (Some(scope.to_ascii_lowercase()), lowercase_name(name)?),
        // A component's variable.
        [
            scope @ SqlToken::Word(word),
            _,
            SqlToken::Symbol(b'.'),
            name,
        ] if scope.is_any(&["global", "persist"]) => {
            (Some(word.to_ascii_lowercase()), lowercase_name(name)?)
        }
        _ => return None,
    };
    let scope = match scope.as_deref() {
        None | Some(b"session" | b"local") => VariableScope::Session,
        Some(b"global" | b"persist" | b"persist_only") => VariableScope::Global,
        Some(_) => return None,
    };
    let is_supported = scope == VariableScope::Global || !NOT_REPLAYABLE.contains(&&*name);
    is_supported.then_some((scope, name, value))
}

fn is_bare_function(word: &[u8]) -> bool {
    let mut prefixes = BARE_FUNCTION_PREFIXES.iter();
    prefixes.any(|prefix| starts_with_ignore_case(word, prefix))
}

fn lowercase_name(name: &SqlToken<'_>) -> Option<Vec<u8>> {
    unquoted_name(*name).map(<[u8]>::to_ascii_lowercase)
}

/// Parses an assigned expression. Returns `None` if it might evaluate differently when it is
/// replayed.
fn parse_expression(tokens: &[SqlToken<'_>]) -> Option<SetExpression> {
    let mut parts = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.iter().enumerate() {
        let calls = tokens.get(at + 1) == Some(&SqlToken::Symbol(b'('));
        match token {
            SqlToken::Word(_) if calls => {
                DETERMINISTIC_FUNCTIONS
                    .iter()
                    .find(|name| token.is_word(name))?;
            }
            SqlToken::Quoted(_) if calls => return None,
            // A subquery reads table data.
            SqlToken::Word(_) if token.is_word("from") || token.is_word("table") => return None,
            SqlToken::Word(word) if is_bare_function(word) => return None,
            SqlToken::Variable(name) => {
                let name = name.to_ascii_lowercase();
                let name = match name.strip_prefix(b"@") {
                    Some(name) => {
                        let name = name.strip_prefix(b"session.").unwrap_or(name);
                        let unscoped = name.strip_prefix(b"global.").unwrap_or(name);
                        SHARED_VARIABLES
                            .iter()
                            .find(|shared| **shared == unscoped)?;
                        name.to_vec()
                    }
                    None => user_variable_name(&name)?,
                };
                parts.push(ExpressionToken::Variable(name));
                continue;
            }
            _ => {}
        }
        parts.push(ExpressionToken::Text(match token {
            SqlToken::Word(text) | SqlToken::Number(text) | SqlToken::Quoted(text) => text.to_vec(),
            SqlToken::Symbol(symbol) => vec![*symbol],
            SqlToken::Variable(_) | SqlToken::ConditionalComment | SqlToken::Assign => return None,
        }));
    }
    Some(SetExpression(parts))
}

#[cfg(test)]
mod tests;
