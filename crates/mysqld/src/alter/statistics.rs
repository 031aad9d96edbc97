//! Prepares the optimizer statistics of the shadow table before the cutover.

use super::AlterError;
use super::plan::Plan;
use crate::session::control::{Session, quote, quote_name};
use crate::session::verify::TableName;

/// Analyzes the shadow table, whose statistics may not be updated automatically, and copies the
/// original table's histograms to it.
pub(super) async fn complete(
    session: &mut Session,
    plan: &Plan,
    old: &TableName,
    new: &TableName,
) -> Result<(), AlterError> {
    let what = "update the shadow table's statistics";
    let analyze = format!("ANALYZE TABLE {}", new.quoted());
    session.run(what, &analyze).await?;
    let (schema, table) = old.literals();
    let sql = format!(
        "SELECT COLUMN_NAME, HISTOGRAM FROM information_schema.COLUMN_STATISTICS \
         WHERE SCHEMA_NAME = {schema} AND TABLE_NAME = {table}"
    );
    for row in session.run(what, &sql).await?.rows {
        let [column, histogram] = row.texts();
        let column = quote_name(&column);
        let mut values = plan.values.iter();
        let Some((name, _)) = values.find(|(_, value)| *value == column) else {
            continue;
        };
        let (name, histogram) = (quote_name(name), quote(&histogram));
        let sql = format!("{analyze} UPDATE HISTOGRAM ON {name} USING DATA {histogram}");
        // `USING DATA` requires MySQL 8.0.31. Histograms are optional, so only connection errors
        // are reported.
        if let Err(error) = session.run(what, &sql).await
            && error.server_code().is_none()
        {
            return Err(error.into());
        }
    }
    Ok(())
}
