//! Enables and disables scheduled events (`CREATE EVENT`). A replica keeps replicated events
//! disabled, so a new primary must enable them.

use std::collections::BTreeMap;

use quorate_mysql_wire::Row;

use crate::install::version::Version;
use crate::session::admin::{AdminSession, AdminSessionError, quote, quote_name, required_column};

/// The first version with `DISABLE ON REPLICA`.
const DISABLE_ON_REPLICA_SINCE: Version = Version::new(8, 2, 0);
const LIST_EVENTS_ACTION: &str = "list the scheduled events";
/// The query for the event attributes that [`AdminSession::alter_event`] needs.
const SELECT_EVENTS_SQL: &str = "SELECT EVENT_SCHEMA, EVENT_NAME, DEFINER, SQL_MODE, TIME_ZONE, \
                      CHARACTER_SET_CLIENT, COLLATION_CONNECTION FROM information_schema.EVENTS";

/// Returns the clause that disables an event on a replica, in the syntax of `version`.
pub fn disabled_on_replica(version: Version) -> &'static str {
    match version < DISABLE_ON_REPLICA_SINCE {
        true => "DISABLE ON SLAVE",
        false => "DISABLE ON REPLICA",
    }
}

/// A scheduled event, as this server has stored it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledEvent {
    pub schema: String,
    pub name: String,
    pub is_enabled: bool,
    /// Whether the event came from another primary, and has not been taken over.
    pub is_replicated: bool,
    /// The time of a one-time event, in seconds since the Unix epoch.
    pub execute_at_s: Option<u64>,
    /// The `ENDS` of a recurring event, in the same unit.
    pub ends_s: Option<u64>,
}

impl ScheduledEvent {
    #[must_use]
    pub fn quoted_name(&self) -> String {
        format!("{}.{}", quote_name(&self.schema), quote_name(&self.name))
    }

    /// MySQL does not log that an event has finished. A one-time event that was due before the primary's last commit has
    /// started, and one that was due later has committed nothing.
    #[must_use]
    pub fn has_finished(&self, last_commit_s: u64, now_s: u64) -> bool {
        self.execute_at_s.is_some_and(|at| at <= last_commit_s)
            || self.ends_s.is_some_and(|ends| ends < now_s)
    }
}

impl AdminSession {
    pub async fn scheduled_events(&mut self) -> Result<Vec<ScheduledEvent>, AdminSessionError> {
        // The server shows the times in each event's own time zone.
        let [execute_at, ends] = ["EXECUTE_AT", "ENDS"].map(|column| {
            format!(
                "TIMESTAMPDIFF(SECOND, '1970-01-01', CONVERT_TZ({column}, TIME_ZONE, '+00:00'))"
            )
        });
        let sql = format!(
            "SELECT EVENT_SCHEMA, EVENT_NAME, STATUS, {execute_at}, {ends} \
             FROM information_schema.EVENTS ORDER BY 1, 2"
        );
        let event = |row: &Row| {
            let text = |column| required_column::<String>(LIST_EVENTS_ACTION, row, column);
            let seconds = |column| row.text(column).and_then(|text| text.parse().ok());
            Ok(ScheduledEvent {
                schema: text(0)?,
                name: text(1)?,
                is_enabled: text(2)? == "ENABLED",
                is_replicated: text(2)?.ends_with("SIDE_DISABLED"),
                execute_at_s: seconds(3),
                ends_s: seconds(4),
            })
        };
        self.run(LIST_EVENTS_ACTION, &sql)
            .await?
            .rows
            .iter()
            .map(event)
            .collect()
    }

    /// Enables or disables the events that were replicated from another primary, which MySQL would keep disabled
    /// forever. Those for which `is_to_run` returns `None` stay as they are. Returns the number of the others. These
    /// statements are writes that go through the Raft log.
    pub async fn take_over_events(
        &mut self,
        is_to_run: impl Fn(&ScheduledEvent) -> Option<bool>,
    ) -> Result<usize, AdminSessionError> {
        let events = self.scheduled_events().await?;
        let replicated = events.iter().filter(|event| event.is_replicated);
        let statuses: BTreeMap<_, _> = replicated
            .filter_map(|event| Some((event.quoted_name(), is_to_run(event)?)))
            .collect();
        let sql = format!(
            "{SELECT_EVENTS_SQL} WHERE STATUS IN ('REPLICA_SIDE_DISABLED', 'SLAVESIDE_DISABLED')"
        );
        for row in &self.run(LIST_EVENTS_ACTION, &sql).await?.rows {
            if let Some(is_enabled) = statuses.get(&event_name(row)) {
                self.alter_event(row, if *is_enabled { "ENABLE" } else { "DISABLE" })
                    .await?;
            }
        }
        Ok(statuses.len())
    }

    /// Marks all enabled events as replica-side disabled, so that none runs until this server
    /// becomes a primary. The changes are not written to the binlog.
    pub async fn disable_events(&mut self) -> Result<(), AdminSessionError> {
        let sql = format!("{SELECT_EVENTS_SQL} WHERE STATUS = 'ENABLED'");
        let result = self.run("list the enabled events", &sql).await?;
        let action = "turn off sql_log_bin";
        self.run(action, "SET SESSION sql_log_bin=0").await?;
        let disabled = disabled_on_replica(self.identity().await?.version);
        for row in &result.rows {
            self.alter_event(row, disabled).await?;
        }
        self.execute("turn on sql_log_bin", "SET SESSION sql_log_bin=1")
            .await
    }

    /// Gives the events in a clone of a primary the status that they have on other replicas. The
    /// clone would otherwise run them as soon as it is promoted, even those that have finished by then.
    /// The server must be read-only and isolated.
    pub async fn disable_copied_events(&mut self) -> Result<(), AdminSessionError> {
        const LOCK_WAIT_S: u32 = 10;
        if !self
            .scheduled_events()
            .await?
            .iter()
            .any(|event| event.is_enabled)
        {
            return Ok(());
        }
        self.execute(
            "stop the event scheduler",
            "SET GLOBAL event_scheduler = OFF",
        )
        .await?;
        #[expect(
            clippy::disallowed_methods,
            reason = "the server serves no clients yet"
        )]
        self.set_writable().await?;
        self.disable_events().await?;
        self.set_read_only(LOCK_WAIT_S).await
    }

    /// Applies `change` to the event in `row`, using the event's own session settings.
    /// `ALTER EVENT` always stores the current session's settings in the event, and a different
    /// character set or collation could change its comparisons or make it unreadable.
    async fn alter_event(&mut self, row: &Row, change: &str) -> Result<(), AdminSessionError> {
        let text = |i| required_column::<String>(LIST_EVENTS_ACTION, row, i);
        let definer = text(2)?;
        let (user, host) =
            definer
                .rsplit_once('@')
                .ok_or(AdminSessionError::UnexpectedResponse {
                    action: LIST_EVENTS_ACTION,
                })?;
        // Without an explicit definer, the event would run with the node's privileges. Backticks
        // are the only quoting that works in every `sql_mode`.
        let sql = format!(
            "ALTER DEFINER={}@{} EVENT {}.{} {change}",
            quote_name(user),
            quote_name(host),
            quote_name(&text(0)?),
            quote_name(&text(1)?),
        );
        let character_set = text(5)?;
        let action = "convert ALTER EVENT to the event's character set";
        let encode = format!(
            "SELECT CAST(CONVERT({} USING {character_set}) AS BINARY)",
            quote(&sql)
        );
        let encoded = self.run(action, &encode).await?;
        let encoded = encoded.rows.first().and_then(|row| row.get(0).cloned());
        let encoded = encoded.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        let settings = format!(
            "SET SESSION sql_mode={}, time_zone={}, character_set_client={character_set}, \
             collation_connection={}",
            quote(&text(3)?),
            quote(&text(4)?),
            text(6)?,
        );
        self.run("switch to the event's session settings", &settings)
            .await?;
        let altered = self.run_encoded("alter a scheduled event", &encoded).await;
        let restore_sql = "SET SESSION sql_mode='', time_zone=DEFAULT, character_set_client=utf8mb4, \
                   collation_connection=utf8mb4_0900_ai_ci";
        self.run("restore the session settings", restore_sql)
            .await?;
        altered.map(drop)
    }
}

fn event_name(row: &Row) -> String {
    let [schema, name] = row.texts().map(|name| quote_name(&name));
    format!("{schema}.{name}")
}
