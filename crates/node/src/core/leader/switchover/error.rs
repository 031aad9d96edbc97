//! The reasons why a switchover cannot happen, and how long a request waits for each to pass.

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use quorate_types::{NodeId, Role};
use tokio::time::Instant;

use crate::core::leadership::LeaderLookupError;

/// The maximum total time that a switchover request waits for obstacles to pass. It covers a
/// restart, a small clone or a consistency check.
pub(super) const TOTAL_WAIT_MAX: Duration = Duration::from_secs(45);
/// How long a switchover request waits for an obstacle that either passes within seconds or needs
/// an operator.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long a switchover request waits for a target that is down: enough for a process that was
/// just started.
const DOWN_WAIT_MAX: Duration = Duration::from_secs(3);

/// Why a switchover did not happen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SwitchoverError {
    #[error("node {0} is not a member of the cluster")]
    UnknownNode(NodeId),
    #[error("node {0} is already the primary")]
    AlreadyPrimary(NodeId),
    #[error("node {0} is not a healthy replica: it is a witness")]
    Witness(NodeId),
    #[error("node {0} is a learner; make it a voter with `quorate members promote`")]
    Learner(NodeId),
    #[error("node {0} is drained; bring it back with `quorate members undrain --id {0}`")]
    Drained(NodeId),
    #[error(
        "node {to} runs MySQL {version}, but node {older} runs an older release series that may be \
         unable to apply its transactions; upgrade or stop node {older} first"
    )]
    NewerSeries {
        to: NodeId,
        version: String,
        older: NodeId,
    },
    #[error(
        "table {table} differs between node {to} and the primary; wait for the automatic repair, or see \"Resolve a \
         difference by hand\" in the manual. `quorate verify` compares the tables again"
    )]
    Differs { to: NodeId, table: String },
    #[error("no healthy replica is available, other than replicas of a newer MySQL release series")]
    NoCandidate,
    #[error("node {to} is not a healthy replica: it is down ({message})")]
    Down { to: NodeId, message: String },
    #[error("node {to} is not a healthy replica: {message}")]
    Unhealthy { to: NodeId, message: String },
    #[error("node {to} is not a healthy replica: its role is {role} ({message})")]
    NotReplica {
        to: NodeId,
        role: Role,
        message: String,
    },
    #[error("node {0} is still joining the cluster and has no vote yet")]
    Joining(NodeId),
    #[error(
        "the tables of node {0} have not been compared with the primary's yet; try again later"
    )]
    NotCompared(NodeId),
    #[error(
        "writes would wait for node {to}, which is still missing {missing} transactions; `quorate status` shows its lag"
    )]
    Lagging { to: NodeId, missing: u64 },
    #[error("failed to reach the Raft leader: {0}")]
    NoLeader(LeaderLookupError),
    #[error(
        "the primary abandoned the switchover because node {0} was not a failover candidate at \
         that time"
    )]
    Abandoned(NodeId),
    #[error("node {to} did not become the primary: node {primary} took over")]
    OtherPrimary { to: NodeId, primary: NodeId },
    #[error("node {0} did not become the primary in time; check `quorate status`")]
    TimedOut(NodeId),
}

impl SwitchoverError {
    /// Returns how long a request waits for this obstacle to pass. Zero means that it is permanent.
    pub(super) fn wait_max(&self) -> Duration {
        match self {
            Self::UnknownNode(_)
            | Self::AlreadyPrimary(_)
            | Self::Witness(_)
            | Self::Learner(_)
            | Self::Drained(_)
            | Self::NewerSeries { .. }
            | Self::Differs { .. }
            | Self::NoCandidate
            | Self::OtherPrimary { .. }
            | Self::TimedOut(_) => Duration::ZERO,
            Self::Down { .. } => DOWN_WAIT_MAX,
            Self::Unhealthy { .. }
            | Self::Lagging { .. }
            | Self::NoLeader(_)
            | Self::Abandoned(_) => SHORT_WAIT_MAX,
            Self::NotReplica { .. } | Self::Joining(_) | Self::NotCompared(_) => TOTAL_WAIT_MAX,
        }
    }
}

/// Tracks how long a switchover request has waited, in total and for its current obstacle.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    started_at: Instant,
    /// The kind of the last obstacle, and the time since which it has blocked the switchover.
    obstacle: Option<(Discriminant<SwitchoverError>, Instant)>,
}

impl RetryBudget {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started_at: now,
            obstacle: None,
        }
    }

    /// Records an obstacle, and returns whether the request should try again.
    pub(crate) fn allows_retry(&mut self, error: &SwitchoverError, now: Instant) -> bool {
        let kind = discriminant(error);
        self.obstacle.take_if(|(last, _)| *last != kind);
        let (_, since) = *self.obstacle.get_or_insert((kind, now));
        now < since + error.wait_max() && !self.is_spent(now)
    }

    pub(super) fn is_spent(&self, now: Instant) -> bool {
        now >= self.started_at + TOTAL_WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_obstacle_has_its_own_wait_within_the_total() {
        let start = Instant::now();
        let to = NodeId(2);
        let down = SwitchoverError::Down {
            to,
            message: String::new(),
        };
        let lagging = |missing| SwitchoverError::Lagging { to, missing };
        let mut budget = RetryBudget::new(start);
        for (second, error, expected) in [
            (0, SwitchoverError::Witness(to), false),
            (0, down.clone(), true),
            (3, down.clone(), false),
            (4, lagging(9), true),
            (18, lagging(5), true),
            (19, lagging(1), false),
            (44, SwitchoverError::NotCompared(to), true),
            (45, down, false),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(
                budget.allows_retry(&error, now),
                expected,
                "{second} s: {error}"
            );
        }
    }
}
