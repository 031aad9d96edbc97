use std::time::Duration;

use serde::Deserialize;

/// How much of the log is kept, the same on all nodes: the one that leads goes by its own.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    /// Above so many bytes of entries the oldest go, once enough servers have executed them; 0 is
    /// no limit. Default: 4294967296 (4 GiB).
    pub log_bytes: u64,
    /// What is older goes too; 0 is no limit. Default: 604800 (7 days).
    #[serde(rename = "log_age_s", deserialize_with = "seconds")]
    pub log_age: Duration,
    /// At 80 % of so many bytes of entries the primary takes no writes, below 70 % it does again.
    /// The files take up to three times as much. Default: 17179869184 (16 GiB).
    pub budget_bytes: u64,
    /// The largest transaction that the primary accepts, in binlog bytes. Default: the largest that the log can hold,
    /// which is an eighth of `budget_bytes` and at most 2 GiB.
    pub max_transaction_bytes: Option<u64>,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            log_bytes: 4 << 30,
            log_age: Duration::from_secs(7 * 24 * 3600),
            budget_bytes: 16 << 30,
            max_transaction_bytes: None,
        }
    }
}

pub(super) fn seconds<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    u64::deserialize(input).map(Duration::from_secs)
}

/// Two transactions in one entry each, and what stands beside them.
const LOG_BYTES_MIN: u64 = 1 << 20;
/// An eighth of it is the largest transaction.
const BUDGET_BYTES_MIN: u64 = 8 << 20;
/// The limit that the smallest budget implies.
const TRANSACTION_BYTES_MIN: u64 = BUDGET_BYTES_MIN / 8;
/// Replicas refuse larger transactions.
const TRANSACTION_BYTES_MAX: u64 = 2 << 30;

impl Retention {
    /// At so many bytes of entries writes stop.
    #[must_use]
    pub fn full_bytes(&self) -> u64 {
        self.budget_bytes / 5 * 4
    }

    /// Below so many they go on.
    #[must_use]
    pub fn room_bytes(&self) -> u64 {
        self.budget_bytes / 10 * 7
    }

    /// The largest transaction that the servers take.
    #[must_use]
    pub fn transaction_bytes_max(&self) -> u64 {
        let bytes = self.max_transaction_bytes;
        // The server wants a multiple of its block size.
        bytes.unwrap_or(self.transaction_capacity()) / 4096 * 4096
    }

    /// A transaction must fit between the point at which writes stop and the end of the budget.
    fn transaction_capacity(&self) -> u64 {
        (self.budget_bytes / 8).min(TRANSACTION_BYTES_MAX)
    }

    /// What is wrong with it, by key.
    pub(super) fn findings(&self) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        if self.budget_bytes < BUDGET_BYTES_MIN {
            let message = format!(
                "is {}, less than 8 MiB: a transaction has at most an eighth of it",
                self.budget_bytes
            );
            found.push(("retention.budget_bytes", message));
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
            found.push(("retention.max_transaction_bytes", message));
        }
        if (1..LOG_BYTES_MIN).contains(&self.log_bytes) {
            let message = format!("is {}, less than 1 MiB, two log entries", self.log_bytes);
            found.push(("retention.log_bytes", message));
        }
        if self.log_bytes > self.budget_bytes / 2 {
            let message = format!(
                "is {}, more than half of retention.budget_bytes ({}): writes would stop before \
                 much is purged",
                self.log_bytes, self.budget_bytes
            );
            found.push(("retention.log_bytes", message));
        }
        if self.log_bytes == 0 && self.log_age.is_zero() {
            let message = "is 0, as is retention.log_age_s: nothing would ever be purged, and at \
                           80 % of the budget writes would stop for good";
            found.push(("retention.log_bytes", message.to_owned()));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_limit_defaults_to_the_capacity_of_the_log_and_cannot_exceed_it() {
        let limit = |budget_bytes: u64, max_transaction_bytes| {
            let retention = Retention {
                log_bytes: 0,
                budget_bytes,
                max_transaction_bytes,
                ..Retention::default()
            };
            let findings = retention.findings();
            findings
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
