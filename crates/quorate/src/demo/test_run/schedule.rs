//! The sequence of faults that a seed stands for.

use std::time::Duration;

use quorate_types::SplitMix64;

use crate::demo::traffic::CriticalPoint;
use crate::machine::demo_control::NodeFault;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum FaultKind {
    /// Drop the traffic between a node and the others.
    Partition,
    /// Kill a node and its mysqld.
    Crash,
    /// Suspend a node and its mysqld.
    Freeze,
    /// Kill only the primary's mysqld.
    CrashMysqld,
    /// Move the primary, as for maintenance.
    Switchover,
    /// Inject no fault, to check that an ordinary test suite works with Quorate.
    None,
}

impl FaultKind {
    pub(super) fn node_fault(self) -> Option<NodeFault> {
        match self {
            Self::Partition => Some(NodeFault::Partition),
            Self::Crash => Some(NodeFault::Crash),
            Self::Freeze => Some(NodeFault::Freeze),
            Self::CrashMysqld | Self::Switchover | Self::None => None,
        }
    }

    pub(super) fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self)
            .map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PlannedFault {
    pub(super) kind: FaultKind,
    /// The time for which the cluster is healthy before the fault.
    pub(super) delay: Duration,
    pub(super) lasts: Duration,
    pub(super) point: CriticalPoint,
    pub(super) prefers_replica: bool,
}

/// Returns an endless sequence of rounds, each with all `kinds` in a random order. A short program sees only the first
/// round, so its faults are short, are aimed at the primary, and each have the point that exposes another bug.
pub(super) fn plan(kinds: &[FaultKind], seed: u64) -> impl Iterator<Item = PlannedFault> {
    use CriticalPoint::{AfterCommit, BeforeCommit, InTransaction, Statement};
    let (mut random, mut remaining) = (SplitMix64::new(seed), Vec::new());
    (0..).map(move |number| {
        if remaining.is_empty() {
            remaining = kinds.to_vec();
        }
        let kind = remaining.swap_remove(random.below(remaining.len() as u64) as usize);
        let is_first_round = number < kinds.len();
        let points: &[_] = match kind {
            FaultKind::Switchover => &[Statement],
            FaultKind::Crash => &[AfterCommit, AfterCommit, BeforeCommit, InTransaction],
            FaultKind::Freeze => &[BeforeCommit, AfterCommit, AfterCommit, InTransaction],
            _ => &[InTransaction, BeforeCommit],
        };
        let (choices, spread) = match is_first_round {
            true => (1, 1),
            false => (points.len() as u64, 3),
        };
        // Some faults outlast the 10 s for which a port waits for a primary.
        let is_varied = !is_first_round && kind.node_fault().is_some();
        let base_ms = if is_varied && random.below(5) == 0 {
            11_000
        } else {
            2000
        };
        PlannedFault {
            kind,
            delay: Duration::from_millis(200 + random.below(430 * spread)),
            lasts: Duration::from_millis(base_ms + 100 * random.below(10 * spread)),
            point: points[random.below(choices) as usize],
            prefers_replica: is_varied && random.below(4) == 0,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_fixes_rounds_that_contain_every_kind() {
        let kinds = [
            FaultKind::Partition,
            FaultKind::Crash,
            FaultKind::Switchover,
        ];
        let faults = |seed| plan(&kinds, seed).take(12).collect::<Vec<_>>();
        for seed in 0..50 {
            assert_eq!(faults(seed), faults(seed));
            assert_ne!(faults(seed), faults(seed + 1));
            for round in faults(seed).chunks(3) {
                assert!(
                    kinds
                        .iter()
                        .all(|kind| round.iter().any(|fault| fault.kind == *kind))
                );
            }
            let crash = faults(seed)
                .into_iter()
                .find(|fault| fault.kind == FaultKind::Crash)
                .unwrap();
            assert_eq!(
                (crash.point, crash.prefers_replica),
                (CriticalPoint::AfterCommit, false)
            );
        }
    }
}
