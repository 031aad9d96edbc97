//! The history of a cluster's shared settings. Point-in-time recovery uses it to replay each
//! transaction with the settings that were in effect when it ran.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{Gtid, GtidSet};
use serde::{Deserialize, Serialize};

use crate::settings::shared::{SharedSettings, is_shared_setting};

/// The key under which the servers' system time zone is stored among the settings. No MySQL
/// variable has this name.
pub const TIME_ZONE_KEY: &str = "TZ";
/// The name of the file in a restored data directory that holds the initial shared settings for a
/// cluster bootstrapped from it.
pub const RESTORED_SETTINGS_FILE: &str = "quorate-settings.json";
/// The maximum number of changes to keep. It is small because every node reports the entire
/// history, and every archive file contains it.
const CHANGES_MAX: usize = 100;

/// The settings that can only be set at startup, with MySQL's defaults. Full-text indexes depend on
/// them.
const STARTUP_ONLY: &[(&str, &str)] = &[
    ("innodb_ft_max_token_size", "84"),
    ("innodb_ft_min_token_size", "3"),
    ("ngram_token_size", "2"),
];

const FIXED_DEFAULTS: [(&str, &str); 3] = [
    ("innodb_data_file_path", "ibdata1:12M:autoextend"),
    ("innodb_page_size", "16384"),
    ("lower_case_table_names", "0"),
];

/// The shared settings that affect only client sessions. They never change how a transaction is
/// applied, and some of them could make a restore fail.
const CLIENT_ONLY: &[&str] = &[
    "authentication_policy",
    "binlog_row_metadata",
    "binlog_rows_query_log_events",
    "default_password_lifetime",
    "event_scheduler",
    "init_connect",
    "innodb_lock_wait_timeout",
    "interactive_timeout",
    "local_infile",
    "lock_wait_timeout",
    "long_query_time",
    "max_connect_errors",
    "max_connections",
    "max_execution_time",
    "max_join_size",
    "max_user_connections",
    "optimizer_switch",
    "password_require_current",
    "session_track_system_variables",
    "slow_query_log",
    "sql_safe_updates",
    "transaction_isolation",
    "wait_timeout",
];

/// The current settings of a primary, and the past changes to those that affect how transactions
/// are applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsHistory {
    pub now: SharedSettings,
    /// The changes of global settings, oldest first.
    pub changes: Vec<GlobalVariableChange>,
    /// The statements whose session settings differed from the global ones, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statements: Vec<StatementSessionVariables>,
}

/// The session settings with which one statement ran, where they differed from the global values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StatementSessionVariables {
    /// The time of the statement by the primary's clock, in Unix microseconds.
    pub at_us: u64,
    pub gtid: String,
    /// The differing settings. Empty if this entry only overrides that of an unaccepted statement
    /// with the same GTID.
    pub settings: SharedSettings,
}

/// A change of one global setting on the primary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GlobalVariableChange {
    /// The time of the change by the primary's clock, in Unix microseconds.
    pub at_us: u64,
    pub name: String,
    /// The previous value, or `None` if it was unknown.
    pub was: Option<String>,
    pub value: String,
    /// The primary's `gtid_executed` when the change was detected. Only its most recent
    /// transactions can have run after the change.
    pub executed: String,
}

/// Returns whether the setting `name` is recorded for restores.
#[must_use]
pub fn is_recorded_setting(name: &str) -> bool {
    is_shared_setting(name) || is_startup_only(name) || name == TIME_ZONE_KEY
}

/// Returns whether the setting `name` can only be set when mysqld starts.
#[must_use]
pub fn is_startup_only(name: &str) -> bool {
    STARTUP_ONLY.iter().any(|(known, _)| *known == name)
}

/// Returns the startup-only settings as `name=value` options for mysqld. Omits those that have
/// MySQL's default value.
pub fn startup_options(settings: &SharedSettings) -> impl Iterator<Item = String> {
    let to_option = |(name, default): &(&str, &str)| {
        let value = settings.get(*name).filter(|value| value != default)?;
        Some(format!("{name}={value}"))
    };
    STARTUP_ONLY.iter().filter_map(to_option)
}

/// Like [`startup_options`], for the settings that are fixed when a data directory is initialized.
pub fn fixed_options(settings: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    let is_default = |name: &str, value: &str| FIXED_DEFAULTS.contains(&(name, value));
    let changed = settings
        .iter()
        .filter(move |(name, value)| !is_default(name, value));
    changed.map(|(name, value)| format!("{name}={value}"))
}

/// Returns whether the setting `name` can affect how a transaction is applied.
#[must_use]
pub fn affects_apply(name: &str) -> bool {
    is_recorded_setting(name) && !CLIENT_ONLY.contains(&name)
}

/// The position of a setting change in the sequence of transactions.
#[derive(Clone, Debug)]
pub struct SettingChangePosition {
    at_us: u64,
    executed: GtidSet,
}

impl GlobalVariableChange {
    #[must_use]
    pub fn position(&self) -> SettingChangePosition {
        SettingChangePosition {
            at_us: self.at_us,
            // Without a valid GTID set, only the timestamp determines the position.
            executed: self.executed.parse().unwrap_or_default(),
        }
    }
}

impl SettingChangePosition {
    /// Returns whether `set` contains all transactions that may have preceded the change.
    #[must_use]
    pub fn is_covered_by(&self, set: &GtidSet) -> bool {
        !self.executed.is_empty() && set.contains_set(&self.executed)
    }

    /// Returns whether the change took effect before the transaction `gtid`, which committed at
    /// `committed_us`.
    #[must_use]
    pub fn precedes(&self, gtid: Gtid, committed_us: u64) -> bool {
        let is_known = !self.executed.is_empty();
        committed_us > self.at_us || is_known && !self.executed.contains(gtid)
    }
}

impl SettingsHistory {
    /// Returns the names of the settings that affect how transactions are applied and that have a
    /// new value in `current`.
    pub fn changed<'a>(&'a self, current: &'a SharedSettings) -> impl Iterator<Item = &'a str> {
        let changed = current
            .iter()
            .filter(|(name, value)| affects_apply(name) && self.now.get(*name) != Some(*value));
        changed.map(|(name, _)| name.as_str())
    }

    /// Records the primary's current settings, and adds a change for each relevant new value.
    /// `changed_at` returns the time at which a setting was changed.
    pub fn record(
        &mut self,
        current: SharedSettings,
        executed: &GtidSet,
        changed_at: impl Fn(&str) -> u64,
    ) {
        let is_first = self.now.is_empty();
        let changes = self.changed(&current).map(|name| GlobalVariableChange {
            at_us: changed_at(name),
            name: name.to_owned(),
            was: self.now.get(name).cloned(),
            value: current[name].clone(),
            executed: executed.to_string(),
        });
        let mut changes: Vec<_> = changes.collect();
        changes.sort();
        // The first sample is not a change, because the earlier values are unknown.
        if !is_first {
            self.changes.extend(changes);
        }
        let surplus = self.changes.len().saturating_sub(CHANGES_MAX);
        self.changes.drain(..surplus);
        self.now = current;
    }

    /// Records the settings of one statement that differ from the server's global values (`global`)
    /// or from the last recorded ones.
    pub fn record_statement(
        &mut self,
        (gtid, at_us): (Gtid, u64),
        mut settings: SharedSettings,
        global: &SharedSettings,
    ) {
        settings.retain(|name, value| {
            let differs_from =
                |others: &SharedSettings| others.get(name).is_some_and(|o| o != value);
            differs_from(global) || differs_from(&self.now)
        });
        let has_settings = !settings.is_empty();
        let gtid = gtid.to_string();
        let is_known = self.statements.iter().any(|known| known.gtid == gtid);
        if is_known || has_settings {
            self.add_statements([StatementSessionVariables {
                at_us,
                gtid,
                settings,
            }]);
        }
    }

    /// Returns the global values that were recorded when the primary executed `gtid`.
    #[must_use]
    pub fn globals_at(&self, gtid: Gtid) -> SharedSettings {
        self.with_undone(|change| self.changes[change].position().executed.contains(gtid))
    }

    /// Records the settings of an accepted statement that differ from the global values of its time, unless they are known.
    pub fn record_logged(&mut self, (gtid, at_us): (Gtid, u64), mut settings: SharedSettings) {
        let global = self.globals_at(gtid);
        settings.retain(|name, value| global.get(name).is_some_and(|usual| usual != value));
        let known = self.statement_settings().remove(&gtid).unwrap_or_default();
        if settings
            .iter()
            .any(|(name, value)| known.get(name) != Some(value))
        {
            let gtid = gtid.to_string();
            self.add_statements([StatementSessionVariables {
                at_us,
                gtid,
                settings,
            }]);
        }
    }

    /// Merges statement settings, for example from another node. Drops the oldest entries beyond
    /// the limit.
    pub fn add_statements(&mut self, others: impl IntoIterator<Item = StatementSessionVariables>) {
        let all: BTreeSet<_> = self.statements.drain(..).chain(others).collect();
        let surplus = all.len().saturating_sub(CHANGES_MAX);
        self.statements = all.into_iter().skip(surplus).collect();
    }

    /// Returns the session-specific settings of each recorded statement, by GTID.
    #[must_use]
    pub fn statement_settings(&self) -> BTreeMap<Gtid, SharedSettings> {
        let statements = self.statements.iter();
        let by_gtid = |known: &StatementSessionVariables| {
            let gtid = known.gtid.parse().ok()?;
            Some((gtid, known.settings.clone()))
        };
        let mut all: BTreeMap<_, _> = statements.filter_map(by_gtid).collect();
        all.retain(|_, settings| !settings.is_empty());
        all
    }

    /// Merges histories that were recorded at different times, given in chronological order, into
    /// one.
    #[must_use]
    pub fn merge(reported: impl IntoIterator<Item = Self>) -> Self {
        let (mut newest, mut changes) = (Self::default(), BTreeSet::new());
        let mut statements = BTreeSet::new();
        // A node that has not heard from a primary yet reports an empty history.
        for reported in reported
            .into_iter()
            .filter(|reported| !reported.now.is_empty())
        {
            let last = |history: &Self| history.changes.last().map(|change| change.at_us);
            changes.extend(reported.changes.iter().cloned());
            statements.extend(reported.statements.iter().cloned());
            // An archive can be stale while backups continue, so prefer the history with the latest
            // change.
            if newest.now.is_empty() || last(&reported) >= last(&newest) {
                newest = reported;
            }
        }
        newest.changes = changes.into_iter().collect();
        newest.statements = statements.into_iter().collect();
        newest
    }

    /// Returns the settings with some changes undone. `is_undone` receives the index of each entry in
    /// `changes`.
    #[must_use]
    pub fn with_undone(&self, is_undone: impl Fn(usize) -> bool) -> SharedSettings {
        let mut settings = self.now.clone();
        for (number, change) in self.changes.iter().enumerate().rev() {
            if !is_undone(number) {
                continue;
            }
            match &change.was {
                Some(was) => settings.insert(change.name.clone(), was.clone()),
                None => settings.remove(&change.name),
            };
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn set(numbers: &str) -> GtidSet {
        format!("{SOURCE}:{numbers}")
            .parse()
            .expect("valid GTID set")
    }

    fn gtid(number: u64) -> Gtid {
        format!("{SOURCE}:{number}").parse().expect("valid GTID")
    }

    fn settings(all: &[(&str, &str)]) -> SharedSettings {
        let all = all.iter();
        all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn finds_settings_in_effect_for_each_transaction() {
        let mut history = SettingsHistory::default();
        let first = settings(&[("default_week_format", "0"), ("max_connections", "9")]);
        history.record(first, &set("1-5"), |_| 50);
        assert_eq!(history.changes, []);
        let second = settings(&[("default_week_format", "3"), ("max_connections", "7")]);
        history.record(second, &set("1-9"), |_| 85);
        let third = settings(&[("default_week_format", "3"), (TIME_ZONE_KEY, "Asia/Tokyo")]);
        history.record(third, &set("1-12"), |_| 115);

        let at = |number, committed_us| {
            let later = |i: usize| {
                !history.changes[i]
                    .position()
                    .precedes(gtid(number), committed_us)
            };
            let settings = history.with_undone(later);
            (
                settings["default_week_format"].clone(),
                settings.get(TIME_ZONE_KEY).cloned(),
            )
        };
        assert_eq!(at(8, 80), ("0".to_owned(), None));
        assert_eq!(at(9, 90), ("3".to_owned(), None));
        // This transaction is from another primary, whose clock is behind.
        assert_eq!(at(13, 10), ("3".to_owned(), Some("Asia/Tokyo".to_owned())));
    }

    #[test]
    fn merges_histories_from_different_times() {
        let mut history = SettingsHistory::default();
        history.record(settings(&[("sql_mode", "a")]), &set("1"), |_| 1);
        let mut histories = vec![history.clone()];
        for (value, at_us) in [("b", 20), ("c", 30)] {
            history.record(settings(&[("sql_mode", value)]), &set("1-2"), |_| at_us);
            histories.push(history.clone());
        }
        histories[2].changes.remove(0);
        // The backup is newer than the end of the archive.
        histories.rotate_right(1);
        histories.push(SettingsHistory::default());
        assert_eq!(SettingsHistory::merge(histories), history);
    }

    #[test]
    fn records_only_session_specific_settings() {
        let mut history = SettingsHistory::default();
        let global = settings(&[("default_week_format", "0"), ("password_history", "0")]);
        history.record(global.clone(), &set("1"), |_| 1);
        let own = settings(&[("default_week_format", "3"), ("password_history", "0")]);
        let week = |value| settings(&[("default_week_format", value)]);
        history.record_statement((gtid(2), 2), global.clone(), &global);
        history.record_statement((gtid(3), 3), own.clone(), &global);
        // The global value has changed, but the change has not been recorded yet.
        history.record_statement((gtid(4), 4), own.clone(), &own);
        // The session started before the global value changed.
        history.record_statement((gtid(5), 5), global.clone(), &own);
        let of = |history: &SettingsHistory| {
            history.statement_settings().into_iter().collect::<Vec<_>>()
        };
        let all = [
            (gtid(3), week("3")),
            (gtid(4), week("3")),
            (gtid(5), week("0")),
        ];
        assert_eq!(of(&history), all);

        let twice = [history.clone(), history.clone()];
        assert_eq!(SettingsHistory::merge(twice), history);
        // Statement 3 was never accepted, and another statement reuses its GTID.
        history.record_statement((gtid(3), 6), global.clone(), &global);
        assert_eq!(of(&history), all[1..]);
        for number in 10..300 {
            history.record_statement((gtid(number), number), own.clone(), &global);
        }
        assert_eq!(history.statements.len(), CHANGES_MAX);
        assert!(history.statement_settings().contains_key(&gtid(299)));
    }

    #[test]
    fn logged_statement_is_compared_with_the_globals_of_its_time() {
        let week = |value| settings(&[("default_week_format", value)]);
        let mut history = SettingsHistory::default();
        history.record(week("0"), &set("1"), |_| 0);
        history.record(week("3"), &set("1-3"), |_| 1);
        for (number, value) in [(2, "0"), (3, "3"), (3, "3"), (4, "3"), (5, "0")] {
            history.record_logged(
                (gtid(number), 2 + history.statements.len() as u64),
                week(value),
            );
        }
        assert_eq!(
            history.statement_settings(),
            [(gtid(3), week("3")), (gtid(5), week("0"))].into()
        );
        assert_eq!(history.statements.len(), 2);
    }

    #[test]
    fn history_is_bounded() {
        let mut history = SettingsHistory::default();
        for i in 0..200 {
            let now = settings(&[("sql_mode", &i.to_string())]);
            history.record(now, &set("1"), |_| i);
        }
        assert_eq!(history.changes.len(), CHANGES_MAX);
        assert_eq!(history.changes[99].value, "199");
    }
}
