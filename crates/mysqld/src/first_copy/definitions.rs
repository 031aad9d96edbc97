use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
use crate::first_copy::text::find;
use crate::session::control::quote_name;

/// The schemas that every server has.
pub(crate) const SYSTEM_SCHEMAS: &str =
    "('information_schema', 'mysql', 'performance_schema', 'sys')";

/// They are copied as rows, because events and `CONVERT_TZ` need them.
pub(crate) const TIME_ZONE_TABLES: [&str; 5] = [
    "time_zone",
    "time_zone_leap_second",
    "time_zone_name",
    "time_zone_transition",
    "time_zone_transition_type",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Schema,
    Table,
    Function,
    Procedure,
    View,
    Trigger,
    Event,
}

/// For each kind: its table in `information_schema`, the columns with the schema and the name, and the rest of the
/// query. Triggers fire in the order of their creation.
#[rustfmt::skip]
const LISTS: [(Kind, &str, &str, &str, &str); 7] = [
    (Kind::Schema, "SCHEMATA", "SCHEMA_NAME", "''", "ORDER BY 1"),
    (Kind::Table, "TABLES", "TABLE_SCHEMA", "TABLE_NAME, CREATE_TIME", "AND TABLE_TYPE = 'BASE TABLE' ORDER BY 1, 2"),
    (Kind::Function, "ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_NAME", "AND ROUTINE_TYPE = 'FUNCTION' ORDER BY 1, 2"),
    (Kind::Procedure, "ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_NAME", "AND ROUTINE_TYPE = 'PROCEDURE' ORDER BY 1, 2"),
    (Kind::View, "TABLES", "TABLE_SCHEMA", "TABLE_NAME", "AND TABLE_TYPE <> 'BASE TABLE' ORDER BY 1, 2"),
    (Kind::Trigger, "TRIGGERS", "TRIGGER_SCHEMA", "TRIGGER_NAME", "ORDER BY 1, ACTION_ORDER, 2"),
    (Kind::Event, "EVENTS", "EVENT_SCHEMA", "EVENT_NAME, UNIX_TIMESTAMP(CREATED)", "ORDER BY 1, 2"),
];

impl Kind {
    pub(crate) fn is_routine(self) -> bool {
        matches!(self, Self::Function | Self::Procedure)
    }

    /// The word in `SHOW CREATE`, and the column of its answer that has the statement.
    fn shown(self) -> (&'static str, usize) {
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

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) kind: Kind,
    pub(crate) schema: String,
    /// It is empty for a schema.
    pub(crate) name: String,
}

impl Name {
    pub(crate) fn quoted(&self) -> String {
        match self.kind {
            Kind::Schema => quote_name(&self.schema),
            _ => format!("{}.{}", quote_name(&self.schema), quote_name(&self.name)),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.shown().0, self.quoted())
    }
}

/// What `SHOW CREATE` says of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Definition {
    pub(crate) name: Name,
    pub(crate) statement: Vec<u8>,
    /// When a table or an event was created. It tells apart two equal tables that swapped their names.
    pub(crate) created: String,
    pub(crate) sql_mode: Option<String>,
    pub(crate) time_zone: Option<String>,
    pub(crate) character_set: Option<String>,
    pub(crate) collation: Option<String>,
    pub(crate) schema_collation: Option<String>,
}

impl Definition {
    async fn read(link: &mut Link, name: Name, created: String) -> Result<Self, CopyError> {
        let what = "read a definition";
        let shown = link.run(what, format!("SHOW CREATE {name}")).await;
        let shown = shown.map_err(|error| error.about(&name))?;
        let row = shown.rows.first();
        let statement = row.and_then(|row| row.get(name.kind.shown().1));
        let statement: &Bytes = statement.ok_or_else(|| link.not_understood(what).about(&name))?;
        Ok(Self {
            name,
            statement: statement.to_vec(),
            created,
            sql_mode: shown.named("sql_mode"),
            time_zone: shown.named("time_zone"),
            character_set: shown.named("character_set_client"),
            collation: shown.named("collation_connection"),
            schema_collation: shown.named("Database Collation"),
        })
    }

    /// Inserts move the counter, and change no definition by that.
    fn without_counter(&self) -> Self {
        const COUNTER: &str = " AUTO_INCREMENT=";
        let mut same = self.clone();
        if let (Kind::Table, Some(at)) = (self.name.kind, find(&self.statement, COUNTER)) {
            let rest = self.statement[at + COUNTER.len()..].iter();
            let digits = rest.take_while(|byte| byte.is_ascii_digit()).count();
            same.statement.drain(at..at + COUNTER.len() + digits);
        }
        same
    }
}

/// The objects of all user schemas.
#[derive(Debug)]
pub(crate) struct Definitions(Vec<Definition>);

impl Definitions {
    pub(crate) async fn read(
        link: &mut Link,
        is_wanted: fn(Kind) -> bool,
    ) -> Result<Self, CopyError> {
        let mut definitions = Vec::new();
        for (name, created) in listed(link).await? {
            if is_wanted(name.kind) {
                definitions.push(Definition::read(link, name, created).await?);
            }
        }
        Ok(Self(definitions))
    }

    pub(crate) async fn list(link: &mut Link) -> Result<BTreeSet<Name>, CopyError> {
        let names = listed(link).await?.into_iter();
        Ok(names.map(|(name, _)| name).collect())
    }

    pub(crate) fn of(&self, is_wanted: fn(Kind) -> bool) -> Vec<&Definition> {
        let all = self.0.iter();
        all.filter(|one| is_wanted(one.name.kind)).collect()
    }

    /// The objects of these kinds that were created, changed or dropped.
    pub(crate) fn differences(&self, later: &Self, is_wanted: fn(Kind) -> bool) -> Vec<String> {
        let [before, after] = [self, later].map(|all| {
            let all = all.of(is_wanted).into_iter();
            all.map(Definition::without_counter)
                .collect::<BTreeSet<_>>()
        });
        let names = before.symmetric_difference(&after);
        let names: BTreeSet<_> = names.map(|one| one.name.to_string()).collect();
        names.into_iter().collect()
    }
}

async fn listed(link: &mut Link) -> Result<Vec<(Name, String)>, CopyError> {
    let mut names = Vec::new();
    for (kind, table, schema, columns, rest) in LISTS {
        let sql = format!(
            "SELECT {schema}, {columns} FROM information_schema.{table} \
             WHERE {schema} NOT IN {SYSTEM_SCHEMAS} {rest}"
        );
        for [schema, name, created] in link.texts("list the objects", &sql).await? {
            names.push((Name { kind, schema, name }, created));
        }
    }
    names.extend(added_to_mysql(link).await?);
    Ok(names)
}

/// Tables that somebody added to the schema `mysql`. A cloud writes its heartbeats to one, and they are replicated.
async fn added_to_mysql(link: &mut Link) -> Result<Vec<(Name, String)>, CopyError> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, CREATE_TIME FROM information_schema.TABLES \
               WHERE TABLE_SCHEMA = 'mysql' AND ENGINE = 'InnoDB' ORDER BY 2";
    let (kind, mut added) = (Kind::Table, Vec::new());
    for [schema, name, created] in link.texts("list the tables of mysql", sql).await? {
        let table = Definition::read(link, Name { kind, schema, name }, created).await?;
        // Only the server can put a table there.
        if find(&table.statement, " TABLESPACE `mysql` ").is_none() {
            added.push((table.name, table.created));
        }
    }
    Ok(added)
}
