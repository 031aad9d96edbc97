//! Reads the values of the unlogged settings on the primary, and makes a replica's applier use them.
//!
//! A replica must execute DDL with the values that the primary's session had (protocol 4.11).

use std::collections::BTreeMap;

use quorate_mysql_wire::{Row, ServerError};
use quorate_sql::TIME_ZONE_VARIABLE;
use quorate_types::Gtid;

use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote};
use crate::session::verify::TableName;
use crate::settings::shared::SharedSettings;
use crate::settings::unlogged::{
    GLOBAL_SCOPED, SESSION_SCOPED, STOPWORD_SETTINGS, is_session_scoped,
};

/// The boolean settings, which `SHOW VARIABLES` prints as `ON` or `OFF`, but `SELECT` returns as 1
/// or 0.
const BOOLEAN_SETTINGS: [&str; 5] = [
    "automatic_sp_privileges",
    "explicit_defaults_for_timestamp",
    "innodb_file_per_table",
    "innodb_ft_enable_stopword",
    "partial_revokes",
];

/// The SQL condition that selects the applier's threads in `performance_schema.threads`.
const APPLIER_THREADS: &str = "NAME IN ('thread/sql/replica_sql', 'thread/sql/replica_worker')";

/// Where the time zone of another session is read.
#[derive(Clone, Copy, Debug)]
pub enum TimeZoneSource {
    /// The setting itself. The query waits while an account statement runs or waits for its commit.
    Session,
    /// The user variable that the proxy sets. It is missing in other sessions, and a stored program can make it outdated.
    ProxyCopy,
}

/// Returns the connection id that `owned`, a value of `gtid_owned`, gives for `gtid`.
///
/// The format is `UUID[:TAG]:NUMBER#OWNER:NUMBER#OWNER…`. The next UUID follows without a separator.
fn find_owner(owned: &str, gtid: Gtid) -> Option<u32> {
    const UUID_LEN: usize = 36;
    let (mut source, wanted) = (String::new(), gtid.to_string());
    for field in owned.split(':') {
        let (field, next_uuid) = match field.len().checked_sub(UUID_LEN) {
            Some(at) => field.split_at_checked(at)?,
            None => (field, ""),
        };
        match field.split_once('#') {
            Some((number, owner)) if format!("{source}:{number}") == wanted => {
                return owner.parse().ok();
            }
            Some(_) => {}
            None => source = format!("{source}:{field}"),
        }
        if !next_uuid.is_empty() {
            next_uuid.clone_into(&mut source);
        }
    }
    None
}

impl AdminSession {
    /// Returns the unlogged settings of the session that waits to commit `statement`. Falls back
    /// to the values in `defaults` if the session has ended or the server does not report them.
    ///
    /// The connection id in the binlog would not identify the session of an online schema change, an applier or a replayed binlog.
    pub async fn committing_session_settings(
        &mut self,
        statement: Gtid,
        defaults: &SharedSettings,
    ) -> Result<SharedSettings, AdminSessionError> {
        let mut all = defaults.clone();
        let owned = self.global_variable("gtid_owned").await?;
        if let Some(connection) = owned.and_then(|owned| find_owner(&owned, statement)) {
            let thread = format!("PROCESSLIST_ID = {connection}");
            let names = [&SESSION_SCOPED[..], &STOPWORD_SETTINGS].concat();
            all.extend(self.read_thread_values(&thread, &names).await?);
        }
        Ok(all)
    }

    /// Returns the time zones of the sessions that wait to commit `transactions`, as far as `source` has them.
    pub async fn committing_time_zones(
        &mut self,
        transactions: &[Gtid],
        source: TimeZoneSource,
    ) -> Result<BTreeMap<Gtid, String>, AdminSessionError> {
        let owned = self
            .global_variable("gtid_owned")
            .await?
            .unwrap_or_default();
        let owners = transactions
            .iter()
            .filter_map(|gtid| Some((find_owner(&owned, *gtid)?, *gtid)));
        let owners: BTreeMap<u32, Gtid> = owners.collect();
        if owners.is_empty() {
            return Ok(BTreeMap::new());
        }
        let (table, name) = match source {
            TimeZoneSource::Session => ("variables_by_thread", "time_zone"),
            TimeZoneSource::ProxyCopy => ("user_variables_by_thread", TIME_ZONE_VARIABLE),
        };
        // The server materializes all variables of each thread that is queried, so the threads come first. A client can
        // assign the copy too, and an unknown zone would stop the appliers.
        let sql = format!(
            "SELECT PROCESSLIST_ID, VARIABLE_VALUE FROM performance_schema.threads t \
             STRAIGHT_JOIN performance_schema.{table} v ON v.THREAD_ID = t.THREAD_ID \
             WHERE VARIABLE_NAME = '{name}' AND PROCESSLIST_ID IN ({}) \
             AND CONVERT_TZ('2026-01-15', '+00:00', CONVERT(VARIABLE_VALUE USING ascii)) IS NOT NULL",
            comma_list(owners.keys().map(u32::to_string))
        );
        let parse_row = |row: &Row| Some((row.text(0)?.parse::<u32>().ok()?, row.text(1)?));
        let rows: Vec<_> = self
            .collect_rows("read the time zones of sessions", &sql, parse_row)
            .await?;
        Ok(rows
            .into_iter()
            .filter_map(|(id, zone)| Some((*owners.get(&id)?, zone)))
            .collect())
    }

    /// Returns the global values of all unlogged settings, which a new session would use.
    pub async fn new_session_settings(&mut self) -> Result<SharedSettings, AdminSessionError> {
        self.read_global_values(&[&SESSION_SCOPED[..], &GLOBAL_SCOPED, &STOPWORD_SETTINGS].concat())
            .await
    }

    async fn applier_started_with(
        &mut self,
        settings: &SharedSettings,
    ) -> Result<bool, AdminSessionError> {
        let all = self
            .read_thread_values(APPLIER_THREADS, &SESSION_SCOPED)
            .await?;
        let matches = |(name, value): &(String, String)| {
            settings.get(name).is_none_or(|wanted| wanted == value)
        };
        Ok(!all.is_empty() && all.iter().all(matches))
    }

    /// Gives the unlogged settings the values in `wanted`, and returns the current values of those for which the server
    /// rejects that. With `is_applier_needed`, restarts the applier if it has cached other values.
    ///
    /// The global values of session settings return to `usual` once the applier has started, so new client sessions can
    /// inherit other values only briefly.
    ///
    /// # Errors
    /// If the connection fails, or the applier cannot be restarted. The caller must then restore the settings.
    pub async fn set_applier_settings(
        &mut self,
        wanted: &SharedSettings,
        usual: &SharedSettings,
        is_applier_needed: bool,
    ) -> Result<SharedSettings, AdminSessionError> {
        let stopwords = self.read_global_values(&STOPWORD_SETTINGS).await?;
        let keeps_stopwords = stopwords
            .iter()
            .all(|(name, value)| wanted.get(name) == Some(value));
        let mut started = Ok(());
        if is_applier_needed && !(keeps_stopwords && self.applier_started_with(wanted).await?) {
            self.stop_applier().await?;
            self.set_unlogged_globals(wanted).await?;
            started = self.start_applier().await;
        }
        let mut globals = usual.clone();
        globals.extend(
            wanted
                .clone()
                .into_iter()
                .filter(|(name, _)| !is_session_scoped(name)),
        );
        let rejected = self.set_unlogged_globals(&globals).await?;
        started.map(|()| rejected)
    }

    async fn set_unlogged_globals(
        &mut self,
        wanted: &SharedSettings,
    ) -> Result<SharedSettings, AdminSessionError> {
        let mut rejected = SharedSettings::new();
        for (name, current) in self.new_session_settings().await? {
            if let Some(value) = wanted.get(&name).filter(|value| **value != current) {
                match self.set_global(&name, value).await {
                    Err(error) if error.session_is_usable() => drop(rejected.insert(name, current)),
                    result => result?,
                }
            }
        }
        Ok(rejected)
    }

    /// Returns whether the replication channel has `REQUIRE_ROW_FORMAT`, with which the applier
    /// ignores the thread id of a statement.
    pub async fn requires_row_format(&mut self) -> Result<bool, AdminSessionError> {
        let sql =
            "SELECT Require_row_format FROM mysql.slave_relay_log_info WHERE Channel_name = ''";
        let result = self.run("query mysql.slave_relay_log_info", sql).await?;
        Ok(result.scalar().as_deref() == Some("1"))
    }

    /// Closes the tables whose generated columns may depend on a session setting.
    ///
    /// An open table evaluates these columns for all sessions with the settings of the session that
    /// opened it, and an applier recomputes the stored ones.
    pub async fn flush_generated_column_tables(&mut self) -> Result<(), AdminSessionError> {
        let action = "flush the tables with setting-dependent generated columns";
        let sql = "SELECT DISTINCT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS \
                   WHERE LOWER(GENERATION_EXPRESSION) REGEXP '/|week|aes_|st_'";
        let tables: Vec<_> = self.collect_rows(action, sql, TableName::from_row).await?;
        if tables.is_empty() {
            return Ok(());
        }
        self.close_tables(action, &tables).await
    }

    /// Closes all tables, so that none keeps the settings of the session that opened it.
    pub async fn close_all_tables(&mut self) -> Result<(), AdminSessionError> {
        self.close_tables("close the tables", &[]).await
    }

    /// Closes `tables`, or all tables if it is empty.
    async fn close_tables(
        &mut self,
        action: &'static str,
        tables: &[TableName],
    ) -> Result<(), AdminSessionError> {
        // A timeout is harmless: a table that is in use is closed when its reader finishes, even if
        // we stop waiting.
        self.run(action, "SET SESSION lock_wait_timeout=1").await?;
        let tables = comma_list(tables.iter().map(TableName::quoted));
        let flush = format!("FLUSH LOCAL TABLES {tables}");
        let timeout_codes = [ServerError::LOCK_WAIT_TIMEOUT];
        let closed = self.run_ignoring(&timeout_codes, action, &flush).await;
        self.run(action, "SET SESSION lock_wait_timeout=31536000")
            .await?;
        closed.map(drop)
    }

    /// Reads the global values of `names` with `SELECT @@GLOBAL.name`. The Performance Schema
    /// tables would block behind an account statement that is waiting to commit.
    async fn read_global_values(
        &mut self,
        names: &[&str],
    ) -> Result<SharedSettings, AdminSessionError> {
        let values = names
            .iter()
            .map(|name| match BOOLEAN_SETTINGS.contains(name) {
                true => format!("IF(@@GLOBAL.{name}, 'ON', 'OFF')"),
                false => format!("@@GLOBAL.{name}"),
            });
        let sql = format!("SELECT {}", comma_list(values));
        let result = self.run("read the global settings", &sql).await?;
        let row = result.rows.first();
        let value = |index| row.and_then(|row| row.text(index)).unwrap_or_default();
        let named = names.iter().enumerate();
        Ok(named
            .map(|(index, name)| ((*name).to_owned(), value(index)))
            .collect())
    }

    async fn read_thread_values(
        &mut self,
        threads: &str,
        names: &[&str],
    ) -> Result<Vec<(String, String)>, AdminSessionError> {
        let sql = format!(
            "SELECT VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.variables_by_thread WHERE VARIABLE_NAME IN ({}) \
             AND THREAD_ID IN (SELECT THREAD_ID FROM performance_schema.threads WHERE {threads})",
            comma_list(names.iter().map(|name| quote(name)))
        );
        let action = "read the session settings of a thread";
        // An unset stopword table is `NULL`.
        let parse_row = |row: &Row| Some((row.text(0)?, row.text(1).unwrap_or_default()));
        self.collect_rows(action, &sql, parse_row).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_owner_among_several_sources() {
        let first = "11111111-1111-1111-1111-111111111111";
        let second = "22222222-2222-2222-2222-222222222222";
        let owned = format!("{first}:5#12:57#13{first}:nightly:5#14{second}:5#15");
        let owner = |gtid: String| find_owner(&owned, gtid.parse().unwrap());
        assert_eq!(owner(format!("{first}:5")), Some(12));
        assert_eq!(owner(format!("{first}:57")), Some(13));
        assert_eq!(owner(format!("{first}:nightly:5")), Some(14));
        assert_eq!(owner(format!("{second}:5")), Some(15));
        assert_eq!(owner(format!("{second}:57")), None);
        assert_eq!(find_owner("", format!("{first}:5").parse().unwrap()), None);
    }
}
