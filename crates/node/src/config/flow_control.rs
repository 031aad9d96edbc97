use std::time::Duration;

use serde::{Deserialize, Deserializer};

/// Limits on the lag of the replica that would succeed the primary. Writers are slowed to keep them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FlowControl {
    /// The limit in transactions, or 0 for none. Default: 5000.
    pub max_behind_transactions: u64,
    /// The limit in estimated apply time, or 0 for none. See [`Self::max_backlog`] for the default.
    #[serde(rename = "max_backlog_ms", deserialize_with = "some_milliseconds")]
    pub max_backlog: Option<Duration>,
    /// The longest delay of a commit. Default: 20 for the limit in transactions, and 500 for the limit in apply time.
    #[serde(rename = "delay_max_ms", deserialize_with = "some_milliseconds")]
    pub delay_max: Option<Duration>,
}

impl Default for FlowControl {
    fn default() -> Self {
        Self {
            max_behind_transactions: 5000,
            max_backlog: None,
            delay_max: None,
        }
    }
}

impl FlowControl {
    /// The limit in apply time. It is one second by default, unless `max_behind_transactions = 0` disables flow control.
    #[must_use]
    pub fn max_backlog(&self) -> Duration {
        let is_enabled = self.max_behind_transactions > 0;
        self.max_backlog
            .unwrap_or(Duration::from_secs(is_enabled.into()))
    }

    pub(crate) fn count_delay_max(&self) -> Duration {
        self.delay_max.unwrap_or(Duration::from_millis(20))
    }

    /// Longer than [`Self::count_delay_max`], because the delay must outweigh the apply time of whole batches.
    pub(crate) fn backlog_delay_max(&self) -> Duration {
        self.delay_max.unwrap_or(Duration::from_millis(500))
    }
}

fn some_milliseconds<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
    super::milliseconds(input).map(Some)
}
