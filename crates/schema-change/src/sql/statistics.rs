//! Prepares the optimizer statistics of the shadow table before the cutover.

use quorate_mysqld::{AdminSession, TableName};
use quorate_sql::{quote, quote_name};

use super::AlterError;
use super::plan::ShadowTableCopyPlan;

/// Analyzes the shadow table, whose statistics may not be updated automatically, and copies the
/// original table's histograms to it.
pub(super) async fn update_shadow_statistics(
    session: &mut AdminSession,
    plan: &ShadowTableCopyPlan,
    original: &TableName,
    shadow: &TableName,
) -> Result<(), AlterError> {
    let action = "update the shadow table's statistics";
    let analyze = format!("ANALYZE TABLE {}", shadow.quoted());
    session.run(action, &analyze).await?;
    let (schema, table) = original.literals();
    let sql = format!(
        "SELECT COLUMN_NAME, HISTOGRAM FROM information_schema.COLUMN_STATISTICS \
         WHERE SCHEMA_NAME = {schema} AND TABLE_NAME = {table}"
    );
    for row in session.run(action, &sql).await?.rows {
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
        if let Err(error) = session.run(action, &sql).await
            && error.server_code().is_none()
        {
            return Err(error.into());
        }
    }
    Ok(())
}
