//! Refuses online schema changes whose shadow table could differ from the result of a plain `ALTER TABLE`.

use super::clauses::AlterClauses;
use super::definition::TableDefinition;
use super::plan::source_column;
use super::{AlterError, OnlineAlterRejectionReason, refuse};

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
