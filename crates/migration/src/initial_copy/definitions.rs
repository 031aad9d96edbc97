//! Lists the schemas, tables, views and stored programs of a server, and reads their `SHOW CREATE`
//! definitions.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use quorate_sql::{ClientCharset, SYSTEM_SCHEMAS, SqlDialect, SqlToken, SqlTokenizer, quote_name};

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::sql_text::{SHOW_DIALECT, find_top_level};
use crate::initial_copy::table_statement;

const COUNTER_OPTION: &str = " AUTO_INCREMENT=";

/// The time zone tables in the `mysql` schema. Their rows are copied, because events and
/// `CONVERT_TZ` need them.
pub(crate) const TIME_ZONE_TABLES: [&str; 5] = [
    "time_zone",
    "time_zone_leap_second",
    "time_zone_name",
    "time_zone_transition",
    "time_zone_transition_type",
];

/// The kind of a database object that the initial copy creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaObjectKind {
    Schema,
    Table,
    Function,
    Procedure,
    View,
    Trigger,
    Event,
}

/// The query fragments that list each kind of object: the `information_schema` table, the schema
/// column, the other columns to select, and the rest of the query. Triggers are sorted by
/// `ACTION_ORDER`, because they fire in the order in which they are created.
#[rustfmt::skip]
const LISTING_QUERIES: [(SchemaObjectKind, &str, &str, &str, &str); 7] = [
    (SchemaObjectKind::Schema, "SCHEMATA", "SCHEMA_NAME", "''", "ORDER BY 1"),
    (SchemaObjectKind::Table, "TABLES", "TABLE_SCHEMA", "TABLE_NAME, CREATE_TIME", "AND TABLE_TYPE = 'BASE TABLE' ORDER BY 1, 2"),
    (SchemaObjectKind::Function, "ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_NAME", "AND ROUTINE_TYPE = 'FUNCTION' ORDER BY 1, 2"),
    (SchemaObjectKind::Procedure, "ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_NAME", "AND ROUTINE_TYPE = 'PROCEDURE' ORDER BY 1, 2"),
    (SchemaObjectKind::View, "TABLES", "TABLE_SCHEMA", "TABLE_NAME", "AND TABLE_TYPE <> 'BASE TABLE' ORDER BY 1, 2"),
    (SchemaObjectKind::Trigger, "TRIGGERS", "TRIGGER_SCHEMA", "TRIGGER_NAME", "ORDER BY 1, ACTION_ORDER, 2"),
    (SchemaObjectKind::Event, "EVENTS", "EVENT_SCHEMA", "EVENT_NAME, UNIX_TIMESTAMP(CREATED)", "ORDER BY 1, 2"),
];

impl SchemaObjectKind {
    pub(crate) fn is_routine(self) -> bool {
        matches!(self, Self::Function | Self::Procedure)
    }

    pub(crate) fn is_schema_or_table(self) -> bool {
        matches!(self, Self::Schema | Self::Table)
    }

    pub(crate) fn is_trigger_or_event(self) -> bool {
        matches!(self, Self::Trigger | Self::Event)
    }

    /// Returns the keyword for `SHOW CREATE`, and the index of the result column that contains the
    /// statement.
    fn show_create_layout(self) -> (&'static str, usize) {
        match self {
            Self::Schema => ("schema", 1),
            Self::Table => ("table", 1),
            Self::Function => ("function", 2),
            Self::Procedure => ("procedure", 2),
            Self::View => ("view", 1),
            Self::Trigger => ("trigger", 2),
            Self::Event => ("event", 3),
        }
    }
}

/// The kind and qualified name of a database object. Its `Display` form can follow `SHOW CREATE` or
/// `ALTER` in SQL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SchemaObjectName {
    pub(crate) kind: SchemaObjectKind,
    pub(crate) schema: String,
    /// The object's name within its schema. Empty if the object is a schema.
    pub(crate) name: String,
}

impl SchemaObjectName {
    pub(crate) fn is_time_zone_table(&self) -> bool {
        self.schema == "mysql" && TIME_ZONE_TABLES.contains(&self.name.as_str())
    }

    pub(crate) fn drop_statement(&self) -> String {
        let keyword = self.kind.show_create_layout().0;
        format!("DROP {keyword} IF EXISTS {}", self.quoted())
    }

    pub(crate) fn quoted(&self) -> String {
        match self.kind {
            SchemaObjectKind::Schema => quote_name(&self.schema),
            _ => format!("{}.{}", quote_name(&self.schema), quote_name(&self.name)),
        }
    }
}

impl fmt::Display for SchemaObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.show_create_layout().0, self.quoted())
    }
}

/// The `SHOW CREATE` output for a database object, with the session settings under which it was
/// created.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SchemaObjectDefinition {
    pub(crate) name: SchemaObjectName,
    pub(crate) statement: Vec<u8>,
    /// The `ENUM` and `SET` columns of a table whose labels in `statement` may be inexact.
    pub(crate) unread_labels: Vec<String>,
    /// The creation time of a table or an event. It distinguishes two tables with identical
    /// definitions that have swapped names.
    pub(crate) created: String,
    pub(crate) sql_mode: Option<String>,
    pub(crate) time_zone: Option<String>,
    pub(crate) character_set: Option<String>,
    pub(crate) collation: Option<String>,
    pub(crate) schema_collation: Option<String>,
}

impl SchemaObjectDefinition {
    pub(crate) async fn read(
        conn: &mut CopyConnection,
        name: SchemaObjectName,
        created: String,
    ) -> Result<Self, InitialCopyError> {
        let action = "read the object's definition";
        let result = conn.run(action, format!("SHOW CREATE {name}")).await;
        let result = result.map_err(|error| error.for_object(&name))?;
        let row = result.rows.first();
        let statement = row.and_then(|row| row.get(name.kind.show_create_layout().1));
        let statement: &Bytes =
            statement.ok_or_else(|| conn.unexpected_result(action).for_object(&name))?;
        let (mut statement, mut unread_labels) = (statement.to_vec(), Vec::new());
        if name.kind == SchemaObjectKind::Table {
            let unread =
                table_statement::make_exact(conn, &name.schema, &name.name, &mut statement).await;
            unread_labels = unread.map_err(|error| error.for_object(&name))?;
        }
        Ok(Self {
            name,
            statement,
            unread_labels,
            created,
            sql_mode: result.value_by_name("sql_mode"),
            time_zone: result.value_by_name("time_zone"),
            character_set: result.value_by_name("character_set_client"),
            collation: result.value_by_name("collation_connection"),
            schema_collation: result.value_by_name("Database Collation"),
        })
    }

    /// Reads one schema or table, with the clauses that `SHOW CREATE TABLE` omits or prints differently.
    pub(crate) async fn read_for_creation(
        conn: &mut CopyConnection,
        name: SchemaObjectName,
    ) -> Result<Self, InitialCopyError> {
        let mut definition = Self::read(conn, name, String::new()).await?;
        if definition.name.kind == SchemaObjectKind::Table {
            let options = table_statement::read_match_options(conn).await?;
            let schema = &definition.name.schema;
            table_statement::restore_clauses(&mut definition.statement, schema, &options);
        }
        Ok(definition)
    }

    /// Returns the definition without a table's `AUTO_INCREMENT` counter, so that inserts do not
    /// look like a schema change.
    pub(crate) fn without_auto_increment(&self) -> Self {
        let mut stripped = self.clone();
        if let Some(option) = self.counter_option() {
            stripped.statement.drain(option);
        }
        stripped
    }

    /// Returns the statement that gives an existing table this table's `AUTO_INCREMENT` counter.
    pub(crate) fn set_counter_statement(&self) -> String {
        let option = match self.counter_option() {
            Some(option) => String::from_utf8_lossy(&self.statement[option]).into_owned(),
            None => format!("{COUNTER_OPTION}1"),
        };
        format!("ALTER {}{option}", self.name)
    }

    fn counter_option(&self) -> Option<Range<usize>> {
        let at = find_top_level(&self.statement, COUNTER_OPTION)
            .filter(|_| self.name.kind == SchemaObjectKind::Table)?;
        let rest = self.statement[at + COUNTER_OPTION.len()..].iter();
        let digits = rest.take_while(|byte| byte.is_ascii_digit()).count();
        Some(at..at + COUNTER_OPTION.len() + digits)
    }

    /// Returns the statement's tokens, as the server reads them under the object's settings.
    pub(crate) fn tokens(&self) -> Vec<SqlToken<'_>> {
        let has_mode = |mode: &str| self.sql_mode.as_ref().is_some_and(|all| all.contains(mode));
        let character_set = self.character_set.as_deref().unwrap_or("utf8mb4");
        let dialect = SqlDialect {
            backslash_escapes: !has_mode("NO_BACKSLASH_ESCAPES"),
            ansi_quotes: has_mode("ANSI_QUOTES"),
            charset: ClientCharset::from_name(character_set.as_bytes()),
            ..SHOW_DIALECT
        };
        SqlTokenizer::with_dialect(&self.statement, dialect).collect()
    }
}

/// The definitions of the objects in all user schemas, and of the tables that were added to the
/// `mysql` schema.
#[derive(Debug)]
pub(crate) struct SchemaObjectDefinitions(Vec<SchemaObjectDefinition>);

impl SchemaObjectDefinitions {
    pub(crate) async fn read(
        conn: &mut CopyConnection,
        is_wanted: fn(SchemaObjectKind) -> bool,
    ) -> Result<Self, InitialCopyError> {
        let mut definitions = Vec::new();
        for (name, created) in list_objects(conn).await? {
            if is_wanted(name.kind) {
                definitions.push(SchemaObjectDefinition::read(conn, name, created).await?);
            }
        }
        let options = table_statement::read_match_options(conn).await?;
        for SchemaObjectDefinition {
            name, statement, ..
        } in &mut definitions
        {
            if name.kind == SchemaObjectKind::Table {
                table_statement::restore_clauses(statement, &name.schema, &options);
            }
        }
        Ok(Self(definitions))
    }

    pub(crate) async fn list(
        conn: &mut CopyConnection,
    ) -> Result<BTreeSet<SchemaObjectName>, InitialCopyError> {
        let names = list_objects(conn).await?.into_iter();
        Ok(names.map(|(name, _)| name).collect())
    }

    pub(crate) fn of_kinds(
        &self,
        is_wanted: fn(SchemaObjectKind) -> bool,
    ) -> Vec<&SchemaObjectDefinition> {
        let all = self.0.iter();
        all.filter(|definition| is_wanted(definition.name.kind))
            .collect()
    }

    /// Returns the names of the objects that were created, altered or dropped between `self` and
    /// `later`, for the kinds that `is_wanted` selects.
    pub(crate) fn differences(
        &self,
        later: &Self,
        is_wanted: fn(SchemaObjectKind) -> bool,
    ) -> Vec<String> {
        let [before, after] = [self, later].map(|all| {
            let all = all.of_kinds(is_wanted).into_iter();
            all.map(SchemaObjectDefinition::without_auto_increment)
                .collect::<BTreeSet<_>>()
        });
        let names = before.symmetric_difference(&after);
        let names: BTreeSet<_> = names
            .map(|definition| definition.name.to_string())
            .collect();
        names.into_iter().collect()
    }
}

/// Lists all objects to copy, each with its creation time if it is a table or an event.
async fn list_objects(
    conn: &mut CopyConnection,
) -> Result<Vec<(SchemaObjectName, String)>, InitialCopyError> {
    let mut names = Vec::new();
    for (kind, table, schema, columns, rest) in LISTING_QUERIES {
        let sql = format!(
            "SELECT {schema}, {columns} FROM information_schema.{table} \
             WHERE {schema} NOT IN {SYSTEM_SCHEMAS} {rest}"
        );
        for [schema, name, created] in conn.query_rows("list the database objects", &sql).await? {
            names.push((SchemaObjectName { kind, schema, name }, created));
        }
    }
    names.extend(list_added_mysql_tables(conn).await?);
    Ok(names)
}

/// Lists the tables that were added to the `mysql` schema. They must be copied because writes to
/// them are replicated, such as the heartbeats of a cloud provider.
async fn list_added_mysql_tables(
    conn: &mut CopyConnection,
) -> Result<Vec<(SchemaObjectName, String)>, InitialCopyError> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, CREATE_TIME FROM information_schema.TABLES \
               WHERE TABLE_SCHEMA = 'mysql' AND ENGINE = 'InnoDB' ORDER BY 2";
    let (kind, mut added) = (SchemaObjectKind::Table, Vec::new());
    for [schema, name, created] in conn
        .query_rows("list the tables in the mysql schema", sql)
        .await?
    {
        let table =
            SchemaObjectDefinition::read(conn, SchemaObjectName { kind, schema, name }, created)
                .await?;
        // Only the server's built-in tables can be in the `mysql` tablespace.
        if find_top_level(&table.statement, " TABLESPACE `mysql` ").is_none() {
            added.push((table.name, table.created));
        }
    }
    Ok(added)
}
