//! Copies rows into the shadow table: in key order, and again by key for rows that
//! changed since.

use std::collections::BTreeSet;

use quorate_binlog::{ChangeTrackedTable, KeyColumnValue, RowKeyValues};
use quorate_mysqld::{AdminSession, AdminSessionError, TableName, comma_list};
use quorate_sql::{quote, quote_name};
use quorate_types::SchemaChangeSpec;

use super::compare::ShadowTableComparison;
use super::definition::{TableDefinition, count_partitions, show_create};
use super::dependents::refuse_reserved_name;
use super::existing_table::use_schema_sql;
use super::foreign_keys::{AlteredTable, ForeignKeyCutover, WatchedParents};
use super::key::{KeyText, refuse_time_zone_dependent_checks};
use super::key_range::KeyedTable;
use super::lossy::{refuse_invalid_date_hazards, refuse_invalid_key_dates, refuse_padded_columns};
use super::plan::ShadowTableCopyPlan;
use super::shadow_table::{ExpectedDefinitions, create_shadow_table};
use super::triggers::TableTriggers;
use super::work_schemas::AlterTempSchemaSql;
use super::{
    AlterError, NoCommonUniqueKeyError, OnlineAlterRejectionReason, SHADOW_SCHEMA, refuse,
    session_settings,
};

pub(super) const COPY_ACTION: &str = "copy rows into the shadow table";

/// The result of copying one chunk of rows into the shadow table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkCopyResult {
    /// The key of the chunk's last row, or `None` if the chunk extends to the end of the table.
    pub last_key: Option<Vec<KeyText>>,
}

/// The copy of a table into its shadow table during an online schema change.
///
/// The methods need a dedicated session that was configured with [`ShadowTableCopy::prepare_session`]. They do
/// not commit unless documented otherwise.
#[derive(Clone, Debug)]
pub struct ShadowTableCopy {
    pub(super) table: TableName,
    pub(super) plan: ShadowTableCopyPlan,
    pub(super) original_rows: KeyedTable,
    pub(super) shadow_rows: KeyedTable,
    comparison: ShadowTableComparison,
    pub(super) expected: ExpectedDefinitions,
    pub(super) definitions: AlteredTable,
    pub(super) watched: WatchedParents,
    /// The tables that were connected with this one by foreign keys when that was last checked.
    pub(super) related: ForeignKeyCutover,
    pub(super) triggers: TableTriggers,
    /// The optimizer hints, if any, that set the variables with which rows are inserted.
    variable_hints: String,
    pub(super) alteration: SchemaChangeSpec,
    pub(super) started_s: u64,
}

impl ShadowTableCopy {
    /// The schema of the shadow table.
    pub const SCHEMA: &'static str = SHADOW_SCHEMA;

    /// Applies the session settings that the other methods rely on.
    ///
    /// # Errors
    /// Fails if the server rejects the settings.
    pub async fn prepare_session(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        session_settings::apply_defaults(session).await
    }

    /// Creates the empty shadow table, and the progress row with the content `progress`. Commits. A new
    /// column that defaults to the current time gets the Unix time `started_s` in all copied rows.
    ///
    /// # Errors
    /// Fails if the change is invalid or cannot run online. In that case everything that was
    /// created is dropped again.
    pub async fn begin(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
        started_s: u64,
        progress: &str,
    ) -> Result<Self, AlterError> {
        session_settings::parse_clauses(alteration)?;
        let table = TableName::from_alteration(alteration);
        refuse_reserved_name(&table)?;
        let triggers = TableTriggers::of(session, &table).await?;
        AlterTempSchemaSql::create(session, progress).await?;
        let result = async {
            let expected = create_shadow_table(session, alteration).await?;
            triggers.try_and_save(session).await?;
            let uses_copy = expected.uses_copy_algorithm;
            let copy = Self::resume(session, alteration, started_s, expected).await?;
            let AlteredTable { old, new, .. } = &copy.definitions;
            refuse_padded_columns(session, alteration, (old, new)).await?;
            let original = (&copy.original_rows, old);
            refuse_invalid_key_dates(session, alteration, original, uses_copy).await?;
            Ok(copy)
        };
        let result = result.await;
        if result.is_err() {
            AlterTempSchemaSql::drop_all(session).await?;
        }
        result
    }

    /// Refuses a table that no change can copy by its key. It creates nothing, so it can run during another change.
    pub async fn check_table(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<(), AlterError> {
        refuse_reserved_name(table)?;
        match TableDefinition::of(session, table).await?.keys.is_empty() {
            true => refuse(OnlineAlterRejectionReason::NoSharedKey(
                NoCommonUniqueKeyError::NoUniqueKey,
            )),
            false => Ok(()),
        }
    }

    /// Refuses a table that has triggers.
    pub async fn refuse_triggers(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<(), AlterError> {
        TableTriggers::refuse_any(session, table).await
    }

    /// Resumes the copy into an existing shadow table. `expected` comes from
    /// [`ShadowTableCopy::expected_definitions`] of the copy that created that table.
    ///
    /// # Errors
    /// Fails if the shadow table is missing or no longer matches the original table.
    pub async fn resume(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
        started_s: u64,
        expected: ExpectedDefinitions,
    ) -> Result<Self, AlterError> {
        let table = TableName::from_alteration(alteration);
        let clauses = session_settings::parse_clauses(alteration)?;
        // This must come first, because a table definition shows timestamps in the session's time
        // zone.
        session_settings::apply_for_row_copy(session, alteration).await?;
        session.run(COPY_ACTION, &use_schema_sql(&table)).await?;
        let old = TableDefinition::of(session, &table).await?;
        let shadow = AlterTempSchemaSql::shadow_table(&table);
        let new = TableDefinition::of(session, &shadow).await?;
        let new_definition = show_create(session, &shadow).await?;
        let modes = session_settings::copy_algorithm_modes(session, alteration).await?;
        let has_mode = |name: &str| modes.iter().any(|mode| mode == name);
        let uses_copy = expected.uses_copy_algorithm;
        if has_mode("ALLOW_INVALID_DATES") {
            refuse_invalid_date_hazards(&old, &new, &clauses, uses_copy)?;
        }
        let plan = ShadowTableCopyPlan::new(&table, &old, &new, &clauses, started_s, uses_copy)?;
        refuse_time_zone_dependent_checks(&plan.key, &new, &new_definition)?;
        let source = plan.source(&table);
        let original_rows = KeyedTable::new(&source, &old, &plan.old_index, &plan.key, |key| {
            key.old.clone()
        });
        let shadow_rows = KeyedTable::new(&shadow, &new, &plan.new_index, &plan.key, |key| {
            key.new.clone()
        });
        let mut comparison = ShadowTableComparison::new(
            (&original_rows, &old),
            (&shadow_rows, &new),
            &clauses,
            has_mode("ALLOW_INVALID_DATES") && !has_mode("NO_ZERO_IN_DATE"),
            uses_copy,
        );
        let mut variable_hints = match uses_copy {
            true => format!("SET_VAR(sql_mode={})", quote(&modes.join(","))),
            false => String::new(),
        };
        // A new default such as `(NOW())` has one value for all rows, as in a plain `ALTER TABLE`.
        if new.default_expressions != old.default_expressions {
            variable_hints += &format!(" SET_VAR(timestamp={started_s})");
        }
        let definitions = AlteredTable {
            name: table.clone(),
            old,
            new,
            clauses,
            copy_key: plan.key.iter().map(|column| column.old.clone()).collect(),
        };
        let foreign_keys = &expected.foreign_keys;
        let related = ForeignKeyCutover::find(session, &definitions, foreign_keys).await?;
        let watched = WatchedParents::find(session, &definitions, foreign_keys).await?;
        if plan.numbered.is_some() && !watched.orphan_checks.is_empty() {
            return refuse(OnlineAlterRejectionReason::NumbersWithForeignKey);
        }
        comparison.orphan_checks.clone_from(&watched.orphan_checks);
        let (triggers, _) = TableTriggers::load(session).await?;
        session.run(COPY_ACTION, "COMMIT").await?;
        Ok(Self {
            triggers,
            plan,
            original_rows,
            shadow_rows,
            comparison,
            table,
            expected,
            variable_hints,
            alteration: alteration.clone(),
            started_s,
            definitions,
            watched,
            related,
        })
    }

    /// Returns the definitions that the cutover checks. They must be saved for [`ShadowTableCopy::resume`].
    #[must_use]
    pub fn expected_definitions(&self) -> &ExpectedDefinitions {
        &self.expected
    }

    /// Returns whether a statement from the binlog creates a table in one of Quorate's temporary schemas. Such a
    /// statement names the original table after `LIKE`, but does not change it.
    #[must_use]
    pub fn creates_empty_copy(statement: &str) -> bool {
        let rest = statement.strip_prefix("CREATE TABLE `");
        rest.is_some_and(|rest| rest.starts_with(SHADOW_SCHEMA))
    }

    /// Returns the description of the original table that is needed to extract changed keys from
    /// row events.
    #[must_use]
    pub fn followed_table(&self) -> &ChangeTrackedTable {
        &self.plan.followed
    }

    /// Returns the parents whose deleted and updated rows affect rows of this table, each with the referenced columns
    /// as its key.
    #[must_use]
    pub fn watched_parents(&self) -> Vec<ChangeTrackedTable> {
        self.watched.tables()
    }

    /// Returns the keys of the rows that may reference one of these values of a parent. `parent` is a position in
    /// [`ShadowTableCopy::watched_parents`].
    ///
    /// # Errors
    /// Fails if the server rejects a query, or if a value does not match the type of its column.
    pub async fn find_children(
        &self,
        session: &mut AdminSession,
        parent: usize,
        values: &BTreeSet<RowKeyValues>,
    ) -> Result<BTreeSet<Vec<KeyText>>, AlterError> {
        let tables = (&self.original_rows, &self.shadow_rows);
        self.watched
            .find_children(session, parent, values, tables)
            .await
    }

    /// Returns whether the cutover must move foreign keys or triggers, which takes several statements.
    #[must_use]
    pub fn needs_settling(&self) -> bool {
        self.related.is_needed() || !self.triggers.is_empty()
    }

    #[must_use]
    pub fn comparison(&self) -> &ShadowTableComparison {
        &self.comparison
    }

    /// Returns whether older releases would copy the rows by another key or in another order, or not at all.
    #[must_use]
    pub fn has_extended_key(&self) -> bool {
        self.plan.key.iter().any(|column| column.is_extended)
    }

    /// Returns the total number of partitions and subpartitions of both tables. Commits.
    ///
    /// # Errors
    /// Fails if the server rejects the query.
    pub async fn count_partitions(
        &self,
        session: &mut AdminSession,
    ) -> Result<u32, AdminSessionError> {
        let shadow = AlterTempSchemaSql::shadow_table(&self.table);
        let total = count_partitions(session, &self.table).await?
            + count_partitions(session, &shadow).await?;
        session.run(COPY_ACTION, "COMMIT").await?;
        Ok(total)
    }

    /// Copies about `rows` rows that follow the key `after` in the order of the key's index. Starts at the first row
    /// if `after` is `None`.
    ///
    /// # Errors
    /// Fails if the server rejects a statement. If [`AlterError::is_duplicate`] is true, the caller
    /// must roll back the transaction.
    pub async fn copy_chunk(
        &self,
        session: &mut AdminSession,
        after: Option<&[KeyText]>,
        rows: u64,
    ) -> Result<ChunkCopyResult, AlterError> {
        if let Some(numbered) = self.plan.numbered.as_ref().filter(|_| after.is_none()) {
            self.number_rows(session, numbered).await?;
        }
        let range = self.original_rows.next_range(session, after, rows).await?;
        if let Err(error) = self.insert(session, &range.condition).await {
            let chunk = Some(range.condition.as_str());
            return Err(self.translate_row_error(session, error, chunk).await?);
        }
        Ok(ChunkCopyResult {
            last_key: range.last_key,
        })
    }

    /// Copies the rows with the given keys again, replacing their outdated versions in the shadow
    /// table. Skips keys that follow `copied_up_to`, if that bound is given.
    ///
    /// # Errors
    /// Same as [`ShadowTableCopy::copy_chunk`].
    pub async fn recopy_rows(
        &self,
        session: &mut AdminSession,
        keys: &BTreeSet<Vec<KeyText>>,
        copied_up_to: Option<&[KeyText]>,
    ) -> Result<(), AlterError> {
        let bound = |table: &KeyedTable| {
            copied_up_to.map_or_else(|| "TRUE".to_owned(), |key| table.up_to(key))
        };
        let (shadow_bound, original_bound) = (bound(&self.shadow_rows), bound(&self.original_rows));
        // Delete all outdated rows before inserting any: an outdated row may hold a unique value
        // that now belongs to another row.
        for keys in self.shadow_rows.conditions_for(keys) {
            self.delete(session, &format!("{keys} AND {shadow_bound}"))
                .await?;
        }
        for keys in self.original_rows.conditions_for(keys) {
            let condition = format!("{keys} AND {original_bound}");
            if let Err(error) = self.insert(session, &condition).await {
                return Err(self.translate_row_error(session, error, None).await?);
            }
        }
        Ok(())
    }

    async fn delete(&self, session: &mut AdminSession, condition: &str) -> Result<(), AlterError> {
        let sql = format!(
            "DELETE /*+ {} INDEX({} {}) */ FROM {} WHERE {condition}",
            self.shadow_rows.hints(),
            quote_name(&self.table.table),
            self.shadow_rows.index,
            self.shadow_rows.name,
        );
        Ok(session
            .execute("delete outdated rows from the shadow table", &sql)
            .await?)
    }

    async fn insert(
        &self,
        session: &mut AdminSession,
        condition: &str,
    ) -> Result<(), AdminSessionError> {
        let names = self.plan.values.iter().map(|(name, _)| quote_name(name));
        let values = self.plan.values.iter().map(|(_, value)| value.clone());
        let sql = format!(
            "INSERT /*+ {} {} */ INTO {} ({}) SELECT {} FROM {} WHERE {condition}",
            self.original_rows.hints(),
            self.variable_hints,
            self.shadow_rows.name,
            comma_list(names),
            comma_list(values),
            self.original_rows.source(),
        );
        session.execute(COPY_ACTION, &sql).await
    }

    /// Converts a key from a binlog row event for use with [`ShadowTableCopy::recopy_rows`]. Returns `None` if
    /// the values do not match the types of the key columns.
    #[must_use]
    pub fn key_text(&self, key: &[KeyColumnValue]) -> Option<Vec<KeyText>> {
        self.plan.key_text(key)
    }
}
