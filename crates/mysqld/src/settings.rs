//! The MySQL settings that Quorate manages.
//!
//! This file builds the command line of mysqld, and validates the variables of a running server
//! against the required values in `rules`. `shared` lists the settings that operators may change
//! and that are kept equal across the cluster. `history` records their changes for point-in-time
//! recovery.

pub(crate) mod history;
pub(crate) mod option_values;
pub(crate) mod options;
pub(crate) mod rules;
pub(crate) mod shared;
pub(crate) mod unlogged;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::child::path_option;
use crate::install::version::Version;
use crate::settings::options::{OptionName, conflicts_with_quorate, is_redundant};
use crate::settings::rules::RULES;

/// The pid file that mysqld itself keeps in its data directory.
pub(crate) const SERVER_PID_FILE: &str = "mysqld.pid";

/// The default for `binlog_row_event_max_size`, instead of MySQL's 8 KiB. A replica scans a table without a usable key
/// once per row event, so larger events mean fewer scans. The price is paid by identical rows in such a table, whose
/// cost grows with the square of their number in one event.
const ROW_EVENT_BYTES: u64 = 256 << 10;

/// MySQL's default for `innodb_redo_log_capacity`, and the most that Quorate chooses. Crash recovery grows with it.
const REDO_LOG_BYTES: RangeInclusive<u64> = 100 << 20..=4 << 30;
/// The options with which users size the redo log.
const REDO_LOG_OPTIONS: [&str; 4] = [
    "innodb_dedicated_server",
    "innodb_log_file_size",
    "innodb_log_files_in_group",
    "innodb_redo_log_capacity",
];

/// Returns the default for `replica_parallel_workers`: two per core, because workers wait for disk
/// syncs, but at least MySQL's default of 4 and at most 16. More workers would take CPU time from
/// other processes and mostly wait for each other.
#[must_use]
pub fn default_parallel_workers() -> u32 {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    u32::try_from(cores.saturating_mul(2)).map_or(16, |workers| workers.clamp(4, 16))
}

/// The node-specific startup options of mysqld. They are passed in addition to the required
/// settings that all servers have.
#[derive(Clone, Debug)]
pub struct MysqldSettings {
    /// The `server_id`, which must be unique in the cluster.
    pub server_id: u32,
    /// The TCP port, on which mysqld listens on loopback only.
    pub port: u16,
    /// Whether mysqld listens on `::1` in addition to 127.0.0.1.
    pub listens_on_ipv6: bool,
    pub socket: PathBuf,
    pub max_connections: u32,
    pub buffer_pool_bytes: u64,
    /// `None` keeps MySQL's default. See [`Self::fit_redo_log`].
    pub redo_log_bytes: Option<u64>,
    pub performance_schema: bool,
    pub replica_parallel_workers: u32,
    /// Additional `name=value` options from the user, which are passed last.
    /// [`MysqldSettings::first_reserved_option`] detects options that Quorate must control.
    pub extra: Vec<String>,
}

impl MysqldSettings {
    #[must_use]
    pub fn new(server_id: u32, port: u16, socket: PathBuf) -> Self {
        Self {
            server_id,
            port,
            listens_on_ipv6: false,
            socket,
            max_connections: 1000,
            buffer_pool_bytes: 128 << 20,
            redo_log_bytes: None,
            performance_schema: true,
            replica_parallel_workers: default_parallel_workers(),
            extra: Vec::new(),
        }
    }

    /// Gives the redo log a quarter of the buffer pool, unless `extra` sizes it, but at most a tenth of the free disk space.
    /// With a small redo log, each checkpoint writes the same index pages again.
    pub fn fit_redo_log(&mut self, free_disk_bytes: u64) {
        let is_configured = self.extra.iter().any(|option| {
            let name = OptionName::parse(option);
            REDO_LOG_OPTIONS.iter().any(|known| name.matches(known))
        });
        let wanted = (self.buffer_pool_bytes / 4).min(*REDO_LOG_BYTES.end());
        // With a power of two, the free space seldom makes two starts or two nodes differ.
        let affordable = 1 << (free_disk_bytes / 10).max(1).ilog2();
        let bytes = wanted.min(affordable) >> 20 << 20;
        self.redo_log_bytes = (!is_configured && bytes > *REDO_LOG_BYTES.start()).then_some(bytes);
    }

    /// Returns the first option in `extra` that would change a setting reserved for Quorate, if any.
    #[must_use]
    pub fn first_reserved_option(&self) -> Option<&str> {
        let mut extra = self.extra.iter().map(String::as_str);
        extra.find(|option| conflicts_with_quorate(option))
    }

    /// The variables that are fixed when a data directory is initialized. mysqld does not start on
    /// it with other values.
    pub const FIXED_AT_INIT: [&str; 3] = [
        "innodb_data_file_path",
        "innodb_page_size",
        "lower_case_table_names",
    ];

    /// Returns the options in `extra` that set one of [`Self::FIXED_AT_INIT`], as command line
    /// arguments.
    #[must_use]
    pub fn options_fixed_at_init(&self) -> Vec<String> {
        let names = Self::FIXED_AT_INIT;
        let is_fixed = |option: &&String| {
            names
                .iter()
                .any(|name| OptionName::parse(option).matches(name))
        };
        let fixed = self.extra.iter().filter(is_fixed);
        fixed
            .map(|option| format!("--{}", option.trim_start_matches('-')))
            .collect()
    }

    /// Returns the value of `default-time-zone` in `extra` if it is a name such as `Europe/Berlin`.
    /// mysqld does not start unless its time zone tables contain that name.
    #[must_use]
    pub fn named_time_zone(&self) -> Option<&str> {
        let is_zone = |option: &&String| OptionName::parse(option).matches("default_time_zone");
        let zone = self.extra.iter().rfind(is_zone)?.split_once('=')?.1.trim();
        let is_offset = zone.starts_with(['+', '-']);
        (!is_offset && !zone.eq_ignore_ascii_case("SYSTEM")).then_some(zone)
    }

    /// Lets mysqld start on a data directory whose time zone tables may be empty, by overriding a
    /// [named time zone](Self::named_time_zone). Returns a statement that sets that zone if the
    /// tables do contain it.
    pub fn defer_named_time_zone(&mut self) -> Option<String> {
        let zone = quorate_sql::quote(self.named_time_zone()?);
        self.extra.push("default-time-zone=SYSTEM".to_owned());
        Some(format!(
            "SET GLOBAL time_zone=COALESCE((SELECT Name FROM mysql.time_zone_name WHERE Name={zone}), 'SYSTEM')"
        ))
    }

    /// Returns the command line options of mysqld for the data directory `datadir`. Later
    /// options override earlier ones.
    #[must_use]
    pub fn argv(&self, version: Version, datadir: &std::path::Path) -> Vec<OsString> {
        let mut argv: Vec<OsString> = Vec::new();
        // Load the plugins first, so that mysqld recognizes their variables.
        for plugin in ["semisync_source.so", "mysql_clone.so"] {
            argv.push(format!("--plugin-load-add={plugin}").into());
        }
        for rule in RULES {
            if rule.applies_to(version) && !rule.value.is_empty() {
                let prefix = if rule.may_be_absent() { "loose-" } else { "" };
                argv.push(
                    format!("--{prefix}{}={}", rule.name.replace('_', "-"), rule.value).into(),
                );
            }
        }
        let number = |name: &str, value: u64| OsString::from(format!("--{name}={value}"));
        argv.extend([
            number(
                "replica-parallel-workers",
                self.replica_parallel_workers.into(),
            ),
            number("server-id", self.server_id.into()),
            number("port", self.port.into()),
            number("max-connections", self.max_connections.into()),
            number("innodb-buffer-pool-size", self.buffer_pool_bytes),
            number("performance-schema", self.performance_schema.into()),
            number("binlog-row-event-max-size", ROW_EVENT_BYTES),
            // A server may have to reapply its own transactions after a repair. GTIDs prevent
            // loops.
            number("replicate-same-server-id", 1),
            match self.listens_on_ipv6 {
                true => "--bind-address=127.0.0.1,::1".into(),
                false => "--bind-address=127.0.0.1".into(),
            },
            "--loose-mysqlx=OFF".into(),
            "--log-bin=binlog".into(),
            // A restart, a repair and a promotion each read the current file.
            "--max-binlog-size=128M".into(),
            "--relay-log=relay".into(),
            // mysqld deletes only whole files, and keeps up to two.
            "--max-relay-log-size=16M".into(),
            "--secure-file-priv=NULL".into(),
            // Safe with row-based logging, which records the effects of triggers and functions.
            "--loose-log-bin-trust-function-creators=ON".into(),
            path_option("socket", &self.socket),
            path_option("datadir", datadir),
            path_option("pid-file", &datadir.join(SERVER_PID_FILE)),
        ]);
        argv.extend(
            self.redo_log_bytes
                .map(|bytes| number("loose-innodb-redo-log-capacity", bytes)),
        );
        let extra = self.extra.iter();
        for option in
            extra.filter(|option| !OptionName::parse(option).is_ignored() && !is_redundant(option))
        {
            argv.push(format!("--{}", option.trim_start_matches('-')).into());
        }
        argv
    }
}

/// A setting of a running server that violates Quorate's requirements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingViolation {
    pub variable: &'static str,
    /// The current value, or `None` if the server does not have the variable.
    pub value: Option<String>,
    /// The required value and the reason for it, for the operator.
    pub advice: String,
}

impl std::fmt::Display for SettingViolation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{}={value} ({})", self.variable, self.advice),
            None => write!(f, "missing variable {} ({})", self.variable, self.advice),
        }
    }
}

/// Checks the variables of a running server (`SHOW GLOBAL VARIABLES`) against the required
/// settings, and returns all violations.
#[must_use]
pub fn validate_variables(
    variables: &BTreeMap<String, String>,
    version: Version,
) -> Vec<SettingViolation> {
    let mut findings = Vec::new();
    for rule in RULES.iter().filter(|rule| rule.applies_to(version)) {
        let value = variables.get(rule.name);
        let is_valid = match value {
            Some(value) => rule.accepts(value),
            None => rule.may_be_absent(),
        };
        if !is_valid {
            findings.push(SettingViolation {
                variable: rule.name,
                value: value.cloned(),
                advice: format!("set {}: {}", rule.requirement(), rule.reason),
            });
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redo_log_fits_the_pool_the_disk_and_the_options() {
        for (pool_mib, free_gib, option, expected_mib) in [
            (128, 1000, "", None),
            (2048, 1000, "", Some(512)),
            (100_000, 1000, "", Some(4096)),
            (100_000, 15, "", Some(1024)),
            (100_000, 1, "", None),
            (2048, 0, "", None),
            (2048, 1000, "--loose-innodb-redo-log-capacity=1G", None),
            (2048, 1000, "innodb_log_file_size=1G", None),
        ] {
            let mut settings = MysqldSettings::new(1, 1, PathBuf::new());
            (settings.buffer_pool_bytes, settings.extra) =
                (pool_mib << 20, vec![option.to_owned()]);
            settings.fit_redo_log(free_gib << 30);
            assert_eq!(
                settings.redo_log_bytes.map(|bytes| bytes >> 20),
                expected_mib,
                "{pool_mib} {free_gib} {option}"
            );
        }
    }

    fn valid_variables() -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for rule in RULES {
            let advice = rule.requirement();
            let value = match advice.split_once('=') {
                Some((_, value)) => value.to_owned(),
                None => rule.value.to_owned(),
            };
            variables.insert(rule.name.to_owned(), value);
        }
        variables
    }

    /// Covers threat A34.
    #[test]
    fn defaults_pass_and_each_wrong_value_is_reported() {
        let version = Version::new(9, 7, 4);
        assert_eq!(validate_variables(&valid_variables(), version), []);
        for (name, value) in [
            ("innodb_flush_log_at_trx_commit", "0"),
            ("binlog_error_action", "IGNORE_ERROR"),
            ("max_binlog_cache_size", "18446744073709547520"),
            ("disabled_storage_engines", "MyISAM"),
            ("rpl_semi_sync_source_timeout", "10000"),
        ] {
            let mut variables = valid_variables();
            variables.insert(name.to_owned(), value.to_owned());
            let findings = validate_variables(&variables, version);
            assert_eq!(findings.len(), 1, "{name}");
            assert_eq!(findings[0].variable, name);
        }
        let mut variables = valid_variables();
        variables.remove("gtid_mode");
        assert_eq!(validate_variables(&variables, version).len(), 1);
    }

    #[test]
    fn only_a_named_time_zone_is_deferred() {
        for (option, zone) in [
            ("--default-time-zone=Europe/Berlin", Some("Europe/Berlin")),
            ("loose_default_time_zone=UTC", Some("UTC")),
            ("default-time-zone=-05:00", None),
            ("default-time-zone=system", None),
        ] {
            let mut settings = MysqldSettings::new(1, 1, "/s".into());
            settings.extra = vec!["default-time-zone=CET".into(), option.into()];
            assert_eq!(settings.named_time_zone(), zone);
            assert_eq!(settings.defer_named_time_zone().is_some(), zone.is_some());
            assert_eq!(settings.named_time_zone(), None);
        }
    }

    #[test]
    fn rejects_reserved_options_in_any_spelling() {
        let mut settings = MysqldSettings::new(1, 1, "/s".into());
        for option in [
            "--innodb-flush-log-at-trx-commit=0",
            "skip-log-bin",
            "binlog-ignore-db=app",
            "--replicate_wild_do_table=app.%",
            "innodb-flush-method=nosync",
            "loose_gtid_mode=OFF",
            "port=1",
        ] {
            settings.extra = vec!["long_query_time=1".into(), option.into()];
            assert_eq!(settings.first_reserved_option(), Some(option));
        }
        settings.extra.truncate(1);
        assert_eq!(settings.first_reserved_option(), None);
        // Users may make each server sync its commits. Options that earlier versions allowed, for
        // unordered commits and logged cascades, are accepted but ignored.
        let options = [
            "sync_binlog=1",
            "--innodb-flush-log-at-trx-commit=1",
            "binlog-order-commits=OFF",
            "innodb-native-foreign-keys=OFF",
        ];
        settings.extra = options.map(str::to_owned).to_vec();
        assert_eq!(settings.first_reserved_option(), None);
        let argv = settings.argv(Version::new(9, 7, 4), std::path::Path::new("/d"));
        let given = |option: &str| argv.iter().rposition(|one| one == option);
        assert!(given("--sync_binlog=1") > given("--sync-binlog=0"));
        assert!(given("--innodb-flush-log-at-trx-commit=1").is_some());
        assert_eq!(given("--binlog-order-commits=OFF"), None);
        assert_eq!(given("--innodb-native-foreign-keys=OFF"), None);
    }

    #[test]
    fn accepts_reserved_options_with_the_same_value() {
        let mut settings = MysqldSettings::new(1, 1, "/s".into());
        let argv = |settings: &MysqldSettings| settings.argv(Version::new(8, 4, 2), "/d".as_ref());
        let plain = argv(&settings);
        for option in [
            "--binlog_format=row",
            "--skip-name-resolve",
            "--loose-skip-name-resolve=1",
            "--gtid-mode=ON",
            "--enforce-gtid-consistency",
            "--log-bin",
            "--skip-mysqlx",
            "--bind-address=127.0.0.1",
            "--binlog-expire-logs-seconds=86400",
        ] {
            settings.extra = vec![option.to_owned()];
            assert_eq!(settings.first_reserved_option(), None);
            assert_eq!(argv(&settings), plain, "{option}");
        }
        for option in [
            "--binlog_format=MIXED",
            "--skip-name-resolve=OFF",
            "--disable-gtid-mode",
            "--gtid-mode=1",
            "--super-read-only=0",
            "--rpl-semi-sync-source-enabled",
            "--log-bin=ON",
            "--log-bin=other",
            "--replica-parallel-workers=4",
            "--bind-address=0.0.0.0",
            "--maximum-binlog-checksum=CRC32",
        ] {
            settings.extra = vec![option.to_owned()];
            assert_eq!(settings.first_reserved_option(), Some(option));
        }
        settings.extra = vec!["--innodb-flush-method=O_DIRECT".to_owned()];
        assert_eq!(settings.first_reserved_option(), None);
        assert_eq!(
            argv(&settings).last().unwrap(),
            "--innodb-flush-method=O_DIRECT"
        );
    }

    #[test]
    fn row_event_size_can_be_overridden() {
        let mut settings = MysqldSettings::new(1, 1, "/s".into());
        settings.extra = vec!["binlog_row_event_max_size=8192".into()];
        assert_eq!(settings.first_reserved_option(), None);
        let argv = settings.argv(Version::new(9, 7, 4), "/d".as_ref());
        let position = |option: &str| argv.iter().position(|one| one == option).unwrap();
        let default = position("--binlog-row-event-max-size=262144");
        assert!(position("--binlog_row_event_max_size=8192") > default);
    }

    #[test]
    fn passes_only_options_that_version_supports() {
        let settings = MysqldSettings::new(1, 1, "/s".into());
        for (version, known) in [((9, 7, 4), true), ((9, 6, 0), true), ((8, 4, 9), false)] {
            let (major, minor, patch) = version;
            let argv = settings.argv(Version::new(major, minor, patch), "/d".as_ref());
            let given = argv.contains(&"--loose-innodb-native-foreign-keys=ON".into());
            assert_eq!(given, known, "{version:?}");
        }
    }
}
