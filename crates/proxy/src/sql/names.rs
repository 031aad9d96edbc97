//! Extracts and matches the names of tables, views and stored programs in SQL statements.

use std::collections::BTreeSet;

use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// A set of object names that matches conservatively, however a client spells them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SqlObjectNameSet {
    /// The names with only one spelling apart from case, in lowercase.
    exact: BTreeSet<Vec<u8>>,
    /// Whether the set also has names that can be spelled in several ways, such as those with
    /// non-ASCII characters.
    has_ambiguous: bool,
}

impl SqlObjectNameSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.exact.is_empty() && !self.has_ambiguous
    }

    pub(crate) fn add(&mut self, name: &[u8]) {
        match is_unambiguous(name) {
            true => drop(self.exact.insert(name.to_ascii_lowercase())),
            false => self.has_ambiguous = true,
        }
    }

    /// Returns whether `name` may be in the set. An ambiguous name matches any other ambiguous
    /// name.
    pub(crate) fn may_contain(&self, name: &[u8]) -> bool {
        match is_unambiguous(name) {
            true => self.exact.contains(&name.to_ascii_lowercase()),
            false => self.has_ambiguous,
        }
    }

    /// Returns whether every name in this set is also in `others`.
    pub(crate) fn is_subset(&self, others: &Self) -> bool {
        self.exact.is_subset(&others.exact) && self.has_ambiguous <= others.has_ambiguous
    }

    /// Returns a list of names from which an equal set can be built.
    pub(crate) fn to_list(&self) -> Vec<Vec<u8>> {
        let placeholder = self.has_ambiguous.then(|| b"?".to_vec());
        self.exact.iter().cloned().chain(placeholder).collect()
    }
}

impl<N: AsRef<[u8]>> FromIterator<N> for SqlObjectNameSet {
    fn from_iter<I: IntoIterator<Item = N>>(names: I) -> Self {
        let mut set = Self::default();
        for name in names {
            set.add(name.as_ref());
        }
        set
    }
}

/// Returns whether a name can be spelled in only one way, apart from case.
pub(crate) fn is_unambiguous(name: &[u8]) -> bool {
    // `?` is the placeholder for ambiguous names in `to_list`.
    let is_ambiguous = |byte: &u8| matches!(byte, b'`' | b'"' | b'\\' | 0x80.. | b'?');
    !name.iter().any(is_ambiguous)
}

/// Returns whether any word of a statement may be one of `names`.
pub(crate) fn mentions_any(text: &[u8], dialect: SqlDialect, names: &SqlObjectNameSet) -> bool {
    let is_match = |token| unquoted_name(token).is_some_and(|name| names.may_contain(name));
    !names.is_empty() && SqlTokenizer::with_dialect(text, dialect).any(is_match)
}

/// Returns the identifier in a token, without its quotes.
pub(crate) fn unquoted_name(token: SqlToken<'_>) -> Option<&[u8]> {
    match token {
        SqlToken::Word(name) | SqlToken::Quoted([b'`' | b'"', name @ .., _]) => Some(name),
        _ => None,
    }
}

/// Returns the names that a DDL statement may give to a view or a stored program, including schema
/// names. For a trigger, returns the name of its table.
pub(crate) fn defined_names(text: &[u8]) -> Vec<&[u8]> {
    const KINDS: [&str; 4] = ["function", "procedure", "trigger", "view"];
    let mut tokens = SqlTokenizer::new(text, true);
    let kind = tokens.find(|token| token.is_any(&KINDS));
    if kind.is_none() {
        // A view can also be renamed with `RENAME TABLE`.
        tokens = SqlTokenizer::new(text, true);
    } else if kind.is_some_and(|kind| kind.is_word("trigger")) {
        tokens.find(|token| token.is_word("on"));
    }
    let is_before_body =
        |token: &SqlToken<'_>| *token != SqlToken::Symbol(b'(') && !token.is_any(&["as", "for"]);
    let mut header = tokens.take_while(is_before_body).peekable();
    let mut names = Vec::new();
    while let Some(token) = header.next() {
        // Every qualified name of a table would match the schema.
        if header.next_if_eq(&SqlToken::Symbol(b'.')).is_none() {
            names.extend(unquoted_name(token));
        }
    }
    names
}

/// A table name as it appears in a statement.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TableName {
    /// The schema, or `None` for the session's default database.
    pub(crate) schema: Option<Vec<u8>>,
    pub(crate) name: Vec<u8>,
}

/// Parses a table name, and returns it with the remaining tokens.
pub(super) fn parse_table_name<'a, 't>(
    tokens: &'a [SqlToken<'t>],
) -> Option<(TableName, &'a [SqlToken<'t>])> {
    let (schema, name_at) = match tokens {
        [schema, SqlToken::Symbol(b'.'), ..] => (Some(schema.identifier()?), 2),
        _ => (None, 0),
    };
    let table = TableName {
        schema,
        name: tokens.get(name_at)?.identifier()?,
    };
    Some((table, &tokens[name_at + 1..]))
}

/// Returns one spelling for all ways to quote a user variable, given the text after its `@`. The result starts with the
/// `@`, and keeps the case of letters.
///
/// Returns `None` if the server may treat a name with other bytes as the same: it resolves escapes, and ignores accents
/// and trailing spaces.
pub(crate) fn user_variable_name(text: &[u8]) -> Option<Vec<u8>> {
    let [b'`' | b'\'' | b'"', name @ .., _] = text else {
        return text.is_ascii().then(|| [b"@", text].concat());
    };
    let needs_no_quotes = |byte: &u8| byte.is_ascii_alphanumeric() || b"_$.".contains(byte);
    let needs_no_escape = |byte: &u8| (b' '..=b'~').contains(byte) && !b"`'\"\\".contains(byte);
    match name {
        [] | [.., b' '] => None,
        _ if name.iter().all(needs_no_quotes) => Some([b"@", name].concat()),
        _ => name
            .iter()
            .all(needs_no_escape)
            .then(|| [b"@`", name, b"`"].concat()),
    }
}
