//! Parses the clauses of an `ALTER TABLE` far enough to map each column of the shadow table to its
//! source column in the original table.

use std::collections::{BTreeMap, BTreeSet};

use quorate_sql::{SqlToken, SqlTokenizer, split_at_commas};

/// The reason why `ALTER TABLE` clauses cannot be parsed, or cannot run as an online schema change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AlterClauseError {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("the ALTER TABLE clause `{0}` is not supported by online schema change")]
    Unknown(String),
    #[error("{0}")]
    Unsupported(&'static str),
    #[error(
        "remove the ALGORITHM and LOCK clauses: an online schema change already runs without \
         locking the table"
    )]
    Algorithm,
}

/// The parts of an `ALTER TABLE` that matter to an online schema change. Column names are stored in
/// lower case, because MySQL compares them case-insensitively.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AlterClauses {
    /// Renamed columns, as a map from the new name to the old name.
    pub(super) renamed: BTreeMap<String, String>,
    pub(super) added: BTreeSet<String>,
    pub(super) dropped: BTreeSet<String>,
    /// The value that the statement gives the table's `AUTO_INCREMENT` counter.
    pub(super) auto_increment: Option<u64>,
    /// Whether the statement must run in the client's own session, because it depends on that
    /// session's default schema or needs a privilege that the server checks only during execution.
    pub(super) needs_client_session: bool,
}

/// Keywords that start a clause which neither adds, drops nor renames a column.
const NAME_PRESERVING_KEYWORDS: [&str; 29] = [
    "MODIFY",
    "ALTER",
    "CONVERT",
    "DEFAULT",
    "CHARACTER",
    "CHARSET",
    "CHAR",
    "COLLATE",
    "COMMENT",
    "ENGINE",
    "FORCE",
    "ROW_FORMAT",
    "KEY_BLOCK_SIZE",
    "AUTO_INCREMENT",
    "AVG_ROW_LENGTH",
    "CHECKSUM",
    "COMPRESSION",
    "DELAY_KEY_WRITE",
    "ENCRYPTION",
    "MAX_ROWS",
    "MIN_ROWS",
    "PACK_KEYS",
    "STATS_AUTO_RECALC",
    "STATS_PERSISTENT",
    "STATS_SAMPLE_PAGES",
    "ENGINE_ATTRIBUTE",
    "AUTOEXTEND_SIZE",
    "REMOVE",
    "PARTITION",
];

/// Keywords after `ADD` or `DROP` that introduce an index or a constraint rather than a column.
const INDEX_KEYWORDS: [&str; 9] = [
    "INDEX",
    "KEY",
    "UNIQUE",
    "FULLTEXT",
    "SPATIAL",
    "PRIMARY",
    "CONSTRAINT",
    "CHECK",
    "FOREIGN",
];

const EMPTY_CLAUSE: AlterClauseError =
    AlterClauseError::Malformed("the ALTER TABLE statement contains an empty clause");

const PARTITIONS_UNSUPPORTED: &str = "online schema change does not support partition operations; use a \
     plain ALTER TABLE";

impl AlterClauses {
    /// Parses the text that follows `ALTER TABLE name`. If `escapes` is true, a backslash escapes
    /// the next character in a string literal.
    ///
    /// # Errors
    /// Fails if the text is malformed, or contains a clause that an online schema change does not
    /// support.
    pub(super) fn parse(change: &str, escapes: bool) -> Result<Self, AlterClauseError> {
        let tokens: Vec<_> = SqlTokenizer::new(change.as_bytes(), escapes).collect();
        if tokens.contains(&SqlToken::Symbol(b';')) {
            return Err(AlterClauseError::Malformed(
                "the schema change must be a single statement, without `;`",
            ));
        }
        if !SqlTokenizer::new(change.as_bytes(), escapes).is_unambiguous() {
            let reason = "the ALTER TABLE clauses are ambiguous, because servers may parse them \
                 differently; remove comments and use single quotes";
            return Err(AlterClauseError::Malformed(reason));
        }
        let has = |words: &[&str]| {
            let mut windows = tokens.windows(words.len());
            windows.any(|window| {
                window
                    .iter()
                    .zip(words)
                    .all(|(token, word)| token.is_word(word))
            })
        };
        let counter_at = |at: usize| match tokens[at..] {
            [option, SqlToken::Symbol(b'='), SqlToken::Number(digits), ..]
            | [option, SqlToken::Number(digits), ..]
                if option.is_word("AUTO_INCREMENT") =>
            {
                str::from_utf8(digits).ok()?.parse().ok()
            }
            _ => None,
        };
        let mut clauses = Self {
            auto_increment: (0..tokens.len()).rev().find_map(counter_at),
            needs_client_session: has(&["ENCRYPTION"])
                || has(&["TABLESPACE"])
                || has(&["CHARSET", "DEFAULT"])
                || has(&["CHARACTER", "SET", "DEFAULT"]),
            ..Self::default()
        };
        if tokens.is_empty() {
            return Err(EMPTY_CLAUSE);
        }
        for clause in split_at_commas(&tokens) {
            clauses.add_clause(clause)?;
        }
        Ok(clauses)
    }

    fn add_clause(&mut self, clause: &[SqlToken<'_>]) -> Result<(), AlterClauseError> {
        let (first, rest) = clause.split_first().ok_or(EMPTY_CLAUSE)?;
        let next_is = |words: &[&str]| rest.first().is_some_and(|token| token.is_any(words));
        let without_column = match next_is(&["COLUMN"]) {
            true => &rest[1..],
            false => rest,
        };
        if first.is_any(&["ADD", "DROP"]) && next_is(&["PARTITION"]) {
            return Err(AlterClauseError::Unsupported(PARTITIONS_UNSUPPORTED));
        } else if first.is_any(&["ADD", "DROP"]) && next_is(&INDEX_KEYWORDS) {
            return Ok(());
        } else if first.is_word("ADD") {
            self.add_columns(without_column)?;
        } else if first.is_word("DROP") {
            self.dropped.insert(parse_name(without_column.first())?);
        } else if first.is_word("CHANGE") {
            let old = parse_name(without_column.first())?;
            self.renamed.insert(parse_name(without_column.get(1))?, old);
        } else if first.is_word("RENAME") {
            if next_is(&["COLUMN"]) {
                let old = parse_name(without_column.first())?;
                self.renamed.insert(parse_name(without_column.get(2))?, old);
            } else if !next_is(&["INDEX", "KEY"]) {
                let reason = "online schema change does not rename tables; use RENAME TABLE, which is \
                     instant";
                return Err(AlterClauseError::Unsupported(reason));
            }
        } else if first.is_any(&["ALGORITHM", "LOCK"]) {
            return Err(AlterClauseError::Algorithm);
        } else if first.is_word("PARTITION") && !next_is(&["BY"]) {
            return Err(AlterClauseError::Unsupported(PARTITIONS_UNSUPPORTED));
        } else if !first.is_any(&NAME_PRESERVING_KEYWORDS) {
            return Err(AlterClauseError::Unknown(parse_name(Some(first))?));
        }
        Ok(())
    }

    /// Records the columns of an `ADD` clause, which has either one definition or a parenthesized
    /// list of them.
    fn add_columns(&mut self, definition: &[SqlToken<'_>]) -> Result<(), AlterClauseError> {
        if definition.first() != Some(&SqlToken::Symbol(b'(')) {
            self.added.insert(parse_name(definition.first())?);
            return Ok(());
        }
        let end =
            definition.len() - usize::from(definition.last() == Some(&SqlToken::Symbol(b')')));
        for item in split_at_commas(&definition[1..end]) {
            if !item
                .first()
                .is_some_and(|first| first.is_any(&INDEX_KEYWORDS))
            {
                self.added.insert(parse_name(item.first())?);
            }
        }
        Ok(())
    }
}

fn parse_name(token: Option<&SqlToken<'_>>) -> Result<String, AlterClauseError> {
    let name = token.and_then(SqlToken::identifier);
    let name = name.ok_or(AlterClauseError::Malformed(
        "an ALTER TABLE clause is missing a name",
    ))?;
    Ok(String::from_utf8_lossy(&name).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn tracks_added_dropped_and_renamed_columns() {
        let change = "ADD COLUMN `a``b` INT DEFAULT (1 + 2) COMMENT 'x, DROP y\\'', -- DROP z\n \
                      add (p DECIMAL(5,2), q ENUM('a,b'), INDEX (p, q)), DROP Old, drop index i, \
                      CHANGE COLUMN a `B` BIGINT AFTER c, RENAME COLUMN c TO d, RENAME KEY e TO f, \
                      MODIFY x INT /* , ADD no INT */, ADD UNIQUE KEY u (x), COMMENT = \"g, ADD h INT\"";
        let renamed = [("b", "a"), ("d", "c")].map(|(new, old)| (new.to_owned(), old.to_owned()));
        let expected = AlterClauses {
            renamed: renamed.into(),
            added: set(&["a`b", "p", "q"]),
            dropped: set(&["old"]),
            ..AlterClauses::default()
        };
        assert_eq!(AlterClauses::parse(change, true), Ok(expected));
        let session_specific = r#"ADD "a" INT COMMENT 'c:\' /*!80000 , DROP b */"#;
        let parsed = AlterClauses::parse(session_specific, false).unwrap();
        assert_eq!((parsed.added, parsed.dropped), (set(&["a"]), set(&["b"])));
        let unchecked = AlterClauses::parse("COMMENT 'a' ENCRYPTION 'N'", true).unwrap();
        assert!(unchecked.needs_client_session);
        let by_hash =
            AlterClauses::parse("COMMENT 'a' PARTITION BY HASH (id) PARTITIONS 4", true).unwrap();
        assert_eq!(by_hash, AlterClauses::default());
    }

    #[test]
    fn rejects_unsupported_and_malformed_clauses() {
        for change in [
            "RENAME TO other",
            "RENAME other",
            "DROP PARTITION p1",
            "ADD PARTITION (PARTITION p9 VALUES LESS THAN (9))",
            "TRUNCATE PARTITION p1",
            "EXCHANGE PARTITION p1 WITH TABLE other",
            "REORGANIZE PARTITION p1 INTO (PARTITION p2 VALUES LESS THAN (9))",
            "DISCARD TABLESPACE",
            "ORDER BY a",
            "ADD a INT, ALGORITHM=INPLACE",
            "ADD a INT; DROP TABLE b",
            "ADD a INT /*!90000 , DROP b */",
            "",
            "ADD a INT,",
            r#"ADD INDEX "a\" (x), RENAME TO b -- ""#,
            "ADD",
            "=",
        ] {
            assert!(AlterClauses::parse(change, true).is_err(), "{change}");
        }
        let with_lock_clause = AlterClauses::parse("ADD INDEX (a), LOCK=NONE", true);
        assert_eq!(with_lock_clause, Err(AlterClauseError::Algorithm));
    }
}
