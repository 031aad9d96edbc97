//! Parses the output of `SHOW CREATE TABLE`, and restores the values that MySQL prints inexactly.
//!
//! With `character_set_results=binary`, expressions and partition bounds arrive unchanged. `ENUM`
//! and `SET` labels and string defaults are converted to utf8mb3 first, and a `FLOAT` default is
//! rounded to six digits. The data dictionary's views have the same losses, so these values are
//! read through queries that make the server use them. The `MATCH` clause of a foreign key is not
//! printed at all, and a collation that a column inherits is printed as if it were its own.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_mysqld::comma_list;
use quorate_sql::{SqlToken, SqlTokenizer, quote_name};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::sql_text::SHOW_DIALECT;

/// The error for creating a temporary table with `transaction_read_only=ON`.
const READ_ONLY_TRANSACTION: u16 = 1792;

#[rustfmt::skip]
const BLOB_TYPES: [&str; 8] = [
    "tinyblob", "blob", "mediumblob", "longblob", "tinytext", "text", "mediumtext", "longtext",
];

type SpannedToken<'t> = (Range<usize>, SqlToken<'t>);

/// The tokens of a column, a key, a constraint, or the options after the closing parenthesis.
pub(crate) struct TableClause<'t>(Vec<SpannedToken<'t>>);

/// Splits a `CREATE TABLE` statement into its clauses. The last one holds the table's options and
/// partitions.
pub(crate) fn split_clauses(statement: &[u8]) -> Vec<TableClause<'_>> {
    let tokens = SqlTokenizer::with_dialect(statement, SHOW_DIALECT).with_spans();
    split_parenthesized(tokens.skip_while(|(_, token)| *token != SqlToken::Symbol(b'(')))
}

/// Splits the list that the first token opens. The last clause holds the tokens after that list.
fn split_parenthesized<'t>(tokens: impl Iterator<Item = SpannedToken<'t>>) -> Vec<TableClause<'t>> {
    let (mut clauses, mut current) = (Vec::new(), Vec::new());
    let (mut depth, mut is_in_list) = (1, true);
    for (span, token) in tokens.skip(1) {
        depth += token.depth_change();
        if is_in_list && (depth == 0 || depth == 1 && token == SqlToken::Symbol(b',')) {
            clauses.push(TableClause(std::mem::take(&mut current)));
            is_in_list = depth > 0;
        } else {
            current.push((span, token));
        }
    }
    clauses.push(TableClause(current));
    clauses
}

impl<'t> TableClause<'t> {
    /// Returns the column's name if the clause defines a column.
    pub(crate) fn column(&self) -> Option<String> {
        match self.0.first()? {
            (_, name @ SqlToken::Quoted(_)) => String::from_utf8(name.identifier()?).ok(),
            _ => None,
        }
    }

    pub(crate) fn span(&self) -> Range<usize> {
        span_of(&self.0)
    }

    /// Returns the tokens in a form that is equal for equivalent clauses of two servers. A column's
    /// character set and collation are left out, because MySQL prints them depending on how they
    /// were specified.
    pub(crate) fn comparable(&self, statement: &[u8]) -> Vec<Vec<u8>> {
        let is_column = self.column().is_some();
        let (mut texts, mut depth, mut skipped) = (Vec::new(), 0, 0);
        for (span, token) in &self.0 {
            depth += token.depth_change();
            if is_column && depth == 0 && token.is_any(&["CHARACTER", "COLLATE"]) {
                skipped = 2 + usize::from(token.is_word("CHARACTER"));
            }
            match (skipped, token) {
                // Before 8.0.30, MySQL prints utf8mb3 as utf8.
                (0, SqlToken::Word(word)) => {
                    let word = String::from_utf8_lossy(word).replace("utf8mb3", "utf8");
                    texts.push(word.into_bytes());
                }
                (0, _) => texts.push(statement[span.clone()].to_vec()),
                _ => skipped -= 1,
            }
        }
        texts
    }

    pub(crate) fn tokens(&self) -> impl Iterator<Item = SqlToken<'t>> {
        self.0.iter().map(|(_, token)| *token)
    }

    pub(crate) fn starts_with(&self, words: &[&str]) -> bool {
        self.0.first().is_some_and(|(_, token)| token.is_any(words))
    }

    pub(crate) fn has_keyword(&self, keyword: &str) -> bool {
        self.token_after(keyword, 0).is_some()
    }

    /// Returns the name of an ordinary or a unique index.
    pub(crate) fn index_name(&self) -> Option<String> {
        let (_, name) = self.token_after("KEY", 1)?;
        let name = name
            .identifier()
            .filter(|_| self.starts_with(&["KEY", "UNIQUE"]))?;
        String::from_utf8(name).ok()
    }

    /// Returns the items in the first parentheses after `keyword`.
    pub(crate) fn list_after(&self, keyword: &str) -> Vec<Self> {
        let Some((keyword, _)) = self.token_after(keyword, 0) else {
            return Vec::new();
        };
        let tokens = self.0.iter().skip_while(|(span, token)| {
            span.start < keyword.end || *token != SqlToken::Symbol(b'(')
        });
        let mut items = split_parenthesized(tokens.cloned());
        items.pop();
        items
    }

    pub(crate) fn has_type(&self, types: &[&str]) -> bool {
        self.0.get(1).is_some_and(|(_, token)| token.is_any(types))
    }

    /// Returns the token that is `distance` tokens after `keyword`, which must be outside
    /// parentheses.
    fn token_after(&self, keyword: &str, distance: usize) -> Option<&SpannedToken<'t>> {
        let mut depth = 0;
        let at = self.0.iter().position(|(_, token)| {
            depth += token.depth_change();
            depth == 0 && token.is_word(keyword)
        })?;
        self.0.get(at + distance)
    }

    /// Returns the position of a column's `COLLATE` clause, with the space before it, if the column
    /// inherits the table's collation. MySQL prints any other collation with its character set.
    fn inherited_collation(&self) -> Option<Range<usize>> {
        if self.column().is_none() || self.token_after("CHARACTER", 0).is_some() {
            return None;
        }
        let (keyword, _) = self.token_after("COLLATE", 0)?;
        let (collation, _) = self.token_after("COLLATE", 1)?;
        Some(keyword.start - 1..collation.end)
    }

    /// Returns whether the clause defines a nullable column without any default. MySQL never prints
    /// `DEFAULT NULL` for `BLOB` and `TEXT`, so the result is always false for those types.
    fn has_dropped_default(&self) -> bool {
        let is_not_null = self
            .token_after("NOT", 1)
            .is_some_and(|(_, token)| token.is_word("NULL"));
        let has_value = ["DEFAULT", "GENERATED", "AUTO_INCREMENT"]
            .iter()
            .any(|keyword| self.has_keyword(keyword));
        !is_not_null && !has_value && !self.has_type(&BLOB_TYPES)
    }

    /// Returns the name of a foreign key, and the offset after its list of referenced columns.
    fn foreign_key(&self) -> Option<(String, usize)> {
        let name = self.token_after("CONSTRAINT", 1)?.1.identifier()?;
        let (references, _) = self.token_after("REFERENCES", 0)?;
        let mut tokens = self.0.iter();
        let (end, _) = tokens.find(|(span, token)| {
            span.start > references.start && *token == SqlToken::Symbol(b')')
        })?;
        Some((String::from_utf8(name).ok()?, end.end))
    }

    /// Returns the position of each label of an `ENUM` or `SET` column.
    fn labels(&self) -> Vec<Range<usize>> {
        let list = self.0.get(3..).filter(|_| self.has_type(&["enum", "set"]));
        let mut lists = list
            .unwrap_or_default()
            .split(|(_, token)| *token == SqlToken::Symbol(b')'));
        let list = lists.next().unwrap_or_default();
        let labels = list.split(|(_, token)| *token == SqlToken::Symbol(b','));
        let labels = labels.filter(|label| !label.is_empty());
        labels.map(span_of).collect()
    }
}

fn span_of(tokens: &[SpannedToken<'_>]) -> Range<usize> {
    let start = tokens.first().map_or(0, |(span, _)| span.start);
    start..tokens.last().map_or(0, |(span, _)| span.end)
}

/// Returns whether the printed `literal` may differ from the stored value in this character set.
fn may_be_inexact(literal: &[u8], character_set: SqlToken<'_>) -> bool {
    if character_set.is_any(&["utf8", "utf8mb3", "latin1"]) {
        return false;
    }
    if character_set.is_any(&["utf8mb4", "utf16", "utf16le", "utf32"]) {
        return literal.contains(&b'?');
    }
    // Some character sets have two codes for one character, and a hexadecimal label is printed
    // without the leading zero of each byte.
    let is_special = |byte: &u8| matches!(byte, b'?' | b'\\' | 0x80..);
    literal.starts_with(b"x") || literal.iter().any(is_special)
}

/// The parts of a column's definition that may be printed inexactly.
#[derive(Debug, PartialEq, Eq)]
struct InexactColumn {
    name: String,
    is_float: bool,
    default: Option<Range<usize>>,
    /// The position of each such label, with the number that selects it in an `INSERT`.
    labels: Vec<(Range<usize>, u64)>,
}

fn find_inexact_columns(statement: &[u8]) -> Vec<InexactColumn> {
    let clauses = split_clauses(statement);
    let options = clauses.last();
    let table_character_set = options.and_then(|options| options.token_after("CHARSET", 2));
    let mut columns = Vec::new();
    for clause in &clauses {
        let character_set = clause.token_after("CHARACTER", 2).or(table_character_set);
        let (Some(name), Some((_, character_set))) = (clause.column(), character_set) else {
            continue;
        };
        let is_inexact =
            |span: &Range<usize>| may_be_inexact(&statement[span.clone()], *character_set);
        let is_float = clause.has_type(&["float"]);
        let is_text = clause.has_type(&["char", "varchar", "enum", "set"]);
        let default = match clause.token_after("DEFAULT", 1) {
            Some((span, SqlToken::Quoted(_))) if is_float || is_text && is_inexact(span) => {
                Some(span.clone())
            }
            _ => None,
        };
        let mut labels = Vec::new();
        for (at, span) in clause.labels().into_iter().enumerate() {
            let number: u64 = match clause.has_type(&["set"]) {
                true => 1 << at.min(63),
                false => at as u64 + 1,
            };
            if is_inexact(&span) {
                labels.push((span, number));
            }
        }
        if default.is_some() || !labels.is_empty() {
            columns.push(InexactColumn {
                name,
                is_float,
                default,
                labels,
            });
        }
    }
    columns
}

/// The `MATCH` option of each foreign key that has one, by its schema and its name.
pub(crate) type MatchOptions = BTreeMap<(String, String), String>;

/// Reads the options of all tables at once, because the server scans all foreign keys even for one
/// table.
pub(crate) async fn read_match_options(
    conn: &mut CopyConnection,
) -> Result<MatchOptions, InitialCopyError> {
    let sql = "SELECT CONSTRAINT_SCHEMA, CONSTRAINT_NAME, MATCH_OPTION \
               FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE MATCH_OPTION <> 'NONE'";
    let rows = conn.query_rows("list the foreign keys", sql).await?;
    let rows = rows.into_iter();
    Ok(rows
        .map(|[schema, name, option]| ((schema, name), option))
        .collect())
}

/// Adds the `MATCH` clauses to `statement`, and removes the collations that columns inherit.
pub(crate) fn restore_clauses(statement: &mut Vec<u8>, schema: &str, options: &MatchOptions) {
    let mut replacements = Vec::new();
    for clause in split_clauses(statement) {
        if let Some(span) = clause.inherited_collation() {
            replacements.push((span, String::new()));
        } else if let Some((name, at)) = clause.foreign_key()
            && let Some(option) = options.get(&(schema.to_owned(), name))
        {
            replacements.push((at..at, format!(" MATCH {option}")));
        }
    }
    for (span, text) in replacements.into_iter().rev() {
        statement.splice(span, text.into_bytes());
    }
}

/// Returns an `ALTER TABLE` clause for each nullable column whose default was dropped. `CREATE TABLE`
/// cannot express that, and gives such a column `DEFAULT NULL`.
pub(crate) fn drop_default_clauses(statement: &[u8]) -> Vec<String> {
    split_clauses(statement)
        .iter()
        .filter(|clause| clause.has_dropped_default())
        .filter_map(TableClause::column)
        .map(|column| format!("ALTER {} DROP DEFAULT", quote_name(&column)))
        .collect()
}

/// Replaces the inexact labels and defaults in `statement` with exact literals. Returns the columns
/// whose labels could not be read.
pub(crate) async fn make_exact(
    conn: &mut CopyConnection,
    schema: &str,
    table: &str,
    statement: &mut Vec<u8>,
) -> Result<Vec<String>, InitialCopyError> {
    let (mut replacements, mut unread) = (Vec::new(), Vec::new());
    for column in find_inexact_columns(statement) {
        match read_labels(conn, schema, table, &column).await? {
            Some(labels) => {
                let spans = column.labels.iter().map(|(span, _)| span.clone());
                replacements.extend(spans.zip(labels));
            }
            None => unread.push(column.name.clone()),
        }
        if let Some(span) = column.default.clone() {
            replacements.push((span, read_default(conn, schema, table, &column).await?));
        }
    }
    for (span, literal) in replacements.into_iter().rev() {
        statement.splice(span, literal.into_bytes());
    }
    Ok(unread)
}

/// Returns the column's default as an exact literal.
async fn read_default(
    conn: &mut CopyConnection,
    schema: &str,
    table: &str,
    column: &InexactColumn,
) -> Result<String, InitialCopyError> {
    let literal = match column.is_float {
        true => "QUOTE(DEFAULT(probe.value) * 1e0)",
        false => "CONCAT('X''', HEX(DEFAULT(probe.value)), '''')",
    };
    // The outer join yields a row even if the table is empty. `LIMIT` materializes it, without which
    // the default of a `NOT NULL` column would be NULL.
    let sql = format!(
        "SELECT {literal} FROM (SELECT copied.{} AS value FROM (SELECT 1) one \
         LEFT JOIN {}.{} copied ON FALSE LIMIT 1) probe",
        quote_name(&column.name),
        quote_name(schema),
        quote_name(table)
    );
    conn.query_value("read a column's default", &sql).await
}

/// Returns the column's inexact labels as hexadecimal literals, by storing their numbers in a
/// temporary table. Returns `None` if the session cannot create one without logging it.
async fn read_labels(
    conn: &mut CopyConnection,
    schema: &str,
    table: &str,
    column: &InexactColumn,
) -> Result<Option<Vec<String>>, InitialCopyError> {
    let action = "read the labels of an ENUM or SET column";
    if column.labels.is_empty() {
        return Ok(Some(Vec::new()));
    }
    // The session keeps the format that it started with, even if the global value has changed.
    let sql = "SELECT @@SESSION.binlog_format";
    if conn.query_value::<String>(action, sql).await? == "STATEMENT" {
        return Ok(None);
    }
    let probe = format!("{}.quorate_label_probe", quote_name(schema));
    let sql = format!(
        "CREATE TEMPORARY TABLE {probe} (n BIGINT UNSIGNED PRIMARY KEY) ENGINE=InnoDB \
         SELECT 0 AS n, copied.{} AS label FROM {}.{} copied LIMIT 0",
        quote_name(&column.name),
        quote_name(schema),
        quote_name(table)
    );
    match conn.run(action, sql).await {
        Err(error) if error.is_access_denied() || error.has_code(&[READ_ONLY_TRANSACTION]) => {
            return Ok(None);
        }
        result => result?,
    };
    let rows = comma_list(column.labels.iter().map(|(_, n)| format!("({n}, {n})")));
    let sql = format!("INSERT INTO {probe} (n, label) VALUES {rows}");
    conn.run(action, sql).await?;
    let sql = format!("SELECT HEX(label) FROM {probe} ORDER BY n");
    let labels = conn.query_rows(action, &sql).await?;
    let sql = format!("DROP TEMPORARY TABLE {probe}");
    conn.run(action, sql).await?;
    let labels = labels.into_iter().map(|[label]| format!("X'{label}'"));
    Ok(Some(labels.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_literals_that_may_be_inexact() {
        let statement = "CREATE TABLE `t(` (`s` set('a,)','é','?') DEFAULT 'é' COMMENT '?', \
            `b` enum('b',x'ff1') CHARACTER SET binary, `l` enum('?') CHARACTER SET latin1, \
            `f` float DEFAULT '1.5', `g` float DEFAULT (_utf8mb4'?'), KEY `k` (`s`,`b`)) \
            ENGINE=InnoDB DEFAULT CHARSET=utf8mb4";
        let mut found = Vec::new();
        for column in find_inexact_columns(statement.as_bytes()) {
            for (span, number) in column.labels {
                found.push(format!("{} {} {number}", column.name, &statement[span]));
            }
            if let Some(span) = column.default {
                found.push(format!("{} {}", column.name, &statement[span]));
            }
        }
        assert_eq!(found, ["s '?' 4", "b x'ff1' 2", "f '1.5'"]);
    }

    #[test]
    fn restores_match_clauses_and_inherited_collations() {
        let table = |collation: &str, option: &str| {
            format!(
                "CREATE TABLE `t` (`a` enum('x'){collation} NOT NULL, \
                 `b` text CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, \
                 `c` int GENERATED ALWAYS AS ((`b` collate utf8mb4_bin)) VIRTUAL, \
                 CONSTRAINT `f` FOREIGN KEY (`a`) REFERENCES `s`.`p)` (`x`, `y`){option} ON DELETE CASCADE, \
                 CONSTRAINT `g` FOREIGN KEY (`a`) REFERENCES `p` (`x`)) COLLATE=utf8mb4_bin"
            )
        };
        let full = |schema: &str, name: &str| ((schema.into(), name.into()), "FULL".into());
        let options = MatchOptions::from([full("app", "f"), full("other", "g")]);
        let mut statement = table(" COLLATE utf8mb4_bin", "").into_bytes();
        restore_clauses(&mut statement, "app", &options);
        assert_eq!(
            String::from_utf8(statement).unwrap(),
            table("", " MATCH FULL")
        );
    }

    #[test]
    fn finds_nullable_columns_without_a_default() {
        let statement = b"CREATE TABLE `t` (`a` int COMMENT 'DEFAULT', `b` int NOT NULL, \
            `c` int DEFAULT NULL, `d` text, `e` int GENERATED ALWAYS AS (1) VIRTUAL, \
            `f` timestamp NULL NOT SECONDARY, KEY `k` (`a`)) ENGINE=InnoDB";
        assert_eq!(
            drop_default_clauses(statement),
            ["ALTER `a` DROP DEFAULT", "ALTER `f` DROP DEFAULT"]
        );
    }

    #[test]
    fn comparison_ignores_only_the_spelling_of_character_sets() {
        let first = |statement: &str| {
            split_clauses(statement.as_bytes())[0].comparable(statement.as_bytes())
        };
        let plain = first("(`a` text AS (_utf8'x'))");
        let explicit = "(`a` text CHARACTER SET latin1 COLLATE latin1_bin AS (_utf8mb3'x'))";
        assert_eq!(plain, first(explicit));
        assert_ne!(plain, first("(`a` text AS (_utf8'X'))"));
        assert_ne!(plain, first("(`a` text AS (_latin1'x'))"));
    }
}
