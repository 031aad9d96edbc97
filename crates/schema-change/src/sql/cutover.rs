//! The cutover of an online schema change: locks both tables and renames the shadow table into the
//! original's place.

use std::collections::BTreeSet;

use quorate_binlog::EquivalentAlter;
use quorate_mysqld::{AdminSession, AdminSessionError, TableName, comma_list};
use quorate_sql::{quote, quote_name};
use quorate_types::GUARD_COLUMN;

use super::copy::ShadowTableCopy;
use super::create_table::CreateTable;
use super::definition::TableDefinition;
use super::foreign_keys::ForeignKeyCutover;
use super::session_settings::{client_setting, run_with_client_settings};
use super::shadow_table::add_guard_column;
use super::triggers::TableTriggers;
use super::work_schemas::AlterTempSchemaSql;
use super::{AlterError, OnlineAlterRejectionReason, refuse, statistics};

const PREPARE_ACTION: &str = "prepare the shadow table for the cutover";

impl ShadowTableCopy {
    /// Finds the tables that [`ShadowTableCopy::lock`] must lock because of foreign keys. Commits.
    ///
    /// # Errors
    /// Fails if those foreign keys no longer allow the change.
    pub async fn prepare_lock(&mut self, session: &mut AdminSession) -> Result<(), AlterError> {
        self.related = self.find_related(session).await?;
        self.related.create_marker(session, &self.table).await?;
        Ok(session.execute(PREPARE_ACTION, "COMMIT").await?)
    }

    async fn find_related(
        &self,
        session: &mut AdminSession,
    ) -> Result<ForeignKeyCutover, AlterError> {
        ForeignKeyCutover::find(session, &self.definitions, &self.expected.foreign_keys).await
    }

    /// Write-locks the original table, its parents and children, the shadow table and the progress table. The caller
    /// must limit how long this waits, because later statements on these tables queue behind the lock request.
    ///
    /// # Errors
    /// Fails if the statement is killed or times out.
    pub async fn lock(&self, session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let mut tables = BTreeSet::from_iter(self.related.tables_to_lock());
        tables.extend([
            self.table.clone(),
            AlterTempSchemaSql::shadow_table(&self.table),
        ]);
        tables.extend(self.has_triggers().then(AlterTempSchemaSql::trigger_table));
        let written = tables.iter().map(TableName::quoted);
        let written = written.chain([AlterTempSchemaSql::progress_table()]);
        let mut locks: Vec<_> = written.map(|name| format!("{name} WRITE")).collect();
        let checks = self.watched.orphan_checks.iter();
        locks.extend(checks.map(|check| format!("{} READ", check.parent)));
        let sql = format!("LOCK TABLES {}", locks.join(", "));
        session
            .execute("lock the tables for the online schema change", &sql)
            .await
    }

    /// Returns an identifier for each metadata lock that is held on the original table or a connected one. An
    /// identifier stays the same until the transaction that holds the lock ends.
    ///
    /// # Errors
    /// Fails if the server rejects the query.
    pub async fn lock_holders(
        &self,
        session: &mut AdminSession,
    ) -> Result<Vec<String>, AdminSessionError> {
        let connected = self.related.connected_tables(session).await?;
        let tables = connected.iter().chain([&self.table]);
        let tables = comma_list(tables.map(|table| {
            let (schema, name) = table.literals();
            format!("({schema}, {name})")
        }));
        // `LOCK TABLES` also locks the tables that the triggers use.
        let used = self
            .triggers
            .identifiers()
            .into_iter()
            .map(|name| quote(&name));
        let used = comma_list(used.chain(["NULL".to_owned()]));
        let sql = format!(
            "SELECT CONCAT_WS(' ', OWNER_THREAD_ID, OWNER_EVENT_ID) FROM performance_schema.metadata_locks \
             WHERE OBJECT_TYPE = 'TABLE' AND ((OBJECT_SCHEMA, OBJECT_NAME) IN ({tables}) OR OBJECT_NAME IN ({used})) \
             AND LOCK_STATUS = 'GRANTED'"
        );
        let action = "list the metadata locks on the table";
        session.collect_rows(action, &sql, |row| row.text(0)).await
    }

    #[must_use]
    pub fn has_triggers(&self) -> bool {
        !self.triggers.is_empty()
    }

    /// Returns the statement with which a second session queues for the original table's name.
    #[must_use]
    pub fn standby_lock_statement(&self) -> String {
        format!("LOCK TABLES {} WRITE", self.table.quoted())
    }

    pub async fn unlock(&self, session: &mut AdminSession) -> Result<(), AdminSessionError> {
        session.unlock_table().await
    }

    /// Prepares the shadow table for [`ShadowTableCopy::cut_over`], and commits. Can be called again after
    /// a cutover that failed halfway.
    ///
    /// # Errors
    /// Fails if the server rejects a statement.
    pub async fn prepare_cutover(&self, session: &mut AdminSession) -> Result<(), AlterError> {
        let new = AlterTempSchemaSql::shadow_table(&self.table);
        let definition = TableDefinition::of(session, &new).await?;
        if definition.column(GUARD_COLUMN).is_none() {
            add_guard_column(session, &new).await?;
        }
        self.sync_auto_increment(session).await?;
        statistics::update_shadow_statistics(session, &self.plan, &self.table, &new).await?;
        AlterTempSchemaSql::create_retired_schema(session).await?;
        Ok(session.execute(PREPARE_ACTION, "COMMIT").await?)
    }

    /// Performs the last checks before [`ShadowTableCopy::cut_over`], under the same lock. Returns false if the table
    /// has a new child, so that the lock must be taken again.
    ///
    /// # Errors
    /// Fails if, for example, another statement has altered the original table.
    pub async fn check_before_cutover(
        &self,
        session: &mut AdminSession,
    ) -> Result<bool, AlterError> {
        if CreateTable::read(session, &self.table).await?.digest() != self.expected.original
            || TableTriggers::of(session, &self.table).await? != self.triggers
        {
            return refuse(OnlineAlterRejectionReason::ConcurrentAlter {
                table: self.table.clone(),
            });
        }
        self.sync_auto_increment(session).await?;
        Ok(self.find_related(session).await? == self.related)
    }

    /// Renames the shadow table into the original's place, and commits. Both tables must contain the same rows.
    ///
    /// If the cutover [needs settling](ShadowTableCopy::needs_settling), the caller must afterwards call
    /// [`ForeignKeyCutover::settle`] under the same lock, whatever the result.
    ///
    /// # Errors
    /// Fails if the shadow table does not have the expected definition. The original then stays in place.
    pub async fn cut_over(&self, session: &mut AdminSession) -> Result<(), AlterError> {
        let action = "swap the shadow table with the original table";
        let table = self.table.quoted();
        let old = AlterTempSchemaSql::retired_table(&self.table).quoted();
        let shadow = AlterTempSchemaSql::shadow_table(&self.table);
        let new = shadow.quoted();
        self.related
            .attach_shadow_table(session, &self.table, &self.expected.foreign_keys)
            .await?;
        // Transactions with an older snapshot would see a partly filled shadow table. Dropping the
        // guard column makes them fail with error 1412 instead.
        let sql = format!("ALTER TABLE {new} DROP COLUMN {GUARD_COLUMN}, ALGORITHM=INSTANT");
        session.run(action, &sql).await?;
        if CreateTable::read(session, &shadow).await?.digest() != self.expected.altered {
            return refuse(OnlineAlterRejectionReason::DefinitionMismatch);
        }
        let marker = self.related.marker_rename();
        let comment = self.equivalent_alter(session).await?.to_comment();
        self.triggers.remove(session).await?;
        let sql = format!("RENAME TABLE {table} TO {old}, {new} TO {table}{marker}{comment}");
        Ok(run_with_client_settings(session, &self.alteration, (action, &sql)).await?)
    }

    /// Returns the statement that the feed's consumers execute instead of the copy.
    async fn equivalent_alter(
        &self,
        session: &mut AdminSession,
    ) -> Result<EquivalentAlter, AdminSessionError> {
        let spec = &self.alteration;
        let time_zone = client_setting(session, spec, "time_zone").await?;
        let explicit = client_setting(session, spec, "explicit_defaults_for_timestamp").await?;
        Ok(EquivalentAlter {
            text: format!(
                "ALTER TABLE {} {}",
                quote_name(&self.table.table),
                spec.change
            ),
            started_s: self.started_s as u32,
            time_zone: time_zone.unwrap_or_default(),
            explicit_defaults_for_timestamp: !matches!(explicit.as_deref(), Some("0" | "OFF")),
        })
    }

    /// Returns the other tables that the cutover locks on every server, as of the last
    /// [`ShadowTableCopy::prepare_lock`].
    pub fn related_tables(&self) -> impl Iterator<Item = &TableName> {
        let related = self.related.related().iter();
        related.filter(|table| **table != self.table)
    }

    /// Raises the shadow table's `AUTO_INCREMENT` counter to that of the original, so that the
    /// values of deleted rows are not reused.
    async fn sync_auto_increment(
        &self,
        session: &mut AdminSession,
    ) -> Result<(), AdminSessionError> {
        if self.definitions.clauses.auto_increment.is_some() {
            return Ok(());
        }
        let new = AlterTempSchemaSql::shadow_table(&self.table);
        let next = CreateTable::read(session, &self.table)
            .await?
            .auto_increment;
        let shadow_next = CreateTable::read(session, &new).await?.auto_increment;
        if let Some(next) = next.filter(|next| shadow_next.is_none_or(|new| new < *next)) {
            let new = new.quoted();
            let sql = format!("ALTER TABLE {new} AUTO_INCREMENT={next}, ALGORITHM=INPLACE");
            session
                .run("set the shadow table's AUTO_INCREMENT counter", &sql)
                .await?;
        }
        Ok(())
    }
}
