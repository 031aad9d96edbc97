//! Compares a server's global settings with the cluster's.

use quorate_mysqld::{
    SharedSettings, TIME_ZONE_KEY, is_replica_override, is_shared_setting, with_replica_overrides,
};

/// The differences between a server's settings and the cluster's.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SettingsDiff {
    /// Cluster settings that must be applied to the server.
    pub(super) missing: SharedSettings,
    /// Settings that were changed on this server. Those of the primary become the cluster's.
    pub(super) changed: SharedSettings,
}

impl SettingsDiff {
    /// Compares the primary's settings `local` with the cluster's. Any that changed since
    /// `last_seen` apply to all servers.
    pub(super) fn on_primary(
        cluster: &SharedSettings,
        last_seen: &SharedSettings,
        local: &SharedSettings,
    ) -> Self {
        let mut changed = differing(local, cluster);
        changed.retain(|name, value| {
            // The first primary determines the cluster's time zone and the settings that replicas
            // override.
            let is_initial = name == TIME_ZONE_KEY || is_replica_override(name);
            let is_shared = is_shared_setting(name) || cluster.contains_key(name) || is_initial;
            is_shared && last_seen.get(name) != Some(&*value)
                || is_initial && !cluster.contains_key(name)
        });
        let mut missing = differing(cluster, local);
        missing.retain(|name, _| !changed.contains_key(name));
        Self { missing, changed }
    }

    /// Disregards the replica overrides, which a primary has while it follows an external source.
    pub(super) fn ignore_overrides(&mut self, cluster: &SharedSettings) {
        let overridden = with_replica_overrides(cluster);
        self.missing.retain(|name, _| !is_replica_override(name));
        self.changed.retain(|name, value| {
            !is_replica_override(name) || overridden.get(name) != Some(&*value)
        });
    }

    pub(super) fn on_replica(
        cluster: &SharedSettings,
        last_seen: &SharedSettings,
        local: &SharedSettings,
    ) -> Self {
        let mut changed = differing(local, last_seen);
        changed.retain(|name, _| is_shared_setting(name) && !cluster.contains_key(name));
        let missing = differing(&with_replica_overrides(cluster), local);
        Self { missing, changed }
    }
}

/// Returns the `settings` that are missing from `others`, or have a different value there.
pub(super) fn differing(settings: &SharedSettings, others: &SharedSettings) -> SharedSettings {
    let mut settings = settings.clone();
    settings.retain(|name, value| others.get(name) != Some(value));
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings<const N: usize>(all: [(&str, &str); N]) -> SharedSettings {
        all.map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    #[test]
    fn tuning_variable_follows_the_primary_only_once_the_cluster_has_it() {
        let [off, on] = ["OFF", "ON"].map(|value| settings([("general_log", value)]));
        let (none, unchanged) = (SharedSettings::new(), SettingsDiff::default());
        assert_eq!(SettingsDiff::on_primary(&none, &off, &on), unchanged);
        assert_eq!(SettingsDiff::on_replica(&none, &off, &on), unchanged);
        assert_eq!(SettingsDiff::on_primary(&off, &off, &on).changed, on);
    }

    #[test]
    fn changes_on_primary_become_cluster_settings() {
        let cluster = settings([("sql_mode", ""), ("time_zone", "UTC")]);
        let last_seen = settings([
            ("sql_mode", ""),
            ("time_zone", "SYSTEM"),
            ("wait_timeout", "5"),
            ("max_connections", "9"),
        ]);
        let local = settings([
            ("sql_mode", "ANSI"),
            ("time_zone", "SYSTEM"),
            ("wait_timeout", "5"),
            ("max_connections", "7"),
        ]);
        let expected = SettingsDiff {
            missing: settings([("time_zone", "UTC")]),
            changed: settings([("sql_mode", "ANSI"), ("max_connections", "7")]),
        };
        assert_eq!(
            SettingsDiff::on_primary(&cluster, &last_seen, &local),
            expected
        );
    }

    #[test]
    fn overrides_of_a_following_primary_are_neither_shared_nor_reverted() {
        let strict = settings([("innodb_strict_mode", "ON")]);
        let relaxed = settings([("innodb_strict_mode", "OFF")]);
        for last_seen in [&strict, &relaxed] {
            let mut diff = SettingsDiff::on_primary(&strict, last_seen, &relaxed);
            diff.ignore_overrides(&strict);
            assert_eq!(diff, SettingsDiff::default());
        }
    }

    #[test]
    fn restarted_server_gets_cluster_settings() {
        let cluster = settings([("sql_mode", "")]);
        let local = settings([("sql_mode", "ANSI")]);
        let diff = SettingsDiff::on_primary(&cluster, &local, &local);
        assert_eq!(diff.missing, cluster);
        assert_eq!(diff.changed, settings([]));
    }

    #[test]
    fn replica_gets_cluster_settings_and_reports_local_changes() {
        let cluster = settings([("sql_mode", "")]);
        let last_seen = settings([("sql_mode", ""), ("long_query_time", "10")]);
        let local = settings([("sql_mode", "ANSI"), ("long_query_time", "0")]);
        let diff = SettingsDiff::on_replica(&cluster, &last_seen, &local);
        assert_eq!(diff.missing, cluster);
        assert_eq!(diff.changed, settings([("long_query_time", "0")]));
    }

    #[test]
    fn strict_mode_comes_from_first_primary_and_is_off_on_replicas() {
        let on = settings([("innodb_strict_mode", "ON"), ("sql_mode", "ANSI")]);
        let strict = settings([("innodb_strict_mode", "ON")]);
        let (unknown, equal) = (settings([]), SettingsDiff::default());
        assert_eq!(SettingsDiff::on_primary(&unknown, &on, &on).changed, strict);
        // A replica does not override it until the cluster's value is known, which a promotion must
        // restore.
        assert_eq!(SettingsDiff::on_replica(&unknown, &on, &on), equal);
        assert_eq!(SettingsDiff::on_primary(&strict, &on, &on), equal);
        let off = settings([("innodb_strict_mode", "OFF")]);
        assert_eq!(SettingsDiff::on_replica(&strict, &on, &on).missing, off);
        assert_eq!(SettingsDiff::on_replica(&strict, &off, &off), equal);
    }
}
