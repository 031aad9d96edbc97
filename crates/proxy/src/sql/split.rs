//! Routing rules for read/write splitting: decides which server executes a statement on the split
//! port.
//!
//! A statement goes to the primary if it is not recognized as a plain read, or if it uses a view
//! whose rows may differ between servers.

pub(crate) mod local_views;

use quorate_sql::{StatementKind, is_system_schema};

use crate::sql::analysis::{DIAGNOSTIC_KEYWORDS, DIAGNOSTIC_VARIABLES};
use crate::sql::functions::{is_pure, is_space_sensitive, may_precede_parenthesis};
use crate::sql::names::unquoted_name;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// The server that a statement on the split port may be sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteTarget {
    Primary,
    /// Any replica, because the statement only reads tables.
    Replica,
    /// The server that executed the previous statement, because this one only retrieves its
    /// diagnostics or row count.
    PreviousServer,
}

/// Reserved words with which a query locks rows, or writes to a file or a variable. `WITH` can also
/// start an `UPDATE` or a `DELETE`.
pub(crate) const WRITE_KEYWORDS: [&str; 4] = ["delete", "into", "lock", "update"];

/// Chooses the server for a statement, based on its SQL text.
pub(crate) fn route_statement(text: &[u8], dialect: SqlDialect) -> RouteTarget {
    let mut tokens = SqlTokenizer::with_dialect(text, dialect);
    let Some(first) = tokens.find(|token| *token != SqlToken::Symbol(b'(')) else {
        return RouteTarget::Primary;
    };
    let target = match StatementKind::from_tokens(first, tokens.clone().next()) {
        StatementKind::Select | StatementKind::Query => route_query(first, tokens),
        StatementKind::Show => route_show(tokens),
        _ => None,
    };
    target.unwrap_or(RouteTarget::Primary)
}

/// Chooses the server for a query. Returns `None` unless the query certainly only reads.
fn route_query<'t>(first: SqlToken<'t>, mut tokens: SqlTokenizer<'t>) -> Option<RouteTarget> {
    let mut reads_tables = first.is_word("table");
    let mut reads_diagnostics = false;
    let mut before = [SqlToken::Symbol(b' '), first];
    let mut has_gap = false;
    while let Some(token) = tokens.next() {
        match token {
            SqlToken::Symbol(b';') if tokens.next().is_some() => return None,
            // The tables of system schemas describe the server that they are read on.
            SqlToken::Symbol(b'.') if unquoted_name(before[1]).is_some_and(is_system_schema) => {
                return None;
            }
            SqlToken::Symbol(b'(') if before[1].is_any(&["found_rows", "row_count"]) => {
                reads_diagnostics = true
            }
            SqlToken::Symbol(b'(') if !is_safe_parenthesis(before) => return None,
            SqlToken::Symbol(b'(') if has_gap && is_space_sensitive(before[1]) => return None,
            SqlToken::Variable(_) if token.is_system_variable(&DIAGNOSTIC_VARIABLES) => {
                reads_diagnostics = true
            }
            SqlToken::Variable(_) | SqlToken::Assign | SqlToken::ConditionalComment => return None,
            SqlToken::Word([b'$', ..]) => return None,
            SqlToken::Word(_) if token.is_any(&WRITE_KEYWORDS) => return None,
            SqlToken::Word(_) if token.is_word("share") && before[1].is_word("for") => return None,
            SqlToken::Word(_) if token.is_word("from") => reads_tables = true,
            _ => {}
        }
        before = [before[1], token];
        has_gap = !tokens.rest().starts_with(b"(");
    }
    match (reads_tables, reads_diagnostics) {
        (true, false) => Some(RouteTarget::Replica),
        (false, true) => Some(RouteTarget::PreviousServer),
        // A query that reads no table takes no load off the primary.
        _ => Some(RouteTarget::Primary),
    }
}

fn route_show<'t>(mut tokens: impl Iterator<Item = SqlToken<'t>>) -> Option<RouteTarget> {
    let subject = tokens.next()?;
    let is_single = tokens
        .skip_while(|token| *token != SqlToken::Symbol(b';'))
        .nth(1)
        .is_none();
    (is_single && subject.is_any(&DIAGNOSTIC_KEYWORDS)).then_some(RouteTarget::PreviousServer)
}

/// Returns whether a `(` after these two tokens is certainly not the call of a function with side
/// effects.
pub(super) fn is_safe_parenthesis(before: [SqlToken<'_>; 2]) -> bool {
    match before {
        // The name of a common table expression, followed by its column list.
        [with, SqlToken::Word(_) | SqlToken::Quoted(_)] if with.is_any(&["with", "recursive"]) => {
            true
        }
        // A schema-qualified or quoted name may refer to a stored function.
        [SqlToken::Symbol(b'.'), SqlToken::Word(_)] | [_, SqlToken::Quoted(_)] => false,
        [_, SqlToken::Word(name)] => is_pure(name) || may_precede_parenthesis(name),
        _ => true,
    }
}

#[cfg(test)]
mod tests;
