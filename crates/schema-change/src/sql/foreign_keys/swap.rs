//! The statements that move foreign keys from the original table to the shadow table during the cutover.
//!
//! `RENAME TABLE` makes the children follow the original table, so the cutover takes several statements, each of which
//! commits. All related tables stay locked until the last one. If the primary fails in between, its successor calls
//! [`ForeignKeyCutover::settle_before_writes`] before it admits clients.

use std::collections::BTreeSet;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::quote;
use quorate_types::error_chain;

use super::attach::{MISSING_PARENT, detach, run_unchecked};
use super::children::check_children;
use super::constraint::ForeignKey;
use super::parents::AlteredTable;
use super::plan::ForeignKeyPlan;
use super::stand_ins::find_parent;
use crate::sql::triggers::TableTriggers;
use crate::sql::work_schemas::AlterTempSchemaSql;
use crate::sql::{
    AlterError, ForeignKeyRefusal, OnlineAlterRejectionReason, RETIRED_SCHEMA, SHADOW_SCHEMA,
    refuse,
};

/// The name of an empty table that moves to the retired schema together with the original table. It shows that the
/// swap has happened even after the original has been dropped. Its comment is the name of the altered table's schema.
const MARKER_TABLE: &str = "quorate_alter_swap";
/// MySQL's errors for a lock wait timeout and a deadlock.
const LOCK_ERRORS: [u16; 2] = [1205, 1213];
/// How often [`ForeignKeyCutover::settle_before_writes`] kills the clients and tries again.
const LOCK_RETRIES: u32 = 4;

/// The tables that a foreign key connects with the altered table, at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKeyCutover {
    /// The parents before and after the change, and the children. May include the table itself.
    related: BTreeSet<TableName>,
}

impl ForeignKeyCutover {
    /// Finds the parents and children of `table`, and refuses the change if the cutover could not keep their keys.
    pub(in crate::sql) async fn find(
        session: &mut AdminSession,
        table: &AlteredTable,
        plan: &ForeignKeyPlan,
    ) -> Result<Self, AlterError> {
        // Renaming a parent or one of its columns changes the keys without a statement on this table.
        if ForeignKey::of_table(session, &table.name).await? != plan.original {
            let table = table.name.clone();
            return refuse(OnlineAlterRejectionReason::ConcurrentAlter { table });
        }
        let mut related = BTreeSet::from_iter(check_children(session, table).await?);
        for key in plan.original.iter().chain(&plan.attachment.keys) {
            related.insert(find_parent(session, &key.parent).await?);
        }
        Ok(Self { related })
    }

    /// Returns whether the table has foreign keys or children, before or after the change.
    pub(in crate::sql) fn is_needed(&self) -> bool {
        !self.related.is_empty()
    }

    /// Returns the further tables that the cutover must lock for writing.
    pub(in crate::sql) fn tables_to_lock(&self) -> impl Iterator<Item = TableName> {
        let marker = self.is_needed().then(|| marker_in(SHADOW_SCHEMA));
        self.related.iter().cloned().chain(marker)
    }

    /// Returns the parents and children.
    pub(in crate::sql) fn related(&self) -> &BTreeSet<TableName> {
        &self.related
    }

    /// Returns whether foreign keys connect the tables of two changes, or may do so afterwards. Each change is
    /// its table, as the server spells it, and its clauses.
    pub async fn may_connect(
        session: &mut AdminSession,
        changes: [(&TableName, &str); 2],
    ) -> Result<bool, AdminSessionError> {
        let [(one, _), (other, _)] = changes;
        let may_add_key = |(_, clauses): &(_, &str)| clauses.to_lowercase().contains("references");
        let related = [one.clone()].into();
        let connected = Self { related }.connected_tables(session).await?;
        Ok(connected.contains(other) || changes.iter().any(may_add_key))
    }

    /// Returns all tables that a chain of foreign keys connects with the related ones. `LOCK TABLES` extends its locks
    /// along such chains.
    pub(in crate::sql) async fn connected_tables(
        &self,
        session: &mut AdminSession,
    ) -> Result<BTreeSet<TableName>, AdminSessionError> {
        let mut connected = self.related.clone();
        if !self.is_needed() {
            return Ok(connected);
        }
        let keys = session.list_foreign_keys().await?;
        loop {
            let count = connected.len();
            for ends in &keys {
                if ends.iter().any(|table| connected.contains(table)) {
                    connected.extend(ends.iter().cloned());
                }
            }
            if connected.len() == count {
                return Ok(connected);
            }
        }
    }

    /// Creates the marker table if it is needed and missing. Commits.
    pub(in crate::sql) async fn create_marker(
        &self,
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<(), AdminSessionError> {
        let marker = marker_in(SHADOW_SCHEMA);
        if !self.is_needed()
            || AlterTempSchemaSql::list_tables(session)
                .await?
                .contains(&marker)
        {
            return Ok(());
        }
        // Under `LOCK TABLES`, a new foreign key may reference only a locked table. Locking the marker also locks the
        // name of its missing parent, which the temporary keys of an attachment reference.
        let sql = format!(
            "CREATE TABLE {} (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES {MISSING_PARENT} (id)) \
             ENGINE=InnoDB COMMENT={}",
            marker.quoted(),
            quote(&table.schema)
        );
        run_unchecked(session, "create the marker table for the cutover", &sql).await
    }

    /// Adds the planned foreign keys to the shadow table, and checks the result. Commits.
    pub(in crate::sql) async fn attach_shadow_table(
        &self,
        session: &mut AdminSession,
        table: &TableName,
        plan: &ForeignKeyPlan,
    ) -> Result<(), AlterError> {
        if !self.is_needed() {
            return Ok(());
        }
        let shadow = AlterTempSchemaSql::shadow_table(table);
        let parent_for = |parent: &TableName| match parent == table {
            true => shadow.clone(),
            false => parent.clone(),
        };
        plan.attachment.apply(session, &shadow, &parent_for).await?;
        let expected = plan.attachment.keys.iter().map(|key| ForeignKey {
            parent: parent_for(&key.parent),
            ..key.clone()
        });
        let expected: Vec<_> = expected.collect();
        match ForeignKey::of_table(session, &shadow).await? == expected {
            true => Ok(()),
            false => Err(ForeignKeyRefusal::NotReproducible {
                detail: "a parent table has changed".to_owned(),
            }
            .into()),
        }
    }

    /// Returns the addition to the `RENAME TABLE` statement that swaps the tables.
    pub(in crate::sql) fn marker_rename(&self) -> String {
        let (from, to) = (marker_in(SHADOW_SCHEMA), marker_in(RETIRED_SCHEMA));
        match self.is_needed() {
            true => format!(", {} TO {}", from.quoted(), to.quoted()),
            false => String::new(),
        }
    }

    /// Completes a cutover whose tables have been swapped, or undoes one whose tables have not. Afterwards the table has
    /// its triggers, and no foreign key connects a table of the application with one of Quorate's. Changes nothing if that is already so.
    ///
    /// # Errors
    /// Fails if the server rejects a statement, or does not grant a lock within a second. The call can be repeated.
    pub async fn settle(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let tables = AlterTempSchemaSql::list_tables(session).await?;
        Self::settle_listed(session, &tables).await
    }

    /// Performs [`Self::settle`]. `tables` must be the current content of the temporary schemas.
    async fn settle_listed(
        session: &mut AdminSession,
        tables: &[TableName],
    ) -> Result<(), AdminSessionError> {
        if !may_be_unsettled(tables) {
            return Ok(());
        }
        // Clients queue behind a pending lock on a related table.
        let action = "set lock_wait_timeout";
        session
            .run(action, "SET SESSION lock_wait_timeout=1")
            .await?;
        let result = Self::settle_tables(session, tables).await;
        let restore = "SET SESSION lock_wait_timeout=31536000";
        result.and(session.execute(action, restore).await)
    }

    /// Settles a cutover on a server that is about to accept client writes, and kills the clients whose locks are in
    /// the way. Turns `super_read_only` off if there is a cutover, but leaves `read_only` as it is.
    ///
    /// If the server keeps rejecting a statement, this only logs an error. Every other server would reject it too, so
    /// an error would stop all writes permanently. The schema change worker retries later.
    ///
    /// # Errors
    /// Fails if the connection is lost, or the table would take writes without its triggers.
    pub async fn settle_before_writes(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let tables = AlterTempSchemaSql::list_tables(session).await?;
        if !may_be_unsettled(&tables) {
            return Ok(());
        }
        session
            .run("turn off super_read_only", "SET GLOBAL super_read_only=OFF")
            .await?;
        AlterTempSchemaSql::join_change(session).await?;
        let mut result = Self::settle_listed(session, &tables).await;
        for _ in 0..LOCK_RETRIES {
            if !result
                .as_ref()
                .is_err_and(|error| error.has_code(&LOCK_ERRORS))
            {
                break;
            }
            session.kill_client_sessions().await?;
            // The failed attempt may have dropped the original table, so list the tables again.
            result = Self::settle(session).await;
        }
        // No write may miss a trigger, so the next promotion must try again.
        let owes_triggers = result.is_err() && TableTriggers::load(session).await?.1;
        AlterTempSchemaSql::set_hidden(session, false).await?;
        match result {
            Err(error) if error.session_is_usable() && !owes_triggers => {
                tracing::error!(
                    error = error_chain(&error),
                    "failed to finish the cutover of an online schema change; the table's foreign keys may \
                     not be enforced"
                );
                Ok(())
            }
            result => result,
        }
    }

    /// Completes or reverts a cutover on a restored server, so that its tables reference none of Quorate's. Logs no transaction,
    /// because the GTIDs of a restore are those of its source.
    ///
    /// # Errors
    /// Fails if the server rejects a statement.
    pub async fn complete_after_restore(
        session: &mut AdminSession,
    ) -> Result<(), AdminSessionError> {
        let tables = AlterTempSchemaSql::list_tables(session).await?;
        if !may_be_unsettled(&tables) {
            return Ok(());
        }
        let action = "complete the cutover of an online schema change";
        let sql = "SET GLOBAL super_read_only=OFF, SESSION sql_log_bin=0";
        session.run(action, sql).await?;
        Self::settle_tables(session, &tables).await
    }

    async fn settle_tables(
        session: &mut AdminSession,
        tables: &[TableName],
    ) -> Result<(), AdminSessionError> {
        let others_in = |schema: &str| -> Vec<_> {
            let is_other = |one: &&TableName| one.schema == schema && one.table != MARKER_TABLE;
            tables.iter().filter(is_other).collect()
        };
        if tables.contains(&marker_in(SHADOW_SCHEMA)) {
            for table in others_in(SHADOW_SCHEMA) {
                detach(session, table).await?;
            }
        } else if tables.contains(&marker_in(RETIRED_SCHEMA)) {
            for table in others_in(RETIRED_SCHEMA) {
                let sql = format!("DROP TABLE {}", table.quoted());
                run_unchecked(session, "drop the replaced table", &sql).await?;
            }
            reattach_children(session).await?;
        }
        // This comes last, because a table with triggers cannot be renamed into another schema.
        TableTriggers::restore(session).await
    }
}

/// Makes the foreign keys that still reference the dropped original reference the altered table. A table adopts the
/// keys that reference its new name, and takes them along when it is renamed again.
async fn reattach_children(session: &mut AdminSession) -> Result<(), AdminSessionError> {
    let action = "point the foreign keys of the child tables to the altered table";
    let sql = format!(
        "SELECT (SELECT TABLE_COMMENT FROM information_schema.TABLES WHERE {}), REFERENCED_TABLE_NAME \
         FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE UNIQUE_CONSTRAINT_SCHEMA = {} LIMIT 1",
        marker_in(RETIRED_SCHEMA).condition(),
        quote(RETIRED_SCHEMA)
    );
    let result = session.run(action, &sql).await?;
    let Some(table) = result.rows.first().and_then(TableName::from_row) else {
        return Ok(());
    };
    let retired = AlterTempSchemaSql::retired_table(&table).quoted();
    let table = table.quoted();
    let sql = format!("RENAME TABLE {table} TO {retired}, {retired} TO {table}");
    run_unchecked(session, action, &sql).await
}

fn may_be_unsettled(tables: &[TableName]) -> bool {
    tables.iter().any(|table| table.table == MARKER_TABLE)
        || tables.contains(&AlterTempSchemaSql::trigger_table())
}

fn marker_in(schema: &str) -> TableName {
    TableName::new(schema, MARKER_TABLE)
}
