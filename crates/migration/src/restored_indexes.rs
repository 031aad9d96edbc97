//! Finds the indexes of restored data that give wrong results in another time zone than the application's.

use quorate_sql::{SYSTEM_SCHEMAS, quote_name};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{SchemaObjectKind, SchemaObjectName};
use crate::initial_copy::zone_dependence::ZoneDependence;
use crate::{InitialCopyError, SessionFactory};

/// Returns the qualified name of each index whose entries depend on the time zone of the session that wrote them.
///
/// # Errors
/// If the server cannot be queried.
pub async fn zone_dependent_indexes(
    open: &SessionFactory,
) -> Result<Vec<String>, InitialCopyError> {
    let mut conn = CopyConnection::open(open, "restored").await?;
    let sql = format!(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.STATISTICS \
         WHERE TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} AND COLUMN_NAME IS NULL \
         UNION SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} AND EXTRA LIKE '%VIRTUAL GENERATED%'"
    );
    let (kind, mut names) = (SchemaObjectKind::Table, Vec::new());
    for [schema, name] in conn
        .query_rows("list the tables with expressions", &sql)
        .await?
    {
        let table = SchemaObjectName { kind, schema, name };
        let dependence = ZoneDependence::read(&mut conn, &table).await?;
        let indexes = dependence.index_names().map(quote_name);
        names.extend(indexes.map(|index| format!("{index} of {}", table.quoted())));
    }
    conn.close().await;
    Ok(names)
}
