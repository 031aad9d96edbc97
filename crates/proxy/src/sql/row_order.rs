//! Finds the DDL with which results depend on the order of the rows in a table without a key. Each server has its own order.

use quorate_sql::{
    DdlTarget, StatementKind, defines_auto_increment, quote_name, split_at_commas, statements,
};

use crate::sql::alter::AlterStatement;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

const NUMBERING_CAUSE: &str = "Each would number the rows of this table without a key in its own order. Run it as a copy: \
    alone and without other clauses, or with `quorate alter` if applications.alter_table is plain. If that is not possible, create \
    a table with the new column, and fill it with INSERT ... SELECT";
const CASCADE_CAUSE: &str = "ON UPDATE CASCADE from a non-unique key depends on the order in which the parent's rows are updated. \
    Give the parent a primary key";

/// Returns the SQL condition under which a command has the same result on all servers, and the reason for refusing it
/// otherwise. `None` if it always has.
pub(crate) fn requirement(
    command: &[u8],
    dialect: SqlDialect,
    escapes: bool,
) -> Option<(String, &'static str)> {
    let all = |conditions: Vec<String>, cause| {
        (!conditions.is_empty()).then(|| (conditions.join(" AND "), cause))
    };
    let each = || statements(command, dialect);
    all(
        each()
            .filter_map(|text| numbers_alike(text, dialect, escapes))
            .collect(),
        NUMBERING_CAUSE,
    )
    .or_else(|| {
        all(
            each()
                .flat_map(|text| cascades_alike(text, dialect))
                .collect(),
            CASCADE_CAUSE,
        )
    })
}

fn literal(name: &[u8]) -> String {
    format!("CONVERT(X'{}' USING utf8mb3)", hex::encode(name))
}

fn numbers_alike(text: &[u8], dialect: SqlDialect, escapes: bool) -> Option<String> {
    let AlterStatement { schema, table, .. } = AlterStatement::parse(text, escapes)?;
    let tokens: Vec<_> = SqlTokenizer::with_dialect(text, dialect).collect();
    let clause =
        split_at_commas(&tokens).find(|clause| defines_auto_increment(clause.iter().copied()))?;
    let mut rest = clause
        .iter()
        .skip_while(|token| !token.is_any(&["modify", "change"]))
        .skip(1);
    let existing = rest
        .find(|token| !token.is_word("column"))
        .and_then(|name| String::from_utf8(name.identifier()?).ok());
    // An existing column keeps its other values, and a single row has only one order.
    let rows = match existing.map(|name| quote_name(&name)) {
        Some(column) => format!("WHERE {column} IS NULL OR {column} = 0 LIMIT 1"),
        None => "LIMIT 1, 1".to_owned(),
    };
    let (schema, prefix) = schema.map_or(("DATABASE()".to_owned(), String::new()), |name| {
        (literal(name.as_bytes()), quote_name(&name) + ".")
    });
    // The locking read waits for the rows that are not committed yet.
    Some(format!(
        "((SELECT IFNULL(MAX(COLUMN_KEY = 'PRI' OR LOCATE('auto_increment', EXTRA)), 1) FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {}) OR (SELECT 1 FROM {prefix}{} {rows} FOR SHARE) IS NULL)",
        literal(table.as_bytes()),
        quote_name(&table)
    ))
}

/// Returns a condition for each foreign key with `ON UPDATE CASCADE`. A dump, which turns `foreign_key_checks` off, meets it.
fn cascades_alike(text: &[u8], dialect: SqlDialect) -> Vec<String> {
    const DOT: SqlToken<'_> = SqlToken::Symbol(b'.');
    let tokens = SqlTokenizer::with_dialect(text, dialect);
    if !matches!(
        StatementKind::of(tokens.clone()),
        StatementKind::Create(DdlTarget::Table) | StatementKind::Alter(DdlTarget::Table)
    ) {
        return Vec::new();
    }
    let tokens: Vec<_> = tokens.collect();
    let mut parts = tokens.split(|token| token.is_word("references"));
    // The longest start is `CREATE TABLE IF NOT EXISTS db.`.
    let own_schema = parts
        .next()
        .and_then(|head| head.windows(2).take(6).find(|pair| pair[1] == DOT))
        .map(|pair| &pair[0]);
    let cascades = |part: &&[SqlToken<'_>]| {
        part.windows(2)
            .any(|pair| pair[0].is_word("update") && pair[1].is_word("cascade"))
    };
    let condition = |part: &[SqlToken<'_>]| {
        let (schema, table, column) = match part {
            [schema, DOT, table, SqlToken::Symbol(b'('), column, ..] => {
                (Some(schema), table, column)
            }
            [table, SqlToken::Symbol(b'('), column, ..] => (own_schema, table, column),
            _ => return None,
        };
        let schema = schema
            .and_then(SqlToken::identifier)
            .map_or("DATABASE()".to_owned(), |name| literal(&name));
        Some(format!(
            "(NOT @@foreign_key_checks OR (SELECT IFNULL(MAX(NOT NON_UNIQUE AND (INDEX_NAME = 'PRIMARY' OR COLUMN_NAME = {})), 1) \
             FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {}))",
            literal(&column.identifier()?),
            literal(&table.identifier()?)
        ))
    };
    parts.filter(cascades).filter_map(condition).collect()
}
