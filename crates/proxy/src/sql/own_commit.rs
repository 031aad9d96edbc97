//! Parses DML and DDL statements that can commit on their own, under autocommit or implicitly.
//!
//! The results are used to reconstruct a lost OK packet, and to track `LAST_INSERT_ID()`.

use crate::sql::names::{Table, table};
use crate::sql::phrases::{in_brackets, is_one_of, parts};
use crate::sql::{Token, Tokens};

/// A statement whose OK packet can be reconstructed from its text and its transaction in the Raft
/// log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OwnCommit {
    /// DDL that always reports this affected row count.
    Definition(u64),
    Insert(Insert),
    Update(Table),
    Delete(Table),
}

/// A parsed `INSERT` or `REPLACE`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Insert {
    pub(crate) table: Table,
    /// The column list, or `None` if the statement supplies values for all columns.
    pub(crate) columns: Option<Vec<Vec<u8>>>,
    pub(crate) values: Values,
    /// Whether the statement may change an existing row: `REPLACE` or `ON DUPLICATE KEY UPDATE`.
    pub(crate) may_change: bool,
    pub(crate) replaces: bool,
}

/// The values that an insert supplies, classified per column.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Values {
    /// The values of a single row.
    One(Vec<Given>),
    /// The values of several rows, merged per column.
    Several(Vec<Given>),
    /// The rows come from a query, as in `INSERT ... SELECT`.
    Unnamed,
}

impl Values {
    pub(crate) fn one(&self) -> Option<&Vec<Given>> {
        match self {
            Self::One(row) => Some(row),
            Self::Several(_) | Self::Unnamed => None,
        }
    }
}

/// The effect that an inserted value would have in an `AUTO_INCREMENT` column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Given {
    /// The server generates the next id: the value is `NULL`, `DEFAULT` or 0.
    Next,
    /// The value is an integer literal, which is used as the id.
    Itself,
    Unclear,
}

impl OwnCommit {
    /// Parses a statement. Returns `None` if its response cannot be predicted. The caller must also
    /// exclude statements that call `LAST_INSERT_ID(expr)`.
    pub(crate) fn parse(text: &[u8], escapes: bool) -> Option<Self> {
        let mut tokens: Vec<_> = Tokens::new(text, escapes).collect();
        while tokens.last() == Some(&Token::Symbol(b';')) {
            tokens.pop();
        }
        // Reject executable comments, variable assignments and multi-statement commands.
        let is_unclear = |token: &Token<'_>| {
            matches!(token, Token::Executed | Token::Assign | Token::Symbol(b';'))
        };
        if tokens.iter().any(is_unclear) {
            return None;
        }
        let (first, rest) = tokens.split_first()?;
        match first {
            _ if first.is_word("insert") => insert(rest, false).map(Self::Insert),
            _ if first.is_word("replace") => insert(rest, true).map(Self::Insert),
            _ if first.is_word("update") => update(rest).map(Self::Update),
            _ if first.is_word("delete") => delete(rest).map(Self::Delete),
            _ => definition(&tokens).map(Self::Definition),
        }
    }
}

/// Returns the affected row count of a DDL or account statement, if that count is always the same.
fn definition(tokens: &[Token<'_>]) -> Option<u64> {
    const PLAIN: [&str; 9] = [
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
    let is_database = second(&["database", "schema"]);
    // A generated password is returned as a result set.
    if has(&["random", "registration"]) {
        return None;
    }
    let (creates, alters) = (tokens[0].is_word("create"), tokens[0].is_word("alter"));
    let is_known = match tokens[0] {
        _ if (creates || alters) && is_database => return Some(1),
        _ if creates && second(&["index", "unique", "fulltext", "spatial"])
            || alters && second(&["table"]) =>
        {
            // Otherwise the server may copy the table and report the number of copied rows.
            is_in_place(tokens) && !has(&["partition", "partitions"])
        }
        _ if creates => second(&PLAIN) || second(&["table"]) || second(&["or"]) && has(&["view"]),
        _ if alters => second(&PLAIN),
        // A list of tables may be dropped in several transactions.
        first if first.is_word("drop") => {
            second(&PLAIN) || second(&["table"]) && !tokens.contains(&Token::Symbol(b','))
        }
        first => first.is_any(&["truncate", "rename", "grant", "revoke", "flush"]),
    };
    is_known.then_some(0)
}

fn is_in_place(tokens: &[Token<'_>]) -> bool {
    let mut rest = tokens.iter();
    rest.any(|token| token.is_word("algorithm"))
        && is_one_of(
            rest.find(|token| **token != Token::Symbol(b'=')),
            &["inplace", "instant"],
        )
}

/// Returns whether one of `words` comes next, possibly after a table alias. If `may_end` is set,
/// the end of the statement matches too.
fn goes_on(tokens: &[Token<'_>], words: &[&str], may_end: bool) -> bool {
    let here = |tokens: &[Token<'_>]| match tokens.first() {
        None => may_end,
        first => is_one_of(first, words),
    };
    let behind = match tokens {
        [first, alias, rest @ ..] if first.is_word("as") && alias.name().is_some() => rest,
        [alias, rest @ ..] if alias.name().is_some() => rest,
        _ => return here(tokens),
    };
    here(tokens) || here(behind)
}

fn update(tokens: &[Token<'_>]) -> Option<Table> {
    if is_one_of(tokens.first(), &["ignore", "low_priority"]) {
        return None;
    }
    let (table, rest) = table(tokens)?;
    goes_on(rest, &["set"], false).then_some(table)
}

fn delete(tokens: &[Token<'_>]) -> Option<Table> {
    let (first, rest) = tokens.split_first()?;
    let (table, rest) = table(rest)?;
    let is_of_one = first.is_word("from") && goes_on(rest, &["where", "order", "limit"], true);
    is_of_one.then_some(table)
}

fn insert(tokens: &[Token<'_>], replaces: bool) -> Option<Insert> {
    let tokens = match tokens {
        [into, rest @ ..] if into.is_word("into") => rest,
        _ => tokens,
    };
    let (table, mut rest) = table(tokens)?;
    let mut insert = Insert {
        table,
        columns: None,
        values: Values::Unnamed,
        may_change: replaces || rest.iter().any(|token| token.is_word("duplicate")),
        replaces,
    };
    if let Some((columns, after)) = in_brackets(rest) {
        let columns = parts(columns).map(|part| match part {
            [column] => column.name(),
            _ => None,
        });
        insert.columns = Some(columns.collect::<Option<_>>()?);
        rest = after;
    }
    let (how, rest) = rest.split_first()?;
    if how.is_any(&["values", "value"]) {
        insert.values = rows(rest)?;
    } else if how.is_word("set") && !insert.may_change {
        let assignments = parts(rest).map(|part| match part {
            [column, Token::Symbol(b'='), value @ ..] => Some((column.name()?, given(value))),
            _ => None,
        });
        let (columns, row) = assignments.collect::<Option<_>>()?;
        (insert.columns, insert.values) = (Some(columns), Values::One(row));
    } else if !how.is_any(&["select", "table", "with"]) {
        return None;
    }
    Some(insert)
}

/// Parses the rows after `VALUES`.
fn rows(tokens: &[Token<'_>]) -> Option<Values> {
    let (first, mut rest) = in_brackets(tokens)?;
    let mut all: Vec<_> = parts(first).map(given).collect();
    let mut is_single = true;
    while let [Token::Symbol(b','), more @ ..] = rest {
        let (row, after) = in_brackets(more)?;
        for (all, own) in all.iter_mut().zip(parts(row).map(given)) {
            *all = all.and(own);
        }
        (rest, is_single) = (after, false);
    }
    Some(match is_single {
        true => Values::One(all),
        false => Values::Several(all),
    })
}

impl Given {
    /// Merges the values of two rows. If the server generates any id, it reports the first
    /// generated one.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Next, _) | (_, Self::Next) => Self::Next,
            (Self::Itself, Self::Itself) => Self::Itself,
            _ => Self::Unclear,
        }
    }
}

fn given(value: &[Token<'_>]) -> Given {
    match value {
        [Token::Word(b"0")] => Given::Next,
        [word] if word.is_any(&["null", "default"]) => Given::Next,
        [Token::Word(number)] | [Token::Symbol(b'-'), Token::Word(number)]
            if number.iter().all(u8::is_ascii_digit) =>
        {
            Given::Itself
        }
        _ => Given::Unclear,
    }
}

#[cfg(test)]
mod tests;
