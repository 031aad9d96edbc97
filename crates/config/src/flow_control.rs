//! The `[flow_control]` section of the config file, which limits how far the failover candidate may
//! lag behind the primary.

use std::time::Duration;

use serde::{Deserialize, Deserializer};

/// The `[flow_control]` section: limits on the replication lag of the failover candidate. The
/// primary throttles writes to stay within them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FlowControlConfig {
    /// Maximum replication lag in transactions, or 0 for no limit. Default: 5000.
    pub max_behind_transactions: u64,
    /// Maximum replication lag as the estimated time to apply the backlog, or 0 for no limit. See
    /// [`Self::max_backlog`] for the default.
    #[serde(rename = "max_backlog_ms", deserialize_with = "some_milliseconds")]
    pub max_backlog: Option<Duration>,
    /// The maximum time by which flow control delays a commit, in milliseconds. Default: 20 for the
    /// limit in transactions, and 500 for the limit in apply time.
    #[serde(rename = "delay_max_ms", deserialize_with = "some_milliseconds")]
    pub delay_max: Option<Duration>,
}

impl Default for FlowControlConfig {
    fn default() -> Self {
        Self {
            max_behind_transactions: 5000,
            max_backlog: None,
            delay_max: None,
        }
    }
}

impl FlowControlConfig {
    /// Returns the limit on the estimated time to apply the backlog. The default is one second,
    /// unless `max_behind_transactions = 0` disables flow control.
    #[must_use]
    pub fn max_backlog(&self) -> Duration {
        let is_enabled = self.max_behind_transactions > 0;
        self.max_backlog
            .unwrap_or(Duration::from_secs(is_enabled.into()))
    }

    /// Returns the maximum commit delay for enforcing `max_behind_transactions`.
    pub fn count_delay_max(&self) -> Duration {
        self.delay_max.unwrap_or(Duration::from_millis(20))
    }

    /// Returns the maximum commit delay for enforcing `max_backlog`. The default is longer than
    /// that of [`Self::count_delay_max`], because the delay must outweigh the apply time of entire
    /// batches.
    pub fn backlog_delay_max(&self) -> Duration {
        self.delay_max.unwrap_or(Duration::from_millis(500))
    }
}

fn some_milliseconds<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
    crate::units::milliseconds(input).map(Some)
}
