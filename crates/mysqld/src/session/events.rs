//! Scheduled events, which a server keeps disabled while another one is the primary.

use quorate_mysql_wire::Row;

use crate::install::version::Version;
use crate::session::control::{ControlError, Session, quote, quote_name};

/// The first version with `DISABLE ON REPLICA`.
const REPLICA_IN_EVENTS: Version = Version::new(8, 2, 0);
const LIST: &str = "list the events of other primaries";
/// Selects what [`Session::alter_event`] needs to know of an event.
const EVENTS: &str = "SELECT EVENT_SCHEMA, EVENT_NAME, DEFINER, SQL_MODE, TIME_ZONE, \
                      CHARACTER_SET_CLIENT, COLLATION_CONNECTION FROM information_schema.EVENTS";

/// The clause for an event that runs on another server, as this version spells it.
pub(crate) fn disabled_on_replica(version: Version) -> &'static str {
    match version < REPLICA_IN_EVENTS {
        true => "DISABLE ON SLAVE",
        false => "DISABLE ON REPLICA",
    }
}

impl Session {
    /// Enables the scheduled events that came from another primary, which a replica keeps disabled
    /// for ever. Gives how many there were. These are writes: they go through the log.
    pub async fn enable_replica_events(&mut self) -> Result<usize, ControlError> {
        self.take_over_events(&[]).await
    }

    /// Gives each as `schema`.`name`. Only the server at which an event was disabled knows it: replicas keep all alike. Those
    /// of other servers count where no node would enable them, so on one that `is_alone`.
    pub async fn disabled_events(&mut self, is_alone: bool) -> Result<Vec<String>, ControlError> {
        let status = match is_alone {
            true => "<> 'ENABLED'",
            false => "= 'DISABLED'",
        };
        let sql = format!(
            "SELECT EVENT_SCHEMA, EVENT_NAME FROM information_schema.EVENTS WHERE STATUS {status}"
        );
        let result = self.run("list the disabled events", &sql).await?;
        Ok(result.rows.iter().map(event_name).collect())
    }

    /// Works as [`Session::enable_replica_events`], but those that were `disabled` at the other server stay so.
    pub async fn take_over_events(&mut self, disabled: &[String]) -> Result<usize, ControlError> {
        let sql =
            format!("{EVENTS} WHERE STATUS IN ('REPLICA_SIDE_DISABLED', 'SLAVESIDE_DISABLED')");
        let result = self.run(LIST, &sql).await?;
        for row in &result.rows {
            let stays = disabled.contains(&event_name(row));
            self.alter_event(row, if stays { "DISABLE" } else { "ENABLE" })
                .await?;
        }
        Ok(result.rows.len())
    }

    /// Has no scheduled event run before this server is a primary, as if all had come from another one. These
    /// are writes of this server alone.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn disable_events(&mut self) -> Result<(), ControlError> {
        let sql = format!("{EVENTS} WHERE STATUS = 'ENABLED'");
        let result = self.run("list the events that run", &sql).await?;
        let what = "keep the events out of the binlog";
        self.run(what, "SET SESSION sql_log_bin=0").await?;
        let disabled = disabled_on_replica(self.identity().await?.version);
        for row in &result.rows {
            self.alter_event(row, disabled).await?;
        }
        self.execute("log again", "SET SESSION sql_log_bin=1").await
    }

    /// `ALTER EVENT` gives an event the settings of its own session, whatever it changes: another
    /// character set or collation, and the event compares otherwise or cannot be read any more. So the
    /// statement is said in the event's own.
    async fn alter_event(&mut self, row: &Row, change: &str) -> Result<(), ControlError> {
        let text = |i| row.text(i).ok_or(ControlError::Answer { what: LIST });
        let definer = text(2)?;
        let (user, host) = definer
            .rsplit_once('@')
            .ok_or(ControlError::Answer { what: LIST })?;
        // Without its definer it would become ours, with our privileges. Names are quoted in the one
        // way that every `sql_mode` knows.
        let sql = format!(
            "ALTER DEFINER={}@{} EVENT {}.{} {change}",
            quote_name(user),
            quote_name(host),
            quote_name(&text(0)?),
            quote_name(&text(1)?),
        );
        let character_set = text(5)?;
        let what = "say a statement in the event's character set";
        let encode = format!(
            "SELECT CAST(CONVERT({} USING {character_set}) AS BINARY)",
            quote(&sql)
        );
        let encoded = self.run(what, &encode).await?;
        let encoded = encoded.rows.first().and_then(|row| row.get(0).cloned());
        let encoded = encoded.ok_or(ControlError::Answer { what })?;
        let settings = format!(
            "SET SESSION sql_mode={}, time_zone={}, character_set_client={character_set}, \
             collation_connection={}",
            quote(&text(3)?),
            quote(&text(4)?),
            text(6)?,
        );
        self.run("take the event's settings", &settings).await?;
        let altered = self.run_encoded("alter an event", &encoded).await;
        let own = "SET SESSION sql_mode='', time_zone=DEFAULT, character_set_client=utf8mb4, \
                   collation_connection=utf8mb4_0900_ai_ci";
        self.run("take the session's own settings", own).await?;
        altered.map(drop)
    }
}

fn event_name(row: &Row) -> String {
    let [schema, name] = row.texts().map(|name| quote_name(&name));
    format!("{schema}.{name}")
}
