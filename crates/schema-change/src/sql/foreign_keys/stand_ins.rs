//! Lets MySQL run the client's `ALTER TABLE` on an empty shadow table that has the original's foreign keys.
//!
//! Those keys reference *stand-ins*: empty copies of the parents in the shadow schema. DDL on a child locks its parents
//! exclusively, so the real parents must stay out of it.

use std::ops::Range;

use quorate_mysqld::{AdminSession, TableName, comma_list};
use quorate_sql::{SqlToken, SqlTokenizer};
use quorate_types::SchemaChangeSpec;

use super::attach::{Attachment, detach};
use super::constraint::{ForeignKey, is_same_name};
use super::indexes::identifier;
use super::plan::ForeignKeyPlan;
use crate::sql::create_table::CreateTable;
use crate::sql::index_builds::IndexBuildDetector;
use crate::sql::work_schemas::AlterTempSchemaSql;
use crate::sql::{
    AlterError, ForeignKeyRefusal, SHADOW_SCHEMA, refuse_if_rejected, session_settings,
};

/// The stand-ins for the parents of one table, from their creation until they are dropped.
pub(in crate::sql) struct StandInParents {
    table: TableName,
    /// The parents other than the table itself. The position in this list is part of a stand-in's name.
    parents: Vec<TableName>,
    original_keys: Vec<ForeignKey>,
    /// The client's clauses, with each parent replaced by its stand-in.
    change: String,
}

impl StandInParents {
    /// Creates the stand-ins, and gives the empty shadow table the foreign keys of the original. Commits.
    pub(in crate::sql) async fn create(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<Self, AlterError> {
        let table = TableName::from_alteration(alteration);
        let keys = ForeignKey::of_table(session, &table).await?;
        let mut this = Self {
            table,
            parents: Vec::new(),
            original_keys: keys.clone(),
            change: alteration.change.clone(),
        };
        for key in &keys {
            this.add_parent(session, &key.parent).await?;
        }
        // Replace the names from the end, so that the earlier ranges stay valid.
        for (range, name) in referenced_tables(alteration).into_iter().rev() {
            let stand_in = this.add_parent(session, &name).await?;
            let padded = format!(" {} ", stand_in.quoted());
            this.change.replace_range(range, &padded);
        }
        this.attach(session, keys).await?;
        Ok(this)
    }

    /// Returns the clauses to run on the shadow table.
    pub(in crate::sql) fn change(&self) -> &str {
        &self.change
    }

    /// Replaces the names of the stand-ins in an error message of the server.
    pub(in crate::sql) fn restore_names(&self, message: &str) -> String {
        // In reverse, because the name that ends in 1 is a prefix of the one that ends in 10.
        let parents = self.parents.iter().rev();
        parents.fold(message.to_owned(), |message, parent| {
            message.replace(&self.stand_in(parent).table, &parent.table)
        })
    }

    /// Records the foreign keys of the altered shadow table, checks that the cutover can add them without building an
    /// index, and drops them together with the stand-ins. Commits.
    pub(in crate::sql) async fn into_plan(
        self,
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<ForeignKeyPlan, AlterError> {
        let shadow = AlterTempSchemaSql::shadow_table(&self.table);
        let keys = self.read_shadow_keys(session).await?;
        let mut plan = ForeignKeyPlan {
            original: self.original_keys.clone(),
            ..ForeignKeyPlan::default()
        };
        if !keys.is_empty() {
            if session_settings::checks_foreign_keys(session, alteration).await? {
                let new = keys.iter().filter(|key| self.is_new(key, alteration));
                plan.validated = new.map(|key| key.name.clone()).collect();
            }
            detach(session, &shadow).await?;
            plan.attachment = self.attach(session, keys).await?;
            detach(session, &shadow).await?;
        }
        if !self.parents.is_empty() {
            let names = self.parents.iter().map(|one| self.stand_in(one).quoted());
            let sql = format!("DROP TABLE {}", comma_list(names));
            session
                .run("drop the copies of the parent tables", &sql)
                .await?;
        }
        Ok(plan)
    }

    /// Returns the stand-in for the table that a statement calls `name`, and creates it if necessary.
    async fn add_parent(
        &mut self,
        session: &mut AdminSession,
        name: &TableName,
    ) -> Result<TableName, AlterError> {
        let parent = find_parent(session, name).await?;
        if parent != self.table && !self.parents.contains(&parent) {
            self.parents.push(parent.clone());
            let (stand_in, template) = (self.stand_in(&parent).quoted(), parent.quoted());
            let sql = format!("CREATE TABLE {stand_in} LIKE {template}");
            let created = session.run("create an empty copy of a parent table", &sql);
            refuse_if_rejected(created.await)?;
        }
        Ok(self.stand_in(&parent))
    }

    fn stand_in(&self, parent: &TableName) -> TableName {
        match self.parents.iter().position(|known| known == parent) {
            Some(at) => TableName::new(SHADOW_SCHEMA, &format!("quorate_alter_parent_{at}")),
            None => AlterTempSchemaSql::shadow_table(&self.table),
        }
    }

    /// Adds `keys` to the shadow table, and checks that its indexes have not changed.
    async fn attach(
        &self,
        session: &mut AdminSession,
        keys: Vec<ForeignKey>,
    ) -> Result<Attachment, AlterError> {
        if keys.is_empty() {
            return Ok(Attachment::default());
        }
        let shadow = AlterTempSchemaSql::shadow_table(&self.table);
        let definition = CreateTable::read(session, &shadow).await?;
        let builds = IndexBuildDetector::start(session, SHADOW_SCHEMA).await?;
        let attachment = refuse_if_rejected(Attachment::plan(session, &shadow, keys).await)?;
        let stand_in = |parent: &TableName| self.stand_in(parent);
        refuse_if_rejected(attachment.apply(session, &shadow, &stand_in).await)?;
        let is_exact = self.read_shadow_keys(session).await? == attachment.keys
            && CreateTable::read(session, &shadow).await? == definition
            && builds.finish(session, SHADOW_SCHEMA).await?.built == 0;
        match is_exact {
            true => Ok(attachment),
            false => Err(ForeignKeyRefusal::NotReproducible {
                detail: "MySQL would rebuild an index or change the definition".to_owned(),
            }
            .into()),
        }
    }

    /// Returns the foreign keys of the shadow table, with the real parents in place of the stand-ins.
    async fn read_shadow_keys(
        &self,
        session: &mut AdminSession,
    ) -> Result<Vec<ForeignKey>, AlterError> {
        let shadow = AlterTempSchemaSql::shadow_table(&self.table);
        let mut keys = ForeignKey::of_table(session, &shadow).await?;
        for key in &mut keys {
            let mut parents = self.parents.iter().chain([&self.table]);
            let parent = parents.find(|parent| self.stand_in(parent) == key.parent);
            let missing = || ForeignKeyRefusal::ParentMissing {
                parent: key.parent.clone(),
            };
            key.parent = parent.ok_or_else(missing)?.clone();
        }
        Ok(keys)
    }

    /// Returns whether the statement adds this key, possibly in place of one with the same name.
    fn is_new(&self, key: &ForeignKey, alteration: &SchemaChangeSpec) -> bool {
        let tokens: Vec<_> = tokenize(alteration).collect();
        let is_dropped = (0..tokens.len()).any(|at| {
            let name = match &tokens[at..] {
                [drop, kind, name, ..] if drop.is_word("DROP") && kind.is_word("CONSTRAINT") => {
                    name
                }
                [drop, kind, _, name, ..] if drop.is_word("DROP") && kind.is_word("FOREIGN") => {
                    name
                }
                _ => return false,
            };
            identifier(name).is_some_and(|name| is_same_name(&name, &key.name))
        });
        is_dropped || self.original_keys.iter().all(|old| old.name != key.name)
    }
}

/// Returns the name of a parent table as the server spells it. Refuses a parent that does not exist.
pub(super) async fn find_parent(
    session: &mut AdminSession,
    name: &TableName,
) -> Result<TableName, AlterError> {
    let sql = format!(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE ENGINE = 'InnoDB' AND {}",
        name.condition()
    );
    let result = session.run("look up a parent table", &sql).await?;
    let parent = result.rows.first().and_then(TableName::from_row);
    let parent = parent.filter(|parent| !AlterTempSchemaSql::is_reserved(parent));
    let missing = || ForeignKeyRefusal::ParentMissing {
        parent: name.clone(),
    };
    Ok(parent.ok_or_else(missing)?)
}

fn tokenize(alteration: &SchemaChangeSpec) -> SqlTokenizer<'_> {
    let escapes = session_settings::has_backslash_escapes(alteration);
    SqlTokenizer::new(alteration.change.as_bytes(), escapes)
}

/// Returns the table names that follow `REFERENCES` in the client's clauses, each with its position.
fn referenced_tables(alteration: &SchemaChangeSpec) -> Vec<(Range<usize>, TableName)> {
    let tokens: Vec<_> = tokenize(alteration).with_spans().collect();
    let name_after = |at: usize| match &tokens[at + 1..] {
        [
            (first, schema),
            (_, SqlToken::Symbol(b'.')),
            (last, table),
            ..,
        ] => {
            let name = TableName::new(&identifier(schema)?, &identifier(table)?);
            Some((first.start..last.end, name))
        }
        [(span, table), ..] => {
            let name = TableName::new(&alteration.schema, &identifier(table)?);
            Some((span.clone(), name))
        }
        [] => None,
    };
    let keywords = (0..tokens.len()).filter(|at| tokens[*at].1.is_word("REFERENCES"));
    keywords.filter_map(name_after).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_referenced_tables() {
        let alteration = SchemaChangeSpec {
            schema: "app".to_owned(),
            change: "ADD a INT REFERENCES`p``1`(id) COMMENT 'REFERENCES x', \
                     ADD FOREIGN KEY (b) references other . q (id)"
                .to_owned(),
            ..SchemaChangeSpec::default()
        };
        let found: Vec<_> = referenced_tables(&alteration)
            .into_iter()
            .map(|(range, name)| (&alteration.change[range], name))
            .collect();
        let expected = [
            ("`p``1`", TableName::new("app", "p`1")),
            ("other . q", TableName::new("other", "q")),
        ];
        assert_eq!(found, expected);
    }
}
