//! The work that the operator wants each server to get.

use std::fmt;
use std::str::FromStr;

/// The operator's choices for one member, as recorded in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    pub priority: Priority,
    /// The server gets no reads, and is the primary only if no other can be.
    pub is_drained: bool,
    /// The member is a learner that serves only reports, and for which nothing waits.
    pub is_reporting: bool,
}

impl Placement {
    /// The apply level of the binaries that keep this part of a member's record. The cluster's own level stays as it is,
    /// because the state machine does not read it.
    pub const APPLY_LEVEL: u32 = 6;

    /// Returns how much the operator wants the server as the primary. A drained one is below every priority.
    #[must_use]
    pub fn preference(self) -> Option<Priority> {
        (!self.is_drained).then_some(self.priority)
    }

    /// Returns whether the read-only and split ports of applications may use the server as a replica.
    #[must_use]
    pub fn serves_applications(self) -> bool {
        !self.is_drained && !self.is_reporting
    }
}

/// Among equally suitable servers, the one with the highest priority becomes the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Priority(u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a priority is a whole number from 0 to 100")]
pub struct InvalidPriority;

impl Priority {
    pub const MAX: Self = Self(100);
}

impl Default for Priority {
    fn default() -> Self {
        Self(50)
    }
}

impl TryFrom<u32> for Priority {
    type Error = InvalidPriority;

    fn try_from(number: u32) -> Result<Self, InvalidPriority> {
        let priority = u8::try_from(number).ok().map(Self);
        priority
            .filter(|it| *it <= Self::MAX)
            .ok_or(InvalidPriority)
    }
}

impl From<Priority> for u32 {
    fn from(priority: Priority) -> Self {
        priority.0.into()
    }
}

impl FromStr for Priority {
    type Err = InvalidPriority;

    fn from_str(text: &str) -> Result<Self, InvalidPriority> {
        let number: u32 = text.parse().map_err(|_| InvalidPriority)?;
        number.try_into()
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
