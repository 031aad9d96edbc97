//! The columns of a restored table: which identify a row, and which are written and compared.

use anyhow::ensure;
use bytes::Bytes;
use quorate_mysql_wire::Row;
use quorate_sql::quote_name;

use super::RestoreRowsOptions;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::SchemaObjectName;
use crate::initial_copy::table::{TableColumnLayout, chunk_key};

pub(super) type RowKey = Vec<Option<Bytes>>;

struct StoredColumn {
    name: String,
    full_type: String,
    collation: String,
    is_key: bool,
    is_generated: bool,
    /// Whether an `INSERT` that omits the column has no value for it.
    is_required: bool,
}

impl StoredColumn {
    fn definition(&self) -> impl PartialEq {
        (
            &self.name,
            &self.full_type,
            &self.collation,
            self.is_key,
            self.is_generated,
        )
    }

    fn is_in(&self, names: &[String]) -> bool {
        names
            .iter()
            .any(|name| name.trim().to_lowercase() == self.name.to_lowercase())
    }
}

pub(super) struct RestoredColumns {
    pub(super) layout: TableColumnLayout,
    /// In the order of a selected row: first those that can be written, then the generated ones.
    all: Vec<StoredColumn>,
    writable_count: usize,
    /// The indexes of the columns that must get their restored values.
    compared: Vec<usize>,
}

async fn stored_columns(
    conn: &mut CopyConnection,
    table: &SchemaObjectName,
) -> anyhow::Result<Vec<StoredColumn>> {
    let rows = conn
        .query_rows(
            "list the columns",
            &format!("SHOW FULL COLUMNS FROM {}", table.quoted()),
        )
        .await?;
    let required = format!(
        "SHOW COLUMNS FROM {} WHERE `Null` = 'NO' AND `Default` IS NULL AND Extra IN ('', 'INVISIBLE')",
        table.quoted()
    );
    let required = conn.query_names("list the columns", &required).await?;
    let stored = rows
        .into_iter()
        .filter_map(|[name, full_type, collation, _, key, _, extra]| {
            (!extra.contains("VIRTUAL GENERATED")).then(|| StoredColumn {
                is_required: required.contains(&name),
                name,
                full_type,
                collation,
                is_key: key == "PRI",
                is_generated: extra.contains("STORED GENERATED"),
            })
        });
    Ok(stored.collect())
}

impl RestoredColumns {
    pub(super) async fn read(
        restored: &mut CopyConnection,
        table: &SchemaObjectName,
        options: &RestoreRowsOptions,
    ) -> anyhow::Result<Self> {
        let mut all = stored_columns(restored, table).await?;
        all.sort_by_key(|column| column.is_generated);
        ensure!(
            all.iter()
                .rfind(|column| column.is_key)
                .is_some_and(|key| !key.is_generated),
            "{table} has no primary key of ordinary columns, so its rows cannot be matched; copy them with mysqldump, as the backup reference describes"
        );
        for name in options.revert.iter().chain(&options.may_differ) {
            let Some(column) = all
                .iter()
                .find(|column| column.is_in(std::slice::from_ref(name)))
            else {
                anyhow::bail!("{table} has no stored column `{name}`");
            };
            ensure!(
                !column.is_key,
                "`{name}` is in the primary key, by which the rows are matched"
            );
            ensure!(
                !column.is_generated || options.revert.is_empty(),
                "`{name}` is generated; revert the columns that it depends on"
            );
        }
        let compared = (0..all.len()).filter(|at| match options.revert.is_empty() {
            true => !all[*at].is_in(&options.may_differ),
            false => all[*at].is_in(&options.revert),
        });
        Ok(Self {
            compared: compared.collect(),
            writable_count: all.partition_point(|column| !column.is_generated),
            layout: TableColumnLayout::describe(restored, table.clone()).await?,
            all,
        })
    }

    /// Fails unless the live table has the same key and all these columns. Values are copied as bytes, which would mean
    /// something else in another type or character set.
    pub(super) async fn ensure_unchanged(
        &self,
        live: &mut CopyConnection,
        inserts: bool,
    ) -> anyhow::Result<()> {
        let current = stored_columns(live, &self.layout.name).await?;
        for column in self
            .all
            .iter()
            .chain(current.iter().filter(|column| column.is_key))
        {
            ensure!(
                [&current, &self.all].iter().all(|all| all
                    .iter()
                    .any(|other| other.definition() == column.definition())),
                "column {} was altered or dropped since the restored point in time; give it its former definition first",
                column.name
            );
        }
        for column in current
            .iter()
            .filter(|column| inserts && column.is_required)
        {
            ensure!(
                self.all.iter().any(|old| old.name == column.name),
                "column {} was added since the restored point in time; give it a default first",
                column.name
            );
        }
        Ok(())
    }

    fn keys(&self) -> impl Iterator<Item = (usize, &StoredColumn)> {
        self.all
            .iter()
            .enumerate()
            .filter(|(_, column)| column.is_key)
    }

    pub(super) fn key(&self, row: &Row) -> RowKey {
        self.keys().map(|(at, _)| row.get(at).cloned()).collect()
    }

    /// Returns the SQL condition that selects `row` by its key.
    pub(super) fn key_condition(&self, row: &Row) -> String {
        let parts = self.keys().map(|(at, column)| {
            let kind = match column
                .full_type
                .split(['(', ' '])
                .next()
                .unwrap_or_default()
            {
                "enum" | "set" | "bit" | "float" | "double" => "int",
                "time" => "datetime",
                text if text.ends_with("text") => "char",
                kind => kind,
            };
            let typed =
                chunk_key("", kind, &column.collation).or_else(|| chunk_key("", "binary", ""));
            let literal = typed
                .zip(row.get(at))
                .map_or_else(|| "NULL".to_owned(), |(typed, value)| typed.literal(value));
            format!("{} = {literal}", quote_name(&column.name))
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

    pub(super) fn insert_statement(&self, rows: &[&Row]) -> Vec<u8> {
        let mut sql = self.layout.insert_prefix().into_bytes();
        for row in rows {
            self.layout.write_row(row, &mut sql);
            sql.push(b',');
        }
        sql.pop();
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
