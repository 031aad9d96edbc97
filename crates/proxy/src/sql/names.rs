//! Names of tables, views and programs, as statements have them.

use std::collections::BTreeSet;

use crate::sql::{Token, Tokens};

/// Names to be found again, however a client writes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    /// In small letters.
    clear: BTreeSet<Vec<u8>>,
    /// There are others, which a client may write in more than one way: with letters beyond ASCII, for one.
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

    /// Also if that is not certain.
    pub(crate) fn have(&self, name: &[u8]) -> bool {
        match is_clear(name) {
            true => self.clear.contains(&name.to_ascii_lowercase()),
            false => self.have_unclear,
        }
    }

    /// Whether all of these are among those.
    pub(crate) fn are_within(&self, others: &Self) -> bool {
        self.clear.is_subset(&others.clear) && self.have_unclear <= others.have_unclear
    }

    /// The same, if all of them are added.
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

/// Whether it is written in one way only, but for small letters and capitals.
pub(crate) fn is_clear(name: &[u8]) -> bool {
    // The last one stands for names that are not.
    let is_unclear = |byte: &u8| matches!(byte, b'`' | b'"' | b'\\' | 0x80.. | b'?');
    !name.iter().any(is_unclear)
}

/// Without its quotes.
pub(crate) fn name_of(token: Token<'_>) -> Option<&[u8]> {
    match token {
        Token::Word(name) | Token::Quoted([b'`' | b'"', name @ .., _]) => Some(name),
        _ => None,
    }
}

/// The names that a statement gives to views and programs, or may; with those of their schemas, and for a trigger with
/// that of its table.
pub(crate) fn named_anew(text: &[u8]) -> Vec<&[u8]> {
    const KINDS: [&str; 4] = ["function", "procedure", "trigger", "view"];
    let mut tokens = Tokens::new(text, true);
    let kind = tokens.find(|token| token.is_any(&KINDS));
    if kind.is_none() {
        // Views are renamed like tables.
        tokens = Tokens::new(text, true);
    } else if kind.is_some_and(|kind| kind.is_word("trigger")) {
        tokens.find(|token| token.is_word("on"));
    }
    let goes_on =
        |token: &Token<'_>| *token != Token::Symbol(b'(') && !token.is_any(&["as", "for"]);
    tokens.take_while(goes_on).filter_map(name_of).collect()
}

/// As the statement names it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// None: the session's.
    pub(crate) schema: Option<Vec<u8>>,
    pub(crate) name: Vec<u8>,
}

/// A table's name, and what follows.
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
