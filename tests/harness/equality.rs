//! Checks that all servers have the same GTIDs and the same table contents.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_types::GtidSet;

use crate::polling::eventually;
use crate::sql::{SqlClient, SqlError};

/// Returns a server's `gtid_executed` and the checksum of every application table.
///
/// # Errors
/// If the server is unreachable or a query fails.
pub async fn fingerprint(socket: &Path) -> Result<(GtidSet, Vec<Vec<String>>), SqlError> {
    let mut sql = SqlClient::connect_root(socket).await?;
    // With a multi-valued index on a JSON array, `CHECKSUM TABLE` was observed to depend on memory
    // addresses. Tables with JSON columns are therefore compared by the text of their rows.
    let tables = "SELECT CONCAT('`', REPLACE(table_schema, '`', '``'), '`.`', REPLACE(table_name, '`', '``'), '`'), \
                  (SELECT GROUP_CONCAT('`', REPLACE(column_name, '`', '``'), '`' ORDER BY ordinal_position) \
                  FROM information_schema.columns c \
                  WHERE c.table_schema = t.table_schema AND c.table_name = t.table_name \
                  HAVING SUM(data_type = 'json') > 0) FROM information_schema.tables t \
                  WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') \
                  AND table_type = 'BASE TABLE' ORDER BY 1";
    let mut checksums = Vec::new();
    for row in sql.rows(tables).await? {
        let (table, json_table_columns) = (&row[0], &row[1]);
        let checksum = match json_table_columns.as_str() {
            "NULL" => format!("CHECKSUM TABLE {table} EXTENDED"),
            columns => format!(
                "SELECT '{table}', COUNT(*), BIT_XOR(CRC32(CONCAT_WS('#', {columns}))) FROM {table}"
            ),
        };
        checksums.extend(sql.rows(&checksum).await?);
    }
    let executed = sql.value("SELECT @@global.gtid_executed").await?;
    Ok((
        executed
            .parse()
            .expect("gtid_executed is not a valid GTID set"),
        checksums,
    ))
}

/// Waits until all servers have the same `gtid_executed` and the same checksum for every table.
///
/// # Panics
/// If the servers still differ when the wait times out.
pub async fn assert_servers_equal(sockets: &[PathBuf], timeout: Duration) {
    let mut fingerprints = Vec::new();
    let equal = eventually(timeout, async || {
        fingerprints.clear();
        for socket in sockets {
            fingerprints.push(fingerprint(socket).await.map_err(|error| error.to_string()));
        }
        fingerprints[0].is_ok() && fingerprints.iter().all(|other| *other == fingerprints[0])
    })
    .await;
    assert!(
        equal,
        "servers differ after {timeout:?}:\n{fingerprints:#?}"
    );
}
