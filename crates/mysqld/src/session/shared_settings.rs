//! The settings of a cluster, given to a running server.

use std::collections::BTreeMap;

use crate::session::control::{ControlError, Session, quote};
use crate::session::unnamed_settings::{STOPWORD_SETTINGS, is_of_sessions};
use crate::settings::shared::{SharedSettings, is_of_appliers, is_shared};

impl Session {
    /// Gives a server the settings of its cluster before clients come, or before it replicates: by
    /// [`on_a_replica`](crate::on_a_replica) there, else as they are. One that is not known of the cluster stays, since
    /// nobody could change it back. Gives those that were changed.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn take_over_shared(
        &mut self,
        settings: &SharedSettings,
    ) -> Result<SharedSettings, ControlError> {
        let own = self.global_variables().await?;
        let mut changed = SharedSettings::new();
        let other = settings
            .iter()
            .filter(|(name, value)| is_shared(name) && own.get(*name) != Some(*value));
        for (name, value) in other {
            match self.set_shared(name, value).await {
                Ok(()) => drop(changed.insert(name.clone(), value.clone())),
                // Another release may not have it, and must serve all the same.
                Err(error) if error.session_is_usable() => {
                    let error = quorate_types::chain(&error);
                    tracing::warn!(name, value, error, "a setting of the cluster does not fit");
                }
                Err(error) => return Err(error),
            }
        }
        self.compute_anew(changed.keys()).await?;
        Ok(changed)
    }

    /// Has generated columns computed with the new values of these settings, as a server that starts would.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn compute_anew<'a>(
        &mut self,
        changed: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), ControlError> {
        let is_computed = changed.into_iter().any(|name| is_of_sessions(name));
        match is_computed {
            true => self.close_computing_tables().await,
            false => Ok(()),
        }
    }

    /// Has a replica's applier begin anew if it goes on with older values of these settings, or if an error ended it.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn renew_applier<'a>(
        &mut self,
        changed: impl IntoIterator<Item = &'a str>,
    ) -> Result<bool, ControlError> {
        let mut changed = changed.into_iter();
        // It goes on with those that it began with.
        let is_kept = |name| {
            is_of_sessions(name) || is_of_appliers(name) || STOPWORD_SETTINGS.contains(&name)
        };
        if changed.any(is_kept) {
            let what = "stop the applier for a new setting";
            self.run(what, "STOP REPLICA SQL_THREAD").await?;
            self.start_applier().await?;
            return Ok(true);
        }
        self.retry_applier().await
    }

    /// When each setting was given its value, in microseconds since 1970: for all, or later for a session. Empty
    /// without a performance schema.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn times_of_settings(&mut self) -> Result<BTreeMap<String, u64>, ControlError> {
        let sql = "SELECT VARIABLE_NAME, CAST(UNIX_TIMESTAMP(SET_TIME) * 1000000 AS UNSIGNED) \
                   FROM performance_schema.variables_info WHERE SET_TIME IS NOT NULL";
        let result = self.run("ask when settings were changed", sql).await?;
        let times = result.rows.iter();
        Ok(times
            .filter_map(|row| Some((row.text(0)?, row.text(1)?.parse().ok()?)))
            .collect())
    }

    /// # Errors
    /// If the server has no such setting, or not with this value.
    pub async fn set_shared(&mut self, name: &str, value: &str) -> Result<(), ControlError> {
        // What a server shows as a number it takes as one only, and no table not as an empty name.
        let value = match value.parse::<f64>() {
            Ok(_) => value.to_owned(),
            Err(_) if value.is_empty() && name.ends_with("_table") => "DEFAULT".to_owned(),
            Err(_) => quote(value),
        };
        let sql = format!("SET GLOBAL {name}={value}");
        self.execute("take over a setting", &sql).await
    }
}
