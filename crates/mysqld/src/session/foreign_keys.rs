//! Loads foreign keys into InnoDB's dictionary cache before concurrent writers need them.
//!
//! When InnoDB first opens a table (`dd_open_table_one`), it publishes the table in the cache and only then loads the
//! foreign keys that reference it. A second thread that finds the table in between treats it as having no children: it
//! skips `CASCADE` and `SET NULL` actions and `RESTRICT` checks without an error. MySQL 8.0, 8.4 and 9.x with native
//! foreign keys are affected.
//!
//! Once both tables of a foreign key are cached, InnoDB never evicts them, and `ALTER`, `RENAME` and `TRUNCATE` reload
//! them under an exclusive lock. A parent can therefore be uncached only after a server start, or after a statement adds
//! a foreign key to a parent that was not cached, because `CREATE TABLE` does not open the parent.

use std::collections::BTreeSet;

use quorate_mysql_wire::Row;
use quorate_types::error_chain;

use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::verify::TableName;

const LIST_FOREIGN_KEYS: &str = "SELECT r.CONSTRAINT_SCHEMA, r.TABLE_NAME, r.UNIQUE_CONSTRAINT_SCHEMA, \
    r.REFERENCED_TABLE_NAME FROM information_schema.REFERENTIAL_CONSTRAINTS r";
/// Limits the memory that [`AdminSession::load_tables_for_replay`] spends on table definitions.
const REPLAY_TABLES_MAX: usize = 20_000;
/// The largest value of `table_definition_cache`, which also sizes InnoDB's dictionary cache.
const DEFINITION_CACHE_MAX: u32 = 524_288;
/// Errors that need no warning: a missing schema or table (`foreign_key_checks=0` allows a missing parent), and a lock
/// wait timeout (the DDL statement that holds the lock opens the table itself).
const EXPECTED_ERRORS: [u16; 3] = [1049, 1146, 1205];
const MISSING_TABLE_ERRORS: [u16; 2] = [1049, 1146];
const ER_LOCK_DEADLOCK: u16 = 1213;
const OPEN_ACTION: &str = "open a table to load its foreign keys";

impl AdminSession {
    /// Opens every table that takes part in a foreign key. Call this after a server start, before the applier or clients
    /// can write.
    ///
    /// # Errors
    /// If the connection fails, or the foreign keys cannot be listed.
    pub async fn load_foreign_keys(&mut self) -> Result<(), AdminSessionError> {
        self.open_related_tables(LIST_FOREIGN_KEYS).await
    }

    /// Opens the tables with foreign keys that were defined at or after `unix_seconds`, and their parents. Changes the
    /// session's time zone.
    ///
    /// # Errors
    /// If the connection fails, or the foreign keys cannot be listed.
    pub async fn load_foreign_keys_since(
        &mut self,
        unix_seconds: u32,
    ) -> Result<(), AdminSessionError> {
        self.run(
            "set the session time zone to UTC",
            "SET SESSION time_zone='+00:00'",
        )
        .await?;
        let sql = format!(
            "{LIST_FOREIGN_KEYS} JOIN information_schema.TABLES t ON t.TABLE_SCHEMA = r.CONSTRAINT_SCHEMA \
             AND t.TABLE_NAME = r.TABLE_NAME WHERE t.CREATE_TIME >= FROM_UNIXTIME({unix_seconds})"
        );
        self.open_related_tables(&sql).await
    }

    /// Prepares a temporary server that replays a log without pausing after DDL. Any table may become a parent during
    /// the replay, so all tables are loaded and kept in the cache. Above a limit, only the existing foreign keys are.
    ///
    /// # Errors
    /// If the connection fails, or the tables cannot be listed.
    pub async fn load_tables_for_replay(&mut self) -> Result<(), AdminSessionError> {
        let tables = self.base_tables().await?;
        if tables.len() > REPLAY_TABLES_MAX {
            self.load_foreign_keys().await?;
        } else {
            let sql = format!("SET GLOBAL table_definition_cache={DEFINITION_CACHE_MAX}");
            self.run("enlarge the dictionary cache", &sql).await?;
            let names = tables.into_iter().map(|table| table.name).collect();
            self.open_tables(&names).await?;
        }
        // An open table computes generated columns with the settings of the session that opened it. Closing it leaves
        // InnoDB's dictionary cache as it is.
        self.close_all_tables().await
    }

    /// Returns the parent and the child of every foreign key.
    pub async fn list_foreign_keys(&mut self) -> Result<Vec<[TableName; 2]>, AdminSessionError> {
        self.collect_rows("list foreign keys", LIST_FOREIGN_KEYS, both_ends)
            .await
    }

    /// Opens both ends of each listed foreign key. Opening the parent loads its children too, unless a background thread
    /// such as purge opened the parent first and is still loading them.
    async fn open_related_tables(&mut self, list_sql: &str) -> Result<(), AdminSessionError> {
        let keys: Vec<_> = self
            .collect_rows("list foreign keys", list_sql, both_ends)
            .await?;
        self.open_tables(&keys.into_iter().flatten().collect())
            .await
    }

    /// Opens each table to load it into the dictionary cache. A table that cannot be opened, such
    /// as one with a discarded tablespace, is logged and skipped.
    async fn open_tables(&mut self, tables: &BTreeSet<TableName>) -> Result<(), AdminSessionError> {
        if tables.is_empty() {
            return Ok(());
        }
        self.run(OPEN_ACTION, "SET SESSION lock_wait_timeout=1")
            .await?;
        let mut failures = self.open_each(tables, &EXPECTED_ERRORS).await?;
        // Opening a parent also locks its children, which can deadlock with DDL. The parent is then cached without that
        // child, so the child itself must be opened, and a timeout is no longer harmless.
        if failures
            .iter()
            .any(|(_, error)| error.has_code(&[ER_LOCK_DEADLOCK]))
        {
            failures = self.open_each(tables, &MISSING_TABLE_ERRORS).await?;
        }
        for (table, error) in failures {
            tracing::warn!(
                %table,
                error = error_chain(&error),
                "failed to load the foreign keys of a table"
            );
        }
        self.execute(OPEN_ACTION, "SET SESSION lock_wait_timeout=31536000")
            .await
    }

    /// Returns the tables that the server failed to open, except with one of the `ignored` error codes.
    async fn open_each<'t>(
        &mut self,
        tables: &'t BTreeSet<TableName>,
        ignored: &[u16],
    ) -> Result<Vec<(&'t TableName, AdminSessionError)>, AdminSessionError> {
        let mut failures = Vec::new();
        for table in tables {
            let sql = format!("SELECT 1 FROM {} LIMIT 0", table.quoted());
            match self.run_ignoring(ignored, OPEN_ACTION, &sql).await {
                Ok(_) => {}
                Err(error) if error.session_is_usable() => failures.push((table, error)),
                Err(error) => return Err(error),
            }
        }
        Ok(failures)
    }
}

/// Reads the parent and the child from a row of [`LIST_FOREIGN_KEYS`].
fn both_ends(row: &Row) -> Option<[TableName; 2]> {
    let parent = TableName::new(&row.text(2)?, &row.text(3)?);
    Some([parent, TableName::from_row(row)?])
}
