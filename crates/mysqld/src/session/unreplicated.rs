//! Copies the objects that MySQL keeps on one server into a table, and creates them from that table on the next primary.
//!
//! The table is replicated like any other, so clones and restores have it too. It exists only once there is such an object.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::Row;
use quorate_sql::quote_name;
use quorate_types::error_chain;

use crate::session::admin::{AdminSession, AdminSessionError, quote};
use crate::session::verify::TableName;
use crate::settings::shared::is_number_or_switch;

const SCHEMA: &str = "quorate_catalog";
const TABLE: &str = "quorate_catalog.unreplicated";
/// The errors for an unknown schema and an unknown table.
const MISSING_TABLE_CODES: [u16; 2] = [1049, 1146];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreplicatedKind {
    Component,
    /// A variable of a component that `SET GLOBAL` has changed.
    ComponentVariable,
    Histogram,
}

/// Objects of one kind with their definitions. Only a histogram has a table, and its name is that of its column.
pub type UnreplicatedObjects = BTreeMap<(TableName, String), String>;

impl UnreplicatedKind {
    /// Returns the name that is stored in the table, which must not change.
    fn label(self) -> &'static str {
        match self {
            Self::Component => "component",
            Self::ComponentVariable => "variable",
            Self::Histogram => "histogram",
        }
    }

    fn query(self) -> &'static str {
        match self {
            // A component can depend on those that were installed before it, or with it.
            Self::Component => {
                "SELECT '', '', component_urn, LPAD(component_id, 10, '0') FROM mysql.component"
            }
            Self::ComponentVariable => {
                "SELECT '', '', VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.variables_info \
                 JOIN performance_schema.global_variables USING (VARIABLE_NAME) \
                 WHERE VARIABLE_SOURCE = 'DYNAMIC' AND VARIABLE_NAME LIKE '%.%'"
            }
            Self::Histogram => {
                "SELECT SCHEMA_NAME, TABLE_NAME, COLUMN_NAME, JSON_SET(HISTOGRAM, '$.\"last-updated\"', \
                 CAST('2000-01-01' AS DATETIME(6))) FROM information_schema.COLUMN_STATISTICS"
            }
        }
    }
}

fn parse_object(row: &Row) -> Option<((TableName, String), String)> {
    let [schema, table, name, definition] = row.texts();
    Some(((TableName { schema, table }, name), definition))
}

impl AdminSession {
    /// Lists the server's own objects.
    pub async fn unreplicated_objects(
        &mut self,
        kind: UnreplicatedKind,
    ) -> Result<UnreplicatedObjects, AdminSessionError> {
        let action = "list the components, their variables or the histograms";
        let mut objects: UnreplicatedObjects = self
            .collect_rows(action, kind.query(), parse_object)
            .await?;
        // The text in another component's variable may be a secret.
        objects.retain(|(_, name), value| {
            kind != UnreplicatedKind::ComponentVariable
                || is_number_or_switch(value)
                || name.starts_with("validate_password.")
        });
        Ok(objects)
    }

    /// Returns `None` if nothing has ever been recorded.
    async fn recorded_objects(
        &mut self,
        kind: UnreplicatedKind,
    ) -> Result<Option<UnreplicatedObjects>, AdminSessionError> {
        let sql = format!(
            "SELECT schema_name, table_name, name, definition FROM {TABLE} WHERE kind = '{}'",
            kind.label()
        );
        let result = self
            .run_ignoring(
                &MISSING_TABLE_CODES,
                "read the recorded components and histograms",
                &sql,
            )
            .await?;
        Ok(result.map(|result| result.rows.iter().filter_map(parse_object).collect()))
    }

    /// Records the `current` objects. Forgets only those that the server had `before`, because it may have failed to create
    /// the others.
    pub async fn record_unreplicated(
        &mut self,
        kind: UnreplicatedKind,
        before: &UnreplicatedObjects,
        current: &UnreplicatedObjects,
    ) -> Result<(), AdminSessionError> {
        let action = "record the components and histograms";
        let recorded = self.recorded_objects(kind).await?;
        if recorded.is_none() && !current.is_empty() {
            self.run(action, &format!("CREATE DATABASE IF NOT EXISTS {SCHEMA}"))
                .await?;
            let sql = format!(
                "CREATE TABLE IF NOT EXISTS {TABLE} (kind VARCHAR(16), schema_name VARCHAR(64), table_name VARCHAR(64), \
                 name VARCHAR(255), definition LONGTEXT NOT NULL, PRIMARY KEY (kind, schema_name, table_name, name)) \
                 ENGINE=InnoDB ROW_FORMAT=DYNAMIC COLLATE=utf8mb4_bin"
            );
            self.run(action, &sql).await?;
        }
        let recorded = recorded.unwrap_or_default();
        let key = |(table, name): &(TableName, String)| {
            format!(
                "'{}', {}, {}, {}",
                kind.label(),
                quote(&table.schema),
                quote(&table.table),
                quote(name)
            )
        };
        let changed = current
            .iter()
            .filter(|(id, definition)| recorded.get(id) != Some(definition));
        let writes = changed.map(|(id, definition)| {
            format!(
                "REPLACE INTO {TABLE} VALUES ({}, {})",
                key(id),
                quote(definition)
            )
        });
        let removed = before.keys().filter(|id| !current.contains_key(id));
        let deletes = removed.map(|id| {
            format!(
                "DELETE FROM {TABLE} WHERE (kind, schema_name, table_name, name) = ({})",
                key(id)
            )
        });
        for sql in writes.chain(deletes).collect::<Vec<_>>() {
            self.run(action, &sql).await?;
        }
        Ok(())
    }

    /// Installs and uninstalls components as recorded, and sets their variables. May turn `super_read_only` off.
    pub async fn restore_components(&mut self) -> Result<(), AdminSessionError> {
        warn_if_rejected(TABLE, self.change_components().await)
    }

    async fn change_components(&mut self) -> Result<(), AdminSessionError> {
        let Some(recorded) = self.recorded_objects(UnreplicatedKind::Component).await? else {
            return Ok(());
        };
        let own = self
            .unreplicated_objects(UnreplicatedKind::Component)
            .await?;
        for (verb, objects, others) in
            [("UNINSTALL", &own, &recorded), ("INSTALL", &recorded, &own)]
        {
            let mut only: Vec<_> = objects
                .iter()
                .filter(|(id, _)| !others.contains_key(id))
                .collect();
            only.sort_by_key(|(_, position)| *position);
            if verb == "UNINSTALL" {
                only.reverse();
            }
            for ((_, urn), _) in only {
                self.run("turn off super_read_only", "SET GLOBAL super_read_only=OFF")
                    .await?;
                tracing::info!(
                    urn,
                    verb,
                    "giving the new primary the components of the previous one"
                );
                let result = self
                    .execute(
                        "change a component",
                        &format!("{verb} COMPONENT {}", quote(urn)),
                    )
                    .await;
                warn_if_rejected(urn, result)?;
            }
        }
        let variables = self
            .recorded_objects(UnreplicatedKind::ComponentVariable)
            .await?;
        for ((_, name), value) in variables.unwrap_or_default() {
            let quoted: Vec<_> = name.split('.').map(quote_name).collect();
            warn_if_rejected(&name, self.set_global(&quoted.join("."), &value).await)?;
        }
        Ok(())
    }

    /// Gives the server the recorded histograms, and drops its others. This reads no rows. The server must be writable.
    pub async fn restore_histograms(&mut self) -> Result<(), AdminSessionError> {
        let Some(recorded) = self.recorded_objects(UnreplicatedKind::Histogram).await? else {
            return Ok(());
        };
        let own = self
            .unreplicated_objects(UnreplicatedKind::Histogram)
            .await?;
        let differing = own
            .keys()
            .chain(recorded.keys())
            .filter(|id| own.get(id) != recorded.get(id));
        for id @ (table, column) in differing.collect::<BTreeSet<_>>() {
            let change = match recorded.get(id) {
                Some(data) => format!(
                    "UPDATE HISTOGRAM ON {} USING DATA {}",
                    quote_name(column),
                    quote(data)
                ),
                None => format!("DROP HISTOGRAM ON {}", quote_name(column)),
            };
            let sql = format!("ANALYZE LOCAL TABLE {} {change}", table.quoted());
            warn_if_rejected(column, self.execute("restore a histogram", &sql).await)?;
        }
        Ok(())
    }
}

/// A primary without one of these objects is better than none, so only a lost session is an error.
fn warn_if_rejected(
    name: &str,
    result: Result<(), AdminSessionError>,
) -> Result<(), AdminSessionError> {
    match result {
        Err(error) if error.session_is_usable() => {
            let error = error_chain(&error);
            tracing::warn!(
                name,
                error,
                "failed to give this server a component or a histogram of the previous primary"
            );
            Ok(())
        }
        result => result,
    }
}
