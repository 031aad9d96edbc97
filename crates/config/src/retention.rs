//! The `[retention]` section of the config file, which limits the size and age of the Raft log.

use std::time::Duration;

use serde::Deserialize;

/// The `[retention]` section: how much of the Raft log to keep. It should be the same on all nodes,
/// because the Raft leader applies its own values.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RetentionConfig {
    /// Log size in bytes above which the oldest entries are purged, once enough servers have
    /// executed them. 0 means no limit. Default: 4294967296 (4 GiB).
    #[serde(deserialize_with = "crate::units::bytes")]
    pub log_bytes: u64,
    /// Age in seconds above which log entries are purged. 0 means no limit. Default: 604800 (7
    /// days).
    #[serde(rename = "log_age_s", deserialize_with = "crate::units::seconds")]
    pub log_age: Duration,
    /// Size budget for log entries, in bytes. The primary stops accepting writes at 80 % of it, and
    /// resumes below 70 %. The files on disk take up to three times as much. Default: 17179869184
    /// (16 GiB).
    #[serde(deserialize_with = "crate::units::bytes")]
    pub budget_bytes: u64,
    /// The largest transaction that the primary accepts, in binlog bytes. Default: the largest that the log can hold,
    /// which is an eighth of `budget_bytes` and at most 2 GiB.
    #[serde(deserialize_with = "crate::units::some_bytes")]
    pub max_transaction_bytes: Option<u64>,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self {
            log_bytes: 4 << 30,
            log_age: Duration::from_secs(7 * 24 * 3600),
            budget_bytes: 16 << 30,
            max_transaction_bytes: None,
        }
    }
}

/// Minimum for `log_bytes`: room for two full log entries and their overhead.
const LOG_BYTES_MIN: u64 = 1 << 20;
/// Minimum for `budget_bytes`. A transaction may take at most an eighth of the budget.
const BUDGET_BYTES_MIN: u64 = 8 << 20;
/// Minimum for `max_transaction_bytes`: the limit that the smallest budget implies.
const TRANSACTION_BYTES_MIN: u64 = BUDGET_BYTES_MIN / 8;
/// Maximum for `max_transaction_bytes`. Replicas reject larger transactions.
const TRANSACTION_BYTES_MAX: u64 = 2 << 30;

impl RetentionConfig {
    /// Returns the log size in bytes at which the primary stops accepting writes.
    #[must_use]
    pub fn stop_writes_bytes(&self) -> u64 {
        self.budget_bytes / 5 * 4
    }

    /// Returns the log size in bytes below which the primary accepts writes again.
    #[must_use]
    pub fn resume_writes_bytes(&self) -> u64 {
        self.budget_bytes / 10 * 7
    }

    /// Returns the log size in bytes up to which entries are kept for a clone or a lagging replica. It leaves room for
    /// the largest transaction before writes stop.
    #[must_use]
    pub fn catch_up_bytes(&self) -> u64 {
        self.budget_bytes / 3 * 2
    }

    /// Returns a budget with which a server can catch up on `backlog_bytes`, or `None` if the current one suffices.
    pub fn budget_needed_for(&self, backlog_bytes: u64) -> Option<u64> {
        // Purges proceed in steps, so the log keeps slightly less than its limit.
        let is_too_large = backlog_bytes > self.catch_up_bytes() / 10 * 9;
        // The backlog keeps growing while the server restarts, so allow for twice as much.
        is_too_large.then(|| backlog_bytes.saturating_mul(3).next_multiple_of(1 << 20))
    }

    /// Returns the size in bytes of the largest transaction that the primary accepts.
    #[must_use]
    pub fn transaction_bytes_max(&self) -> u64 {
        let bytes = self.max_transaction_bytes;
        // mysqld requires a multiple of its block size.
        bytes.unwrap_or(self.transaction_capacity()) / 4096 * 4096
    }

    /// Returns the largest transaction size that the log can hold. A transaction must fit between
    /// the size at which writes stop and the end of the budget.
    fn transaction_capacity(&self) -> u64 {
        (self.budget_bytes / 8).min(TRANSACTION_BYTES_MAX)
    }

    /// Returns the problems in this section, as pairs of config key and message.
    pub(super) fn problems(&self) -> Vec<(&'static str, String)> {
        let mut problems = Vec::new();
        if self.budget_bytes < BUDGET_BYTES_MIN {
            let message = format!(
                "is {}, but must be at least 8 MiB: a transaction may take at most an eighth of \
                 the budget",
                self.budget_bytes
            );
            problems.push(("retention.budget_bytes", message));
        }
        let allowed = TRANSACTION_BYTES_MIN..=self.transaction_capacity();
        if let Some(bytes) = self
            .max_transaction_bytes
            .filter(|bytes| !allowed.contains(bytes))
        {
            let message = format!(
                "is {bytes}, but must be between 1 MiB and {}, the smaller of 2 GiB and an eighth of \
                 retention.budget_bytes",
                allowed.end()
            );
            problems.push(("retention.max_transaction_bytes", message));
        }
        if (1..LOG_BYTES_MIN).contains(&self.log_bytes) {
            let message = format!(
                "is {}, but must be 0 or at least 1 MiB (two log entries)",
                self.log_bytes
            );
            problems.push(("retention.log_bytes", message));
        }
        if self.log_bytes > self.budget_bytes / 2 {
            let message = format!(
                "is {}, but must be at most half of retention.budget_bytes ({}): otherwise writes \
                 would stop before enough of the log is purged",
                self.log_bytes, self.budget_bytes
            );
            problems.push(("retention.log_bytes", message));
        }
        if self.log_bytes == 0 && self.log_age.is_zero() {
            let message = "and `retention.log_age_s` are both 0: the log would never be purged, \
                 and writes would stop permanently at 80 % of retention.budget_bytes";
            problems.push(("retention.log_bytes", message.to_owned()));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_limit_is_bounded_by_log_capacity() {
        let limit = |budget_bytes: u64, max_transaction_bytes| {
            let retention = RetentionConfig {
                log_bytes: 0,
                budget_bytes,
                max_transaction_bytes,
                ..RetentionConfig::default()
            };
            let problems = retention.problems();
            problems
                .is_empty()
                .then(|| retention.transaction_bytes_max())
        };
        assert_eq!(limit(16 << 30, None), Some(2 << 30));
        assert_eq!(limit(1 << 30, None), Some(128 << 20));
        assert_eq!(limit(16 << 30, Some((100 << 20) + 1)), Some(100 << 20));
        assert_eq!(limit(1 << 30, Some(129 << 20)), None);
        assert_eq!(limit(64 << 30, Some(3 << 30)), None);
        assert_eq!(limit(16 << 30, Some(0)), None);
    }
}
