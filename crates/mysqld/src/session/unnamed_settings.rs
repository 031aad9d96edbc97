//! Settings that affect the result of a statement but are not recorded in the binlog, such as
//! `div_precision_increment`.
//!
//! A replica must execute DDL with the values that the primary's session had (protocol 4.11). This
//! module reads those values on the primary, and makes a replica's applier use them.

use quorate_mysql_wire::{Row, ServerError};

use crate::session::control::{ControlError, Session, commas, quote};
use crate::session::verify::TableName;
use crate::settings::shared::SharedSettings;

/// The unlogged settings with session scope. An applier keeps the values that it had when it
/// started.
const OF_SESSIONS: [&str; 4] = [
    "block_encryption_mode",
    "default_week_format",
    "div_precision_increment",
    "max_points_in_geometry",
];
/// Session settings that choose the stopwords of a new full-text index. A thread copies InnoDB's settings from the global
/// values when it first uses one, so the global values must stay in place until the applier has executed the statement.
pub(crate) const STOPWORD_SETTINGS: [&str; 2] =
    ["innodb_ft_enable_stopword", "innodb_ft_user_stopword_table"];
/// The unlogged settings whose global value at execution time applies.
const OF_SERVERS: [&str; 8] = [
    "automatic_sp_privileges",
    "innodb_default_row_format",
    "innodb_file_per_table",
    "innodb_ft_server_stopword_table",
    "mandatory_roles",
    "partial_revokes",
    "password_history",
    "password_reuse_interval",
];

/// The boolean settings, which `SHOW VARIABLES` prints as `ON` or `OFF`, but `SELECT` returns as 1
/// or 0.
const SWITCHES: [&str; 4] = [
    "automatic_sp_privileges",
    "innodb_file_per_table",
    "innodb_ft_enable_stopword",
    "partial_revokes",
];

/// Returns whether `name` is an unlogged session setting, for which the applier must restart to
/// pick up a new value.
pub(crate) fn is_of_sessions(name: &str) -> bool {
    OF_SESSIONS.contains(&name)
}

/// Returns whether the setting `name` can change the result of a statement without being recorded
/// in the binlog.
#[must_use]
pub fn is_unnamed(name: &str) -> bool {
    is_of_sessions(name) || OF_SERVERS.contains(&name)
}

/// The SQL condition that selects the applier's threads in `performance_schema.threads`.
const APPLIER: &str = "NAME IN ('thread/sql/replica_sql', 'thread/sql/replica_worker')";

impl Session {
    /// Returns the unlogged settings of the client session with connection id `client`. Falls back
    /// to the values in `usual` if the session has ended or the server does not report them.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn client_executes_with(
        &mut self,
        client: u32,
        usual: &SharedSettings,
    ) -> Result<SharedSettings, ControlError> {
        let mut all = usual.clone();
        let thread = format!("PROCESSLIST_ID = {client}");
        let names = [&OF_SESSIONS[..], &STOPWORD_SETTINGS].concat();
        all.extend(self.of_threads(&thread, &names).await?);
        Ok(all)
    }

    /// Returns the global values of all unlogged settings, which a new session would use.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn new_sessions_execute_with(&mut self) -> Result<SharedSettings, ControlError> {
        self.of_server(&[&OF_SESSIONS[..], &OF_SERVERS, &STOPWORD_SETTINGS].concat())
            .await
    }

    /// Returns the applier's values of the unlogged session settings, or the global values if no
    /// applier is running.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn applier_settings(&mut self) -> Result<SharedSettings, ControlError> {
        let mut all = self.of_server(&OF_SESSIONS).await?;
        all.extend(self.of_threads(APPLIER, &OF_SESSIONS).await?);
        Ok(all)
    }

    /// Returns whether the applier is running and uses the values in `settings`.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn applier_executes_with(
        &mut self,
        settings: &SharedSettings,
    ) -> Result<bool, ControlError> {
        let has = |(name, value): (&String, &String)| {
            settings.get(name).is_none_or(|wanted| wanted == value)
        };
        Ok(self.of_server(&OF_SERVERS).await?.iter().all(has)
            && self.applier_began_with(settings).await?)
    }

    async fn applier_began_with(
        &mut self,
        settings: &SharedSettings,
    ) -> Result<bool, ControlError> {
        let all = self.of_threads(APPLIER, &OF_SESSIONS).await?;
        let has = |(name, value): &(String, String)| {
            settings.get(name).is_none_or(|wanted| wanted == value)
        };
        Ok(!all.is_empty() && all.iter().all(has))
    }

    /// Makes the applier use the values in `settings`, and restarts it if necessary. `own` holds
    /// the server's regular values.
    ///
    /// Settings with global scope stay changed, and the caller must restore them. Those with
    /// session scope are reset to `own` as soon as the applier has started, so new client sessions
    /// can inherit other values only briefly.
    ///
    /// # Errors
    /// If the server rejects a value, or the connection fails. The caller must then restore all
    /// settings.
    pub async fn have_applier_execute_with(
        &mut self,
        settings: &SharedSettings,
        own: &SharedSettings,
    ) -> Result<(), ControlError> {
        // The settings came from another node, so accept only known names.
        for (name, value) in settings.iter().filter(|(name, _)| is_unnamed(name)) {
            if !is_of_sessions(name) && own.get(name) != Some(value) {
                self.set_shared(name, value).await?;
            }
        }
        if self.applier_began_with(settings).await? {
            return Ok(());
        }
        self.run("stop the applier", "STOP REPLICA SQL_THREAD")
            .await?;
        let mut begun = Ok(());
        for (name, value) in settings.iter().filter(|(name, _)| is_of_sessions(name)) {
            begun = begun.and(self.set_shared(name, value).await);
        }
        // Restart the applier even if a setting was rejected.
        let started = self.start_applier().await;
        for (name, value) in own.iter().filter(|(name, _)| is_of_sessions(name)) {
            self.set_shared(name, value).await?;
        }
        started.and(begun)
    }

    /// Returns the global values of the session settings that choose full-text stopwords.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn stopword_settings(&mut self) -> Result<SharedSettings, ControlError> {
        self.of_server(&STOPWORD_SETTINGS).await
    }

    /// Gives the global stopword settings the values that they have in `wanted`. With `restart_applier`, a change also
    /// restarts the applier, whose threads keep the values that they first used.
    ///
    /// # Errors
    /// If the server rejects a value, or does not respond.
    pub async fn set_stopword_settings(
        &mut self,
        wanted: &SharedSettings,
        restart_applier: bool,
    ) -> Result<(), ControlError> {
        let mut is_changed = false;
        let mut result = Ok(());
        for (name, value) in self.stopword_settings().await? {
            if let Some(wanted) = wanted.get(&name).filter(|wanted| **wanted != value) {
                let set = self.set_shared(&name, wanted).await;
                is_changed |= set.is_ok();
                result = result.and(set);
            }
        }
        if is_changed && restart_applier {
            self.run("stop the applier", "STOP REPLICA SQL_THREAD")
                .await?;
            self.start_applier().await?;
        }
        result
    }

    /// Returns whether the replication channel has `REQUIRE_ROW_FORMAT`, with which the applier
    /// ignores the thread id of a statement.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn requires_row_format(&mut self) -> Result<bool, ControlError> {
        let sql =
            "SELECT Require_row_format FROM mysql.slave_relay_log_info WHERE Channel_name = ''";
        let result = self.run("query mysql.slave_relay_log_info", sql).await?;
        Ok(result.scalar().as_deref() == Some("1"))
    }

    /// Closes the tables whose generated columns may depend on a session setting.
    ///
    /// An open table evaluates these columns for all sessions with the settings of the session that
    /// opened it, and an applier recomputes the stored ones.
    ///
    /// # Errors
    /// If a statement fails.
    pub async fn close_computing_tables(&mut self) -> Result<(), ControlError> {
        let what = "flush the tables with setting-dependent generated columns";
        let sql = "SELECT DISTINCT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS \
                   WHERE LOWER(GENERATION_EXPRESSION) REGEXP '/|week|aes_|st_'";
        let tables: Vec<_> = self.list(what, sql, TableName::of_row).await?;
        if tables.is_empty() {
            return Ok(());
        }
        // A timeout is harmless: a table that is in use is closed when its reader finishes, even if
        // we stop waiting.
        self.run(what, "SET SESSION lock_wait_timeout=1").await?;
        let tables = commas(tables.iter().map(TableName::quoted));
        let flush = format!("FLUSH LOCAL TABLES {tables}");
        let late = [ServerError::LOCK_WAIT_TIMEOUT];
        let closed = self.run_unless(&late, what, &flush).await;
        self.run(what, "SET SESSION lock_wait_timeout=31536000")
            .await?;
        closed.map(drop)
    }

    /// Reads the global values of `names` with `SELECT @@GLOBAL.name`. The Performance Schema
    /// tables would block behind an account statement that is waiting to commit.
    async fn of_server(&mut self, names: &[&str]) -> Result<SharedSettings, ControlError> {
        let values = names.iter().map(|name| match SWITCHES.contains(name) {
            true => format!("IF(@@GLOBAL.{name}, 'ON', 'OFF')"),
            false => format!("@@GLOBAL.{name}"),
        });
        let sql = format!("SELECT {}", commas(values));
        let result = self.run("read the global settings", &sql).await?;
        let row = result.rows.first();
        let value = |at| row.and_then(|row| row.text(at)).unwrap_or_default();
        let named = names.iter().enumerate();
        Ok(named
            .map(|(at, name)| ((*name).to_owned(), value(at)))
            .collect())
    }

    async fn of_threads(
        &mut self,
        threads: &str,
        names: &[&str],
    ) -> Result<Vec<(String, String)>, ControlError> {
        let sql = format!(
            "SELECT VARIABLE_NAME, VARIABLE_VALUE FROM performance_schema.variables_by_thread WHERE VARIABLE_NAME IN ({}) \
             AND THREAD_ID IN (SELECT THREAD_ID FROM performance_schema.threads WHERE {threads})",
            commas(names.iter().map(|name| quote(name)))
        );
        let what = "read the session settings of a thread";
        // An unset stopword table is `NULL`.
        let read = |row: &Row| Some((row.text(0)?, row.text(1).unwrap_or_default()));
        self.list(what, &sql, read).await
    }
}
