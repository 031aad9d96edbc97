//! The columns of a restored table: which identify a row, and which are written and compared.

use anyhow::{bail, ensure};
use quorate_mysql_wire::Row;
use quorate_mysqld::comma_list;
use quorate_sql::quote_name;

use super::RestoreRowsOptions;
use super::stored_column::{StoredColumn, contains_name};
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::SchemaObjectName;
use crate::initial_copy::table::TableColumnLayout;
use crate::initial_copy::zone_dependence::ZoneDependence;

pub(super) struct RestoredColumns {
    pub(super) layout: TableColumnLayout,
    /// In the order of a selected row: first those that can be written, then the generated ones. To revert columns, only
    /// those and the key are selected.
    all: Vec<StoredColumn>,
    writable_count: usize,
    /// The indexes of the columns that must get their restored values.
    compared: Vec<usize>,
    same_json_parser: bool,
    live: LiveDefinition,
}

/// The parts of the live table's definition that affect the restored rows.
#[derive(Default)]
struct LiveDefinition {
    /// The columns that have another type now.
    retyped: Vec<String>,
    /// The columns of the unique indexes, in their order there.
    unique: Vec<String>,
    index_hint: String,
}

impl RestoredColumns {
    pub(super) async fn read(
        restored: &mut CopyConnection,
        table: &SchemaObjectName,
        options: &RestoreRowsOptions,
        same_json_parser: bool,
    ) -> anyhow::Result<Self> {
        let mut all = StoredColumn::list(restored, table).await?;
        all.sort_by_key(|column| column.is_generated);
        ensure!(
            all.iter()
                .rfind(|column| column.is_key)
                .is_some_and(|key| !key.is_generated),
            "{table} has no primary key of ordinary columns, so its rows cannot be matched; copy them with mysqldump, as the backup reference describes"
        );
        for name in options.revert.iter().chain(&options.may_differ) {
            let is_named =
                |column: &&StoredColumn| contains_name(std::slice::from_ref(name), &column.name);
            let Some(column) = all.iter().find(is_named) else {
                bail!("{table} has no stored column `{name}`");
            };
            // A text key still matches after a change of its letter case.
            ensure!(
                !column.is_key || !options.inserts() && !column.collation.is_empty(),
                "`{name}` is in the primary key, by which the rows are matched"
            );
            ensure!(
                !column.is_generated || options.inserts(),
                "`{name}` is generated; revert the columns that it depends on"
            );
        }
        let is_compared = |name: &str| match options.inserts() {
            true => !contains_name(&options.may_differ, name),
            false => contains_name(&options.revert, name),
        };
        all.retain(|column| options.inserts() || column.is_key || is_compared(&column.name));
        let is_selected = |name: &str| all.iter().any(|column| column.name == name);
        let mut layout = TableColumnLayout::describe(restored, table.clone(), is_selected).await?;
        let may_differ = |name: &str| contains_name(&options.may_differ, name);
        layout.zone_dependence.ignore_columns(may_differ);
        Ok(Self {
            compared: (0..all.len())
                .filter(|at| is_compared(&all[*at].name))
                .collect(),
            writable_count: all.partition_point(|column| !column.is_generated),
            layout,
            all,
            same_json_parser,
            live: LiveDefinition::default(),
        })
    }

    /// Reads the live table's definition. Fails unless it has the same key, and the selected values mean the same in it.
    pub(super) async fn match_live_table(
        &mut self,
        live: &mut CopyConnection,
        options: &RestoreRowsOptions,
    ) -> anyhow::Result<()> {
        let (table, inserts) = (&self.layout.name, options.inserts());
        let current = StoredColumn::list(live, table).await?;
        for column in &self.all {
            let now = current.iter().find(|now| now.name == column.name);
            let Some(now) = now.filter(|now| column.is_compatible_with(now)) else {
                bail!(
                    "column {} was altered or dropped since the restored point in time; give it its former definition first",
                    column.name
                );
            };
            if now.full_type != column.full_type {
                self.live.retyped.push(column.name.clone());
            }
        }
        for now in &current {
            let before = self.all.iter().find(|column| column.name == now.name);
            ensure!(
                now.is_key == before.is_some_and(|column| column.is_key),
                "the primary key has changed since the restored point in time, so the rows cannot be matched; give it its former columns first"
            );
            ensure!(
                before.is_some() || !(inserts && now.is_required),
                "column {} was added since the restored point in time; give it a default first",
                now.name
            );
        }
        let sql = format!("SHOW KEYS FROM {} WHERE NOT Non_unique", table.quoted());
        let parts = live.query_rows("list the unique indexes", &sql).await?;
        self.live.unique = parts
            .into_iter()
            .map(|[_, _, _, _, column]| column)
            .collect();
        let mut dependence = ZoneDependence::read(live, table).await?;
        dependence.ignore_columns(|name| contains_name(&options.may_differ, name));
        let added = dependence.added_since(&self.layout.zone_dependence);
        if let Some(name) = added.filter(|_| options.time_zone.is_none()) {
            bail!(
                "`{name}` was added since the restored point in time and depends on the writer's time zone, which therefore \
                 cannot be checked; pass the application's zone as --time-zone"
            );
        }
        self.live.index_hint = dependence.ignore_indexes();
        Ok(())
    }

    pub(super) fn was_retyped(&self, name: &str) -> bool {
        contains_name(&self.live.retyped, name)
    }

    pub(super) fn select_restored(&self) -> String {
        let select = self.layout.select_on_source(self.same_json_parser, None);
        select + &self.layout.zone_dependence.ignore_indexes()
    }

    /// The expression `extra` becomes a further, last column.
    pub(super) fn select_live(&self, extra: String) -> String {
        self.layout
            .select_on_source(self.same_json_parser, Some(extra))
            + &self.live.index_hint
    }

    /// Returns an `ORDER BY` clause for the compared columns that must be unique, and then for the key.
    pub(super) fn order_by_unique_values(&self, direction: &str) -> String {
        let compared = || self.compared.iter().map(|at| &self.all[*at].name);
        let unique = self.live.unique.iter();
        let unique = unique.filter(|name| compared().any(|other| other == *name));
        let names = unique.chain(self.keys().map(|(_, column)| &column.name));
        let parts = names.map(|name| format!("{} {direction}", quote_name(name)));
        format!("ORDER BY {}", comma_list(parts))
    }

    fn keys(&self) -> impl Iterator<Item = (usize, &StoredColumn)> {
        self.all
            .iter()
            .enumerate()
            .filter(|(_, column)| column.is_key)
    }

    /// Returns the SQL condition that selects `row` by its key.
    pub(super) fn key_condition(&self, row: &Row) -> String {
        let parts = self.keys().map(|(at, column)| {
            row.get(at)
                .map_or_else(|| "FALSE".to_owned(), |value| column.condition(value))
        });
        parts.collect::<Vec<_>>().join(" AND ")
    }

    /// Returns the names of the compared columns in which two rows differ.
    pub(super) fn differences(&self, restored: &Row, live: &Row) -> Vec<&str> {
        let [restored, live] = [restored, live].map(|row| self.layout.split_row(row));
        let differs = |at: &&usize| match at.checked_sub(self.writable_count) {
            // The text of a JSON document does not show the types of its values.
            None if self.all[**at].full_type == "json" => {
                let index = self.all[..**at]
                    .iter()
                    .filter(|column| column.full_type == "json")
                    .count();
                (restored[0].get(**at), restored[2].get(index))
                    != (live[0].get(**at), live[2].get(index))
            }
            None => restored[0].get(**at) != live[0].get(**at),
            Some(generated) => restored[1].get(generated) != live[1].get(generated),
        };
        self.compared
            .iter()
            .filter(differs)
            .map(|at| self.all[*at].name.as_str())
            .collect()
    }

    pub(super) fn insert_statement<'r>(&self, rows: impl Iterator<Item = &'r Row>) -> Vec<u8> {
        let mut sql = self.layout.insert_prefix().into_bytes();
        for row in rows {
            self.layout.write_row(row, &mut sql);
            sql.push(b',');
        }
        sql.pop();
        sql
    }

    /// Like [`Self::update_statement`], for several rows. `CASE` converts all values of a column to one type, which can
    /// change some, so the caller must check the result.
    pub(super) fn update_all_statement(&self, rows: &[&Row]) -> Vec<u8> {
        let keys: Vec<_> = rows.iter().map(|row| self.key_condition(row)).collect();
        let mut sql = format!("UPDATE {} SET ", self.layout.name.quoted()).into_bytes();
        for &at in self.compared.iter().filter(|at| **at < self.writable_count) {
            sql.extend(format!("{} = CASE", quote_name(&self.all[at].name)).bytes());
            for (row, key) in rows.iter().zip(&keys) {
                sql.extend(format!(" WHEN {key} THEN ").bytes());
                self.layout.write_value(row, at, &mut sql);
            }
            sql.extend(b" END,");
        }
        sql.pop();
        sql.extend(format!(" WHERE {}", keys.join(" OR ")).bytes());
        sql
    }

    /// Assigns all compared columns, even equal ones, so that `ON UPDATE CURRENT_TIMESTAMP` leaves them alone.
    pub(super) fn update_statement(&self, row: &Row) -> Vec<u8> {
        let mut sql = format!("UPDATE {} SET ", self.layout.name.quoted()).into_bytes();
        for &at in self.compared.iter().filter(|at| **at < self.writable_count) {
            sql.extend(format!("{} = ", quote_name(&self.all[at].name)).bytes());
            self.layout.write_value(row, at, &mut sql);
            sql.push(b',');
        }
        sql.pop();
        sql.extend(format!(" WHERE {}", self.key_condition(row)).bytes());
        sql
    }
}
