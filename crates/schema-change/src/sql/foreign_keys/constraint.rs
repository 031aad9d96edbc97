//! Reads foreign keys from the data dictionary, and writes them as SQL.

use quorate_mysql_wire::Row;
use quorate_mysqld::{AdminSession, AdminSessionError, TableName, comma_list};
use quorate_sql::{quote, quote_name};
use serde::{Deserialize, Serialize};

const READ_ACTION: &str = "read the foreign keys of a table";

/// The definition of a foreign key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ForeignKey {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
    pub(super) parent: TableName,
    pub(super) parent_columns: Vec<String>,
    /// The `MATCH` option, or `NONE`.
    pub(super) match_option: String,
    /// The referential action, such as `CASCADE`. So is `on_update`.
    pub(super) on_delete: String,
    pub(super) on_update: String,
}

impl ForeignKey {
    /// Returns the foreign keys of `table`, sorted by name.
    pub(super) async fn of_table(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Vec<Self>, AdminSessionError> {
        let (schema, name) = table.literals();
        let filter = format!("CONSTRAINT_SCHEMA = {schema} AND TABLE_NAME = {name}");
        let keys = Self::read(session, &filter).await?;
        Ok(keys.into_iter().map(|(_, key)| key).collect())
    }

    /// Returns the foreign keys of other tables that reference `table`, each with its table.
    pub(super) async fn of_children(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Vec<(TableName, Self)>, AdminSessionError> {
        let (schema, name) = table.literals();
        let filter =
            format!("UNIQUE_CONSTRAINT_SCHEMA = {schema} AND REFERENCED_TABLE_NAME = {name}");
        let mut keys = Self::read(session, &filter).await?;
        keys.retain(|(child, _)| child != table);
        Ok(keys)
    }

    async fn read(
        session: &mut AdminSession,
        filter: &str,
    ) -> Result<Vec<(TableName, Self)>, AdminSessionError> {
        let sql = format!(
            "SELECT CONSTRAINT_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, UNIQUE_CONSTRAINT_SCHEMA, \
             REFERENCED_TABLE_NAME, MATCH_OPTION, DELETE_RULE, UPDATE_RULE \
             FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE {filter} ORDER BY 1, 2, 3"
        );
        let mut keys = Vec::new();
        for row in session.run(READ_ACTION, &sql).await?.rows {
            let (child, mut key) = Self::from_row(&row);
            // A join would make the server read the keys of all tables.
            let sql = format!(
                "SELECT COLUMN_NAME, REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE \
                 WHERE {} AND CONSTRAINT_NAME = {} AND REFERENCED_TABLE_NAME IS NOT NULL ORDER BY ORDINAL_POSITION",
                child.condition(),
                quote(&key.name)
            );
            for row in session.run(READ_ACTION, &sql).await?.rows {
                let [column, parent_column] = row.texts();
                key.columns.push(column);
                key.parent_columns.push(parent_column);
            }
            keys.push((child, key));
        }
        Ok(keys)
    }

    fn from_row(row: &Row) -> (TableName, Self) {
        let [
            schema,
            table,
            name,
            parent_schema,
            parent,
            match_option,
            on_delete,
            on_update,
        ] = row.texts();
        let key = Self {
            name,
            parent: TableName::new(&parent_schema, &parent),
            match_option,
            on_delete,
            on_update,
            ..Self::default()
        };
        (TableName { schema, table }, key)
    }

    /// Returns the definition as it follows `ADD` in an `ALTER TABLE`, with a reference to `parent`.
    pub(super) fn to_sql(&self, parent: &TableName) -> String {
        let mut sql = format!(
            "CONSTRAINT {} FOREIGN KEY ({}) REFERENCES {} ({})",
            quote_name(&self.name),
            name_list(&self.columns),
            parent.quoted(),
            name_list(&self.parent_columns),
        );
        // The values come from the progress row, so only known keywords are written.
        if let option @ ("FULL" | "PARTIAL") = self.match_option.as_str() {
            sql.push_str(&format!(" MATCH {option}"));
        }
        for (event, action) in [("DELETE", &self.on_delete), ("UPDATE", &self.on_update)] {
            if ["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT"].contains(&action.as_str()) {
                sql.push_str(&format!(" ON {event} {action}"));
            }
        }
        sql
    }

    /// Returns whether deleting a parent row changes or deletes its children.
    pub(super) fn cascades_on_delete(&self) -> bool {
        changes_children(&self.on_delete)
    }

    /// Returns whether updating the referenced columns of a parent row changes its children.
    pub(super) fn cascades_on_update(&self) -> bool {
        changes_children(&self.on_update)
    }

    /// Returns whether a cascade through this key can delete rows of its table.
    pub(super) fn deletes_children(&self) -> bool {
        self.on_delete == "CASCADE"
    }

    /// Returns whether a cascade through this key can change any of these columns of its table.
    pub(super) fn updates_any(&self, columns: &[String]) -> bool {
        let is_listed = |own: &String| columns.iter().any(|other| is_same_name(own, other));
        (self.on_delete == "SET NULL" || self.cascades_on_update())
            && self.columns.iter().any(is_listed)
    }
}

/// InnoDB treats `SET DEFAULT` like `RESTRICT`.
fn changes_children(action: &str) -> bool {
    matches!(action, "CASCADE" | "SET NULL")
}

/// Compares the names of columns, indexes or constraints, which are case-insensitive.
pub(super) fn is_same_name(one: &str, other: &str) -> bool {
    one.to_lowercase() == other.to_lowercase()
}

pub(super) fn are_same_names(one: &[String], other: &[String]) -> bool {
    let mut pairs = one.iter().zip(other);
    one.len() == other.len() && pairs.all(|(one, other)| is_same_name(one, other))
}

pub(super) fn name_list(names: &[String]) -> String {
    comma_list(names.iter().map(|name| quote_name(name)))
}
