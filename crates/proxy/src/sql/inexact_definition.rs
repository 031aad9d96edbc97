//! Finds the DDL whose definition MySQL may write to the binlog with another meaning than it has on the primary.
//!
//! The server prints a part of these statements itself. It does so in `utf8mb3` and with backslash escapes, whatever the
//! session uses.

use quorate_sql::{DdlTarget, StatementKind, statements};

use crate::sql::names::unquoted_name;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

/// The most names of a query that are looked up as tables.
const NAMES_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InexactDefinition {
    /// A view, a routine or an account with a name outside ASCII, which is logged in UTF-8 beside the client's own text.
    NonAsciiName { has_non_ascii_text: bool },
    /// `CREATE TABLE … SELECT`, with the traits of its own columns, and the words of its query.
    CreateSelect(ColumnTraits, Vec<Vec<u8>>),
    /// `CREATE TABLE … LIKE`, which the server prints if the original is temporary.
    CreateLike,
    /// A routine with a backslash in its `COMMENT`, under `NO_BACKSLASH_ESCAPES`.
    RoutineComment,
}

/// The parts of column definitions that the server prints inexactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ColumnTraits {
    /// An `ENUM` or `SET` label with a character of four bytes in UTF-8.
    pub(crate) has_wide_label: bool,
    pub(crate) has_backslash: bool,
    pub(crate) has_non_ascii: bool,
    pub(crate) has_backslash_in_expression: bool,
}

impl ColumnTraits {
    pub(crate) fn add<'t>(&mut self, definition: impl Iterator<Item = SqlToken<'t>>) {
        // The keyword before the outermost parenthesis of a label list or an expression, and the depth there.
        let (mut enclosing, mut depth, mut previous) = (None, 0, SqlToken::Symbol(b' '));
        for token in definition {
            if token == SqlToken::Symbol(b'(')
                && previous.is_any(&["enum", "set", "as", "default", "check"])
            {
                enclosing.get_or_insert((previous, depth));
            }
            depth += token.depth_change();
            enclosing.take_if(|(_, outside)| depth <= *outside);
            if let SqlToken::Quoted(text) = token {
                let is_label = enclosing.map(|(keyword, _)| keyword.is_any(&["enum", "set"]));
                let is_wide = |chunk: std::str::Utf8Chunk<'_>| {
                    chunk.valid().chars().any(|it| it.len_utf8() == 4)
                };
                self.has_wide_label |= is_label == Some(true) && text.utf8_chunks().any(is_wide);
                self.has_non_ascii |= !text.is_ascii();
                self.has_backslash |= text.contains(&b'\\');
                self.has_backslash_in_expression |=
                    is_label == Some(false) && text.contains(&b'\\');
            }
            previous = token;
        }
    }
}

impl InexactDefinition {
    /// Examines a command whose first statement has this `kind`.
    pub(crate) fn find(kind: StatementKind, text: &[u8], dialect: SqlDialect) -> Option<Self> {
        use StatementKind::{Alter, Create, Grant};
        match kind {
            Create(DdlTarget::Table) => {
                statements(text, dialect).find_map(|one| Self::of_table(one, dialect))
            }
            Create(DdlTarget::Other)
                if !dialect.backslash_escapes
                    && routine_comment(text, dialect)
                        .is_some_and(|comment| comment.contains(&b'\\')) =>
            {
                Some(Self::RoutineComment)
            }
            Create(DdlTarget::Other) | Alter(DdlTarget::Other) | Grant if !text.is_ascii() => {
                Self::of_name(text, dialect)
            }
            _ => None,
        }
    }

    fn of_table(text: &[u8], dialect: SqlDialect) -> Option<Self> {
        let tokens = || SqlTokenizer::with_dialect(text, dialect);
        if StatementKind::of(tokens()) != StatementKind::Create(DdlTarget::Table) {
            return None;
        }
        // `CREATE TABLE … AS TABLE t` has no `SELECT`.
        let starts_query = |token: &SqlToken<'_>| token.is_any(&["select", "table"]);
        let Some(start) = tokens().skip(2).position(|token| starts_query(&token)) else {
            // The longest form is `CREATE TABLE IF NOT EXISTS db.t (LIKE`, in which no expression has begun.
            return tokens()
                .take(10)
                .any(|token| token.is_word("like"))
                .then_some(Self::CreateLike);
        };
        let mut own = ColumnTraits::default();
        own.add(tokens().take(start + 2));
        let names = tokens().skip(start + 2).filter_map(unquoted_name);
        Some(Self::CreateSelect(
            own,
            names.take(NAMES_MAX).map(<[u8]>::to_vec).collect(),
        ))
    }

    fn of_name(text: &[u8], dialect: SqlDialect) -> Option<Self> {
        const PRINTED: [&str; 5] = ["view", "procedure", "function", "user", "grant"];
        const UNCHANGED: [&str; 5] = ["temporary", "index", "trigger", "event", "role"];
        let mut tokens = SqlTokenizer::with_dialect(text, dialect);
        tokens
            .find(|token| token.is_any(&PRINTED) || token.is_any(&UNCHANGED))
            .filter(|token| token.is_any(&PRINTED))?;
        let is_after_name = |token: SqlToken<'_>| {
            token == SqlToken::Symbol(b'(')
                || token.is_any(&["as", "identified", "comment", "attribute"])
        };
        let end = tokens.with_spans().find(|(_, token)| is_after_name(*token));
        let (head, rest) = text.split_at(end.map_or(text.len(), |(span, _)| span.start));
        // A routine's comment is printed like its name.
        let comment = routine_comment(text, dialect).unwrap_or_default();
        let count = |part: &[u8]| part.iter().filter(|byte| !byte.is_ascii()).count();
        (count(head) + count(comment) > 0).then_some(Self::NonAsciiName {
            has_non_ascii_text: count(rest) > count(comment),
        })
    }
}

/// Returns the quoted `COMMENT` of a `CREATE PROCEDURE` or `CREATE FUNCTION`.
fn routine_comment(text: &[u8], dialect: SqlDialect) -> Option<&[u8]> {
    const OBJECTS: [&str; 8] = [
        "procedure",
        "function",
        "temporary",
        "index",
        "trigger",
        "event",
        "user",
        "view",
    ];
    let mut tokens = SqlTokenizer::with_dialect(text, dialect);
    tokens.next().filter(|verb| verb.is_word("create"))?;
    tokens
        .find(|token| token.is_any(&OBJECTS))
        .filter(|object| object.is_any(&OBJECTS[..2]))?;
    let mut header = tokens
        .pairs()
        .take_while(|(token, _)| !token.is_word("begin"));
    header.find_map(|pair| match pair {
        (keyword, SqlToken::Quoted(comment)) if keyword.is_word("comment") => Some(comment),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_the_server_prints_itself() {
        let name =
            |has_non_ascii_text| Some(InexactDefinition::NonAsciiName { has_non_ascii_text });
        let select = |has_wide_label, has_backslash, has_backslash_in_expression, has_non_ascii| {
            let own = ColumnTraits {
                has_wide_label,
                has_backslash,
                has_backslash_in_expression,
                has_non_ascii,
            };
            Some(InexactDefinition::CreateSelect(
                own,
                vec![b"TABLE".to_vec(), b"u".to_vec()],
            ))
        };
        for (text, expected) in [
            ("CREATE VIEW vü AS SELECT 'ü'", name(true)),
            ("CREATE DEFINER = a@b PROCEDURE pü() DO 1", name(false)),
            ("GRANT SELECT ON größe TO app", name(false)),
            ("CREATE VIEW v AS SELECT 'ü'", None),
            ("CREATE PROCEDURE p() COMMENT 'ü' DO 1", name(false)),
            ("CREATE PROCEDURE p() COMMENT 'ü' DO 'ü'", name(true)),
            (
                "CREATE TRIGGER tü BEFORE INSERT ON user FOR EACH ROW DO 1",
                None,
            ),
            (
                "CREATE TABLE t (e ENUM('😀')); CREATE VIEW v AS SELECT 1",
                None,
            ),
            (
                "CREATE TABLE t (e ENUM('a', '😀')) AS TABLE u",
                select(true, false, false, true),
            ),
            (
                r"CREATE TABLE t (e SET('a\b') COMMENT '😀') AS TABLE u",
                select(false, true, false, true),
            ),
            (
                r"CREATE TABLE t (c TEXT DEFAULT (LOWER('a\b'))) AS TABLE u",
                select(false, true, true, false),
            ),
            (
                "CREATE TABLE IF NOT EXISTS a.t (LIKE u)",
                Some(InexactDefinition::CreateLike),
            ),
        ] {
            let (text, dialect) = (text.as_bytes(), SqlDialect::DEFAULT);
            let kind = StatementKind::of(SqlTokenizer::with_dialect(text, dialect));
            assert_eq!(
                InexactDefinition::find(kind, text, dialect),
                expected,
                "{}",
                text.escape_ascii()
            );
        }
    }
}
