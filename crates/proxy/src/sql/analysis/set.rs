//! Parses `SET` statements, and decides whether replaying them on another server has the same
//! effect.

use std::collections::BTreeSet;

use quorate_sql::split_at_commas;

use super::SessionStateEffect;
use super::scanner::scan_effect;
use crate::sql::SqlToken;
use crate::sql::names::unquoted_name;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::session_setting::{ExpressionToken, SessionSetting, SetExpression};

const UNSUPPORTED: SessionStateEffect = SessionStateEffect::Pin(SessionPinReason::UnknownSet);

/// Variables that must not be replayed: their values would be wrong the second time, or are
/// consumed by the next statement.
const NOT_REPLAYABLE: [&[u8]; 12] = [
    b"gtid_next",
    b"identity",
    b"insert_id",
    b"last_insert_id",
    b"original_commit_timestamp",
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
/// Name prefixes of the character sets in which a quote or backslash byte can be part of a
/// multibyte character.
const UNSAFE_CHARSETS: [&[u8]; 4] = [b"big5", b"cp932", b"gb", b"sjis"];
/// System variables that a replayed expression may read, because they are equal on all servers
/// until a session changes them.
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
    if tokens.contains(&SqlToken::ConditionalComment) || tokens.iter().any(is_unsafe_charset) {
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
    if is_assigned(1) || is_assigned(2) || tokens.len() < 2 || sets_charset(&tokens) {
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
        return SessionStateEffect::Setting(SessionSetting::for_target("role"));
    }
    UNSUPPORTED
}

/// Returns whether a token names a character set in which a quote or backslash byte can be part of
/// a multibyte character.
fn is_unsafe_charset(token: &SqlToken<'_>) -> bool {
    let name = match token {
        SqlToken::Word(name) | SqlToken::Quoted(name) => name.to_ascii_lowercase(),
        _ => return false,
    };
    let name = name.trim_ascii_start();
    let name = match name {
        [b'\'' | b'"' | b'`', name @ ..] => name,
        _ => name,
    };
    UNSAFE_CHARSETS
        .iter()
        .any(|prefix| name.starts_with(prefix))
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
            continue;
        }
        match parse_assignment(assignment) {
            Some((VariableScope::Global, _, _)) => global = true,
            Some((VariableScope::Session, name, tokens)) => {
                let value = parse_expression(tokens).map(|value| match name.starts_with(b"@") {
                    true => value.with_implicit_dependencies(),
                    false => value,
                });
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
                let name = [b"@", *name].concat().to_ascii_lowercase();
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
            // A subquery reads table data.
            SqlToken::Word(_) if token.is_word("from") || token.is_word("table") => return None,
            // `CURRENT_TIMESTAMP` and similar functions can be called without parentheses.
            SqlToken::Word(word)
                if word.len() > 7 && word[..7].eq_ignore_ascii_case(b"current") =>
            {
                return None;
            }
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
                    None => [b"@", &*name].concat(),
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
