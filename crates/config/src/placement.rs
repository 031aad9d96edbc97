//! The `[placement]` section.

use std::time::Duration;

use quorate_types::Priority;
use serde::{Deserialize, Deserializer};

/// The `[placement]` section: where the primary runs, and which reads this node serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PlacementConfig {
    /// The priority with which this node first joins. Afterwards the Raft log records it. Default: 50.
    #[serde(deserialize_with = "priority")]
    pub initial_priority: Priority,
    /// Whether this node is a reporting replica, which joins as a learner. Default: false.
    pub reporting: bool,
    /// How long the cluster must be stable before this node, as the primary, hands over to one with a higher priority.
    /// 0 disables that. Default: 180.
    #[serde(rename = "return_after_s", deserialize_with = "crate::units::seconds")]
    pub return_after: Duration,
}

impl Default for PlacementConfig {
    fn default() -> Self {
        Self {
            initial_priority: Priority::default(),
            reporting: false,
            return_after: Duration::from_secs(180),
        }
    }
}

fn priority<'de, D: Deserializer<'de>>(input: D) -> Result<Priority, D::Error> {
    let number = u32::deserialize(input)?;
    number.try_into().map_err(serde::de::Error::custom)
}
