//! Refuses online schema changes whose shadow table could differ from the result of a plain `ALTER TABLE`.

use quorate_mysqld::AdminSession;
use quorate_types::SchemaChangeSpec;

use super::clauses::AlterClauses;
use super::definition::TableDefinition;
use super::key::KeyColumnType;
use super::key_range::KeyedTable;
use super::plan::source_column;
use super::{AlterError, OnlineAlterRejectionReason, refuse, session_settings};

/// Refuses a change under `ALLOW_INVALID_DATES` that could give other dates than a plain `ALTER TABLE`.
pub(super) fn refuse_invalid_date_hazards(
    old: &TableDefinition,
    new: &TableDefinition,
    clauses: &AlterClauses,
    uses_copy_algorithm: bool,
) -> Result<(), AlterError> {
    // The copy finds rows by comparing their keys with literals, which fails for an invalid date.
    for name in old.keys.iter().flat_map(|key| &key.columns) {
        if old.column(name).is_some_and(|column| column.is_date()) {
            return refuse(OnlineAlterRejectionReason::InvalidDatesInKey {
                column: name.clone(),
            });
        }
    }
    if uses_copy_algorithm {
        return Ok(());
    }
    // The rows of an in-place change are copied without that mode, and any expression may parse a date.
    if !new.expressions.is_empty() {
        return refuse(OnlineAlterRejectionReason::InvalidDatesInExpression);
    }
    for column in &new.columns {
        let is_computed = column.has_default_expression && !column.defaults_to_now;
        if is_computed && source_column(column, old, clauses)?.is_none() {
            return refuse(OnlineAlterRejectionReason::InvalidDatesInDefault {
                column: column.name.clone(),
            });
        }
    }
    Ok(())
}

/// Refuses a change under `PAD_CHAR_TO_FULL_LENGTH` if the table has or gets a `CHAR` column. A plain
/// `ALTER TABLE` then pads it in conversions, expressions and defaults, but the rows are copied without that mode.
pub(super) async fn refuse_padded_columns(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    (old, new): (&TableDefinition, &TableDefinition),
) -> Result<(), AlterError> {
    let mode = match alteration.settings.get("sql_mode") {
        Some(mode) => Some(mode.clone()),
        None => session.global_variable("sql_mode").await?,
    };
    if !mode.is_some_and(|mode| mode.contains("PAD_CHAR_TO_FULL_LENGTH")) {
        return Ok(());
    }
    let mut columns = old.columns.iter().chain(&new.columns);
    match columns.find(|column| column.data_type == "char") {
        Some(column) => refuse(OnlineAlterRejectionReason::PaddedChar {
            column: column.name.clone(),
        }),
        None => Ok(()),
    }
}

/// Searches the key for dates such as February 31, and for zero dates that the SQL mode of the copy forbids.
///
/// The search takes at most five seconds for each column, because the client waits for the start. If it misses such a
/// date, the copy fails when it reaches that row, and leaves the table unchanged.
pub(super) async fn refuse_invalid_key_dates(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    (rows, definition): (&KeyedTable, &TableDefinition),
    uses_copy_algorithm: bool,
) -> Result<(), AlterError> {
    /// MySQL's error for a query that exceeds its `MAX_EXECUTION_TIME`.
    const QUERY_TIMEOUT: u16 = 3024;
    let action = "search the table's key for invalid dates";
    let modes = session_settings::copy_algorithm_modes(session, alteration).await?;
    let is_enforced = |name: &str| uses_copy_algorithm && modes.iter().any(|mode| mode == name);
    let (forbids_zero, forbids_zero_part) =
        (is_enforced("NO_ZERO_DATE"), is_enforced("NO_ZERO_IN_DATE"));
    for (name, key) in &rows.columns {
        let column = definition.column(&key.old);
        let is_timestamp = key.kind == KeyColumnType::Timestamp;
        if !column.is_some_and(|column| column.is_date()) || is_timestamp && !forbids_zero {
            continue;
        }
        let sql = format!(
            "SELECT /*+ MAX_EXECUTION_TIME(5000) */ 1 FROM {} WHERE MONTH({name}) * DAY({name}) = 0 \
             AND IF(YEAR({name}) + MONTH({name}) + DAY({name}) = 0, {forbids_zero}, {forbids_zero_part}) \
             OR DAY({name}) > 28 AND DAY({name}) > DAY(LAST_DAY(DATE_FORMAT({name}, '%Y-%m-01'))) LIMIT 1",
            rows.source()
        );
        let found = session.run_ignoring(&[QUERY_TIMEOUT], action, &sql).await?;
        session.run(action, "COMMIT").await?;
        if found.is_some_and(|found| !found.rows.is_empty()) {
            let column = key.old.clone();
            return refuse(OnlineAlterRejectionReason::InvalidDatesInKey { column });
        }
    }
    Ok(())
}
