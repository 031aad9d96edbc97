//! Parses `SET` statements, and decides whether replaying them on another server has the same
//! effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::sql::Token;
use crate::sql::names::name_of;
use crate::sql::phrases::parts;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::{Leaves, state_within};

/// The session variables that one statement sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The expression assigned to each variable, or `None` if only the complete statement describes
    /// the value.
    pub(crate) targets: BTreeMap<Vec<u8>, Option<Value>>,
}

/// The expression that a `SET` assigns, as a list of tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Value(pub(crate) Vec<Part>);

/// One token of an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Text(Vec<u8>),
    /// A reference to a variable, spelled like the keys of [`SessionSetting::targets`].
    Variable(Vec<u8>),
}

impl Value {
    /// Adds the implicit dependencies of a value that is assigned to a user variable: it is
    /// evaluated in the current character set, SQL mode and time zone.
    fn read_now(mut self) -> Self {
        let is_fixed = |part: &Part| match part {
            Part::Variable(_) => true,
            Part::Text(text) => match text.as_slice() {
                [symbol] => b"+-*(),.".contains(symbol) || symbol.is_ascii_digit(),
                text => text
                    .iter()
                    .all(|byte| byte.is_ascii_digit() || *byte == b'.'),
            },
        };
        if !self.0.iter().all(is_fixed) {
            let all = OF_VALUES
                .iter()
                .map(|name| Part::Variable(name.as_bytes().to_vec()));
            self.0.extend(all);
        }
        self
    }
}

impl Setting {
    pub(crate) fn of(target: &str) -> Self {
        Self::of_all(&[target])
    }

    fn of_all(targets: &[&str]) -> Self {
        let targets = targets.iter().map(|name| (name.as_bytes().to_vec(), None));
        Self {
            targets: targets.collect(),
        }
    }

    pub(crate) fn sets_database(&self) -> bool {
        self.targets.contains_key(&b"database"[..])
    }

    /// Returns the variables that the assigned values depend on.
    pub(crate) fn reads(&self) -> impl Iterator<Item = &[u8]> {
        let parts = self.targets.values().flatten().flat_map(|value| &value.0);
        parts.filter_map(|part| match part {
            Part::Variable(name) => Some(&**name),
            Part::Text(_) => None,
        })
    }
}

const UNKNOWN: Leaves = Leaves::State(PinReason::UnknownSet);

/// Variables that must not be replayed: their values would be wrong the second time, or are
/// consumed by the next statement.
const NOT_AGAIN: [&[u8]; 11] = [
    b"gtid_next",
    b"identity",
    b"insert_id",
    b"last_insert_id",
    b"pseudo_replica_mode",
    b"pseudo_slave_mode",
    b"pseudo_thread_id",
    b"rand_seed1",
    b"rand_seed2",
    b"sql_log_bin",
    b"timestamp",
];
/// Variables for which `SET @@name`, without `SESSION`, affects only the next transaction.
const OF_TRANSACTION: [&[u8]; 2] = [b"transaction_isolation", b"transaction_read_only"];
/// The variables that `SET NAMES` and `SET CHARACTER SET` change.
const OF_CHARACTERS: [&str; 4] = [
    "character_set_client",
    "character_set_connection",
    "character_set_results",
    "collation_connection",
];
/// The settings that affect the value of an expression with strings, times or divisions.
const OF_VALUES: [&str; 6] = [
    "character_set_client",
    "character_set_connection",
    "collation_connection",
    "div_precision_increment",
    "sql_mode",
    "time_zone",
];
/// Name prefixes of the character sets in which a quote or backslash byte can be part of a
/// multibyte character.
const HIDING: [&[u8]; 4] = [b"big5", b"cp932", b"gb", b"sjis"];
/// System variables that a replayed expression may read, because they are equal on all servers
/// until a session changes them.
const READABLE: [&[u8]; 16] = [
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
const FUNCTIONS: [&str; 13] = [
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
pub(crate) fn setting<'t>(tokens: impl Iterator<Item = Token<'t>>) -> Leaves {
    let mut tokens: Vec<_> = tokens.collect();
    if tokens.last() == Some(&Token::Symbol(b';')) {
        tokens.pop();
    }
    if tokens.contains(&Token::Executed) || tokens.iter().any(hides_ascii) {
        return UNKNOWN;
    }
    let is = |at: usize, word| tokens.get(at).is_some_and(|token| token.is_word(word));
    let is_assigned =
        |at: usize| matches!(tokens.get(at), Some(Token::Symbol(b'=') | Token::Assign));
    // These statements change an account, not the session, and must not be replayed.
    if is(0, "password") || is(0, "default") && is(1, "role") {
        return Leaves::Nothing;
    }
    if is_assigned(1) || is_assigned(2) || tokens.len() < 2 || sets_characters(&tokens) {
        return assignments(&tokens);
    }
    if is(0, "transaction") {
        return Leaves::ForNext(PinReason::NextTransaction);
    }
    if is(1, "transaction") {
        return match is(0, "global") {
            true => Leaves::Nothing,
            false => of_transactions(&tokens),
        };
    }
    if is(0, "role") {
        return Leaves::Setting(Setting::of("role"));
    }
    UNKNOWN
}

/// Returns whether a token names a character set in which a quote or backslash byte can be part of
/// a multibyte character.
fn hides_ascii(token: &Token<'_>) -> bool {
    let name = match token {
        Token::Word(name) | Token::Quoted(name) => name.to_ascii_lowercase(),
        _ => return false,
    };
    let name = name.trim_ascii_start();
    let name = name
        .strip_prefix(b"'")
        .or(name.strip_prefix(b"\""))
        .unwrap_or(name);
    HIDING.iter().any(|hiding| name.starts_with(hiding))
}

/// Returns the effect of `SET SESSION TRANSACTION`, which sets the isolation level, the access
/// mode, or both.
fn of_transactions(tokens: &[Token<'_>]) -> Leaves {
    let has = |word| tokens.iter().any(|token| token.is_word(word));
    let targets: &[&str] = match (has("isolation"), has("only") || has("write")) {
        (true, true) => &["transaction_isolation", "transaction_read_only"],
        (true, false) => &["transaction_isolation"],
        (false, true) => &["transaction_read_only"],
        (false, false) => return UNKNOWN,
    };
    Leaves::Setting(Setting::of_all(targets))
}

fn assignments(tokens: &[Token<'_>]) -> Leaves {
    let mut found = Setting::default();
    let mut unknown = BTreeSet::new();
    let mut global = false;
    for assignment in parts(tokens) {
        if sets_characters(assignment) {
            found
                .targets
                .extend(Setting::of_all(&OF_CHARACTERS).targets);
            continue;
        }
        match target(assignment) {
            Some((Scope::Global, _, _)) => global = true,
            Some((Scope::Session, name, tokens)) => {
                let value = value(tokens).map(|value| match name.starts_with(b"@") {
                    true => value.read_now(),
                    false => value,
                });
                if value.is_none() {
                    match state_within(tokens.iter().copied()) {
                        None => {}
                        Some(Leaves::Variables(more)) => unknown.extend(more),
                        Some(_) => return UNKNOWN,
                    }
                    unknown.insert(name.clone());
                }
                found.targets.insert(name, value);
            }
            None => return UNKNOWN,
        }
    }
    if !unknown.is_empty() {
        let is_variable = |name: &Vec<u8>| name.starts_with(b"@");
        unknown.extend(found.targets.into_keys());
        return match !global && unknown.iter().all(is_variable) {
            true => Leaves::Variables(unknown),
            false => UNKNOWN,
        };
    }
    match (global, found.targets.is_empty()) {
        (true, true) => Leaves::Nothing,
        (false, false) => Leaves::Setting(found),
        _ => UNKNOWN,
    }
}

/// Returns whether the tokens start with `NAMES`, `CHARACTER SET` or `CHARSET`, which may appear in
/// a list of assignments.
fn sets_characters(tokens: &[Token<'_>]) -> bool {
    let is = |at: usize, word| tokens.get(at).is_some_and(|token| token.is_word(word));
    is(0, "names") || is(0, "charset") || is(0, "character") && is(1, "set")
}

#[derive(PartialEq, Eq)]
enum Scope {
    Session,
    Global,
}

/// Splits an assignment into scope, variable name and value tokens. Returns `None` if it cannot be
/// replayed.
fn target<'a, 't>(assignment: &'a [Token<'t>]) -> Option<(Scope, Vec<u8>, &'a [Token<'t>])> {
    let at = assignment
        .iter()
        .position(|token| matches!(token, Token::Symbol(b'=') | Token::Assign))?;
    let value = &assignment[at + 1..];
    let (scope, name) = match &assignment[..at] {
        [Token::Variable(name)] => match name.strip_prefix(b"@") {
            None => {
                let name = [b"@", *name].concat().to_ascii_lowercase();
                return Some((Scope::Session, name, value));
            }
            Some(name) => {
                let name = name.to_ascii_lowercase();
                match name.iter().position(|byte| *byte == b'.') {
                    Some(dot) => (Some(name[..dot].to_vec()), name[dot + 1..].to_vec()),
                    None if OF_TRANSACTION.contains(&&*name) => return None,
                    None => (None, name),
                }
            }
        },
        [name] => (None, named(name)?),
        [Token::Word(scope), name] => (Some(scope.to_ascii_lowercase()), named(name)?),
        _ => return None,
    };
    let scope = match scope.as_deref() {
        None | Some(b"session" | b"local") => Scope::Session,
        Some(b"global" | b"persist" | b"persist_only") => Scope::Global,
        Some(_) => return None,
    };
    let is_known = scope == Scope::Global || !NOT_AGAIN.contains(&&*name);
    is_known.then_some((scope, name, value))
}

fn named(name: &Token<'_>) -> Option<Vec<u8>> {
    name_of(*name).map(<[u8]>::to_ascii_lowercase)
}

/// Parses an assigned expression. Returns `None` if it might evaluate differently when it is
/// replayed.
fn value(tokens: &[Token<'_>]) -> Option<Value> {
    let mut parts = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.iter().enumerate() {
        let calls = tokens.get(at + 1) == Some(&Token::Symbol(b'('));
        match token {
            Token::Word(_) if calls => {
                FUNCTIONS.iter().find(|name| token.is_word(name))?;
            }
            // A subquery reads table data.
            Token::Word(_) if token.is_word("from") || token.is_word("table") => return None,
            // `CURRENT_TIMESTAMP` and similar functions can be called without parentheses.
            Token::Word(word) if word.len() > 7 && word[..7].eq_ignore_ascii_case(b"current") => {
                return None;
            }
            Token::Variable(name) => {
                let name = name.to_ascii_lowercase();
                let name = match name.strip_prefix(b"@") {
                    Some(name) => {
                        let name = name.strip_prefix(b"session.").unwrap_or(name);
                        let own = name.strip_prefix(b"global.").unwrap_or(name);
                        READABLE.iter().find(|known| **known == own)?;
                        name.to_vec()
                    }
                    None => [b"@", &*name].concat(),
                };
                parts.push(Part::Variable(name));
                continue;
            }
            _ => {}
        }
        parts.push(Part::Text(match token {
            Token::Word(text) | Token::Quoted(text) => text.to_vec(),
            Token::Symbol(symbol) => vec![*symbol],
            Token::Variable(_) | Token::Executed | Token::Assign => return None,
        }));
    }
    Some(Value(parts))
}

#[cfg(test)]
mod tests;
