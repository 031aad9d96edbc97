//! Parses `ALTER TABLE`, `CREATE INDEX` and `OPTIMIZE TABLE` into the target table and the requested change.

use quorate_sql::{StatementKind, contains_ignore_case, quote_name};

use crate::sql::{SqlToken, SqlTokenizer};

/// A parsed `ALTER TABLE` or `CREATE INDEX`. A statement that cannot be parsed is sent to the
/// server unchanged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AlterStatement<'t> {
    /// The complete statement.
    pub(crate) sql: &'t str,
    /// The schema, or `None` for the session's default database.
    pub(crate) schema: Option<String>,
    pub(crate) table: String,
    /// For `CREATE INDEX`, the text between `CREATE` and `ON`.
    index: Option<String>,
    /// The text after the table name.
    rest: &'t str,
}

/// Returns whether executing these statements one at a time is equivalent to sending them as one
/// command. It is not if they form the body of a stored program, or include `LOAD DATA`, which may
/// request a file from the client.
pub(crate) fn can_run_separately(statements: &[&[u8]], escapes: bool) -> bool {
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
        let tokens: Vec<_> = SqlTokenizer::new(text, escapes).collect();
        let Some((first, rest)) = tokens.split_first() else {
            return false;
        };
        let kind = StatementKind::from_tokens(*first, rest.first().copied());
        let object = rest
            .iter()
            .find(|token| token.is_any(&PROGRAMS) || token.is_any(&OTHERS));
        let is_program = matches!(kind, StatementKind::Create(_) | StatementKind::Alter(_))
            && object.is_some_and(|object| object.is_any(&PROGRAMS));
        let changes_escapes =
            has_backslash && kind == StatementKind::Set && contains_ignore_case(text, b"sql_mode");
        let is_certain = SqlTokenizer::new(text, escapes).is_unambiguous();
        is_certain && !(is_program || changes_escapes || kind == StatementKind::Load)
    })
}

/// Reads a table's name. Returns its schema, if the name has one, and the table.
fn read_table_name(tokens: &mut SqlTokenizer<'_>) -> Option<(Option<String>, String)> {
    let name = |tokens: &mut SqlTokenizer<'_>| String::from_utf8(tokens.next()?.identifier()?).ok();
    let first = name(tokens)?;
    if tokens.clone().next() != Some(SqlToken::Symbol(b'.')) {
        return Some((None, first));
    }
    tokens.next();
    Some((Some(first), name(tokens)?))
}

impl<'t> AlterStatement<'t> {
    /// Parses a single statement, given without its semicolon.
    pub(crate) fn parse(text: &'t [u8], escapes: bool) -> Option<Self> {
        let sql = str::from_utf8(text).ok()?;
        let mut tokens = SqlTokenizer::new(text, escapes);
        let kind = StatementKind::from_tokens(tokens.next()?, tokens.next());
        if !kind.alters_table() || !SqlTokenizer::new(text, escapes).is_unambiguous() {
            return None;
        }
        let mut index = None;
        if matches!(kind, StatementKind::Create(_)) {
            // Rebuild this part from its tokens, so that a comment in it cannot extend into the
            // text that follows.
            let words = SqlTokenizer::new(text, escapes).skip(1);
            let words = words
                .take_while(|token| !token.is_word("on"))
                .map(|token| match token {
                    SqlToken::Word(word) | SqlToken::Quoted(word) => str::from_utf8(word).ok(),
                    _ => None,
                });
            index = Some(words.collect::<Option<Vec<_>>>()?.join(" "));
            tokens.find(|token| token.is_word("on"))?;
            // Reject these options: `CREATE INDEX` takes them without the comma that `ALTER TABLE`
            // needs.
            let mut depth = 0;
            for token in tokens.clone() {
                depth += token.depth_change();
                if depth == 0 && token.is_any(&["algorithm", "lock"]) {
                    return None;
                }
            }
        }
        let (schema, table) = read_table_name(&mut tokens)?;
        let (head, rest) = sql.split_at_checked(tokens.span().end)?;
        // An executable comment that starts before the table name may end after it.
        (!contains_ignore_case(head.as_bytes(), b"/*!")).then_some(Self {
            sql,
            schema,
            table,
            index,
            rest,
        })
    }

    /// Parses an `OPTIMIZE TABLE` that is written to the binlog into one rebuild for each table. Their `sql` is the table's
    /// name as the client has spelled it.
    pub(crate) fn parse_optimize(text: &'t [u8], escapes: bool) -> Option<Vec<Self>> {
        let sql = str::from_utf8(text).ok()?;
        let mut tokens = SqlTokenizer::new(text, escapes);
        let is_plain = tokens.clone().is_unambiguous() && !contains_ignore_case(text, b"/*!");
        if !(is_plain
            && tokens.next()?.is_word("optimize")
            && tokens.next()?.is_any(&["table", "tables"]))
        {
            return None;
        }
        let mut tables = Vec::new();
        loop {
            let start = tokens.span().end;
            let (schema, table) = read_table_name(&mut tokens)?;
            tables.push(Self {
                sql: sql.get(start..tokens.span().end)?,
                schema,
                table,
                index: None,
                rest: "FORCE",
            });
            match tokens.next() {
                None => return Some(tables),
                Some(SqlToken::Symbol(b',')) => {}
                Some(_) => return None,
            }
        }
    }

    /// Returns the change in the form that follows `ALTER TABLE name`.
    pub(crate) fn alter_clause(&self) -> String {
        let rest = self.rest.trim_ascii();
        match &self.index {
            Some(index) => format!("ADD {index} {rest}"),
            None => rest.to_owned(),
        }
    }

    /// For `EXCHANGE PARTITION`, returns the quoted names of the partitioned table and of the other
    /// table.
    pub(crate) fn exchanged_tables(&self) -> Option<[String; 2]> {
        let mut tokens = SqlTokenizer::new(self.rest.as_bytes(), true);
        tokens.find(|token| token.is_word("partition"))?;
        // The partition's name comes first. No other clause continues with `WITH TABLE`.
        if !tokens.nth(1)?.is_word("with") || !tokens.next()?.is_word("table") {
            return None;
        }
        let other = read_table_name(&mut tokens)?;
        let names = [(self.schema.clone(), self.table.clone()), other];
        Some(names.map(|(schema, table)| match schema {
            Some(schema) => format!("{}.{}", quote_name(&schema), quote_name(&table)),
            None => quote_name(&table),
        }))
    }

    /// Returns the statement with `ALGORITHM=INSTANT`, for the table with the quoted `name`. The
    /// server either executes it instantly or rejects it, and requires the same privileges as for
    /// the original.
    pub(crate) fn to_instant_sql(&self, name: &str) -> String {
        let rest = self.rest;
        let first = SqlTokenizer::new(rest.as_bytes(), true).next();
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
    fn parses_table_and_change() {
        let alter = parse("/* step 3 */ alter table `a``b` . \"ä\"ADD c INT -- why").unwrap();
        assert_eq!((alter.schema.as_deref(), &*alter.table), (Some("a`b"), "ä"));
        assert_eq!(alter.alter_clause(), "ADD c INT -- why");
        assert_eq!(
            alter.to_instant_sql("t"),
            "ALTER TABLE t ALGORITHM=INSTANT, ADD c INT -- why"
        );

        let index =
            parse("CREATE UNIQUE INDEX `on` USING BTREE ON t(`lock`, algorithm) -- why").unwrap();
        assert_eq!((&index.schema, &*index.table), (&None, "t"));
        assert_eq!(
            index.alter_clause(),
            "ADD UNIQUE INDEX `on` USING BTREE (`lock`, algorithm) -- why"
        );
        assert_eq!(
            index.to_instant_sql("s.t"),
            "CREATE UNIQUE INDEX `on` USING BTREE ON s.t (`lock`, algorithm) -- why\nALGORITHM=INSTANT"
        );
        let parts = parse("ALTER TABLE t PARTITION BY KEY ()").unwrap();
        assert_eq!(
            parts.to_instant_sql("t"),
            "ALTER TABLE t ALGORITHM=INSTANT  PARTITION BY KEY ()"
        );
    }

    #[test]
    fn lists_the_tables_of_a_logged_optimize() {
        let tables = |text: &'static str| {
            let tables = AlterStatement::parse_optimize(text.as_bytes(), true)?;
            Some(Vec::from_iter(tables.iter().map(|table| table.sql.trim())))
        };
        assert_eq!(
            tables("optimize tables a,s . `b,c` -- why").unwrap(),
            ["a", "s . `b,c`"]
        );
        for text in [
            "OPTIMIZE LOCAL TABLE t",
            "OPTIMIZE NO_WRITE_TO_BINLOG TABLE t",
            "OPTIMIZE /*!40000 LOCAL */ TABLE t",
            "OPTIMIZE TABLE t,",
            "OPTIMIZE TABLE t u",
        ] {
            assert_eq!(tables(text), None, "{text}");
        }
    }

    #[test]
    fn finds_the_tables_of_an_exchange() {
        let tables = |text: &str| parse(text).unwrap().exchanged_tables();
        assert_eq!(
            tables("ALTER TABLE s.p EXCHANGE PARTITION x WITH TABLE t WITHOUT VALIDATION").unwrap(),
            ["`s`.`p`", "`t`"]
        );
        assert_eq!(
            tables("alter table p with validation, exchange partition `x` with table s.`a``b`")
                .unwrap(),
            ["`p`", "`s`.`a``b`"]
        );
        for text in [
            "ALTER TABLE p DROP PARTITION x",
            "ALTER TABLE p DROP exchange PARTITION BY KEY ()",
            "ALTER TABLE p COMMENT 'EXCHANGE PARTITION x WITH TABLE t'",
        ] {
            assert_eq!(tables(text), None, "{text}");
        }
    }

    #[test]
    fn rejects_other_or_ambiguous_statements() {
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
    fn stored_program_body_cannot_run_separately() {
        let separable = |text: &str| {
            let statements: Vec<_> = text.split(';').map(str::as_bytes).collect();
            can_run_separately(&statements, true)
        };
        assert!(separable(
            "CREATE TABLE event (a INT); SET sql_mode=''; ALTER TABLE event FORCE"
        ));
        for text in [
            "DO 0; CREATE DEFINER=a PROCEDURE p() BEGIN DO 0; ALTER TABLE t FORCE; END",
            "LOAD DATA LOCAL INFILE 'a' INTO TABLE t; ALTER TABLE t FORCE",
            r"SET sql_mode='NO_BACKSLASH_ESCAPES'; ALTER TABLE t COMMENT 'a\'",
            "/*!50000 DO 0; ALTER TABLE t FORCE */",
        ] {
            assert!(!separable(text), "{text}");
        }
    }
}
