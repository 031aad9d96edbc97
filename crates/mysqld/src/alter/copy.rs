//! Creates the shadow table and copies rows into it: in key order, and again by key for rows that
//! changed since.

use std::collections::BTreeSet;

use quorate_binlog::{ChangeTrackedTable, KeyColumnValue};
use quorate_types::SchemaChangeSpec;

use super::definition::{TableDefinition, create_empty_copy, show_create, split_auto_increment};
use super::dependents::{refuse_columnless_checks, refuse_dependent_objects, refuse_foreign_keys};
use super::lossy::{refuse_date_conversions, refuse_non_ascii_text};
use super::plan::{GUARD_COLUMN, KeyColumn, KeyText, ShadowTableCopyPlan};
use super::work_schemas::AlterTempSchemaSql;
use super::{AlterError, OnlineAlterRejectionReason, refuse, session_settings};
use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote_name};
use crate::session::verify::TableName;

pub(super) const PREPARE_ACTION: &str = "prepare the shadow table for the cutover";

const COPY_ACTION: &str = "copy rows into the shadow table";
/// The maximum number of keys in one `IN` list. With more, the range optimizer would exceed its
/// memory limit and fall back to a full table scan.
const KEYS_PER_STATEMENT: usize = 1000;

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
    /// The original table's `CREATE TABLE` statement, without its `AUTO_INCREMENT` counter.
    pub(super) definition: String,
    /// Whether the `ALTER TABLE` sets the `AUTO_INCREMENT` counter explicitly.
    pub(super) sets_auto_increment: bool,
}

impl ShadowTableCopy {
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
        if session_settings::parse_clauses(alteration)?.adds_foreign_key {
            return refuse(OnlineAlterRejectionReason::AddsForeignKey);
        }
        let table = TableName::from_alteration(alteration);
        refuse_dependent_objects(session, &table).await?;
        refuse_non_ascii_text(&show_create(session, &table).await?)?;
        AlterTempSchemaSql::create(session, progress).await?;
        let result = async {
            Self::create_shadow_table(session, alteration).await?;
            Self::resume(session, alteration, started_s).await
        };
        let result = result.await;
        if result.is_err() {
            AlterTempSchemaSql::drop_all(session).await?;
        }
        result
    }

    /// Resumes the copy into an existing shadow table.
    ///
    /// # Errors
    /// Fails if the shadow table is missing or no longer matches the original table.
    pub async fn resume(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
        started_s: u64,
    ) -> Result<Self, AlterError> {
        let (table, clauses) = (
            TableName::from_alteration(alteration),
            session_settings::parse_clauses(alteration)?,
        );
        // This must come first, because a table definition shows timestamps in the session's time
        // zone.
        session_settings::apply_for_row_copy(session, alteration).await?;
        session.run(COPY_ACTION, &table.use_schema_sql()).await?;
        let old = TableDefinition::of(session, &table).await?;
        let shadow = AlterTempSchemaSql::shadow_table(&table);
        let new = TableDefinition::of(session, &shadow).await?;
        let (_, definition) = split_auto_increment(&show_create(session, &table).await?);
        let new_definition = show_create(session, &shadow).await?;
        let allows_invalid_dates =
            session_settings::allows_invalid_dates(session, alteration).await?;
        session.run(COPY_ACTION, "COMMIT").await?;
        // The old definition is checked again, because an older version may have begun the change.
        refuse_non_ascii_text(&definition)?;
        refuse_non_ascii_text(&new_definition)?;
        if allows_invalid_dates {
            refuse_date_conversions(&old, &new, &clauses)?;
        }
        Ok(Self {
            plan: ShadowTableCopyPlan::new(&table, &old, &new, &clauses, started_s)?,
            table,
            definition,
            sets_auto_increment: clauses.sets_auto_increment,
        })
    }

    async fn create_shadow_table(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<(), AlterError> {
        let table = TableName::from_alteration(alteration);
        let shadow = AlterTempSchemaSql::shadow_table(&table);
        create_empty_copy(session, &table, &shadow).await?;
        let action = "alter the shadow table";
        let sql = format!("ALTER TABLE {} {}", shadow.quoted(), alteration.change);
        session_settings::run_with_client_settings(session, alteration, (action, &sql)).await?;
        refuse_foreign_keys(session, &shadow).await?;
        refuse_columnless_checks(session, &shadow).await?;
        add_guard_column(session, &shadow).await?;
        // Rebuild the table while it is empty, so that adding the guard column does not count
        // towards the limited number of instant changes that a table can have.
        let sql = format!("ALTER TABLE {} FORCE", shadow.quoted());
        Ok(session.execute(action, &sql).await?)
    }

    /// Returns the description of the original table that is needed to extract changed keys from
    /// row events.
    #[must_use]
    pub fn followed_table(&self) -> &ChangeTrackedTable {
        &self.plan.followed
    }

    /// Copies up to `rows` rows whose keys are greater than `after`. Starts at the first row if
    /// `after` is `None`.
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
        let begin =
            after.map(|after| self.key_comparison(">", after, OriginalOrShadowTable::Original));
        let (table, index) = (self.table.quoted(), quote_name(&self.plan.old_index));
        let sql = format!(
            "SELECT {} FROM {table} FORCE INDEX ({index}) WHERE {} ORDER BY {} LIMIT {}, 1",
            self.plan.key_select_list(),
            begin.as_deref().unwrap_or("TRUE"),
            comma_list(self.plan.key.iter().map(|key| quote_name(&key.old))),
            rows.max(1) - 1,
        );
        let result = session.run(COPY_ACTION, &sql).await?;
        let last: Option<Vec<_>> = result.rows.first().map(|row| {
            let values = 0..self.plan.key.len();
            values
                .map(|index| row.text(index).unwrap_or_default())
                .collect()
        });
        let end = last
            .as_ref()
            .map(|key| self.key_comparison("<=", key, OriginalOrShadowTable::Original));
        let bounds: Vec<_> = begin.into_iter().chain(end).collect();
        self.insert(session, &bounds).await?;
        Ok(ChunkCopyResult { last_key: last })
    }

    /// Copies the rows with the given keys again, replacing their outdated versions in the shadow
    /// table. Skips keys that are greater than `copied_up_to`, if that bound is given.
    ///
    /// # Errors
    /// Same as [`ShadowTableCopy::copy_chunk`].
    pub async fn recopy_rows(
        &self,
        session: &mut AdminSession,
        keys: &BTreeSet<Vec<KeyText>>,
        copied_up_to: Option<&[KeyText]>,
    ) -> Result<(), AlterError> {
        let keys: Vec<_> = keys.iter().collect();
        let conditions = |keys: &[&Vec<KeyText>], side| {
            let bound =
                copied_up_to.map(|copied_up_to| self.key_comparison("<=", copied_up_to, side));
            let keys = std::iter::once(self.key_in_list(keys, side));
            keys.chain(bound).collect::<Vec<_>>()
        };
        // Delete all outdated rows before inserting any: an outdated row may hold a unique value
        // that now belongs to another row.
        for keys in keys.chunks(KEYS_PER_STATEMENT) {
            self.delete(session, &conditions(keys, OriginalOrShadowTable::Shadow))
                .await?;
        }
        for keys in keys.chunks(KEYS_PER_STATEMENT) {
            self.insert(session, &conditions(keys, OriginalOrShadowTable::Original))
                .await?;
        }
        Ok(())
    }

    async fn delete(
        &self,
        session: &mut AdminSession,
        conditions: &[String],
    ) -> Result<(), AlterError> {
        let shadow = AlterTempSchemaSql::shadow_table(&self.table);
        let sql = format!(
            "DELETE /*+ INDEX({} {}) */ FROM {} WHERE {}",
            quote_name(&shadow.table),
            quote_name(&self.plan.new_index),
            shadow.quoted(),
            conditions.join(" AND "),
        );
        Ok(session
            .execute("delete outdated rows from the shadow table", &sql)
            .await?)
    }

    async fn insert(
        &self,
        session: &mut AdminSession,
        conditions: &[String],
    ) -> Result<(), AlterError> {
        let names = self.plan.values.iter().map(|(name, _)| quote_name(name));
        let values = self.plan.values.iter().map(|(_, value)| value.clone());
        let conditions = match conditions {
            [] => "TRUE".to_owned(),
            all => all.join(" AND "),
        };
        let sql = format!(
            "INSERT INTO {} ({}) SELECT {} FROM {} FORCE INDEX ({}) WHERE {conditions}",
            AlterTempSchemaSql::shadow_table(&self.table).quoted(),
            comma_list(names),
            comma_list(values),
            self.table.quoted(),
            quote_name(&self.plan.old_index),
        );
        Ok(session.execute(COPY_ACTION, &sql).await?)
    }

    /// Builds a condition that compares the key columns with `key`, using the operator `operator` (`>`
    /// or `<=`). The comparison is expanded column by column, so that the server can use an index
    /// range scan.
    fn key_comparison(
        &self,
        operator: &str,
        key: &[KeyText],
        side: OriginalOrShadowTable,
    ) -> String {
        let columns: Vec<_> = self.key_literals(key, side).collect();
        let Some(((last, last_value), before)) = columns.split_last() else {
            return "TRUE".to_owned();
        };
        let strict = &operator[..1];
        let mut text = format!("{last} {operator} {last_value}");
        for (column, value) in before.iter().rev() {
            text = format!("({column} {strict} {value} OR {column} = {value} AND ({text}))");
        }
        format!("({text})")
    }

    /// Builds an `IN` condition that matches the rows with the given keys.
    fn key_in_list(&self, keys: &[&Vec<KeyText>], side: OriginalOrShadowTable) -> String {
        let row = |items: Vec<String>| match items.len() {
            1 => items.concat(),
            _ => format!("({})", items.join(", ")),
        };
        let columns = self.plan.key.iter().map(|key| side.column_name(key));
        let values = keys.iter().map(|key| {
            row(self
                .key_literals(key, side)
                .map(|(_, value)| value)
                .collect())
        });
        format!("{} IN ({})", row(columns.collect()), comma_list(values))
    }

    /// Pairs the quoted name of each key column with the SQL literal of its value in `key`.
    fn key_literals<'a>(
        &'a self,
        key: &'a [KeyText],
        side: OriginalOrShadowTable,
    ) -> impl Iterator<Item = (String, String)> + 'a {
        let columns = self.plan.key.iter().zip(key);
        columns.map(move |(column, value)| (side.column_name(column), column.kind.literal(value)))
    }

    /// Converts a key from a binlog row event for use with [`ShadowTableCopy::recopy_rows`]. Returns `None` if
    /// the values do not match the types of the key columns.
    #[must_use]
    pub fn key_text(&self, key: &[KeyColumnValue]) -> Option<Vec<KeyText>> {
        self.plan.key_text(key)
    }
}

/// Selects whether a condition uses the column names of the original table or of the shadow table.
#[derive(Clone, Copy)]
enum OriginalOrShadowTable {
    Original,
    Shadow,
}

impl OriginalOrShadowTable {
    fn column_name(self, key: &KeyColumn) -> String {
        quote_name(match self {
            Self::Original => &key.old,
            Self::Shadow => &key.new,
        })
    }
}

/// Adds the guard column [`GUARD_COLUMN`] with `ALGORITHM=INSTANT`. Refuses tables that do not support
/// instant changes, because the cutover must drop the column instantly.
pub(super) async fn add_guard_column(
    session: &mut AdminSession,
    new: &TableName,
) -> Result<(), AlterError> {
    let new = new.quoted();
    let sql = format!("ALTER TABLE {new} ADD COLUMN {GUARD_COLUMN} TINYINT, ALGORITHM=INSTANT");
    match session
        .run_ignoring(&[1845, 1846], PREPARE_ACTION, &sql)
        .await?
    {
        Some(_) => Ok(()),
        None => refuse(OnlineAlterRejectionReason::NoInstantColumns),
    }
}
