//! Numbers the rows of a table without a key, for a change that adds an `AUTO_INCREMENT` column (decision 9).
//!
//! Each server stores such rows in its own order, so a plain `ALTER TABLE` would give them different numbers. The primary
//! numbers them once in a temporary table, and that replaces the original as the source of the copy.

use std::collections::BTreeSet;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName, comma_list};
use quorate_sql::{SqlTokenizer, defines_auto_increment, quote_name};
use quorate_types::SchemaChangeSpec;

use super::AlterError;
use super::copy::ShadowTableCopy;
use super::definition::TableDefinition;
use super::key::NUMBER_COLUMN;
use super::plan::NumberedColumn;
use super::session_settings::{client_setting, has_backslash_escapes};
use super::work_schemas::AlterTempSchemaSql;

const ACTION: &str = "number the table's rows";

impl ShadowTableCopy {
    /// Returns whether the change may number rows that the servers store in different orders.
    ///
    /// # Errors
    /// Fails if the table does not exist.
    pub async fn is_needed_for_numbers(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<bool, AlterError> {
        if !defines_auto_increment(SqlTokenizer::new(
            alteration.change.as_bytes(),
            has_backslash_escapes(alteration),
        )) {
            return Ok(false);
        }
        let old = TableDefinition::of(session, &TableName::from_alteration(alteration)).await?;
        Ok(!old.is_ordered_by_key() && !old.columns.iter().any(|column| column.is_auto_increment))
    }

    /// Returns whether rows are copied by their new numbers. Changed rows cannot be copied again then, and the copy cannot
    /// continue in another session.
    #[must_use]
    pub fn numbers_rows(&self) -> bool {
        self.plan.numbered.is_some()
    }

    /// Blocks writes to the table until `session` is closed. Like a plain `ALTER TABLE`, this allows reads. `with_parents` also
    /// blocks writes to the tables whose changes cascade into it.
    ///
    /// # Errors
    /// Fails if a transaction keeps using the table for `wait_s` seconds.
    pub async fn block_writes(
        &self,
        session: &mut AdminSession,
        wait_s: u64,
        with_parents: bool,
    ) -> Result<(), AdminSessionError> {
        let action = "block writes to the table";
        session
            .run(action, &format!("SET SESSION lock_wait_timeout={wait_s}"))
            .await?;
        let parents = self.watched_parents().into_iter().filter(|_| with_parents);
        let mut tables: BTreeSet<_> = parents
            .map(|parent| TableName::new(&parent.schema, &parent.name).quoted())
            .collect();
        tables.insert(self.table.quoted());
        // Unlike `LOCK TABLES … READ`, this request has priority over later writes.
        session
            .execute(
                action,
                &format!("FLUSH LOCAL TABLES {} WITH READ LOCK", comma_list(tables)),
            )
            .await
    }

    /// Fills a temporary table with the table's rows, in the order in which this server stores them. Commits.
    pub(super) async fn number_rows(
        &self,
        session: &mut AdminSession,
        numbered: &NumberedColumn,
    ) -> Result<(), AdminSessionError> {
        let (table, target) = (self.table.quoted(), &self.original_rows.name);
        let columns = comma_list(
            self.definitions
                .old
                .columns
                .iter()
                .map(|column| quote_name(&column.name)),
        );
        let shadow = AlterTempSchemaSql::shadow_table(&self.table).quoted();
        let first = self.definitions.clauses.auto_increment.unwrap_or(1);
        let mode = client_setting(session, &self.alteration, "sql_mode").await?;
        let value = match mode.is_some_and(|mode| mode.contains("NO_AUTO_VALUE_ON_ZERO")) {
            true => numbered.source.clone(),
            false => format!("NULLIF({}, 0)", numbered.source),
        };
        // The session's own values mark its transactions for the feed. They have also moved the shadow table's counter.
        let mut hints = String::new();
        for name in ["auto_increment_increment", "auto_increment_offset"] {
            hints += &format!(
                "SET_VAR({name}={}) ",
                session.global_variable(name).await?.unwrap_or_default()
            );
        }
        for sql in [
            format!("ALTER TABLE {shadow} AUTO_INCREMENT={first}, ALGORITHM=INPLACE"),
            format!("DROP TEMPORARY TABLE IF EXISTS {target}"),
            format!(
                "CREATE TEMPORARY TABLE {target} ({NUMBER_COLUMN} {} NOT NULL AUTO_INCREMENT, KEY ({NUMBER_COLUMN})) \
                 ENGINE=InnoDB AUTO_INCREMENT={first} SELECT {columns} FROM {table} LIMIT 0",
                numbered.column_type
            ),
            format!(
                "INSERT /*+ {hints}*/ INTO {target} ({NUMBER_COLUMN}, {columns}) \
                 SELECT {value}, {columns} FROM {table} USE INDEX ()"
            ),
            "COMMIT".to_owned(),
        ] {
            session.run(ACTION, &sql).await?;
        }
        Ok(())
    }
}
