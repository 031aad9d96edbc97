//! Finds tables that a rolled-back DDL statement has made unusable until the server restarts.
//!
//! When a statement that rebuilds a table fails after it has dropped the old table, InnoDB renames
//! the old file back, and derives the tablespace's name in memory from the file name
//! (`fil_op_replay_rename`). If the two differ, because the name is encoded in file names, every
//! later attempt to open the table fails. The files are intact. A demotion interrupts running
//! statements, so it can cause this. So can crash recovery, when it undoes the file rename of an
//! `ALTER`, `RENAME` or `TRUNCATE TABLE`.

use std::time::Duration;

use quorate_types::error_chain;
use tokio::time::Instant;

use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::verify::TableName;

/// "Tablespace is missing", and "Table doesn't exist", which a partitioned table returns instead.
const STALE_TABLESPACE_ERRORS: [u16; 2] = [1812, 1146];
/// The limit for the search. The server applies nothing meanwhile.
const TIME_LIMIT: Duration = Duration::from_secs(3);
/// Keeps the list of tables below the client's limit for one result.
const TABLES_MAX: usize = 50_000;
/// Matches a name that MySQL changes in file names: it has special characters, or is the name of a
/// Windows device, to which MySQL appends `@@@` on all platforms.
const ENCODED_NAME: &str = "[^A-Za-z0-9_]|^(?i:con|prn|aux|nul|com[0-9]|lpt[0-9])$";

impl AdminSession {
    /// Opens the tables whose file names are encoded, and returns the first one whose tablespace
    /// InnoDB cannot find. Gives up with a warning after a few seconds, or if the server cannot
    /// list the tables. No DDL may run meanwhile.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn find_stale_tablespace(&mut self) -> Result<Option<TableName>, AdminSessionError> {
        let deadline = Instant::now() + TIME_LIMIT;
        let tables = match self.tables_with_encoded_names().await {
            Err(error) if error.session_is_usable() => {
                warn_of_incomplete_search(&error_chain(&error));
                return Ok(None);
            }
            result => result?,
        };
        for (opened, table) in tables.into_iter().enumerate() {
            if opened == TABLES_MAX || Instant::now() >= deadline {
                warn_of_incomplete_search("too many tables");
                break;
            }
            let sql = format!("{} 1 FROM {} LIMIT 0", timed_select(), table.quoted());
            match self.run("open a table", &sql).await {
                Err(error) if error.has_code(&STALE_TABLESPACE_ERRORS) => return Ok(Some(table)),
                Err(error) if !error.session_is_usable() => return Err(error),
                // Other errors, such as a discarded tablespace, do not go away with a restart.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Lists the tables with an encoded schema, table, partition or subpartition name.
    async fn tables_with_encoded_names(&mut self) -> Result<Vec<TableName>, AdminSessionError> {
        let either_is_encoded = |columns: [&str; 2]| {
            let matches = |column| format!("REGEXP_LIKE({column}, '{ENCODED_NAME}', 'c')");
            columns.map(matches).join(" OR ")
        };
        let sql = format!(
            "{} TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE ENGINE = 'InnoDB' AND ({}) \
             UNION SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.PARTITIONS \
             WHERE PARTITION_NAME IS NOT NULL AND ({}) LIMIT {}",
            timed_select(),
            either_is_encoded(["TABLE_SCHEMA", "TABLE_NAME"]),
            either_is_encoded(["PARTITION_NAME", "SUBPARTITION_NAME"]),
            TABLES_MAX + 1,
        );
        self.collect_rows("list the tables", &sql, TableName::from_row)
            .await
    }
}

fn timed_select() -> String {
    let limit_ms = TIME_LIMIT.as_millis();
    format!("SELECT /*+ MAX_EXECUTION_TIME({limit_ms}) */")
}

fn warn_of_incomplete_search(reason: &str) {
    tracing::warn!(
        reason,
        "did not check that all tables can be opened; if an existing table returns error 1812 or 1146, restart this node"
    );
}
