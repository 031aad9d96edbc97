//! Compares a schema on two servers: definitions, the data dictionary, rows, and the responses to
//! later statements.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use crate::case::{Case, VOLATILE_COLUMN, join, quote_name};
use crate::indexes::compare_and_empty_indexes;
use crate::session::{Response, Session, row_session};

/// The views of `information_schema` that are compared: the name, the expression for the schema,
/// and the columns that do not depend on statistics or on the time.
const DICTIONARY: [(&str, &str, &str); 14] = [
    (
        "TABLES",
        "TABLE_SCHEMA",
        "TABLE_NAME, ENGINE, ROW_FORMAT, TABLE_COLLATION, CREATE_OPTIONS, TABLE_COMMENT",
    ),
    ("COLUMNS", "TABLE_SCHEMA", "*"),
    (
        "STATISTICS",
        "TABLE_SCHEMA",
        "TABLE_NAME, INDEX_NAME, SEQ_IN_INDEX, NON_UNIQUE, COLUMN_NAME, COLLATION, SUB_PART, \
         NULLABLE, INDEX_TYPE, INDEX_COMMENT, IS_VISIBLE, EXPRESSION",
    ),
    ("TABLE_CONSTRAINTS", "TABLE_SCHEMA", "*"),
    ("CHECK_CONSTRAINTS", "CONSTRAINT_SCHEMA", "*"),
    ("KEY_COLUMN_USAGE", "TABLE_SCHEMA", "*"),
    ("REFERENTIAL_CONSTRAINTS", "CONSTRAINT_SCHEMA", "*"),
    (
        "PARTITIONS",
        "TABLE_SCHEMA",
        // The dictionary quotes the columns as the session of the last `ALTER TABLE` did.
        "TABLE_NAME, PARTITION_NAME, SUBPARTITION_NAME, PARTITION_ORDINAL_POSITION, \
         PARTITION_METHOD, SUBPARTITION_METHOD, \
         REPLACE(PARTITION_EXPRESSION, '\"', '`') AS PARTITION_EXPRESSION, \
         REPLACE(SUBPARTITION_EXPRESSION, '\"', '`') AS SUBPARTITION_EXPRESSION, \
         PARTITION_DESCRIPTION, PARTITION_COMMENT",
    ),
    (
        "TRIGGERS",
        "TRIGGER_SCHEMA",
        "TRIGGER_NAME, EVENT_OBJECT_TABLE, ACTION_STATEMENT, SQL_MODE",
    ),
    ("VIEWS", "TABLE_SCHEMA", "TABLE_NAME, VIEW_DEFINITION"),
    (
        "ROUTINES",
        "ROUTINE_SCHEMA",
        "ROUTINE_NAME, ROUTINE_DEFINITION, ROUTINE_COMMENT, SQL_MODE",
    ),
    ("COLUMNS_EXTENSIONS", "TABLE_SCHEMA", "*"),
    ("TABLES_EXTENSIONS", "TABLE_SCHEMA", "*"),
    // The names of the auxiliary tables of a full-text index contain InnoDB's ids.
    (
        "INNODB_TABLES",
        "NAME NOT LIKE '%/fts%' AND SUBSTRING_INDEX(NAME, '/', 1)",
        "NAME, ROW_FORMAT, ZIP_PAGE_SIZE, SPACE_TYPE",
    ),
];
/// Identifies the later statement that fails on a table with a row version.
const EXCHANGE: &str = " EXCHANGE PARTITION ";
/// Makes the server return values as it stores them.
const INSPECTION_SETTINGS: &str =
    "SET NAMES utf8mb4, character_set_results = binary, time_zone = '+00:00', sql_mode = ''";

/// One way in which Quorate's result differs from MySQL's.
#[derive(Clone, Debug)]
pub(crate) struct Difference {
    /// A summary without names or values. Differences of the same kind are reported once.
    pub(crate) kind: String,
    pub(crate) detail: String,
}

impl Difference {
    pub(crate) fn new(
        kind: impl Into<String>,
        expected: impl Display,
        actual: impl Display,
    ) -> Self {
        let (expected, actual) = (expected.to_string(), actual.to_string());
        Self {
            kind: kind.into(),
            detail: format!("  expected: {expected:.600}\n  actual:   {actual:.600}"),
        }
    }

    /// Adds the statement or object that the difference belongs to.
    pub(crate) fn of(mut self, subject: &str) -> Self {
        self.detail = format!("  {subject:.600}\n{}", self.detail);
        self
    }
}

/// The sockets of the server with MySQL's result, and of the server with Quorate's.
#[derive(Clone, Copy)]
pub(crate) struct Servers<'a> {
    pub(crate) expected: &'a Path,
    pub(crate) actual: &'a Path,
    /// The read-write port, if Quorate's result is in a cluster.
    pub(crate) actual_port: Option<u16>,
    /// The number of row versions that Quorate itself may leave.
    pub(crate) row_versions_max: u64,
}

/// Compares the schema, then runs the case's later statements on both servers and compares it
/// again, and finally its indexes. A difference that would only repeat an earlier one is left out.
pub(crate) async fn compare_case(
    servers: Servers<'_>,
    schema: &str,
    case: &Case,
) -> anyhow::Result<Vec<Difference>> {
    let mut pair = SessionPair::inspect(servers, schema).await?;
    let mut differences = pair.compare_tables().await?;
    if differences.is_empty() {
        differences.extend(pair.compare_dictionary(schema).await?);
    }
    let is_equal = differences.is_empty();
    let sql = format!(
        "SELECT MAX(TOTAL_ROW_VERSIONS) FROM information_schema.INNODB_TABLES WHERE NAME LIKE '{schema}/%'"
    );
    let versions = (
        pair.expected.number(&sql).await?,
        pair.actual.number(&sql).await?,
    );
    // A copy is a rebuild, which resets the row versions. Having fewer only lifts restrictions. The
    // cutover of an online schema change leaves one, which the port removes before an exchange.
    if versions.1 > versions.0.max(servers.row_versions_max) {
        differences.push(Difference::new("row versions", versions.0, versions.1));
    }
    if is_equal && !case.later.is_empty() {
        let is_comparable = |sql: &&String| versions.0 == 0 || !sql.contains(EXCHANGE);
        let mut later = SessionPair {
            ignores_counters: false,
            expected: row_session(servers.expected, schema, case).await?,
            actual: row_session(servers.actual, schema, case).await?,
        };
        for sql in case.later.iter().filter(is_comparable) {
            let (expected, actual) = match servers.actual_port.filter(|_| sql.contains(EXCHANGE)) {
                Some(port) => {
                    // The port rebuilds the table before the exchange.
                    let rebuild =
                        format!("ALTER TABLE {} FORCE, ALGORITHM=INPLACE", case.table.name);
                    later.expected.attempt(&rebuild).await?;
                    let client = Session::client(port).await?;
                    let mut client = client.enter(schema, &case.row_settings_sql()).await?;
                    tokio::try_join!(later.expected.attempt(sql), client.attempt(sql))?
                }
                None => later.attempt(sql).await?,
            };
            if expected != actual {
                let kind = format!(
                    "later statement: {} instead of {}",
                    actual.code, expected.code
                );
                differences.push(Difference::new(kind, expected, actual).of(sql));
                return Ok(differences);
            }
            if sql.contains(EXCHANGE) {
                // An exchange exposes the counters of single partitions. In MySQL itself, they
                // depend on the algorithm of earlier changes: only a copy raises all of them.
                for table in [&case.table.name, "exchanged"] {
                    let reset = format!("ALTER TABLE {table} AUTO_INCREMENT = 1");
                    later.attempt(&reset).await?;
                }
            }
        }
        for mut difference in pair.compare_tables().await? {
            difference.kind.insert_str(0, "after later statements, ");
            differences.push(difference);
        }
    }
    if differences.is_empty() {
        differences.extend(compare_and_empty_indexes(servers, schema, case).await?);
    }
    Ok(differences)
}

/// Compares only the definitions and the rows.
pub(crate) async fn compare_tables(
    servers: Servers<'_>,
    schema: &str,
) -> anyhow::Result<Vec<Difference>> {
    SessionPair::inspect(servers, schema)
        .await?
        .compare_tables()
        .await
}

/// Compares the definitions, the rows and the data dictionary, apart from the `AUTO_INCREMENT` counters, which a failed
/// insert advances only on its own server.
pub(crate) async fn compare_replicated(
    servers: Servers<'_>,
    schema: &str,
) -> anyhow::Result<Vec<Difference>> {
    let mut pair = SessionPair::inspect(servers, schema).await?;
    pair.ignores_counters = true;
    let mut differences = pair.compare_tables().await?;
    if differences.is_empty() {
        differences.extend(pair.compare_dictionary(schema).await?);
    }
    Ok(differences)
}

fn without_counter(definition: &str) -> String {
    let (before, after) = definition
        .split_once(" AUTO_INCREMENT=")
        .unwrap_or((definition, ""));
    before.to_owned() + after.trim_start_matches(|it: char| it.is_ascii_digit())
}

struct SessionPair {
    ignores_counters: bool,
    expected: Session,
    actual: Session,
}

impl SessionPair {
    async fn inspect(servers: Servers<'_>, schema: &str) -> anyhow::Result<Self> {
        let open = async |socket| {
            Session::root(socket)
                .await?
                .enter(schema, INSPECTION_SETTINGS)
                .await
        };
        Ok(Self {
            ignores_counters: false,
            expected: open(servers.expected).await?,
            actual: open(servers.actual).await?,
        })
    }

    /// Runs a statement on both servers, and sorts the rows.
    async fn attempt(&mut self, sql: &str) -> anyhow::Result<(Response, Response)> {
        let (expected, actual) = tokio::join!(self.expected.attempt(sql), self.actual.attempt(sql));
        let (mut expected, mut actual) = (expected?, actual?);
        expected.rows.sort();
        actual.rows.sort();
        Ok((expected, actual))
    }

    async fn compare_tables(&mut self) -> anyhow::Result<Vec<Difference>> {
        let (expected, actual) = self.attempt("SHOW TABLES").await?;
        if expected != actual {
            return Ok(vec![Difference::new("list of tables", expected, actual)]);
        }
        let sql = "SELECT TABLE_NAME, COLUMN_NAME, DATA_TYPE FROM information_schema.COLUMNS \
                   WHERE TABLE_SCHEMA = DATABASE() ORDER BY ORDINAL_POSITION";
        let mut tables = BTreeMap::<_, Vec<_>>::new();
        for row in self.expected.run(sql).await? {
            let columns = tables.entry(quote_name(&row[0])).or_default();
            columns.push((row[1].clone(), row[2].clone()));
        }
        let mut differences = Vec::new();
        for (table, columns) in &tables {
            let (expected, actual) = self.attempt(&format!("SHOW CREATE TABLE {table}")).await?;
            let [expected, actual] = [expected, actual].map(|it| {
                let definition = it.rows.concat().into_iter().nth(1).unwrap_or(it.message);
                match self.ignores_counters {
                    true => without_counter(&definition),
                    false => definition,
                }
            });
            differences.extend(compare_definitions(&expected, &actual));
            differences.extend(self.compare_rows(table, columns).await?);
        }
        Ok(differences)
    }

    /// Compares the rows of a table. `columns` has the name and the type of each column.
    async fn compare_rows(
        &mut self,
        table: &str,
        columns: &[(String, String)],
    ) -> anyhow::Result<Option<Difference>> {
        let expression = |(name, data_type): &(String, String)| {
            let column = quote_name(name);
            match data_type.as_str() {
                _ if name == VOLATILE_COLUMN => format!("CONCAT({column}) LIKE '0000-00-%'"),
                // The text of these types does not show everything that is stored.
                "float" => format!("{column} + 0e0"),
                "enum" | "set" => format!("CONCAT({column} + 0, ':', CAST({column} AS BINARY))"),
                "json" => {
                    format!("CONCAT({column}, ':', COALESCE(JSON_TYPE({column} -> '$.a'), ''))")
                }
                _ => column,
            }
        };
        let list = join(columns.iter().map(expression), ", ");
        let (expected, actual) = self.attempt(&format!("SELECT {list} FROM {table}")).await?;
        let difference = match first_different_cell(&expected, &actual) {
            Some((index, expected, actual)) => {
                let (name, data_type) = &columns[index];
                Difference::new(format!("values of type {data_type}"), expected, actual).of(name)
            }
            None if expected.code != actual.code => {
                Difference::new("reading rows", expected, actual)
            }
            None if expected.rows.len() != actual.rows.len() => {
                Difference::new("number of rows", expected.rows.len(), actual.rows.len())
            }
            None => return Ok(None),
        };
        Ok(Some(difference.of(table)))
    }

    async fn compare_dictionary(&mut self, schema: &str) -> anyhow::Result<Option<Difference>> {
        for (view, schema_column, columns) in DICTIONARY {
            let sql = format!(
                "SELECT {columns} FROM information_schema.{view} WHERE {schema_column} = '{schema}'"
            );
            let (expected, actual) = self.attempt(&sql).await?;
            // The server cannot show some definitions, such as binary text in an expression.
            if (expected.code, &expected.rows) == (actual.code, &actual.rows) {
                continue;
            }
            return Ok(Some(match first_different_cell(&expected, &actual) {
                Some((index, one, other)) => {
                    Difference::new(format!("{view}.{}", expected.names[index]), one, other)
                }
                None => Difference::new(view, expected, actual),
            }));
        }
        Ok(None)
    }
}

/// Returns the column index and both values of the first cell that differs, if both responses have
/// the same number of rows.
fn first_different_cell(expected: &Response, actual: &Response) -> Option<(usize, String, String)> {
    if expected.rows.len() != actual.rows.len() {
        return None;
    }
    let (one, other) = expected
        .rows
        .iter()
        .zip(&actual.rows)
        .find(|(one, other)| one != other)?;
    let index = one
        .iter()
        .zip(other)
        .position(|(one, other)| one != other)?;
    Some((
        index,
        format!("{:?}", one[index]),
        format!("{:?}", other[index]),
    ))
}

/// Returns a difference for each line of `SHOW CREATE TABLE` that differs, or only for the first
/// one if lines are missing or out of order.
fn compare_definitions(expected: &str, actual: &str) -> Vec<Difference> {
    let mut differences = Vec::new();
    let lines = |text| {
        str::lines(text)
            .map(|line| line.trim().trim_end_matches(','))
            .chain([""])
    };
    for (one, other) in lines(expected)
        .zip(lines(actual))
        .filter(|(one, other)| one != other)
    {
        let words = |line| str::split(line, [' ', '=']).chain([""]);
        let mut pairs = words(one).zip(words(other)).enumerate();
        let Some((index, (wanted, found))) = pairs.find(|(_, (one, other))| one != other) else {
            continue;
        };
        if index == 0 || index == 1 && one.starts_with(['K', 'C']) {
            let kind = "SHOW CREATE TABLE: names or order of lines";
            differences.push(Difference::new(kind, one, other));
            break;
        }
        let is_keyword = |word: &&str| {
            word.len() > 2 && word.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
        };
        // Name the difference after the keyword that differs, or else after the one before it.
        let before = words(one).take(index).filter(is_keyword).last();
        let kind = match (is_keyword(&found), is_keyword(&wanted)) {
            (true, _) => format!("unexpected {found}"),
            (_, true) => format!("missing {wanted}"),
            _ => format!("text after {}", before.unwrap_or("the name")),
        };
        differences.push(Difference::new(
            format!("SHOW CREATE TABLE: {kind}"),
            one,
            other,
        ));
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_definition_differences_by_keyword() {
        let kinds = |expected, actual| -> Vec<_> {
            let differences = compare_definitions(expected, actual).into_iter();
            differences
                .map(|it| it.kind.replace("SHOW CREATE TABLE: ", ""))
                .collect()
        };
        assert!(kinds("`a` int,\n`b` int", "`a` int,\n`b` int").is_empty());
        assert_eq!(
            kinds("`a` text DEFAULT 'é'", "`a` text DEFAULT '?'"),
            ["text after DEFAULT"]
        );
        assert_eq!(kinds("`a` int INVISIBLE", "`a` int"), ["missing INVISIBLE"]);
        assert_eq!(
            kinds("`a` int", "`a` int,\n`b` int"),
            ["names or order of lines"]
        );
    }
}
