//! The settings with which a follower applies whatever its external source accepted (protocol 4.13).
//!
//! A follower uses the same overrides as a cluster's replicas. Other global settings of the source
//! cannot be guessed, so an applier error names the one that is likely to differ.

use crate::session::admin::{AdminSession, AdminSessionError, comma_list, quote};
use crate::settings::shared::{REPLICA_OVERRIDES, SharedSettings, setting_for_apply_error};

/// The start of the `init_replica` statement that overrides the settings of a standalone server.
/// The statement lists only those that had the other value, so it also records what to restore.
const OVERRIDE_PREFIX: &str = "/* quorate follow */ SET ";

/// Applier error codes that a setting can cause, besides those of [`setting_for_apply_error`].
const SETTINGS_BY_ERROR: &[(&[u16], &str)] = &[
    (&[1031, 1118, 1478], "innodb_strict_mode"),
    (&[1418, 1419], "log_bin_trust_function_creators"),
    (&[1071], "innodb_default_row_format"),
    (&[1197], "max_binlog_cache_size"),
    (&[1298], "the time zone tables"),
    (&[1301], "max_allowed_packet"),
    (&[1403], "automatic_sp_privileges"),
    (&[1524], "the installed plugins"),
    (&[3161], "disabled_storage_engines"),
    (&[3185], "the keyring"),
    (&[3638], "password_history and password_reuse_interval"),
];

/// Adds to the applier's error `message` the setting that may have caused the error `code`.
pub(super) fn name_likely_setting(code: u16, message: String) -> String {
    let mut others = SETTINGS_BY_ERROR.iter();
    let other = others.find(|(codes, _)| codes.contains(&code));
    let setting = setting_for_apply_error(code).map(|(name, _)| name);
    match setting.or(other.map(|(_, name)| *name)) {
        Some(name) => format!("{message} (check whether the source differs in {name})"),
        None => message,
    }
}

impl AdminSession {
    /// Gives a following primary the overrides of a replica. Call this before its applier starts.
    /// Returns `false` and changes nothing while `cluster` is missing a value to restore later.
    pub async fn override_for_source(
        &mut self,
        cluster: &SharedSettings,
    ) -> Result<bool, AdminSessionError> {
        let mut overrides = REPLICA_OVERRIDES.iter();
        if !overrides.all(|(name, _)| cluster.contains_key(*name)) {
            return Ok(false);
        }
        for (name, value) in REPLICA_OVERRIDES {
            self.set_global(name, value).await?;
        }
        Ok(true)
    }

    /// Undoes [`AdminSession::override_for_source`].
    pub async fn restore_after_source(
        &mut self,
        cluster: &SharedSettings,
    ) -> Result<(), AdminSessionError> {
        for (name, _) in REPLICA_OVERRIDES {
            if let Some(value) = cluster.get(*name) {
                self.set_global(name, value).await?;
            }
        }
        Ok(())
    }

    /// Gives a standalone server the overrides of a replica, now and whenever its applier starts.
    /// If the operator uses `init_replica`, changes nothing and returns the statement to run.
    pub async fn override_standalone(&mut self) -> Result<Option<String>, AdminSessionError> {
        let action = "relax the settings for the applier";
        let init = self.global_variable("init_replica").await?;
        let init = init.unwrap_or_default();
        if init.starts_with(OVERRIDE_PREFIX) {
            return self.execute(action, &init).await.map(|()| None);
        }
        let variables = self.global_variables().await?;
        let mut assignments = Vec::new();
        for (name, value) in REPLICA_OVERRIDES {
            if variables.get(*name).is_some_and(|own| own != value) {
                assignments.push(format!("GLOBAL {name}={value}"));
            }
        }
        if assignments.is_empty() {
            return Ok(None);
        }
        let assignments = comma_list(assignments);
        if !init.is_empty() {
            return Ok(Some(format!("SET {assignments}")));
        }
        let sql = format!("{OVERRIDE_PREFIX}{assignments}");
        let persist = format!("SET PERSIST init_replica={}", quote(&sql));
        self.run(action, &persist).await?;
        self.execute(action, &sql).await.map(|()| None)
    }

    /// Undoes [`AdminSession::override_standalone`].
    pub async fn restore_standalone(&mut self) -> Result<(), AdminSessionError> {
        let init = self.global_variable("init_replica").await?;
        let Some(init) = init.filter(|init| init.starts_with(OVERRIDE_PREFIX)) else {
            return Ok(());
        };
        for &(name, value) in REPLICA_OVERRIDES {
            if init.contains(name) {
                let original = if value == "ON" { "OFF" } else { "ON" };
                self.set_global(name, original).await?;
            }
        }
        let action = "reset init_replica";
        self.run(action, "RESET PERSIST IF EXISTS init_replica")
            .await?;
        self.execute(action, "SET GLOBAL init_replica=''").await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applier_errors_name_the_setting() {
        let explain = |code| name_likely_setting(code, "error".to_owned());
        assert!(explain(1141).contains("partial_revokes"));
        assert!(explain(1418).contains("log_bin_trust_function_creators"));
        assert_eq!(explain(1064), "error");
    }

    #[test]
    fn overrides_are_booleans_so_that_they_can_be_inverted() {
        let mut values = REPLICA_OVERRIDES.iter().map(|(_, value)| *value);
        assert!(values.all(|value| value == "ON" || value == "OFF"));
    }
}
