//! Applies the cluster-wide shared settings to a running server.

use std::collections::BTreeMap;

use crate::session::admin::{AdminSession, AdminSessionError, quote};
use crate::settings::MysqldSettings;
use crate::settings::option_values::{as_variable_value, option_value};
use crate::settings::options::OptionName;
use crate::settings::shared::{
    SharedSettings, is_replica_override, is_shareable_setting, linked_settings,
};
use crate::settings::unlogged::{STOPWORD_SETTINGS, affects_expressions, is_session_scoped};

impl AdminSession {
    /// Applies the cluster's shared settings before the server accepts clients or starts to
    /// replicate. Returns the settings that were changed.
    ///
    /// For a replica, the caller first adjusts the settings with `with_replica_overrides`. A
    /// variable that is not in `settings` is left alone, because its cluster-wide value is unknown
    /// and could not be restored.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn apply_shared_settings(
        &mut self,
        settings: &SharedSettings,
    ) -> Result<SharedSettings, AdminSessionError> {
        let current = self.global_variables().await?;
        let mut changed = SharedSettings::new();
        let differing = settings.iter().filter(|(name, value)| {
            is_shareable_setting(name) && current.get(*name) != Some(*value)
        });
        for (name, value) in differing {
            match self.set_global(name, value).await {
                Ok(()) => drop(changed.insert(name.clone(), value.clone())),
                // A different MySQL release may not support the setting, but must still be able to
                // serve.
                Err(error) if error.session_is_usable() => {
                    let error = quorate_types::error_chain(&error);
                    tracing::warn!(
                        name,
                        value,
                        error,
                        "failed to apply a cluster-wide setting to this server"
                    );
                }
                Err(error) => return Err(error),
            }
        }
        self.refresh_generated_columns(changed.keys()).await?;
        Ok(changed)
    }

    /// Replaces the default character set of a build that has utf8mb3, unless the operator has
    /// chosen one in the mysqld options `extra`.
    pub async fn default_to_utf8mb4(&mut self, extra: &[String]) -> Result<(), AdminSessionError> {
        const NAME: &str = "character_set_server";
        let mut options = extra.iter().map(|option| OptionName::parse(option));
        let is_chosen =
            options.any(|option| option.matches(NAME) || option.matches("collation_server"));
        if !is_chosen
            && self
                .global_variables()
                .await?
                .get(NAME)
                .is_some_and(|value| value == "utf8mb3")
        {
            self.set_global(NAME, "utf8mb4").await?;
        }
        Ok(())
    }

    /// Makes generated columns use the new values of the `changed` settings, as they would after a
    /// restart.
    pub async fn refresh_generated_columns<'a>(
        &mut self,
        changed: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), AdminSessionError> {
        match changed.into_iter().any(|name| affects_expressions(name)) {
            true => self.flush_generated_column_tables().await,
            false => Ok(()),
        }
    }

    /// Restarts the applier if it caches one of the `changed` settings, or if it has stopped with
    /// an error. Returns whether it was restarted.
    pub async fn restart_applier_if_needed<'a>(
        &mut self,
        changed: impl IntoIterator<Item = &'a str>,
    ) -> Result<bool, AdminSessionError> {
        let mut changed = changed.into_iter();
        // The applier keeps the values that these settings had when it started.
        let is_cached = |name| {
            is_session_scoped(name)
                || is_replica_override(name)
                || STOPWORD_SETTINGS.contains(&name)
        };
        if changed.any(is_cached) {
            self.stop_applier().await?;
            self.start_applier().await?;
            return Ok(true);
        }
        self.retry_applier().await
    }

    /// Returns the time at which each variable was last set, at global or session scope, in Unix
    /// microseconds. The map is empty if the Performance Schema is disabled.
    pub async fn setting_change_times(
        &mut self,
    ) -> Result<BTreeMap<String, u64>, AdminSessionError> {
        let sql = "SELECT VARIABLE_NAME, CAST(UNIX_TIMESTAMP(SET_TIME) * 1000000 AS UNSIGNED) \
                   FROM performance_schema.variables_info WHERE SET_TIME IS NOT NULL";
        let result = self.run("read when the settings were changed", sql).await?;
        let times = result.rows.iter();
        Ok(times
            .filter_map(|row| Some((row.text(0)?, row.text(1)?.parse().ok()?)))
            .collect())
    }

    /// Gives the shared setting `name` the value that it would have after a start with the options `extra`.
    pub async fn reset_global(
        &mut self,
        name: &str,
        extra: &[String],
    ) -> Result<(), AdminSessionError> {
        let settings = MysqldSettings {
            extra: extra.to_vec(),
            ..MysqldSettings::new(0, 0, Default::default())
        };
        let argv = settings.argv(self.identity().await?.version, "".as_ref());
        let options: Vec<_> = argv
            .iter()
            .map(|option| option.to_string_lossy().into_owned())
            .collect();
        let current = self.global_variables().await?;
        // A character set and a collation each imply the other.
        let is_linked = linked_settings(name).len() > 1;
        for name in linked_settings(name) {
            // For the time zone, `DEFAULT` is the option that the server was started with.
            let value = option_value(&options, name)
                .or_else(|| (name == "time_zone").then(|| "SYSTEM".to_owned()));
            // An option names only some of the optimizer's switches.
            let value = value.map(|value| {
                if name == "optimizer_switch" {
                    format!("default,{value}")
                } else {
                    value
                }
            });
            if value.is_none() && !is_linked {
                self.execute(
                    "reset a global variable",
                    &format!("SET GLOBAL {name}=DEFAULT"),
                )
                .await?;
            }
            if let Some((value, current)) = value.zip(current.get(name)) {
                self.set_global(name, &as_variable_value(&value, current))
                    .await?;
            }
        }
        Ok(())
    }

    /// Like [`Self::set_global`], but fails if MySQL would clamp or round the value.
    pub async fn set_global_exactly(
        &mut self,
        name: &str,
        value: &str,
    ) -> Result<(), AdminSessionError> {
        let action = "change the SQL mode";
        self.run(action, "SET SESSION sql_mode='STRICT_ALL_TABLES'")
            .await?;
        let result = self.set_global(name, value).await;
        self.run(action, "SET SESSION sql_mode=''").await?;
        result
    }

    /// Sets the global variable `name`, given its value as `SHOW VARIABLES` prints it.
    ///
    /// # Errors
    /// If the server does not have the variable, or rejects the value.
    pub async fn set_global(&mut self, name: &str, value: &str) -> Result<(), AdminSessionError> {
        // Numeric variables reject quoted values, and a table name must be cleared with `DEFAULT`
        // instead of an empty string.
        let value = match value.parse::<f64>() {
            Ok(_) => value.to_owned(),
            Err(_) if value.is_empty() && name.ends_with("_table") => "DEFAULT".to_owned(),
            Err(_) => quote(value),
        };
        let sql = format!("SET GLOBAL {name}={value}");
        self.execute("set a global variable", &sql).await
    }
}
