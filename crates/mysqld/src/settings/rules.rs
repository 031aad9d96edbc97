//! The table of MySQL settings that Quorate requires, each with its reason. Settings that exist
//! only in some MySQL versions are handled here and nowhere else.

use crate::install::version::Version;

/// The values that a running server may have for a required setting.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AllowedValues {
    /// Only the value with which Quorate starts the server.
    StartupValue,
    /// Any value, because it changes with the server's role or is only a recommendation.
    Any,
    OneOf(&'static [&'static str]),
    AtMost(u64),
    AtLeast(u64),
    /// A comma-separated list that contains at least these items.
    ContainsAll(&'static [&'static str]),
}

/// Quorate's requirement for one MySQL system variable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingRule {
    pub(crate) name: &'static str,
    /// The value that is passed at startup. Empty if the default is correct and some versions warn
    /// about an explicit value.
    pub(crate) value: &'static str,
    pub(crate) allowed: AllowedValues,
    pub(crate) reason: &'static str,
    /// The first MySQL version that has the variable, if not all supported versions do.
    pub(crate) since: Option<Version>,
    /// The first MySQL version that no longer has the variable.
    pub(crate) until: Option<Version>,
}

const fn rule(
    name: &'static str,
    value: &'static str,
    allowed: AllowedValues,
    reason: &'static str,
) -> SettingRule {
    SettingRule {
        name,
        value,
        allowed,
        reason,
        since: None,
        until: None,
    }
}

const V8_4: Version = Version::new(8, 4, 0);
const V9_6: Version = Version::new(9, 6, 0);

/// The maximum size of a transaction. More than 2 GiB could not be stored as fragments within the
/// Raft log's disk budget.
pub(crate) const TRANSACTION_BYTES_MAX: u64 = 2 << 30;

/// The disabled storage engines. Their changes cannot be undone by crash recovery or by truncating
/// the binlog, or they would generate GTIDs on a replica.
const DISABLED_ENGINES: &[&str] = &[
    "MyISAM",
    "MEMORY",
    "CSV",
    "ARCHIVE",
    "MRG_MYISAM",
    "FEDERATED",
    "BLACKHOLE",
];

/// The semi-sync source variables that make a commit wait for its ACK indefinitely.
pub(crate) const SEMI_SYNC: &[(&str, &str)] = &[
    ("rpl_semi_sync_source_wait_point", "AFTER_SYNC"),
    // In milliseconds. `u64::MAX` overflows in some versions, which disables the wait.
    ("rpl_semi_sync_source_timeout", "1000000000000000000"),
    ("rpl_semi_sync_source_wait_no_replica", "ON"),
    ("rpl_semi_sync_source_wait_for_replica_count", "1"),
];

/// The variables, in addition to [`SEMI_SYNC`], that a primary needs to serve safely. With other
/// values it could acknowledge a commit that is not in the Raft log.
pub(crate) const COMMIT_SAFETY: &[(&str, &str)] = &[
    ("rpl_semi_sync_source_enabled", "ON"),
    ("binlog_error_action", "ABORT_SERVER"),
];

const SEMI_SYNC_REASON: &str =
    "every commit must wait for a Raft majority, however long that takes";

pub(crate) const RULES: &[SettingRule] = &[
    rule(
        "super_read_only",
        "ON",
        AllowedValues::Any,
        "every server starts as a read-only replica",
    ),
    rule(
        "skip_replica_start",
        "ON",
        AllowedValues::StartupValue,
        "replication must not start before the node has validated the data",
    ),
    rule(
        "relay_log_recovery",
        "ON",
        AllowedValues::StartupValue,
        "relay logs are not synced to disk",
    ),
    rule(
        "rpl_semi_sync_source_enabled",
        "OFF",
        AllowedValues::Any,
        "a semi-sync source blocks the applier on a replica",
    ),
    rule(
        SEMI_SYNC[0].0,
        SEMI_SYNC[0].1,
        AllowedValues::StartupValue,
        SEMI_SYNC_REASON,
    ),
    rule(
        SEMI_SYNC[1].0,
        SEMI_SYNC[1].1,
        AllowedValues::StartupValue,
        SEMI_SYNC_REASON,
    ),
    rule(
        SEMI_SYNC[2].0,
        SEMI_SYNC[2].1,
        AllowedValues::StartupValue,
        SEMI_SYNC_REASON,
    ),
    rule(
        SEMI_SYNC[3].0,
        SEMI_SYNC[3].1,
        AllowedValues::StartupValue,
        SEMI_SYNC_REASON,
    ),
    rule(
        "gtid_mode",
        "ON",
        AllowedValues::StartupValue,
        "Quorate identifies transactions by their GTIDs",
    ),
    rule(
        "enforce_gtid_consistency",
        "ON",
        AllowedValues::StartupValue,
        "every transaction needs exactly one GTID",
    ),
    rule(
        "log_bin",
        "",
        AllowedValues::OneOf(&["ON"]),
        "Quorate captures transactions from the binlog",
    ),
    rule(
        "log_replica_updates",
        "ON",
        AllowedValues::StartupValue,
        "otherwise a replica can mark statements as executed out of commit order",
    ),
    rule(
        "binlog_format",
        "",
        AllowedValues::OneOf(&["ROW"]),
        "statement-based replication can give different results on replicas",
    ),
    rule(
        "binlog_row_image",
        "FULL",
        AllowedValues::StartupValue,
        "replicas need full row images to match rows",
    ),
    rule(
        "binlog_checksum",
        "CRC32",
        AllowedValues::StartupValue,
        "checksums are needed to detect a damaged binlog tail",
    ),
    rule(
        "binlog_encryption",
        "",
        AllowedValues::OneOf(&["OFF"]),
        "repair must be able to read the binlog files",
    ),
    rule(
        "binlog_error_action",
        "ABORT_SERVER",
        AllowedValues::StartupValue,
        "otherwise commits continue without a binlog after a write error",
    ),
    rule(
        "sync_binlog",
        "0",
        AllowedValues::Any,
        "the Raft log already makes transactions durable on a majority of nodes",
    ),
    rule(
        "innodb_flush_log_at_trx_commit",
        "2",
        AllowedValues::OneOf(&["2", "1"]),
        "executed transactions must survive a kill of mysqld",
    ),
    rule(
        "binlog_order_commits",
        "ON",
        AllowedValues::StartupValue,
        "after a crash, a server must hold a prefix of the Raft log",
    ),
    rule(
        "innodb_flush_method",
        "",
        AllowedValues::OneOf(&["fsync", "O_DSYNC", "O_DIRECT", "O_DIRECT_NO_FSYNC"]),
        "the other flush methods do not sync to disk",
    ),
    rule(
        "innodb_doublewrite",
        "ON",
        AllowedValues::OneOf(&["ON", "DETECT_AND_RECOVER"]),
        "otherwise a torn page cannot be repaired",
    ),
    rule(
        "innodb_force_recovery",
        "",
        AllowedValues::OneOf(&["0"]),
        "other values skip parts of crash recovery",
    ),
    rule(
        "max_binlog_cache_size",
        "2147483648",
        AllowedValues::AtMost(TRANSACTION_BYTES_MAX),
        "a larger transaction does not fit into the Raft log",
    ),
    rule(
        "max_binlog_stmt_cache_size",
        "2147483648",
        AllowedValues::AtMost(TRANSACTION_BYTES_MAX),
        "a larger transaction does not fit into the Raft log",
    ),
    rule(
        "disabled_storage_engines",
        "MyISAM,MEMORY,CSV,ARCHIVE,MRG_MYISAM,FEDERATED,BLACKHOLE",
        AllowedValues::ContainsAll(DISABLED_ENGINES),
        "changes in these engines cannot be rolled back",
    ),
    rule(
        "replica_preserve_commit_order",
        "ON",
        AllowedValues::StartupValue,
        "replicas must commit transactions in the primary's order",
    ),
    rule(
        "replica_parallel_workers",
        "4",
        AllowedValues::AtLeast(1),
        "a single-threaded applier falls behind the primary",
    ),
    SettingRule {
        until: Some(V8_4),
        ..rule(
            "binlog_transaction_dependency_tracking",
            "WRITESET",
            AllowedValues::Any,
            "writeset tracking lets replicas apply more transactions in parallel",
        )
    },
    // Any value is accepted on a running server: the variable is read only at startup, and a server
    // that was started without it is no worse off than before. Only the primary's value matters,
    // because replicas apply the row events of both modes.
    SettingRule {
        since: Some(V9_6),
        ..rule(
            "innodb_native_foreign_keys",
            "ON",
            AllowedValues::Any,
            "otherwise cascades are logged in a way that makes replicas diverge or stop",
        )
    },
    rule(
        "skip_name_resolve",
        "ON",
        AllowedValues::Any,
        "logins must not wait for DNS",
    ),
    rule(
        "binlog_expire_logs_seconds",
        "86400",
        AllowedValues::Any,
        "the Raft log, not the binlog, retains transactions",
    ),
];

impl SettingRule {
    pub(crate) fn applies_to(&self, version: Version) -> bool {
        self.since.is_none_or(|since| version >= since)
            && self.until.is_none_or(|until| version < until)
    }

    /// Returns whether `value` is acceptable on a running server.
    pub(crate) fn accepts(&self, value: &str) -> bool {
        match self.allowed {
            AllowedValues::Any => true,
            AllowedValues::StartupValue => value.eq_ignore_ascii_case(self.value),
            AllowedValues::OneOf(values) => values.iter().any(|v| value.eq_ignore_ascii_case(v)),
            AllowedValues::AtMost(max) => value.parse::<u64>().is_ok_and(|v| v <= max),
            AllowedValues::AtLeast(min) => value.parse::<u64>().is_ok_and(|v| v >= min),
            AllowedValues::ContainsAll(items) => items.iter().all(|item| {
                let mut found = value.split(',').map(str::trim);
                found.any(|name| name.eq_ignore_ascii_case(item))
            }),
        }
    }

    /// Describes the required value, as the text that follows "set " in a message.
    pub(crate) fn requirement(&self) -> String {
        let name = self.name;
        match self.allowed {
            AllowedValues::StartupValue | AllowedValues::Any => format!("{name}={}", self.value),
            AllowedValues::OneOf(values) => format!("{name}={}", values[0]),
            AllowedValues::AtMost(max) => format!("{name} to at most {max}"),
            AllowedValues::AtLeast(min) => format!("{name} to at least {min}"),
            AllowedValues::ContainsAll(items) => format!("{name}={}", items.join(",")),
        }
    }
}
