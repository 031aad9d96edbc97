//! Extracts and matches the names of tables, views and stored programs in SQL statements.

use std::collections::BTreeSet;

use crate::sql::{Token, Tokens};

/// A set of object names that matches conservatively, however a client spells them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    /// The names with only one spelling apart from case, in lowercase.
    clear: BTreeSet<Vec<u8>>,
    /// Whether the set also has names that can be spelled in several ways, such as those with
    /// non-ASCII characters.
    have_unclear: bool,
}

impl Names {
    pub(crate) fn is_empty(&self) -> bool {
        self.clear.is_empty() && !self.have_unclear
    }

    pub(crate) fn add(&mut self, name: &[u8]) {
        match is_clear(name) {
            true => drop(self.clear.insert(name.to_ascii_lowercase())),
            false => self.have_unclear = true,
        }
    }

    /// Returns whether `name` may be in the set. An ambiguous name matches any other ambiguous
    /// name.
    pub(crate) fn have(&self, name: &[u8]) -> bool {
        match is_clear(name) {
            true => self.clear.contains(&name.to_ascii_lowercase()),
            false => self.have_unclear,
        }
    }

    /// Returns whether every name in this set is also in `others`.
    pub(crate) fn are_within(&self, others: &Self) -> bool {
        self.clear.is_subset(&others.clear) && self.have_unclear <= others.have_unclear
    }

    /// Returns a list of names from which an equal set can be built.
    pub(crate) fn to_tell(&self) -> Vec<Vec<u8>> {
        let unclear = self.have_unclear.then(|| b"?".to_vec());
        self.clear.iter().cloned().chain(unclear).collect()
    }
}

impl<N: AsRef<[u8]>> FromIterator<N> for Names {
    fn from_iter<I: IntoIterator<Item = N>>(names: I) -> Self {
        let mut found = Self::default();
        for name in names {
            found.add(name.as_ref());
        }
        found
    }
}

/// Returns whether a name can be spelled in only one way, apart from case.
pub(crate) fn is_clear(name: &[u8]) -> bool {
    // `?` is the placeholder for ambiguous names in `to_list`.
    let is_unclear = |byte: &u8| matches!(byte, b'`' | b'"' | b'\\' | 0x80.. | b'?');
    !name.iter().any(is_unclear)
}

/// Returns the identifier in a token, without its quotes.
pub(crate) fn name_of(token: Token<'_>) -> Option<&[u8]> {
    match token {
        Token::Word(name) | Token::Quoted([b'`' | b'"', name @ .., _]) => Some(name),
        _ => None,
    }
}

/// Returns the names that a DDL statement may give to a view or a stored program, including schema
/// names. For a trigger, returns the name of its table.
pub(crate) fn named_anew(text: &[u8]) -> Vec<&[u8]> {
    const KINDS: [&str; 4] = ["function", "procedure", "trigger", "view"];
    let mut tokens = Tokens::new(text, true);
    let kind = tokens.find(|token| token.is_any(&KINDS));
    if kind.is_none() {
        // A view can also be renamed with `RENAME TABLE`.
        tokens = Tokens::new(text, true);
    } else if kind.is_some_and(|kind| kind.is_word("trigger")) {
        tokens.find(|token| token.is_word("on"));
    }
    let goes_on =
        |token: &Token<'_>| *token != Token::Symbol(b'(') && !token.is_any(&["as", "for"]);
    tokens.take_while(goes_on).filter_map(name_of).collect()
}

/// A table name as it appears in a statement.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// The schema, or `None` for the session's default database.
    pub(crate) schema: Option<Vec<u8>>,
    pub(crate) name: Vec<u8>,
}

/// Parses a table name, and returns it with the remaining tokens.
pub(super) fn table<'a, 't>(tokens: &'a [Token<'t>]) -> Option<(Table, &'a [Token<'t>])> {
    let (schema, name_at) = match tokens {
        [schema, Token::Symbol(b'.'), ..] => (Some(schema.name()?), 2),
        _ => (None, 0),
    };
    let table = Table {
        schema,
        name: tokens.get(name_at)?.name()?,
    };
    Some((table, &tokens[name_at + 1..]))
}
