//! Parses DML and DDL statements that can commit on their own, under autocommit or implicitly.
//!
//! The results are used to reconstruct a lost OK packet, and to track `LAST_INSERT_ID()`.

use quorate_sql::{DdlTarget, StatementKind, split_at_commas, split_parenthesized};

use crate::sql::names::{TableName, parse_table_name};
use crate::sql::syntax::is_one_of;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// A statement whose OK packet can be reconstructed from its text and its transaction in the Raft
/// log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AutocommitStatement {
    /// DDL that always reports this affected row count.
    Ddl(u64),
    Insert(InsertStatement),
    Update(TableName),
    Delete(TableName),
}

/// A parsed `INSERT` or `REPLACE`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InsertStatement {
    pub(crate) table: TableName,
    /// The column list, or `None` if the statement supplies values for all columns.
    pub(crate) columns: Option<Vec<Vec<u8>>>,
    pub(crate) values: InsertValues,
    /// Whether the statement may change an existing row: `REPLACE` or `ON DUPLICATE KEY UPDATE`.
    pub(crate) may_update: bool,
    pub(crate) replaces: bool,
}

/// The values that an insert supplies, classified per column.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InsertValues {
    /// The values of a single row.
    SingleRow(Vec<AutoIncrementValue>),
    /// The values of several rows, merged per column.
    MultiRow(Vec<AutoIncrementValue>),
    /// The rows come from a query, as in `INSERT ... SELECT`.
    FromQuery,
}

impl InsertValues {
    pub(crate) fn single_row(&self) -> Option<&Vec<AutoIncrementValue>> {
        match self {
            Self::SingleRow(row) => Some(row),
            Self::MultiRow(_) | Self::FromQuery => None,
        }
    }
}

/// The effect that an inserted value would have in an `AUTO_INCREMENT` column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutoIncrementValue {
    /// The server generates the next id: the value is `NULL`, `DEFAULT` or 0.
    Generated,
    /// The value is an integer literal, which is used as the id.
    Explicit,
    /// The value is a negative integer literal. Without strict mode, it becomes 0 in an unsigned column.
    Negative,
    Unknown,
}

impl AutocommitStatement {
    /// Parses a statement. Returns `None` if its response cannot be predicted. The caller must also
    /// exclude statements that call `LAST_INSERT_ID(expr)`.
    pub(crate) fn parse(text: &[u8], dialect: SqlDialect) -> Option<Self> {
        let mut tokens: Vec<_> = SqlTokenizer::with_dialect(text, dialect).collect();
        while tokens.last() == Some(&SqlToken::Symbol(b';')) {
            tokens.pop();
        }
        // Reject executable comments, variable assignments and multi-statement commands.
        let is_unsupported = |token: &SqlToken<'_>| {
            matches!(
                token,
                SqlToken::ConditionalComment | SqlToken::Assign | SqlToken::Symbol(b';')
            )
        };
        if tokens.iter().any(is_unsupported) {
            return None;
        }
        let (first, rest) = tokens.split_first()?;
        match StatementKind::from_tokens(*first, rest.first().copied()) {
            StatementKind::Insert => parse_insert(rest, false).map(Self::Insert),
            StatementKind::Replace => parse_insert(rest, true).map(Self::Insert),
            StatementKind::Update => parse_update(rest).map(Self::Update),
            StatementKind::Delete => parse_delete(rest).map(Self::Delete),
            kind => ddl_row_count(kind, &tokens).map(Self::Ddl),
        }
    }
}

/// Returns the affected row count of a DDL or account statement, if that count is always the same.
fn ddl_row_count(kind: StatementKind, tokens: &[SqlToken<'_>]) -> Option<u64> {
    const SIMPLE_OBJECTS: [&str; 9] = [
        "user",
        "role",
        "view",
        "procedure",
        "function",
        "trigger",
        "event",
        "definer",
        "algorithm",
    ];
    let has = |words: &[&str]| tokens.iter().any(|token| token.is_any(words));
    let second = |words: &[&str]| is_one_of(tokens.get(1), words);
    // A generated password is returned as a result set.
    if has(&["random", "registration"]) {
        return None;
    }
    let is_known = match kind {
        StatementKind::Create(DdlTarget::Schema) | StatementKind::Alter(DdlTarget::Schema) => {
            return Some(1);
        }
        // Otherwise the server may copy the table and report the number of copied rows.
        _ if kind.alters_table() => is_in_place(tokens) && !has(&["partition", "partitions"]),
        StatementKind::Create(DdlTarget::Table) => true,
        StatementKind::Create(_) => second(&SIMPLE_OBJECTS) || second(&["or"]) && has(&["view"]),
        // A list of tables may be dropped in several transactions.
        StatementKind::Drop(DdlTarget::Table) => !tokens.contains(&SqlToken::Symbol(b',')),
        StatementKind::Alter(_) | StatementKind::Drop(_) => second(&SIMPLE_OBJECTS),
        StatementKind::Truncate
        | StatementKind::Rename
        | StatementKind::Grant
        | StatementKind::Flush => true,
        _ => false,
    };
    is_known.then_some(0)
}

fn is_in_place(tokens: &[SqlToken<'_>]) -> bool {
    let mut rest = tokens.iter();
    rest.any(|token| token.is_word("algorithm"))
        && is_one_of(
            rest.find(|token| **token != SqlToken::Symbol(b'=')),
            &["inplace", "instant"],
        )
}

/// Returns whether one of `words` comes next, possibly after a table alias. If `may_end` is set,
/// the end of the statement matches too.
fn continues_with(tokens: &[SqlToken<'_>], words: &[&str], may_end: bool) -> bool {
    let matches_at = |tokens: &[SqlToken<'_>]| match tokens.first() {
        None => may_end,
        first => is_one_of(first, words),
    };
    let after_alias = match tokens {
        [first, alias, rest @ ..] if first.is_word("as") && alias.identifier().is_some() => rest,
        [alias, rest @ ..] if alias.identifier().is_some() => rest,
        _ => return matches_at(tokens),
    };
    matches_at(tokens) || matches_at(after_alias)
}

fn parse_update(tokens: &[SqlToken<'_>]) -> Option<TableName> {
    if is_one_of(tokens.first(), &["ignore", "low_priority"]) {
        return None;
    }
    let (table, rest) = parse_table_name(tokens)?;
    continues_with(rest, &["set"], false).then_some(table)
}

fn parse_delete(tokens: &[SqlToken<'_>]) -> Option<TableName> {
    let (first, rest) = tokens.split_first()?;
    let (table, rest) = parse_table_name(rest)?;
    let is_single_table =
        first.is_word("from") && continues_with(rest, &["where", "order", "limit"], true);
    is_single_table.then_some(table)
}

fn parse_insert(tokens: &[SqlToken<'_>], replaces: bool) -> Option<InsertStatement> {
    let tokens = match tokens {
        [into, rest @ ..] if into.is_word("into") => rest,
        _ => tokens,
    };
    let (table, mut rest) = parse_table_name(tokens)?;
    let mut insert = InsertStatement {
        table,
        columns: None,
        values: InsertValues::FromQuery,
        may_update: replaces || rest.iter().any(|token| token.is_word("duplicate")),
        replaces,
    };
    if let Some((columns, after)) = split_parenthesized(rest) {
        let columns = split_at_commas(columns).map(|part| match part {
            [column] => column.identifier(),
            _ => None,
        });
        insert.columns = Some(columns.collect::<Option<_>>()?);
        rest = after;
    }
    let (keyword, rest) = rest.split_first()?;
    if keyword.is_any(&["values", "value"]) {
        insert.values = parse_rows(rest)?;
    } else if keyword.is_word("set") {
        let is_clause =
            |pair: &[SqlToken<'_>]| pair[0].is_word("on") && pair[1].is_word("duplicate");
        let end = rest.windows(2).position(is_clause).unwrap_or(rest.len());
        let assignments = split_at_commas(&rest[..end]).map(|part| match part {
            [column, SqlToken::Symbol(b'='), value @ ..] => {
                Some((column.identifier()?, classify_value(value)))
            }
            _ => None,
        });
        let (columns, row) = assignments.collect::<Option<_>>()?;
        (insert.columns, insert.values) = (Some(columns), InsertValues::SingleRow(row));
    } else if !keyword.is_any(&["select", "table", "with"]) {
        return None;
    }
    Some(insert)
}

/// Parses the rows after `VALUES`.
fn parse_rows(tokens: &[SqlToken<'_>]) -> Option<InsertValues> {
    let (first, mut rest) = split_parenthesized(tokens)?;
    let mut merged: Vec<_> = split_at_commas(first).map(classify_value).collect();
    let mut is_single = true;
    while let [SqlToken::Symbol(b','), more @ ..] = rest {
        let (row, after) = split_parenthesized(more)?;
        for (merged, value) in merged
            .iter_mut()
            .zip(split_at_commas(row).map(classify_value))
        {
            *merged = merged.merge(value);
        }
        (rest, is_single) = (after, false);
    }
    Some(match is_single {
        true => InsertValues::SingleRow(merged),
        false => InsertValues::MultiRow(merged),
    })
}

impl AutoIncrementValue {
    /// Merges the values of two rows. If the server generates any id, it reports the first
    /// generated one.
    fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Generated, _) | (_, Self::Generated) => Self::Generated,
            (Self::Explicit, Self::Explicit) => Self::Explicit,
            _ => Self::Unknown,
        }
    }
}

fn classify_value(value: &[SqlToken<'_>]) -> AutoIncrementValue {
    let is_positive =
        |number: &[u8]| !number.starts_with(b"0") && number.iter().all(u8::is_ascii_digit);
    match value {
        [SqlToken::Number(b"0")] => AutoIncrementValue::Generated,
        [word] if word.is_any(&["null", "default"]) => AutoIncrementValue::Generated,
        [SqlToken::Number(number)] if is_positive(number) => AutoIncrementValue::Explicit,
        [SqlToken::Symbol(b'-'), SqlToken::Number(number)] if is_positive(number) => {
            AutoIncrementValue::Negative
        }
        _ => AutoIncrementValue::Unknown,
    }
}

#[cfg(test)]
mod tests;
