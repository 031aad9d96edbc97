//! Moves a table's triggers to its replacement.
//!
//! `RENAME TABLE` cannot move a table with triggers to another schema. The cutover therefore drops them and creates them
//! again, all under its lock. A table in the shadow schema has their definitions, and shows whether they are *owed*: from
//! before the first is dropped until the last exists again. Whoever finds them owed creates those that are missing.

use std::collections::BTreeSet;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::{SqlTokenizer, quote, quote_name};
use quorate_types::error_chain;
use serde::{Deserialize, Serialize};

use super::work_schemas::AlterTempSchemaSql;
use super::{AlterError, OnlineAlterRejectionReason, SHADOW_SCHEMA, refuse};

const READ_ACTION: &str = "read the table's triggers";
/// MySQL's errors for a lock wait timeout, a deadlock and a killed statement.
const TRANSIENT_ERRORS: [u16; 3] = [1205, 1213, 1317];
const NAME_CHARS_MAX: usize = 64;

/// The triggers of one table, in the order in which they fire. This is stored, so its field names must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableTriggers {
    table: TableName,
    triggers: Vec<Trigger>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Trigger {
    name: String,
    /// `INSERT`, `UPDATE` or `DELETE`.
    event: String,
    /// The `CREATE TRIGGER` statement, which has the definer, but no schema.
    statement: String,
    sql_mode: String,
    client_charset: String,
    connection_collation: String,
}

impl Trigger {
    /// Returns `None` if the statement is not the same text in UTF-8 and in its own character set.
    async fn read(
        session: &mut AdminSession,
        schema: &str,
        [name, event]: [String; 2],
    ) -> Result<Option<Self>, AdminSessionError> {
        session
            .run(READ_ACTION, "SET character_set_results = NULL")
            .await?;
        let sql = format!(
            "SHOW CREATE TRIGGER {}.{}",
            quote_name(schema),
            quote_name(&name)
        );
        let shown = session.run(READ_ACTION, &sql).await;
        session
            .run(READ_ACTION, "SET character_set_results = utf8mb4")
            .await?;
        Ok(shown?.rows.first().and_then(|row| {
            let [_, sql_mode, _, client_charset, connection_collation] = row.texts();
            let statement = str::from_utf8(row.get(2)?).ok()?.to_owned();
            (statement.is_ascii() || client_charset.starts_with("utf8")).then_some(Self {
                name,
                event,
                statement,
                sql_mode,
                client_charset,
                connection_collation,
            })
        }))
    }

    /// Creates the trigger in the session's schema, with the settings that it had.
    async fn create(&self, session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let action = "create a trigger";
        let settings = format!(
            "SET @mode = @@sql_mode, @client = @@character_set_client, @collation = @@collation_connection, \
             sql_mode = {}, character_set_client = {}, collation_connection = {}",
            quote(&self.sql_mode),
            quote(&self.client_charset),
            quote(&self.connection_collation)
        );
        session.run(action, &settings).await?;
        let created = session.execute(action, &self.statement).await;
        let restore = "SET sql_mode = @mode, character_set_client = @client, collation_connection = @collation";
        created.and(session.execute(action, restore).await)
    }

    fn substitute_name(&self, position: usize) -> String {
        format!("missing_{position}_{}", self.name)
            .chars()
            .take(NAME_CHARS_MAX)
            .collect()
    }

    /// Returns the statement for a trigger that refuses the writes which would miss this one.
    fn substitute(&self, name: &str, table: &TableName) -> String {
        format!(
            "CREATE TRIGGER {} BEFORE {} ON {} FOR EACH ROW SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = \
             'Quorate: a trigger is missing after an online schema change. The log of the node has its definition'",
            quote_name(name),
            self.event,
            quote_name(&table.table)
        )
    }
}

impl TableTriggers {
    pub(super) fn is_empty(&self) -> bool {
        self.triggers.is_empty()
    }

    /// Returns the words and names in the triggers, which include the tables that they use directly.
    pub(super) fn identifiers(&self) -> BTreeSet<String> {
        let tokens = self
            .triggers
            .iter()
            .flat_map(|trigger| SqlTokenizer::new(trigger.statement.as_bytes(), true));
        tokens
            .filter_map(|token| String::from_utf8(token.identifier()?).ok())
            .collect()
    }

    /// Reads the present triggers, and refuses the change if a new trigger would differ from one of them.
    pub(super) async fn of(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Self, AlterError> {
        let mut triggers = Vec::new();
        for [name, event, has_schema_collation] in list(session, table).await? {
            let trigger = Trigger::read(session, &table.schema, [name.clone(), event]).await?;
            let cause = match trigger {
                Some(trigger) if has_schema_collation == "1" => {
                    triggers.push(trigger);
                    continue;
                }
                Some(_) => "its database has another collation now",
                None => "its text is neither ASCII nor UTF-8",
            };
            return refuse_trigger(name, cause.to_owned());
        }
        let table = if triggers.is_empty() {
            TableName::default()
        } else {
            table.clone()
        };
        Ok(Self { table, triggers })
    }

    /// Refuses a table with any trigger, because a node of release 0.5.0 would not finish its cutover.
    pub(super) async fn refuse_any(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<(), AlterError> {
        match list(session, table).await?.pop() {
            Some([name, ..]) => refuse_trigger(name, "not all nodes have been upgraded".to_owned()),
            None => Ok(()),
        }
    }

    /// Tries the triggers on the shadow table, which must still be empty, and saves them. Commits.
    pub(super) async fn try_and_save(&self, session: &mut AdminSession) -> Result<(), AlterError> {
        if self.is_empty() {
            return Ok(());
        }
        let (action, shadow) = (
            "save the table's triggers",
            AlterTempSchemaSql::shadow_table(&self.table),
        );
        use_schema(session, SHADOW_SCHEMA).await?;
        for trigger in &self.triggers {
            match trigger.create(session).await {
                Err(error) if is_lasting(&error) => {
                    return refuse_trigger(
                        trigger.name.clone(),
                        error
                            .server_error()
                            .map(|error| error.message.clone())
                            .unwrap_or_default(),
                    );
                }
                created => created?,
            }
        }
        let mut created = Self::of(session, &shadow).await?.triggers.into_iter();
        if let Some(trigger) = self
            .triggers
            .iter()
            .find(|trigger| created.next().as_ref() != Some(trigger))
        {
            return refuse_trigger(
                trigger.name.clone(),
                "MySQL would store it differently".to_owned(),
            );
        }
        self.drop_from(session, SHADOW_SCHEMA).await?;
        let saved = AlterTempSchemaSql::trigger_table().quoted();
        let json = serde_json::to_string(self).expect("strings serialize to JSON");
        for sql in [
            format!(
                "CREATE TABLE {saved} (id TINYINT PRIMARY KEY, definitions LONGTEXT NOT NULL, is_owed BOOL NOT NULL) \
                 ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"
            ),
            format!("INSERT INTO {saved} VALUES (1, {}, FALSE)", quote(&json)),
            "COMMIT".to_owned(),
        ] {
            session.run(action, &sql).await?;
        }
        Ok(())
    }

    /// Returns the saved triggers, and whether they are owed.
    pub(super) async fn load(
        session: &mut AdminSession,
    ) -> Result<(Self, bool), AdminSessionError> {
        let (action, saved) = (
            "read the saved triggers",
            AlterTempSchemaSql::trigger_table(),
        );
        if !AlterTempSchemaSql::list_tables(session)
            .await?
            .contains(&saved)
        {
            return Ok(Default::default());
        }
        let sql = format!("SELECT definitions, is_owed FROM {}", saved.quoted());
        let Some([json, is_owed]) = session
            .run(action, &sql)
            .await?
            .rows
            .first()
            .map(|row| row.texts())
        else {
            return Ok(Default::default());
        };
        let triggers = serde_json::from_str(&json)
            .map_err(|_| AdminSessionError::UnexpectedResponse { action })?;
        Ok((triggers, is_owed == "1"))
    }

    /// Drops the triggers for the swap. The table must stay locked until [`Self::restore`] has succeeded.
    pub(super) async fn remove(&self, session: &mut AdminSession) -> Result<(), AdminSessionError> {
        if !self.is_empty() {
            set_owed(session, true).await?;
        }
        self.drop_from(session, &self.table.schema).await
    }

    /// Begins with the last trigger, so that creating the missing ones restores their order at any point.
    async fn drop_from(
        &self,
        session: &mut AdminSession,
        schema: &str,
    ) -> Result<(), AdminSessionError> {
        for trigger in self.triggers.iter().rev() {
            let sql = format!(
                "DROP TRIGGER {}.{}",
                quote_name(schema),
                quote_name(&trigger.name)
            );
            session.run("drop a trigger", &sql).await?;
        }
        Ok(())
    }

    /// Creates the missing triggers if they are owed, on whichever table has the name now. The call can be repeated.
    pub(super) async fn restore(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let (Self { table, triggers }, true) = Self::load(session).await? else {
            return Ok(());
        };
        let present = list(session, &table).await?;
        use_schema(session, &table.schema).await?;
        for (position, trigger) in (1..).zip(triggers) {
            let substitute = trigger.substitute_name(position);
            if present
                .iter()
                .any(|[name, ..]| *name == trigger.name || *name == substitute)
            {
                continue;
            }
            match trigger.create(session).await {
                Err(error) if is_lasting(&error) => {
                    tracing::error!(
                        %table,
                        error = error_chain(&error),
                        definition = trigger.statement,
                        sql_mode = trigger.sql_mode,
                        collation = trigger.connection_collation,
                        substitute,
                        "failed to create a trigger after an online schema change; the table refuses the writes that \
                         need it until you create it and drop its substitute"
                    );
                    let sql = trigger.substitute(&substitute, &table);
                    session
                        .run("refuse the writes that would miss a trigger", &sql)
                        .await?;
                }
                created => created?,
            }
        }
        set_owed(session, false).await
    }
}

/// Returns the name and the event of each trigger, and whether it has the present collation of its schema.
async fn list(
    session: &mut AdminSession,
    table: &TableName,
) -> Result<Vec<[String; 3]>, AdminSessionError> {
    let (schema, name) = table.literals();
    let sql = format!(
        "SELECT TRIGGER_NAME, EVENT_MANIPULATION, DATABASE_COLLATION = DEFAULT_COLLATION_NAME \
         FROM information_schema.TRIGGERS JOIN information_schema.SCHEMATA ON SCHEMA_NAME = EVENT_OBJECT_SCHEMA \
         WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name} \
         ORDER BY EVENT_MANIPULATION, ACTION_TIMING, ACTION_ORDER"
    );
    session
        .collect_rows(READ_ACTION, &sql, |row| Some(row.texts()))
        .await
}

async fn set_owed(session: &mut AdminSession, is_owed: bool) -> Result<(), AdminSessionError> {
    let action = "record whether the triggers are dropped";
    let sql = format!(
        "UPDATE {} SET is_owed = {is_owed}",
        AlterTempSchemaSql::trigger_table().quoted()
    );
    session.run(action, &sql).await?;
    session.execute(action, "COMMIT").await
}

async fn use_schema(session: &mut AdminSession, schema: &str) -> Result<(), AdminSessionError> {
    session
        .execute(
            "select the schema of a trigger",
            &format!("USE {}", quote_name(schema)),
        )
        .await
}

/// Returns whether the server would reject the statement again.
fn is_lasting(error: &AdminSessionError) -> bool {
    error.session_is_usable() && !error.has_code(&TRANSIENT_ERRORS)
}

fn refuse_trigger<T>(trigger: String, cause: String) -> Result<T, AlterError> {
    refuse(OnlineAlterRejectionReason::Trigger { trigger, cause })
}
