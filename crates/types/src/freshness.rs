//! The freshness level of reads on a replica.

use std::str::FromStr;
use std::time::Duration;

use crate::units::parse_duration;

/// How recent the data that a read sees on a replica must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFreshness {
    /// No guarantee: a read sees whatever the replica has applied.
    #[default]
    None,
    /// A read sees the session's own commits. Sessions on the read-only port commit nothing, so
    /// they never wait.
    Session,
    /// A read sees every commit that was acknowledged to any client of this node's proxy.
    Node,
    /// A read sees every transaction that was accepted at least this long before the read arrived.
    /// Zero makes reads linearizable.
    Within(Duration),
}

impl FromStr for ReadFreshness {
    type Err = ParseFreshnessError;

    fn from_str(text: &str) -> Result<Self, ParseFreshnessError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "none" => Ok(Self::None),
            "session" => Ok(Self::Session),
            "node" => Ok(Self::Node),
            "linearizable" => Ok(Self::LINEARIZABLE),
            // Require a unit: a bare number might be meant as milliseconds.
            other => parse_duration(other)
                .filter(|_| !other.ends_with(|c: char| c.is_ascii_digit()))
                .map(Self::Within)
                .ok_or_else(|| ParseFreshnessError(text.chars().take(64).collect())),
        }
    }
}

impl ReadFreshness {
    /// The level of a session if neither it nor the configuration names one.
    pub const LINEARIZABLE: Self = Self::Within(Duration::ZERO);

    /// Returns whether reads at this level need a read index.
    #[must_use]
    pub fn needs_read_index(self) -> bool {
        !matches!(self, Self::None | Self::Session)
    }
}

/// The error returned when a string is not a valid [`ReadFreshness`](crate::ReadFreshness).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid read freshness `{0}`: expected none, session, node, linearizable, or a duration \
     such as 500ms"
)]
pub struct ParseFreshnessError(pub String);
