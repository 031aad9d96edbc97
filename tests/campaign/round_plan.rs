//! Chooses the workloads and faults of each round.
//!
//! Some failures need the same rare statement to be in flight at several faults in a row. An even mix of all statements
//! and faults almost never produces that, so most rounds use only a few of each (swarm testing).

use std::collections::BTreeSet;

use clap::ValueEnum;
use quorate_types::SplitMix64;

use crate::faults::{self, FaultKind};
use crate::workloads::Workload;

const MIXED_ONE_IN: u64 = 3;
const SECOND_WORKLOAD_ONE_IN: u64 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RoundPlan {
    /// Nearly all kinds of statements and all faults, including lost disks. The cluster usually recovers between faults.
    Mixed,
    /// A few workloads at a high rate and a few kinds of faults, which arrive before the cluster has recovered.
    Focused {
        workloads: BTreeSet<Workload>,
        faults: Vec<FaultKind>,
    },
}

/// Generates the endless sequence of round plans for a seed.
pub(crate) struct RoundPlanner {
    random: SplitMix64,
    /// The workloads given with `--workload`. If not empty, every round is focused on exactly
    /// these.
    fixed_workloads: BTreeSet<Workload>,
}

impl RoundPlanner {
    pub(crate) fn new(seed: u64, fixed_workloads: &[Workload]) -> Self {
        Self {
            // Invert the seed, so that this random sequence is independent of the one used for all
            // other choices.
            random: SplitMix64::new(!seed),
            fixed_workloads: fixed_workloads.iter().copied().collect(),
        }
    }

    pub(crate) fn next_round(&mut self) -> RoundPlan {
        let random = &mut self.random;
        let mut workloads = self.fixed_workloads.clone();
        if workloads.is_empty() {
            if random.below(MIXED_ONE_IN) == 0 {
                return RoundPlan::Mixed;
            }
            workloads.insert(pick(random, Workload::value_variants()));
            if random.below(SECOND_WORKLOAD_ONE_IN) == 0 {
                workloads.insert(pick(random, Workload::value_variants()));
            }
        }
        let faults = faults::choose_focused_faults(random);
        RoundPlan::Focused { workloads, faults }
    }
}

pub(crate) fn pick<T: Copy>(random: &mut SplitMix64, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_mixed_rounds_and_every_workload() {
        let mut planner = RoundPlanner::new(1, &[]);
        let (mut mixed, mut seen) = (0, BTreeSet::new());
        for _ in 0..30 {
            match planner.next_round() {
                RoundPlan::Mixed => mixed += 1,
                RoundPlan::Focused { workloads, .. } => seen.extend(workloads),
            }
        }
        assert!(mixed > 0);
        assert_eq!(seen.len(), Workload::value_variants().len());
    }
}
