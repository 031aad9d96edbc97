//! Records on the target which objects the copy has created, so that an interrupted copy can be
//! resumed, and a refused one removed.
//!
//! An object is recorded before it is created, and only if the target does not have it. Nothing
//! else is ever dropped, apart from the contents of recorded schemas. The record makes no claim
//! about rows: those of a kept table are compared with the new snapshot (see `chunks`).

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysqld::hex;
use sha2::{Digest, Sha256};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{
    SchemaObjectDefinition, SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::sql_text::hex_literal;

/// The schema that exists on the target for as long as it holds an incomplete initial copy.
pub const PARTIAL_COPY_SCHEMA: &str = "quorate_partial_copy";
/// The prefix of an account's name in the record.
const ACCOUNT_PREFIX: &str = "user ";
/// The errors for a missing schema and a missing table.
const NO_RECORD: [u16; 2] = [1049, 1146];
/// The error for dropping a role that `mandatory_roles` names.
const MANDATORY_ROLE: u16 = 3628;

/// The schemas, tables and accounts that the copy has created, or was about to create.
pub(crate) struct PartialCopy {
    /// The digest of each object's definition on the source, by the object's kind and name.
    digests: BTreeMap<String, String>,
}

impl PartialCopy {
    pub(crate) async fn read(target: &mut CopyConnection) -> Result<Self, InitialCopyError> {
        let sql = format!("SELECT name, digest FROM {PARTIAL_COPY_SCHEMA}.objects");
        let rows = match target.query_rows("look for an earlier copy", &sql).await {
            Err(error) if error.has_code(&NO_RECORD) => Vec::new(),
            rows => rows?,
        };
        let digests = rows.into_iter().map(|[name, digest]| (name, digest));
        Ok(Self {
            digests: digests.collect(),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.digests.is_empty()
    }

    /// Returns whether the copy has created this schema on the target.
    pub(crate) fn owns_schema(&self, schema: &str) -> bool {
        self.digests.contains_key(&schema_key(schema))
    }

    /// Drops everything that an earlier run has created, except for the schemas and tables whose
    /// definitions in `wanted` are still the same. Returns those.
    pub(crate) async fn drop_outdated(
        &self,
        target: &mut CopyConnection,
        wanted: &[&SchemaObjectDefinition],
    ) -> Result<BTreeSet<SchemaObjectName>, InitialCopyError> {
        let action = "drop an object of an earlier copy";
        let mut unchanged = BTreeSet::new();
        for definition in wanted {
            let key = definition.name.to_string();
            if self.digests.get(&key) == Some(&digest(definition)) {
                unchanged.insert(key);
            }
        }
        let (mut kept, mut outdated) = (BTreeSet::new(), Vec::new());
        for name in SchemaObjectDefinitions::list(target).await? {
            let (key, owns_schema) = (name.to_string(), self.owns_schema(&name.schema));
            if owns_schema && name.kind == SchemaObjectKind::Schema {
                let sql = format!("ALTER {name} READ ONLY = 0");
                // Before 8.0.22, no schema is read-only and the statement is a syntax error.
                match target.run("make a schema writable", sql).await {
                    Err(error) if error.has_code(&[1064]) => {}
                    result => result.map(drop)?,
                }
            }
            let is_schema_kept = !owns_schema || unchanged.contains(&schema_key(&name.schema));
            if unchanged.contains(&key) && is_schema_kept {
                kept.insert(name);
            } else if owns_schema || self.digests.contains_key(&key) {
                outdated.push(name);
            }
        }
        for name in outdated.iter().rev() {
            target.run(action, name.drop_statement()).await?;
        }
        for key in self.digests.keys() {
            if let Some(account) = key.strip_prefix(ACCOUNT_PREFIX) {
                let sql = format!("DROP USER IF EXISTS {account}");
                match target.run(action, sql).await {
                    // The next run updates the role, like any account that the target already has.
                    Err(error) if error.has_code(&[MANDATORY_ROLE]) => {}
                    result => result.map(drop)?,
                }
            }
        }
        Ok(kept)
    }

    /// Replaces the record. It then lists `accounts`, and those of `wanted` that were `kept` or do
    /// not exist yet.
    pub(crate) async fn record(
        &mut self,
        target: &mut CopyConnection,
        wanted: &[&SchemaObjectDefinition],
        kept: &BTreeSet<SchemaObjectName>,
        accounts: Vec<&str>,
    ) -> Result<(), InitialCopyError> {
        let action = "record the objects of the copy";
        let table = format!("{PARTIAL_COPY_SCHEMA}.objects");
        let sql = format!("CREATE SCHEMA IF NOT EXISTS {PARTIAL_COPY_SCHEMA}");
        target.run(action, sql).await?;
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS {table} (name BLOB NOT NULL, digest BLOB NOT NULL) ENGINE=InnoDB"
        );
        target.run(action, sql).await?;
        let foreign = &SchemaObjectDefinitions::list(target).await? - kept;
        self.digests.clear();
        for definition in wanted {
            if !foreign.contains(&definition.name) {
                let key = definition.name.to_string();
                self.digests.insert(key, digest(definition));
            }
        }
        for account in accounts {
            let key = format!("{ACCOUNT_PREFIX}{account}");
            self.digests.insert(key, String::new());
        }
        target.run(action, "BEGIN").await?;
        target.run(action, format!("DELETE FROM {table}")).await?;
        for (name, digest) in &self.digests {
            let name = hex_literal("binary", name);
            let sql = format!("INSERT INTO {table} VALUES ({name}, '{digest}')");
            target.run(action, sql).await?;
        }
        target.run(action, "COMMIT").await.map(drop)
    }

    /// Drops the record. The objects then no longer count as part of an incomplete copy.
    pub(crate) async fn forget(self, target: &mut CopyConnection) -> Result<(), InitialCopyError> {
        let sql = format!("DROP SCHEMA {PARTIAL_COPY_SCHEMA}");
        let dropped = target.run("drop the record of the copy", sql).await;
        dropped.map(drop)
    }
}

fn schema_key(schema: &str) -> String {
    let name = SchemaObjectName {
        kind: SchemaObjectKind::Schema,
        schema: schema.to_owned(),
        name: String::new(),
    };
    name.to_string()
}

fn digest(definition: &SchemaObjectDefinition) -> String {
    let statement = definition.without_auto_increment().statement;
    hex(&Sha256::digest(statement))
}
