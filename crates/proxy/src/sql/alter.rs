//! `ALTER TABLE` and `CREATE INDEX`: which table they change, and how.

use crate::sql::phrases::{has_part, nesting};
use crate::sql::{Token, Tokens};

const KINDS_OF_INDEXES: [&str; 3] = ["unique", "fulltext", "spatial"];

/// One that is understood. Any other goes to the server as it is.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AlterStatement<'t> {
    /// None: the session's.
    pub(crate) schema: Option<String>,
    pub(crate) table: String,
    /// What stands between `CREATE` and `ON` in a `CREATE INDEX`.
    index: Option<String>,
    /// What stands behind the table's name.
    rest: &'t str,
}

/// Whether a statement with these first words may be one.
pub(crate) fn begins(first: Token<'_>, second: Option<Token<'_>>) -> bool {
    second.is_some_and(|second| {
        first.is_word("alter") && second.is_word("table")
            || first.is_word("create")
                && (second.is_word("index") || second.is_any(&KINDS_OF_INDEXES))
    })
}

/// Whether semicolons are all that parts these statements, so that the server takes them one by one as it takes them
/// together. Those of a program are one statement, and `LOAD DATA` may ask the client for a file.
pub(crate) fn stand_alone(statements: &[&[u8]], escapes: bool) -> bool {
    const PROGRAMS: [&str; 4] = ["procedure", "function", "trigger", "event"];
    const OTHERS: [&str; 7] = [
        "table",
        "temporary",
        "index",
        "unique",
        "view",
        "database",
        "schema",
    ];
    let has_backslash = statements.iter().any(|text| text.contains(&b'\\'));
    statements.iter().all(|text| {
        let tokens: Vec<_> = Tokens::new(text, escapes).collect();
        let Some((first, rest)) = tokens.split_first() else {
            return false;
        };
        let kind = rest
            .iter()
            .find(|token| token.is_any(&PROGRAMS) || token.is_any(&OTHERS));
        let is_program =
            first.is_any(&["create", "alter"]) && kind.is_some_and(|kind| kind.is_any(&PROGRAMS));
        let changes_escapes = has_backslash && first.is_word("set") && has_part(text, b"sql_mode");
        let is_certain = Tokens::new(text, escapes).are_certain();
        is_certain && !(is_program || changes_escapes || first.is_word("load"))
    })
}

impl<'t> AlterStatement<'t> {
    /// Reads one statement, without its semicolon.
    pub(crate) fn parse(text: &'t [u8], escapes: bool) -> Option<Self> {
        let whole = str::from_utf8(text).ok()?;
        let mut tokens = Tokens::new(text, escapes);
        let at = |tokens: &Tokens<'_>| text.len() - tokens.left();
        let first = tokens.next()?;
        if !begins(first, tokens.next()) || !Tokens::new(text, escapes).are_certain() {
            return None;
        }
        let mut index = None;
        if first.is_word("create") {
            // Made of its words, so that no comment reaches from there into what follows.
            let words = Tokens::new(text, escapes).skip(1);
            let words = words
                .take_while(|token| !token.is_word("on"))
                .map(|token| match token {
                    Token::Word(word) | Token::Quoted(word) => str::from_utf8(word).ok(),
                    _ => None,
                });
            index = Some(words.collect::<Option<Vec<_>>>()?.join(" "));
            tokens.find(|token| token.is_word("on"))?;
            // There they need no comma in front.
            let mut depth = 0;
            for token in tokens.clone() {
                depth += nesting(&token);
                if depth == 0 && token.is_any(&["algorithm", "lock"]) {
                    return None;
                }
            }
        }
        let name = |tokens: &mut Tokens<'_>| String::from_utf8(tokens.next()?.name()?).ok();
        let (mut schema, mut table) = (None, name(&mut tokens)?);
        if tokens.clone().next() == Some(Token::Symbol(b'.')) {
            tokens.next();
            schema = Some(std::mem::replace(&mut table, name(&mut tokens)?));
        }
        let (head, rest) = whole.split_at_checked(at(&tokens))?;
        // The end of such a comment may be behind the name.
        (!has_part(head.as_bytes(), b"/*!")).then_some(Self {
            schema,
            table,
            index,
            rest,
        })
    }

    /// The change as it stands behind `ALTER TABLE name`.
    pub(crate) fn change(&self) -> String {
        let rest = self.rest.trim_ascii();
        match &self.index {
            Some(index) => format!("ADD {index} {rest}"),
            None => rest.to_owned(),
        }
    }

    /// The statement, for the table with this quoted name, in a form that the server executes at once or not at all.
    /// It needs the same privileges.
    pub(crate) fn instant(&self, name: &str) -> String {
        let rest = self.rest;
        let first = Tokens::new(rest.as_bytes(), true).next();
        match &self.index {
            Some(index) => format!("CREATE {index} ON {name} {rest}\nALGORITHM=INSTANT"),
            None if first.is_some_and(|first| first.is_any(&["partition", "remove"])) => {
                format!("ALTER TABLE {name} ALGORITHM=INSTANT {rest}")
            }
            None => format!("ALTER TABLE {name} ALGORITHM=INSTANT, {rest}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<AlterStatement<'_>> {
        AlterStatement::parse(text.as_bytes(), true)
    }

    #[test]
    fn a_statement_names_its_table_and_its_change() {
        let alter = parse("/* step 3 */ alter table `a``b` . \"ä\"ADD c INT -- why").unwrap();
        assert_eq!((alter.schema.as_deref(), &*alter.table), (Some("a`b"), "ä"));
        assert_eq!(alter.change(), "ADD c INT -- why");
        assert_eq!(
            alter.instant("t"),
            "ALTER TABLE t ALGORITHM=INSTANT, ADD c INT -- why"
        );

        let index =
            parse("CREATE UNIQUE INDEX `on` USING BTREE ON t(`lock`, algorithm) -- why").unwrap();
        assert_eq!((&index.schema, &*index.table), (&None, "t"));
        assert_eq!(
            index.change(),
            "ADD UNIQUE INDEX `on` USING BTREE (`lock`, algorithm) -- why"
        );
        assert_eq!(
            index.instant("s.t"),
            "CREATE UNIQUE INDEX `on` USING BTREE ON s.t (`lock`, algorithm) -- why\nALGORITHM=INSTANT"
        );
        let parts = parse("ALTER TABLE t PARTITION BY KEY ()").unwrap();
        assert_eq!(
            parts.instant("t"),
            "ALTER TABLE t ALGORITHM=INSTANT  PARTITION BY KEY ()"
        );
    }

    #[test]
    fn what_is_not_plainly_such_a_statement_is_none() {
        for text in [
            "ALTER USER a",
            "CREATE TABLE t (a INT)",
            "CREATE INDEX i ON t (a) ALGORITHM=INPLACE",
            "CREATE INDEX i ON t (a) LOCK=NONE",
            "/*!40000 ALTER TABLE t DISABLE KEYS */",
            "ALTER TABLE /*!99999 other. */ t FORCE",
            "ALTER TABLE 't' FORCE",
            "ALTER TABLE",
            "CREATE INDEX i",
            r#"CREATE INDEX "a\" /* " *ON other/ (id), DROP b -- */ ON own (c)"#,
            "CREATE INDEX a *ON other/ (id)",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(
            AlterStatement::parse(b"ALTER TABLE t COMMENT '\xe4'", true),
            None
        );
    }

    #[test]
    fn statements_of_a_program_do_not_stand_alone() {
        let alone = |text: &str| {
            let statements: Vec<_> = text.split(';').map(str::as_bytes).collect();
            stand_alone(&statements, true)
        };
        assert!(alone(
            "CREATE TABLE event (a INT); SET sql_mode=''; ALTER TABLE event FORCE"
        ));
        for text in [
            "DO 0; CREATE DEFINER=a PROCEDURE p() BEGIN DO 0; ALTER TABLE t FORCE; END",
            "LOAD DATA LOCAL INFILE 'a' INTO TABLE t; ALTER TABLE t FORCE",
            r"SET sql_mode='NO_BACKSLASH_ESCAPES'; ALTER TABLE t COMMENT 'a\'",
            "/*!50000 DO 0; ALTER TABLE t FORCE */",
        ] {
            assert!(!alone(text), "{text}");
        }
    }
}
