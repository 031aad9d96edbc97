//! Finds the stored columns and the indexes of a table whose values depend on the time zone of the session that
//! writes a row, and checks whether a zone reproduces them.
//!
//! MySQL evaluates an expression such as `DATE(ts)` in the writer's zone, and does not record which that was. An index
//! entry from another zone is missed by queries, and corrupts the index at the next update of its row.

use std::collections::BTreeSet;

use quorate_mysqld::comma_list;
use quorate_sql::{SqlToken, quote_name};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::SchemaObjectName;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::table_statement::{TableClause, split_clauses};

/// The functions that convert between an instant and the session's local time.
const CONVERTING_FUNCTIONS: [&str; 2] = ["from_unixtime", "unix_timestamp"];
/// The functions that format a time with a pattern.
const FORMATTING_FUNCTIONS: [&str; 3] = ["date_format", "time_format", "from_unixtime"];
/// The words that show that an expression reads text as a time. Text with an offset is converted to local time.
#[rustfmt::skip]
const TEMPORAL_WORDS: [&str; 22] = [
    "date", "datetime", "time", "timestamp", "interval", "extract", "year", "quarter", "month", "week", "yearweek",
    "weekday", "dayofweek", "dayofmonth", "dayofyear", "hour", "minute", "date_format", "time_format", "to_days",
    "to_seconds", "timestampdiff",
];
#[rustfmt::skip]
const TEXT_TYPES: [&str; 7] = ["char", "varchar", "tinytext", "text", "mediumtext", "longtext", "json"];
/// The errors for the `CAST(… AS … ARRAY)` of a multi-valued index, which is not allowed in a query.
const NO_EXPRESSION_CODES: [u16; 2] = [1064, 1235];

const SAMPLE_ROWS: u64 = 10_000;
const ACTION: &str = "check the time zone of the rows";

/// The rows of a check. A filter is the SQL that follows the table's name.
#[derive(Clone, Copy)]
pub(crate) enum CheckedRows<'a> {
    /// The first rows of the table.
    Sample,
    Batch(&'a str),
    /// Only the indexes are checked, so that a source does not have to write all its rows to a temporary table.
    Chunk(&'a str),
}

/// A column or an expression by which an index entry is looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
enum IndexPart {
    Column(String),
    Timestamp(String),
    Expression(String),
}

#[derive(Debug, PartialEq, Eq)]
struct DependentIndex {
    name: String,
    /// The parts of the index, followed by those of the primary key.
    parts: Vec<IndexPart>,
    own_part_count: usize,
}

#[derive(Debug, PartialEq, Eq)]
struct DependentColumn {
    name: String,
    /// `None` if a query cannot reproduce it.
    expression: Option<String>,
}

/// The parts of one table that depend on the writer's time zone.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ZoneDependence {
    columns: Vec<DependentColumn>,
    indexes: Vec<DependentIndex>,
}

impl ZoneDependence {
    pub(crate) async fn read(
        conn: &mut CopyConnection,
        table: &SchemaObjectName,
    ) -> Result<Self, InitialCopyError> {
        let action = "read the table's definition";
        let result = conn.run(action, format!("SHOW CREATE {table}")).await?;
        let statement = result.rows.first().and_then(|row| row.get(1));
        statement
            .map(|statement| Self::parse(statement))
            .ok_or_else(|| conn.unexpected_result(action))
    }

    /// Analyses the output of `SHOW CREATE TABLE`.
    pub(crate) fn parse(statement: &[u8]) -> Self {
        let clauses = split_clauses(statement);
        let text = |clause: &TableClause<'_>| {
            String::from_utf8_lossy(&statement[clause.span()]).into_owned()
        };
        let of_types = |types: &[&str]| -> BTreeSet<_> {
            let columns = clauses.iter().filter(|clause| clause.has_type(types));
            columns.filter_map(TableClause::column).collect()
        };
        let (timestamps, texts) = (of_types(&["timestamp"]), of_types(&TEXT_TYPES));
        // The columns that read differently in another zone. A generated column can use only earlier generated ones.
        let (mut local, mut computed) = (timestamps.clone(), BTreeSet::new());
        let mut found = Self::default();
        let options = clauses.last().map(text).unwrap_or_default();
        for clause in &clauses {
            let (Some(name), Some(expression)) = (clause.column(), clause.list_after("AS").pop())
            else {
                continue;
            };
            let stores_text_as_time =
                clause.has_type(&TEMPORAL_WORDS) && reads_any(&expression, &texts);
            if !(local.contains(&name)
                || stores_text_as_time
                || uses_zone(&expression, &local, &texts))
            {
                continue;
            }
            if clause.has_keyword("STORED") {
                let sql = String::from_utf8(statement[expression.span()].to_vec()).ok();
                let expression = sql.filter(|_| is_reproducible(&expression, &options));
                found.columns.push(DependentColumn { name, expression });
            } else {
                local.insert(name.clone());
                computed.insert(name);
            }
        }
        let to_part = |part: &TableClause<'_>| match part.column() {
            Some(name) if timestamps.contains(&name) => IndexPart::Timestamp(quote_name(&name)),
            Some(name) => IndexPart::Column(quote_name(&name)),
            None => IndexPart::Expression(text(part).trim_end_matches(" DESC").to_owned()),
        };
        let primary = clauses.iter().filter(|it| it.starts_with(&["PRIMARY"]));
        let primary: Vec<_> = primary.flat_map(|it| it.list_after("KEY")).collect();
        for clause in &clauses {
            let (name, parts) = (clause.index_name(), clause.list_after("KEY"));
            let is_dependent = parts.iter().any(|part| match part.column() {
                Some(name) => computed.contains(&name),
                None => uses_zone(part, &local, &texts),
            });
            found
                .indexes
                .extend(name.filter(|_| is_dependent).map(|name| DependentIndex {
                    name,
                    own_part_count: parts.len(),
                    parts: parts.iter().chain(&primary).map(to_part).collect(),
                }));
        }
        found
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.columns.is_empty() && self.indexes.is_empty()
    }

    pub(crate) fn has_columns(&self) -> bool {
        !self.columns.is_empty()
    }

    pub(crate) fn index_names(&self) -> impl Iterator<Item = &str> {
        self.indexes.iter().map(|index| index.name.as_str())
    }

    /// Returns the name of a stored column or an index that `earlier` does not have with the same definition.
    pub(crate) fn added_since(&self, earlier: &Self) -> Option<&str> {
        let mut columns = self.columns.iter();
        let column = columns.find(|it| !earlier.columns.contains(it));
        let index = self.indexes.iter().find(|it| !earlier.indexes.contains(it));
        let name = column.map(|it| &it.name).or(index.map(|it| &it.name));
        name.map(String::as_str)
    }

    /// Excludes the stored columns for which `may_differ` returns true from the checks.
    pub(crate) fn ignore_columns(&mut self, may_differ: impl Fn(&str) -> bool) {
        self.columns.retain(|column| !may_differ(&column.name));
    }

    /// Returns the hint, to follow the table's name, with which a query is right in every zone.
    pub(crate) fn ignore_indexes(&self) -> String {
        match self.indexes.is_empty() {
            true => String::new(),
            false => format!(
                " IGNORE INDEX ({})",
                comma_list(self.index_names().map(quote_name))
            ),
        }
    }

    /// Checks `rows` in the time zone of `conn`.
    pub(crate) async fn check(
        &self,
        conn: &mut CopyConnection,
        table: &SchemaObjectName,
        rows: CheckedRows<'_>,
    ) -> Result<ZoneCheck, InitialCopyError> {
        let (filter, limit, columns) = match rows {
            CheckedRows::Sample => ("", SAMPLE_ROWS, &self.columns[..]),
            CheckedRows::Batch(filter) => (filter, u64::MAX, &self.columns[..]),
            CheckedRows::Chunk(filter) => (filter, u64::MAX, &[][..]),
        };
        let probe = format!("{}.quorate_zone_probe", quote_name(&table.schema));
        let table = table.quoted();
        let rows = format!("{table}{} {filter} LIMIT {limit}", self.ignore_indexes());
        let mut result = ZoneCheck::default();
        for column in columns {
            // A value that cannot be checked here is compared when its row is read back.
            if column.differs(conn, &probe, &table, &rows).await? {
                result.different.push(format!("column `{}`", column.name));
            }
        }
        for index in &self.indexes {
            let (sql, name) = (index.find_missing_entry(&table, &rows), &index.name);
            if !index.is_searched_by(conn, &sql).await? {
                result.unchecked.push(format!("index `{name}`"));
            } else if !conn.run(ACTION, sql).await?.rows.is_empty() {
                result.different.push(format!("index `{name}`"));
            }
        }
        Ok(result)
    }
}

/// Returns whether a query gives the same result for `expression` as a generated column of a table with `options`.
/// In the column, the [`FORMATTING_FUNCTIONS`] interpret the bytes of their pattern in the table's character set.
fn is_reproducible(expression: &TableClause<'_>, options: &str) -> bool {
    let has_charset = |prefix: &str| options.contains(&format!("DEFAULT CHARSET={prefix}"));
    let is_wide = ["ucs2", "utf16", "utf32"].into_iter().any(has_charset);
    let is_misread = |token: SqlToken<'_>| match token {
        SqlToken::Quoted(literal @ [b'\'', ..]) => is_wide || !literal.is_ascii(),
        _ => false,
    };
    has_charset("utf8")
        || !expression.tokens().any(is_misread)
        || !expression
            .tokens()
            .any(|it| it.is_any(&FORMATTING_FUNCTIONS))
}

/// The stored columns and indexes that a time zone does not reproduce, and the indexes that no query can check.
#[derive(Debug, Default)]
pub(crate) struct ZoneCheck {
    pub(crate) different: Vec<String>,
    pub(crate) unchecked: Vec<String>,
}

impl DependentColumn {
    /// Returns whether one of `rows` has another value than its expression. The temporary table `probe` converts the
    /// result exactly as the column does, which no cast would. Returns false if the account may not create it.
    async fn differs(
        &self,
        conn: &mut CopyConnection,
        probe: &str,
        table: &str,
        rows: &str,
    ) -> Result<bool, InitialCopyError> {
        let (name, Some(expression)) = (quote_name(&self.name), &self.expression) else {
            return Ok(false);
        };
        let create = format!(
            "CREATE TEMPORARY TABLE {probe} SELECT {name} AS kept, {name} AS computed FROM {table} LIMIT 0"
        );
        if let Err(error) = conn.run(ACTION, create).await {
            return error.unless_fatal().map(|_| false);
        }
        // At a higher level, the statement would lock the rows that it reads.
        conn.run(ACTION, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            .await?;
        conn.run(
            ACTION,
            format!("INSERT INTO {probe} SELECT {name}, {expression} FROM {rows}"),
        )
        .await?;
        let compare = format!("SELECT 1 FROM {probe} WHERE NOT (kept <=> computed) LIMIT 1");
        let differs = !conn.run(ACTION, compare).await?.rows.is_empty();
        conn.run(ACTION, format!("DROP TEMPORARY TABLE {probe}"))
            .await?;
        Ok(differs)
    }
}

impl DependentIndex {
    /// Returns a query for one of `rows` that the index does not list under its values. MySQL cannot return the entries of
    /// a functional index, and searches it only for a constant. A reference to an outer query counts as one.
    fn find_missing_entry(&self, table: &str, rows: &str) -> String {
        let (mut values, mut matches, mut conditions) = (Vec::new(), Vec::new(), String::new());
        for (at, part) in self.parts.iter().enumerate() {
            let value = format!("sample.part_{at}");
            let (sql, operator) = match part {
                IndexPart::Column(name) => (name, "<=>"),
                IndexPart::Timestamp(name) => {
                    // A lookup finds only one of two instants with the same local time.
                    values.push(format!(
                        "UNIX_TIMESTAMP({name}) <=> UNIX_TIMESTAMP(CAST({name} AS DATETIME(6))) AS is_reachable_{at}"
                    ));
                    conditions += &format!("sample.is_reachable_{at} AND ");
                    (name, "<=>")
                }
                IndexPart::Expression(sql) => {
                    conditions += &format!("{value} IS NOT NULL AND ");
                    (sql, "=")
                }
            };
            values.push(format!("{sql} AS part_{at}"));
            matches.push(format!("{sql} {operator} {value}"));
        }
        format!(
            "SELECT 1 FROM (SELECT {} FROM {rows}) sample WHERE {conditions}\
             (SELECT 1 FROM {table} searched FORCE INDEX ({}) WHERE {} LIMIT 1) IS NULL LIMIT 1",
            values.join(", "),
            quote_name(&self.name),
            matches.join(" AND ")
        )
    }

    /// Returns whether `sql` looks up all parts of this index. Otherwise it would scan the table for each row.
    async fn is_searched_by(
        &self,
        conn: &mut CopyConnection,
        sql: &str,
    ) -> Result<bool, InitialCopyError> {
        let explain = format!("EXPLAIN FORMAT=TRADITIONAL {sql}");
        let plan = match conn
            .query_rows("plan the search of an index", &explain)
            .await
        {
            Err(error) if error.has_code(&NO_EXPRESSION_CODES) => return Ok(false),
            plan => plan?,
        };
        Ok(plan.iter().any(|[_, _, table, _, _, _, key, _, values]| {
            let searched_parts = values.split_terminator(',').count();
            table == "searched" && *key == self.name && searched_parts >= self.own_part_count
        }))
    }
}

fn uses_zone(
    expression: &TableClause<'_>,
    local: &BTreeSet<String>,
    texts: &BTreeSet<String>,
) -> bool {
    let has_word = |words: &[&str]| expression.tokens().any(|token| token.is_any(words));
    reads_any(expression, local)
        || has_word(&CONVERTING_FUNCTIONS)
        || has_word(&TEMPORAL_WORDS) && reads_any(expression, texts)
}

fn reads_any(expression: &TableClause<'_>, columns: &BTreeSet<String>) -> bool {
    let names = expression
        .tokens()
        .filter(|token| matches!(token, SqlToken::Quoted([b'`', ..])));
    names.filter_map(|token| token.identifier()).any(|name| {
        let name = String::from_utf8_lossy(&name).to_lowercase();
        columns.iter().any(|column| column.to_lowercase() == name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_out_only_patterns_that_the_table_would_misread() {
        for (expression, charset, is_checked) in [
            ("date_format(`ts`,_utf8mb4'%e. März')", "utf8mb4", true),
            ("date_format(`ts`,_utf8mb4'%e. März')", "latin1", false),
            ("date_format(`ts`,_utf8mb4'%e')", "latin1", true),
            ("date_format(`ts`,_utf8mb4'%e')", "utf16", false),
            ("from_unixtime(`größe`,_utf8mb4'%e')", "latin1", true),
            ("concat(`ts`,_utf8mb4' März')", "latin1", true),
            ("hour(`ts`)", "utf16", true),
        ] {
            let statement = format!(
                "CREATE TABLE `t` (`ts` timestamp, `c` text GENERATED ALWAYS AS ({expression}) STORED) DEFAULT CHARSET={charset}"
            );
            let found = ZoneDependence::parse(statement.as_bytes());
            let checked = found.columns[0].expression.as_deref();
            assert_eq!(checked, is_checked.then_some(expression), "{statement}");
        }
    }

    #[test]
    fn finds_what_is_computed_from_an_instant() {
        let found = ZoneDependence::parse(
            b"CREATE TABLE `t` (`id` int, `ts` timestamp(3) NULL, `at` datetime, `name` text,
            `day` date GENERATED ALWAYS AS (from_unixtime(`id`)) STORED,
            `plain` int GENERATED ALWAYS AS (hour(`at`)) STORED,
            `label` text GENERATED ALWAYS AS (concat(`id`,_utf8mb4'ts')) STORED,
            `hour` int GENERATED ALWAYS AS (hour(`ts`)) VIRTUAL,
            `next` int GENERATED ALWAYS AS ((`hour` + 1)) VIRTUAL,
            PRIMARY KEY (`id`,`ts`), KEY `instant` (`ts`), KEY `day` (`day`), KEY `local` ((hour(`at`))),
            KEY `text` ((cast(`name` as datetime))), KEY `size` ((length(`name`))),
            UNIQUE KEY `next` (`next`), KEY `date` (`name`(5),(cast(`ts` as date)) DESC),
            CONSTRAINT `c` FOREIGN KEY (`next`) REFERENCES `u` (`id`)) ENGINE=InnoDB",
        );
        let day = DependentColumn {
            name: "day".to_owned(),
            expression: Some("from_unixtime(`id`)".to_owned()),
        };
        assert_eq!(found.columns, [day]);
        assert_eq!(
            found.ignore_indexes(),
            " IGNORE INDEX (`text`, `next`, `date`)"
        );
        assert_eq!(
            found.indexes[2].parts,
            [
                IndexPart::Column("`name`".to_owned()),
                IndexPart::Expression("(cast(`ts` as date))".to_owned()),
                IndexPart::Column("`id`".to_owned()),
                IndexPart::Timestamp("`ts`".to_owned()),
            ]
        );
    }
}
