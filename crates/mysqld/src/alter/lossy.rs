//! Refuses online schema changes whose shadow table could differ from the result of a plain `ALTER TABLE`.

use quorate_sql::{SqlToken, SqlTokenizer};

use super::clauses::AlterClauses;
use super::definition::{ColumnDefinition, TableDefinition};
use super::plan::{GUARD_COLUMN, source_column};
use super::{AlterError, OnlineAlterRejectionReason, refuse};

/// Refuses a table that may not survive a round trip through its `SHOW CREATE TABLE` output.
///
/// The server labels that output as utf8mb3. A character or byte that it cannot represent there appears as `?`, and
/// `information_schema` loses `ENUM` and `SET` labels in the same way. So every `?` counts as non-ASCII text, except in
/// comments, which the data dictionary itself stores as utf8mb3. Identifiers and hexadecimal literals are exact.
pub(super) fn refuse_non_ascii_text(create_table: &str) -> Result<(), AlterError> {
    match may_contain_non_ascii_text(create_table) {
        true => refuse(OnlineAlterRejectionReason::NonAsciiText),
        false => Ok(()),
    }
}

fn may_contain_non_ascii_text(create_table: &str) -> bool {
    let is_suspect = |byte: &&u8| !byte.is_ascii() || **byte == b'?';
    // Exempt bytes are counted, rather than suspect ones searched for, because the tokenizer skips the contents of
    // version comments for newer servers.
    let mut exempt = 0;
    let mut in_comment_clause = false;
    for token in SqlTokenizer::new(create_table.as_bytes(), true) {
        exempt += match token {
            SqlToken::Quoted(name @ [b'`', ..]) => name.iter().filter(is_suspect).count(),
            SqlToken::Quoted(text) if in_comment_clause => {
                text.iter().filter(|byte| **byte == b'?').count()
            }
            _ => 0,
        };
        in_comment_clause =
            token.is_word("COMMENT") || in_comment_clause && token == SqlToken::Symbol(b'=');
    }
    create_table.as_bytes().iter().filter(is_suspect).count() > exempt
}

/// Refuses a change under `ALLOW_INVALID_DATES` in which the copy would convert or compute a date.
///
/// Rows are copied without that mode, so only a date that keeps its exact type is certain to keep its value. Any
/// generated column or functional index may parse a date.
pub(super) fn refuse_date_conversions(
    old: &TableDefinition,
    new: &TableDefinition,
    clauses: &AlterClauses,
) -> Result<(), AlterError> {
    if !new.expressions.is_empty() {
        return refuse(OnlineAlterRejectionReason::InvalidDatesInExpression);
    }
    // The copy finds rows by comparing their keys with literals, which fails for an invalid date.
    let mut key_columns = old.keys.iter().flat_map(|key| &key.columns);
    if let Some(name) = key_columns.find(|name| old.column(name).is_some_and(is_date)) {
        return refuse(OnlineAlterRejectionReason::InvalidDatesInKey {
            column: name.clone(),
        });
    }
    for column in new
        .columns
        .iter()
        .filter(|column| column.name != GUARD_COLUMN)
    {
        let is_converted = match source_column(column, old, clauses)? {
            Some(source) => {
                (is_date(source) || is_date(column)) && source.column_type != column.column_type
            }
            None => column.has_default_expression && !column.defaults_to_now,
        };
        if is_converted {
            return refuse(OnlineAlterRejectionReason::InvalidDatesConverted {
                column: column.name.clone(),
            });
        }
    }
    Ok(())
}

fn is_date(column: &ColumnDefinition) -> bool {
    matches!(&*column.data_type, "date" | "datetime" | "timestamp")
}
