//! Adds foreign keys to a table without changing its indexes, and drops them again.
//!
//! If a table has no index for a new foreign key, MySQL creates an *implicit* one. It replaces an implicit index as soon
//! as another index, even another implicit one, starts with the same columns. Adding the same foreign key again
//! therefore renames its implicit index and moves it to the end of the definition. To prevent that, the statement
//! redefines all later indexes too, each under its own name. InnoDB keeps an index whose name and columns stay the same.

use quorate_mysqld::{AdminSession, AdminSessionError, TableName, comma_list};
use quorate_sql::quote_name;
use serde::{Deserialize, Serialize};

use super::constraint::{ForeignKey, are_same_names, name_list};
use super::indexes::IndexDefinition;

/// The name of a table that never exists. Temporary foreign keys reference it.
pub(super) const MISSING_PARENT: &str = "quorate_alter_missing";
const PROBE_TABLE: &str = "quorate_alter_probe";

/// Foreign keys to add to a table, and the indexes to redefine with them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attachment {
    pub(super) keys: Vec<ForeignKey>,
    /// The first implicit index of a foreign key, and all indexes after it.
    indexes: Vec<RedefinedIndex>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RedefinedIndex {
    /// Redefined by a foreign key with this name, which is temporary unless the table has such a key.
    Implicit { name: String, columns: Vec<String> },
    /// Dropped and added again with this definition.
    Explicit { name: String, definition: String },
}

impl Attachment {
    /// Plans how to add `keys` to `table`, which already has their indexes.
    pub(super) async fn plan(
        session: &mut AdminSession,
        table: &TableName,
        keys: Vec<ForeignKey>,
    ) -> Result<Self, AdminSessionError> {
        let all = IndexDefinition::of_table(session, table).await?;
        let belongs_to_key = |index: &IndexDefinition| {
            let columns = index.plain_columns.as_deref().unwrap_or_default();
            keys.iter().any(|key| are_same_names(&key.columns, columns))
        };
        let candidates: Vec<_> = all.iter().skip_while(|one| !belongs_to_key(one)).collect();
        let implicit = find_implicit(session, table, &candidates).await?;
        let is_implicit = |index: &IndexDefinition| implicit.contains(&index.name);
        let redefined = candidates
            .into_iter()
            .skip_while(|index| !(belongs_to_key(index) && is_implicit(index)))
            .map(|index| match index.plain_columns.clone() {
                Some(columns) if is_implicit(index) => RedefinedIndex::Implicit {
                    name: index.name.clone(),
                    columns,
                },
                _ => RedefinedIndex::Explicit {
                    name: index.name.clone(),
                    definition: index.text.clone(),
                },
            });
        let indexes = redefined.collect();
        Ok(Self { keys, indexes })
    }

    /// Adds the foreign keys to `table` without checking its rows. `parent_for` returns the table to reference in
    /// place of a key's parent. Commits.
    pub(super) async fn apply(
        &self,
        session: &mut AdminSession,
        table: &TableName,
        parent_for: &(dyn Fn(&TableName) -> TableName + Sync),
    ) -> Result<(), AdminSessionError> {
        let (clauses, temporary) = self.clauses(table, parent_for);
        alter_unchecked(session, table, clauses).await?;
        drop_keys(session, table, &temporary).await
    }

    /// Returns the clauses that add the foreign keys, and the names of the temporary ones among them.
    fn clauses(
        &self,
        table: &TableName,
        parent_for: &dyn Fn(&TableName) -> TableName,
    ) -> (Vec<String>, Vec<String>) {
        let add = |key: &ForeignKey| format!("ADD {}", key.to_sql(&parent_for(&key.parent)));
        let missing_parent = TableName::new(&table.schema, MISSING_PARENT);
        let mut others: Vec<_> = self.keys.iter().collect();
        let (mut ordered, mut temporary) = (Vec::new(), Vec::new());
        for index in &self.indexes {
            ordered.push(match index {
                RedefinedIndex::Explicit { name, definition } => {
                    format!("DROP INDEX {}, ADD {definition}", quote_name(name))
                }
                RedefinedIndex::Implicit { name, columns } => {
                    match others.iter().position(|key| key.name == *name) {
                        Some(at) => add(others.remove(at)),
                        None => {
                            temporary.push(name.clone());
                            let key = ForeignKey {
                                name: name.clone(),
                                columns: columns.clone(),
                                parent_columns: columns.clone(),
                                ..ForeignKey::default()
                            };
                            format!("ADD {}", key.to_sql(&missing_parent))
                        }
                    }
                }
            });
        }
        // The other keys come first, so that the later clauses replace their implicit indexes.
        let clauses = others.into_iter().map(add).chain(ordered).collect();
        (clauses, temporary)
    }
}

/// Returns the names of the implicit ones among `indexes`. No view shows that property, so this adds an equal index for
/// each to a copy of the table, and checks which disappear.
async fn find_implicit(
    session: &mut AdminSession,
    table: &TableName,
    indexes: &[&IndexDefinition],
) -> Result<Vec<String>, AdminSessionError> {
    let plain = indexes.iter().filter_map(|one| one.plain_columns.as_ref());
    let clauses = plain
        .enumerate()
        .map(|(at, columns)| format!("ADD INDEX {PROBE_TABLE}_{at} ({})", name_list(columns)));
    let clauses = comma_list(clauses.collect::<Vec<_>>());
    if clauses.is_empty() {
        return Ok(Vec::new());
    }
    let action = "find the indexes that foreign keys created";
    let probe = TableName::new(&table.schema, PROBE_TABLE);
    let name = probe.quoted();
    let create = format!("CREATE TABLE {name} LIKE {}", table.quoted());
    session.run(action, &create).await?;
    let alter = format!("ALTER TABLE {name} {clauses}");
    session.run(action, &alter).await?;
    let kept = IndexDefinition::of_table(session, &probe).await?;
    session.run(action, &format!("DROP TABLE {name}")).await?;
    let names = indexes.iter().map(|index| index.name.clone());
    Ok(names
        .filter(|name| kept.iter().all(|index| index.name != *name))
        .collect())
}

/// Gives `copy` the foreign keys of `table`, with parents that do not exist. May rename and reorder implicit indexes.
pub(in crate::sql) async fn attach_to_missing_parents(
    session: &mut AdminSession,
    table: &TableName,
    copy: &TableName,
) -> Result<(), AdminSessionError> {
    let attachment = Attachment {
        keys: ForeignKey::of_table(session, table).await?,
        indexes: Vec::new(),
    };
    let parent_for = |parent: &TableName| match parent == table {
        true => copy.clone(),
        false => TableName::new(&copy.schema, MISSING_PARENT),
    };
    attachment.apply(session, copy, &parent_for).await
}

/// Drops all foreign keys of `table`. Their indexes remain. Commits if there are any.
pub(super) async fn detach(
    session: &mut AdminSession,
    table: &TableName,
) -> Result<(), AdminSessionError> {
    let keys = ForeignKey::of_table(session, table).await?;
    let names: Vec<_> = keys.into_iter().map(|key| key.name).collect();
    drop_keys(session, table, &names).await
}

async fn drop_keys(
    session: &mut AdminSession,
    table: &TableName,
    names: &[String],
) -> Result<(), AdminSessionError> {
    let clause = |name: &String| format!("DROP FOREIGN KEY {}", quote_name(name));
    alter_unchecked(session, table, names.iter().map(clause).collect()).await
}

async fn alter_unchecked(
    session: &mut AdminSession,
    table: &TableName,
    clauses: Vec<String>,
) -> Result<(), AdminSessionError> {
    if clauses.is_empty() {
        return Ok(());
    }
    let (table, clauses) = (table.quoted(), comma_list(clauses));
    let sql = format!("ALTER TABLE {table} ALGORITHM=INPLACE, {clauses}");
    run_unchecked(session, "change the shadow table's foreign keys", &sql).await
}

/// Runs a statement with `foreign_key_checks=0`.
pub(super) async fn run_unchecked(
    session: &mut AdminSession,
    action: &'static str,
    sql: &str,
) -> Result<(), AdminSessionError> {
    let set_checks = |value: u8| format!("SET SESSION foreign_key_checks={value}");
    session.run(action, &set_checks(0)).await?;
    let result = session.execute(action, sql).await;
    let restored = session.execute(action, &set_checks(1)).await;
    result.and(restored)
}
