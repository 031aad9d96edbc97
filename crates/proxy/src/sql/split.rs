//! Routing rules for read/write splitting: decides which server executes a statement on the split
//! port.
//!
//! A statement goes to the primary if it is not recognized as a plain read, or if it uses a view
//! whose rows may differ between servers.

pub(super) mod functions;
pub(crate) mod names;

use crate::sql::names::name_of;
use crate::sql::reading::{COUNTS_OF_ERRORS, OF_THE_LAST};
use crate::sql::{Token, Tokens};
use functions::{is_pure, may_precede_brackets, needs_its_bracket};

/// The server that a statement on the split port may be sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Primary,
    /// Any replica, because the statement only reads tables.
    Replica,
    /// The server that executed the previous statement, because this one only retrieves its
    /// diagnostics or row count.
    AsBefore,
}

/// System schemas, whose tables describe the server that they are read on.
const OF_SERVERS: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];
/// Reserved words with which a query locks rows, or writes to a file or a variable. `WITH` can also
/// start an `UPDATE` or a `DELETE`.
pub(crate) const MORE_THAN_READS: [&str; 4] = ["delete", "into", "lock", "update"];

/// Chooses the server for a statement, based on its SQL text.
pub(crate) fn place(text: &[u8], escapes: bool) -> Place {
    let mut tokens = Tokens::new(text, escapes);
    let Some(first) = tokens.find(|token| *token != Token::Symbol(b'(')) else {
        return Place::Primary;
    };
    let found = if first.is_any(&["select", "with", "table", "values"]) {
        of_query(first, tokens)
    } else if first.is_word("show") {
        of_show(tokens)
    } else {
        None
    };
    found.unwrap_or(Place::Primary)
}

/// Chooses the server for a query. Returns `None` unless the query certainly only reads.
fn of_query<'t>(first: Token<'t>, mut tokens: Tokens<'t>) -> Option<Place> {
    let mut reads_tables = first.is_word("table");
    let mut asks_about_last = false;
    let mut before = [Token::Symbol(b' '), first];
    let mut is_apart = false;
    while let Some(token) = tokens.next() {
        match token {
            Token::Symbol(b';') if tokens.next().is_some() => return None,
            Token::Symbol(b'.') if is_of_servers(before[1]) => return None,
            Token::Symbol(b'(') if before[1].is_any(&["found_rows", "row_count"]) => {
                asks_about_last = true
            }
            Token::Symbol(b'(') if !is_harmless(before) => return None,
            Token::Symbol(b'(') if is_apart && needs_its_bracket(before[1]) => return None,
            Token::Variable(_) if token.is_of_server(&COUNTS_OF_ERRORS) => asks_about_last = true,
            Token::Variable(_) | Token::Assign | Token::Executed => return None,
            Token::Word([b'$', ..]) => return None,
            Token::Word(_) if token.is_any(&MORE_THAN_READS) => return None,
            Token::Word(_) if token.is_word("share") && before[1].is_word("for") => return None,
            Token::Word(_) if token.is_word("from") => reads_tables = true,
            _ => {}
        }
        before = [before[1], token];
        is_apart = !tokens.rest().starts_with(b"(");
    }
    match (reads_tables, asks_about_last) {
        (true, false) => Some(Place::Replica),
        (false, true) => Some(Place::AsBefore),
        // A query that reads no table takes no load off the primary.
        _ => Some(Place::Primary),
    }
}

fn of_show<'t>(mut tokens: impl Iterator<Item = Token<'t>>) -> Option<Place> {
    let about = tokens.next()?;
    let is_lone = tokens
        .skip_while(|token| *token != Token::Symbol(b';'))
        .nth(1)
        .is_none();
    (is_lone && about.is_any(&OF_THE_LAST)).then_some(Place::AsBefore)
}

fn is_of_servers(token: Token<'_>) -> bool {
    name_of(token).is_some_and(|name| Token::Word(name).is_any(&OF_SERVERS))
}

/// Returns whether a `(` after these two tokens is certainly not the call of a function with side
/// effects.
fn is_harmless(before: [Token<'_>; 2]) -> bool {
    match before {
        // The name of a common table expression, followed by its column list.
        [with, Token::Word(_) | Token::Quoted(_)] if with.is_any(&["with", "recursive"]) => true,
        // A schema-qualified or quoted name may refer to a stored function.
        [Token::Symbol(b'.'), Token::Word(_)] | [_, Token::Quoted(_)] => false,
        [_, Token::Word(name)] => is_pure(name) || may_precede_brackets(name),
        _ => true,
    }
}

#[cfg(test)]
mod tests;
