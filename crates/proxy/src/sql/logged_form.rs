//! Predicts from the text of a statement what the binlog must contain if the statement committed.
//!
//! The predictions serve only to reject a transaction as another connection's. A wrong prediction
//! therefore makes an outcome unknown, and never wrong.

use quorate_sql::{DdlTarget, StatementKind, split_at_commas, split_parenthesized};

use crate::sql::SqlToken;
use crate::sql::names::{TableName, parse_table_name};

/// The change that a statement makes to the rows of its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowChangeKind {
    Insert,
    /// `REPLACE` or `ON DUPLICATE KEY UPDATE`.
    Upsert,
    Update,
    Delete,
}

/// The way in which a statement refers to a column.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ColumnRef {
    Name(Vec<u8>),
    /// The zero-based position in a row of `count` values.
    Position {
        index: usize,
        count: usize,
    },
}

/// A column and its value: a decimal integer, or ASCII text.
pub(crate) type ColumnConstant = (ColumnRef, Vec<u8>);

/// The first row that a statement on a single table changes, as far as constants determine it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ExpectedRow {
    pub(crate) table: TableName,
    pub(crate) kind: RowChangeKind,
    /// The values before the change, from the `WHERE` clause.
    pub(crate) old: Vec<ColumnConstant>,
    /// The values after the change.
    pub(crate) new: Vec<ColumnConstant>,
}

impl ExpectedRow {
    /// Parses an `INSERT`, `REPLACE`, `UPDATE` or `DELETE`. Returns `None` for other statements,
    /// and for those that may change several tables.
    pub(crate) fn parse(tokens: &[SqlToken<'_>]) -> Option<Self> {
        const MODIFIERS: [&str; 7] = [
            "delayed",
            "from",
            "high_priority",
            "ignore",
            "into",
            "low_priority",
            "quick",
        ];
        let (first, rest) = tokens.split_first()?;
        let (modifiers, rest) = rest.split_at(rest.iter().position(|one| !one.is_any(&MODIFIERS))?);
        let (table, rest) = parse_table_name(rest)?;
        let has = |word: &str| tokens.iter().any(|token| token.is_word(word));
        let (kind, old, new) = match StatementKind::from_tokens(*first, None) {
            kind @ (StatementKind::Insert | StatementKind::Replace) => {
                let updates = has("duplicate");
                let skips_rows = updates || modifiers.iter().any(|one| one.is_word("ignore"));
                let kind = match updates || kind == StatementKind::Replace {
                    true => RowChangeKind::Upsert,
                    false => RowChangeKind::Insert,
                };
                let mut new = inserted_constants(rest, skips_rows).unwrap_or_default();
                // Zero makes an `AUTO_INCREMENT` column generate a value.
                new.retain(|(_, value)| value != b"0");
                (kind, Vec::new(), new)
            }
            StatementKind::Update => {
                let (alias, assignments) = split_before(rest, &["set"]);
                let (assignments, rest) = split_before(assignments.get(1..)?, &CLAUSES);
                let new = split_at_commas(assignments).filter_map(equality).collect();
                let kind = is_alias(alias).then_some(RowChangeKind::Update)?;
                (kind, required_constants(rest), new)
            }
            StatementKind::Delete => {
                let (alias, rest) = split_before(rest, &CLAUSES);
                let kind = is_alias(alias).then_some(RowChangeKind::Delete)?;
                (kind, required_constants(rest), Vec::new())
            }
            _ => return None,
        };
        Some(Self {
            table,
            kind,
            old,
            new,
        })
    }
}

/// The keywords that start the last clauses of an `UPDATE` or a `DELETE`.
const CLAUSES: [&str; 3] = ["limit", "order", "where"];

/// Splits tokens before the first of `words` that is outside parentheses, or at their end.
fn split_before<'a, 't>(
    tokens: &'a [SqlToken<'t>],
    words: &[&str],
) -> (&'a [SqlToken<'t>], &'a [SqlToken<'t>]) {
    let mut depth = 0;
    let found = tokens.iter().position(|token| {
        depth += token.depth_change();
        depth == 0 && token.is_any(words)
    });
    tokens.split_at(found.unwrap_or(tokens.len()))
}

/// Returns whether the tokens after a table name are at most its alias.
fn is_alias(tokens: &[SqlToken<'_>]) -> bool {
    matches!(tokens, [] | [_]) || matches!(tokens, [first, _] if first.is_word("as"))
}

/// Returns the value of an expression that is an integer, or a string with the same bytes in every
/// common character set.
fn constant(tokens: &[SqlToken<'_>]) -> Option<Vec<u8>> {
    let is_integer = |text: &[u8]| text.iter().all(u8::is_ascii_digit);
    let is_plain = |byte: &u8| matches!(*byte, b' '..=b'~') && !matches!(*byte, b'\'' | b'\\');
    match *tokens {
        [SqlToken::Number(digits)] if is_integer(digits) => Some(digits.to_vec()),
        [SqlToken::Symbol(b'-'), SqlToken::Number(digits)] if is_integer(digits) => {
            Some([&b"-"[..], digits].concat())
        }
        [SqlToken::Quoted([b'\'', text @ .., b'\''])] if text.iter().all(is_plain) => {
            Some(text.to_vec())
        }
        _ => None,
    }
}

/// Parses `column = constant`, where the column may have a qualifier.
fn equality(tokens: &[SqlToken<'_>]) -> Option<ColumnConstant> {
    let tokens = match tokens {
        [_, SqlToken::Symbol(b'.'), rest @ ..] => rest,
        _ => tokens,
    };
    let [column, SqlToken::Symbol(b'='), value @ ..] = tokens else {
        return None;
    };
    Some((ColumnRef::Name(column.identifier()?), constant(value)?))
}

/// Returns the values that every row has which passes the `WHERE` clause at the start of `tokens`.
fn required_constants(tokens: &[SqlToken<'_>]) -> Vec<ColumnConstant> {
    let mut rest = match tokens {
        [first, rest @ ..] if first.is_word("where") => split_before(rest, &CLAUSES).0,
        _ => return Vec::new(),
    };
    let (_, alternative) = split_before(rest, &["case", "or", "xor"]);
    if !alternative.is_empty() || rest.contains(&SqlToken::Symbol(b'|')) {
        return Vec::new();
    }
    let mut found = Vec::new();
    while !rest.is_empty() {
        let (condition, after) = split_before(rest, &["and"]);
        found.extend(equality(condition));
        rest = after.get(1..).unwrap_or_default();
    }
    found
}

/// Returns the constants of the first row that an insert supplies. `tokens` follow its table name,
/// and `skips_rows` is whether it may pass over that row.
fn inserted_constants(tokens: &[SqlToken<'_>], skips_rows: bool) -> Option<Vec<ColumnConstant>> {
    let (columns, rest) = match split_parenthesized(tokens) {
        Some((columns, rest)) => (Some(split_at_commas(columns).collect::<Vec<_>>()), rest),
        None => (None, tokens),
    };
    let (keyword, rest) = rest.split_first()?;
    let row = if keyword.is_word("set") {
        let (assignments, _) = split_before(rest, &["as", "on"]);
        return Some(split_at_commas(assignments).filter_map(equality).collect());
    } else if keyword.is_any(&["value", "values"]) {
        let (row, after) = split_parenthesized(rest)?;
        let has_more = after.first() == Some(&SqlToken::Symbol(b','));
        (!(skips_rows && has_more)).then_some(row)?
    } else if keyword.is_word("select") && split_before(rest, &["union"]).1.is_empty() {
        split_before(rest, &["from", "limit", "on", "where"]).0
    } else {
        return None;
    };
    let count = split_at_commas(row).count();
    // The counts differ if the values include `*`.
    if columns
        .as_ref()
        .is_some_and(|columns| columns.len() != count)
    {
        return None;
    }
    let values = split_at_commas(row).enumerate();
    let constants = values.filter_map(|(index, value)| {
        let column = match &columns {
            Some(columns) => ColumnRef::Name(columns.get(index)?.last()?.identifier()?),
            None => ColumnRef::Position { index, count },
        };
        Some((column, constant(value)?))
    });
    Some(constants.collect())
}

/// Returns whether the binlog may record a standalone statement of this kind as `logged`.
pub(crate) fn may_be_logged_as(
    kind: StatementKind,
    statement: &[SqlToken<'_>],
    logged: &[SqlToken<'_>],
) -> bool {
    let is_rewritten = matches!(
        kind,
        StatementKind::Create(DdlTarget::Table | DdlTarget::Other)
            | StatementKind::Alter(DdlTarget::Other)
            | StatementKind::Drop(DdlTarget::Table)
            | StatementKind::Grant
    );
    if !is_rewritten {
        // The proxy may have added an `ALGORITHM` clause.
        let mut logged = logged.iter();
        return statement.iter().all(|token| logged.any(|one| one == token));
    }
    // The server generates the text, which keeps the first keyword and the name of the object.
    let is_in_head = |token: &&SqlToken<'_>| {
        **token != SqlToken::Symbol(b'(') && !token.is_any(&["as", "identified"])
    };
    let name = statement
        .iter()
        .take_while(is_in_head)
        .filter_map(bare_name)
        .last();
    statement.first().and_then(bare_name) == logged.first().and_then(bare_name)
        && logged.iter().any(|token| bare_name(token) == name)
}

/// Returns a word or a quoted name in lowercase, without its quotes.
fn bare_name(token: &SqlToken<'_>) -> Option<Vec<u8>> {
    match *token {
        SqlToken::Word(name) | SqlToken::Quoted([_, name @ .., _]) => {
            Some(name.to_ascii_lowercase())
        }
        _ => None,
    }
}
