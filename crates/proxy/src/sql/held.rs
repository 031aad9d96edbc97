//! Recognizes statements that acquire or release table locks, named locks and temporary tables.
//!
//! A session is pinned while it holds any of them. Only simple forms are recognized; after any
//! other form, the session stays pinned until it is reset.

use crate::sql::Token;
use crate::sql::names::table;
use crate::sql::phrases::is_one_of;
use crate::sql::pin_reason::PinReason;

/// The acquisition or release of a lock or a temporary table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    /// Acquires one resource of the given kind, with the given name.
    Takes(PinReason, Vec<u8>),
    /// Releases the named resources of the given kind, or all of that kind if the list is empty.
    GivesBack(PinReason, Vec<Vec<u8>>),
}

/// Returns the resource that a statement acquires or releases. The caller must check that the
/// statement has no other effect on the session.
pub(crate) fn held(tokens: &[Token<'_>]) -> Option<Held> {
    let tokens = match tokens {
        [all @ .., Token::Symbol(b';')] => all,
        all => all,
    };
    let (first, rest) = tokens.split_first()?;
    let second_is = |words| is_one_of(rest.first(), words);
    if first.is_word("lock") && second_is(&["table", "tables"]) || first.is_word("flush") {
        return Some(Held::Takes(PinReason::LockedTables, Vec::new()));
    }
    if first.is_word("unlock") && second_is(&["table", "tables"]) {
        return Some(Held::GivesBack(PinReason::LockedTables, Vec::new()));
    }
    if first.is_any(&["select", "do"]) {
        return of_named_lock(rest);
    }
    let creates = first.is_word("create");
    let rest = match rest {
        [temporary, rest @ ..] if temporary.is_word("temporary") => rest,
        rest if !creates => rest,
        _ => return None,
    };
    let (table, mut rest) = rest.split_first()?;
    if !table.is_any(&["table", "tables"]) || !creates && !first.is_word("drop") {
        return None;
    }
    if is_one_of(rest.first(), &["if"]) {
        let exists = rest.iter().position(|token| token.is_word("exists"))?;
        rest = &rest[exists + 1..];
    }
    if creates {
        return Some(Held::Takes(PinReason::TemporaryTable, name(rest)?.0));
    }
    let mut names = Vec::new();
    loop {
        let (own, after) = name(rest)?;
        names.push(own);
        match after {
            [Token::Symbol(b','), more @ ..] => rest = more,
            _ => return Some(Held::GivesBack(PinReason::TemporaryTable, names)),
        }
    }
}

/// Parses a single call such as `GET_LOCK('name', 5)` or `RELEASE_LOCK('name')`, with an optional
/// alias.
fn of_named_lock(tokens: &[Token<'_>]) -> Option<Held> {
    let [function, Token::Symbol(b'('), rest @ ..] = tokens else {
        return None;
    };
    let end = rest
        .iter()
        .position(|token| *token == Token::Symbol(b')'))?;
    let (arguments, alias) = rest.split_at(end);
    match arguments {
        _ if alias.len() > 3 => None,
        [Token::Quoted(name), Token::Symbol(b','), ..] if function.is_word("get_lock") => {
            Some(Held::Takes(PinReason::NamedLock, name.to_vec()))
        }
        [Token::Quoted(name)] if function.is_word("release_lock") => {
            Some(Held::GivesBack(PinReason::NamedLock, vec![name.to_vec()]))
        }
        [] if function.is_word("release_all_locks") => {
            Some(Held::GivesBack(PinReason::NamedLock, Vec::new()))
        }
        _ => None,
    }
}

/// Parses a table name, including its schema if present. Returns the name and the remaining tokens.
fn name<'a, 't>(tokens: &'a [Token<'t>]) -> Option<(Vec<u8>, &'a [Token<'t>])> {
    let (table, rest) = table(tokens)?;
    let parts: Vec<_> = table.schema.into_iter().chain([table.name]).collect();
    Some((parts.join(&b'.'), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::Tokens;

    fn of(text: &str) -> Option<Held> {
        held(&Tokens::new(text.as_bytes(), true).collect::<Vec<_>>())
    }

    #[test]
    fn what_is_taken_is_given_back_by_its_name() {
        for (takes, gives, kind, name) in [
            (
                "LOCK TABLES t WRITE",
                "UNLOCK TABLES;",
                PinReason::LockedTables,
                "",
            ),
            (
                "SELECT GET_LOCK('job', 10) AS `ok`",
                "DO RELEASE_LOCK('job')",
                PinReason::NamedLock,
                "'job'",
            ),
            (
                "CREATE TEMPORARY TABLE IF NOT EXISTS app.`t` (a INT)",
                "DROP TABLE IF EXISTS app.t",
                PinReason::TemporaryTable,
                "app.t",
            ),
        ] {
            let name = name.as_bytes().to_vec();
            assert_eq!(of(takes), Some(Held::Takes(kind, name.clone())), "{takes}");
            let names = if name.is_empty() { vec![] } else { vec![name] };
            assert_eq!(of(gives), Some(Held::GivesBack(kind, names)), "{gives}");
        }
        let both = vec![b"a".to_vec(), b"b".to_vec()];
        let drops = of("DROP TEMPORARY TABLE a, b");
        assert_eq!(
            drops,
            Some(Held::GivesBack(PinReason::TemporaryTable, both))
        );
    }

    #[test]
    fn what_may_not_be_done_gives_nothing_back() {
        for text in [
            "SELECT IF(a, RELEASE_LOCK('job'), 0) FROM t",
            "SELECT RELEASE_LOCK('job') FROM t WHERE a = 5",
            "SELECT RELEASE_LOCK(?)",
            "SELECT GET_LOCK(CONCAT('a', 'b'), 5)",
            "DROP INDEX a ON t",
            "CREATE TABLE t (a INT)",
            "UNLOCK INSTANCE",
            "",
        ] {
            assert_eq!(of(text), None, "{text}");
        }
    }
}
