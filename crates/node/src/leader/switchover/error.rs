//! The reasons why a switchover cannot happen, and how long a request waits for each to pass.

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use quorate_types::{NodeId, Role};
use tokio::time::Instant;

/// The longest wait of a request, over all obstacles. It covers a restart, a small clone or a comparison of tables.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(45);
/// The wait for an obstacle that either passes within seconds or needs an operator.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(15);
/// The wait for a node that is down: enough for a process that was just started.
const DOWN_WAIT_MAX: Duration = Duration::from_secs(3);

/// Why a switchover did not happen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SwitchoverError {
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    #[error("node {0} is the primary already")]
    AlreadyPrimary(NodeId),
    #[error("node {0} is no healthy replica: it is a witness")]
    Witness(NodeId),
    #[error("node {0} is a learner; `quorate members promote` gives it a vote")]
    Learner(NodeId),
    #[error(
        "node {to} runs MySQL {version}, and node {older} an older series, which may not be able to apply what it \
         writes: update node {older} first, or stop it"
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
    #[error("there is no healthy replica, or only of a newer series of MySQL")]
    NoCandidate,
    #[error("node {to} is no healthy replica: it is down ({message})")]
    Down { to: NodeId, message: String },
    #[error("node {to} is no healthy replica: {message}")]
    Unhealthy { to: NodeId, message: String },
    #[error("node {to} is no healthy replica: it is {role} ({message})")]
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
    #[error("failed to reach the leader: {0}")]
    NoLeader(String),
    #[error(
        "the primary abandoned the switchover because node {0} was not a candidate at that moment"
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
            Self::NotReplica { .. } | Self::Joining(_) | Self::NotCompared(_) => WAIT_MAX,
        }
    }
}

/// Tracks how long one request has waited.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    started_at: Instant,
    /// The kind of the last obstacle, and since when it has been in the way.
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
        now >= self.started_at + WAIT_MAX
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
