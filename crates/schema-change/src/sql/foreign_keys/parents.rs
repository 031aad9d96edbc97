//! Finds the rows of the altered table that a change to one of its parents affects.
//!
//! The binlog has the parent's row events, but not the changes that cascade from them. A parent is *watched* if it can
//! cause such changes, or if the `ALTER TABLE` adds a foreign key to it that MySQL does not enforce yet.

use std::collections::BTreeSet;

use quorate_binlog::{ChangeTrackedTable, RowKeyValues};
use quorate_mysqld::{AdminSession, TableName};
use quorate_sql::quote_name;

use super::constraint::{ForeignKey, is_same_name};
use super::indexes::IndexColumns;
use super::plan::ForeignKeyPlan;
use crate::sql::clauses::AlterClauses;
use crate::sql::definition::{ColumnDefinition, TableDefinition};
use crate::sql::key::{KeyColumn, KeyText, key_column_type};
use crate::sql::key_range::KeyedTable;
use crate::sql::plan::source_column;
use crate::sql::work_schemas::AlterTempSchemaSql;
use crate::sql::{AlterError, ForeignKeyRefusal, OnlineAlterRejectionReason, refuse};

/// The definitions of a table before and after the change.
#[derive(Clone, Debug)]
pub(in crate::sql) struct AlteredTable {
    pub(in crate::sql) name: TableName,
    pub(in crate::sql) old: TableDefinition,
    pub(in crate::sql) new: TableDefinition,
    pub(in crate::sql) clauses: AlterClauses,
    /// The original table's columns by which rows are copied.
    pub(in crate::sql) copy_key: Vec<String>,
}

impl AlteredTable {
    fn source_of(&self, column: &ColumnDefinition) -> Option<&ColumnDefinition> {
        source_column(column, &self.old, &self.clauses).ok()?
    }

    /// Returns the column of the shadow table that receives the values of the original's column `name`.
    fn copy_of(&self, name: &str) -> Option<&ColumnDefinition> {
        self.new.columns.iter().find(|column| {
            let source = self.source_of(column);
            source.is_some_and(|source| is_same_name(&source.name, name))
        })
    }

    /// Returns whether the column keeps its name, type and values. Its default and comment may change.
    pub(super) fn keeps_column(&self, name: &str) -> bool {
        let essence = |column: &ColumnDefinition| {
            let flags = (column.is_nullable, column.is_auto_increment);
            let (name, collation) = (column.name.clone(), column.collation.clone());
            (name, column.column_type.clone(), collation, flags)
        };
        let columns = self.old.column(name).zip(self.copy_of(name));
        columns.is_some_and(|(old, new)| {
            essence(old) == essence(new) && !old.is_generated && !new.is_generated
        })
    }

    /// Returns whether the change adds this column and leaves it `NULL` in all rows.
    fn adds_null_column(&self, name: &str) -> bool {
        self.new.column(name).is_some_and(|column| {
            let is_null = column.is_nullable && !column.has_default && !column.is_generated;
            is_null && self.source_of(column).is_none()
        })
    }
}

/// The parents whose deleted and updated rows make the worker copy and check their children again.
#[derive(Clone, Debug, Default)]
pub(in crate::sql) struct WatchedParents {
    /// One entry for each foreign key, so a table may occur more than once.
    parents: Vec<WatchedParent>,
    pub(in crate::sql) orphan_checks: Vec<OrphanCheck>,
}

#[derive(Clone, Debug)]
struct WatchedParent {
    /// The parent, with the referenced columns as its key.
    table: ChangeTrackedTable,
    /// The shadow table, with the referencing columns as its key.
    shadow: KeyedTable,
    /// The same for the original table, if an update can cascade into the key of a row.
    original: Option<KeyedTable>,
}

/// The test for rows of the shadow table that violate a new foreign key.
#[derive(Clone, Debug)]
pub(in crate::sql) struct OrphanCheck {
    /// The parent with the alias that `condition` uses, as in a `FROM` or `LOCK TABLES` clause.
    pub(in crate::sql) parent: String,
    pub(in crate::sql) condition: String,
    /// The table and the constraint, as MySQL's error message describes them.
    pub(in crate::sql) constraint: String,
}

impl WatchedParents {
    /// Finds the parents to watch, and refuses the change if one of them cannot be watched.
    pub(in crate::sql) async fn find(
        session: &mut AdminSession,
        table: &AlteredTable,
        plan: &ForeignKeyPlan,
    ) -> Result<Self, AlterError> {
        let mut watched = Self::default();
        for key in &plan.original {
            if key.cascades_on_delete() || key.cascades_on_update() {
                let parent = WatchedParent::for_cascades(session, table, key).await?;
                watched.parents.push(parent);
            }
        }
        for (number, key) in plan.attachment.keys.iter().enumerate() {
            let is_always_null = key.columns.iter().any(|name| table.adds_null_column(name));
            if plan.validated.contains(&key.name) && !is_always_null {
                let parent = WatchedParent::for_new_key(session, table, key).await?;
                watched.parents.push(parent);
                watched
                    .orphan_checks
                    .push(OrphanCheck::new(&table.name, key, number));
            }
        }
        Ok(watched)
    }

    pub(in crate::sql) fn tables(&self) -> Vec<ChangeTrackedTable> {
        self.parents.iter().map(|one| one.table.clone()).collect()
    }

    /// Returns the keys of the rows that reference one of these values of a parent. `original` and `shadow` are the
    /// two tables with the key that the copy uses.
    pub(in crate::sql) async fn find_children(
        &self,
        session: &mut AdminSession,
        parent: usize,
        values: &BTreeSet<RowKeyValues>,
        (original, shadow): (&KeyedTable, &KeyedTable),
    ) -> Result<BTreeSet<Vec<KeyText>>, AlterError> {
        let parent = &self.parents[parent];
        let to_text = |values: &RowKeyValues| {
            let pairs = parent.shadow.columns.iter().zip(values);
            let texts = pairs.map(|((_, column), value)| column.kind.format_value(value));
            texts.collect::<Option<Vec<_>>>()
        };
        let Some(values) = values.iter().map(to_text).collect::<Option<BTreeSet<_>>>() else {
            return refuse(OnlineAlterRejectionReason::KeyTypeMismatch);
        };
        let mut keys = BTreeSet::new();
        let searches = [
            (Some(&parent.shadow), shadow),
            (parent.original.as_ref(), original),
        ];
        for (by_parent, by_key) in searches {
            let Some(by_parent) = by_parent else { continue };
            for condition in by_parent.conditions_for(&values) {
                let (hints, columns) = (by_key.hints(), by_key.key_select_list());
                let source = by_parent.source();
                let sql =
                    format!("SELECT /*+ {hints} */ {columns} FROM {source} WHERE {condition}");
                let action = "find the children of changed parent rows";
                let rows = session.run(action, &sql).await?.rows;
                keys.extend(rows.iter().map(|row| by_key.read_key(row)));
            }
        }
        Ok(keys)
    }
}

impl WatchedParent {
    async fn for_cascades(
        session: &mut AdminSession,
        table: &AlteredTable,
        key: &ForeignKey,
    ) -> Result<Self, AlterError> {
        let on_update = key.cascades_on_update();
        refuse_unlogged_changes(session, key, key.cascades_on_delete(), on_update).await?;
        let columns = key.columns.iter().map(|name| {
            let (old, new) = table.old.column(name).zip(table.copy_of(name))?;
            key_column_type(old, new, true)
                .is_ok()
                .then_some((old, new))
        });
        let columns: Option<Vec<_>> = columns.collect();
        let columns = columns.ok_or_else(|| untrackable(key))?;
        let is_in_copy_key =
            |name: &String| table.copy_key.iter().any(|one| is_same_name(one, name));
        let moves_rows = key.on_update == "CASCADE" && key.columns.iter().any(is_in_copy_key);
        // A moved row is found by its new values. Outside the copy's key, those can be NULL, or change again without
        // another move.
        if moves_rows && !key.columns.iter().all(is_in_copy_key) {
            let key = key.name.clone();
            return Err(ForeignKeyRefusal::CascadesIntoPartOfKey { key }.into());
        }
        Self::new(session, table, key, &columns, moves_rows).await
    }

    async fn for_new_key(
        session: &mut AdminSession,
        table: &AlteredTable,
        key: &ForeignKey,
    ) -> Result<Self, AlterError> {
        // The orphan check looks for the parent rows of a self-reference in the original table.
        let mut referenced = key.parent_columns.iter();
        if key.parent == table.name && !referenced.all(|name| table.keeps_column(name)) {
            return Err(untrackable(key));
        }
        refuse_unlogged_changes(session, key, true, true).await?;
        let columns = key.columns.iter().map(|name| table.new.column(name));
        let columns: Option<Vec<_>> = columns.map(|column| column.zip(column)).collect();
        let columns = columns.ok_or_else(|| untrackable(key))?;
        Self::new(session, table, key, &columns, false).await
    }

    /// `columns` has each referencing column of `key` before and after the change.
    async fn new(
        session: &mut AdminSession,
        table: &AlteredTable,
        key: &ForeignKey,
        columns: &[(&ColumnDefinition, &ColumnDefinition)],
        searches_original: bool,
    ) -> Result<Self, AlterError> {
        let parent = TableDefinition::of(session, &key.parent).await?;
        let (mut positions, mut lookup) = (Vec::new(), Vec::new());
        for (name, (old, new)) in key.parent_columns.iter().zip(columns) {
            let mut candidates = parent.columns.iter().enumerate();
            let found = candidates.find(|(_, column)| is_same_name(&column.name, name));
            let found = found.filter(|(_, referenced)| compares_like_innodb(referenced, old));
            let (position, referenced) = found.ok_or_else(|| untrackable(key))?;
            let kind = key_column_type(referenced, referenced, true);
            positions.push(position);
            lookup.push(KeyColumn {
                old: old.name.clone(),
                new: new.name.clone(),
                kind: kind.map_err(|_| untrackable(key))?,
                is_descending: false,
                is_prefix: false,
                is_extended: false,
            });
        }
        let shadow = (AlterTempSchemaSql::shadow_table(&table.name), &table.new);
        let shadow = keyed_by(session, shadow, &lookup, |column| column.new.clone()).await?;
        let mut original = None;
        if searches_original {
            let table = (table.name.clone(), &table.old);
            let keyed = keyed_by(session, table, &lookup, |column| column.old.clone()).await?;
            original = Some(keyed.ok_or_else(|| untrackable(key))?);
        }
        Ok(Self {
            table: ChangeTrackedTable {
                schema: key.parent.schema.clone(),
                name: key.parent.table.clone(),
                column_count: parent.columns.len(),
                key_columns: positions,
            },
            shadow: shadow.ok_or_else(|| untrackable(key))?,
            original,
        })
    }
}

impl OrphanCheck {
    fn new(table: &TableName, key: &ForeignKey, number: usize) -> Self {
        let shadow = AlterTempSchemaSql::shadow_table(table).quoted();
        let alias = format!("quorate_alter_parent_{number}");
        let parent = format!("{} AS {alias}", key.parent.quoted());
        let (mut has_values, mut matches) = (Vec::new(), Vec::new());
        for (column, referenced) in key.columns.iter().zip(&key.parent_columns) {
            let column = format!("{shadow}.{}", quote_name(column));
            matches.push(format!("{alias}.{} = {column}", quote_name(referenced)));
            // InnoDB ignores the `MATCH` option, and accepts any row with a `NULL` in the key.
            has_values.push(format!("NOT ({column} <=> NULL)"));
        }
        let (has_values, matches) = (has_values.join(" AND "), matches.join(" AND "));
        let own_schema = format!("{}.", quote_name(&table.schema));
        let definition = key.to_sql(&key.parent).replace(&own_schema, "");
        Self {
            condition: format!(
                "{has_values} AND NOT EXISTS (SELECT /*+ SUBQUERY(INTOEXISTS) */ 1 FROM {parent} WHERE {matches})"
            ),
            parent,
            constraint: format!("{}, {definition}", table.quoted()),
        }
    }
}

/// Returns the table with `columns` as its key, or `None` if no visible index starts with them.
async fn keyed_by(
    session: &mut AdminSession,
    (table, definition): (TableName, &TableDefinition),
    columns: &[KeyColumn],
    name_of: fn(&KeyColumn) -> String,
) -> Result<Option<KeyedTable>, AlterError> {
    let names: Vec<_> = columns.iter().map(name_of).collect();
    let mut indexes = IndexColumns::of_table(session, &table).await?.into_iter();
    let index = indexes.find(|index| index.is_visible && index.starts_with(&names));
    Ok(index.map(|index| KeyedTable::new(&table, definition, &index.name, columns, name_of)))
}

/// Refuses a parent whose rows can be deleted, or whose referenced columns can be updated, without a row event.
async fn refuse_unlogged_changes(
    session: &mut AdminSession,
    key: &ForeignKey,
    on_delete: bool,
    on_update: bool,
) -> Result<(), AlterError> {
    let mut keys_of_parent = ForeignKey::of_table(session, &key.parent)
        .await?
        .into_iter();
    let cause = keys_of_parent.find(|cause| {
        on_delete && cause.deletes_children() || on_update && cause.updates_any(&key.parent_columns)
    });
    cause.map_or(Ok(()), |cause| {
        Err(ForeignKeyRefusal::UnloggedParentChanges {
            key: key.name.clone(),
            parent: key.parent.clone(),
            cause: cause.name,
        }
        .into())
    })
}

/// Returns whether SQL's `=` matches the same values of the two columns as InnoDB's foreign key checks, which compare
/// the stored form. For example, an `ENUM` is stored as a number, and a `CHAR` with padding.
fn compares_like_innodb(parent: &ColumnDefinition, child: &ColumnDefinition) -> bool {
    match parent.data_type.as_str() {
        _ if parent.integer_bits().is_some() => {
            parent.data_type == child.data_type && parent.is_unsigned() == child.is_unsigned()
        }
        "char" | "varchar" | "varbinary" => {
            parent.data_type == child.data_type && parent.collation == child.collation
        }
        "binary" | "decimal" | "date" | "datetime" | "time" | "year" | "bit" => {
            parent.column_type == child.column_type
        }
        _ => false,
    }
}

fn untrackable(key: &ForeignKey) -> AlterError {
    let key = key.name.clone();
    ForeignKeyRefusal::Untrackable { key }.into()
}
