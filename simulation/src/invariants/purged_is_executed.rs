//! Invariant: a transaction is purged from the Raft log only after f + 1 servers have executed it
//! durably, where f is the number of voters that may fail.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_consensus::AppliedState;
use quorate_types::{GtidSet, LogIndex, NodeId};

use crate::invariants::Violation;
use crate::world::State;

/// Number of recent accepted sets to keep.
const REMEMBERED: usize = 50_000;

#[derive(Default)]
pub(super) struct Watch {
    /// The accepted set at each observed log index, oldest first. Not every index is observed.
    accepted: VecDeque<(LogIndex, Arc<GtidSet>)>,
    purged: LogIndex,
    purges: u64,
}

impl Watch {
    pub(super) fn look(
        &mut self,
        world: &State,
        states: &[(NodeId, Arc<AppliedState>)],
    ) -> Result<(), Violation> {
        for (node, state) in states {
            let newest = self.accepted.back().map(|(index, _)| *index);
            if newest.is_none_or(|newest| newest < state.index()) {
                let next = (state.index(), state.accepted.clone());
                self.accepted.push_back(next);
            }
            if state.purged > self.purged {
                self.purged = state.purged;
                self.purges += 1;
                self.judge(world, *node)?;
            }
        }
        while self.accepted.len() > REMEMBERED {
            self.accepted.pop_front();
        }
        Ok(())
    }

    /// Checks that enough servers have the purged transactions. `node` is the first node that
    /// applied the `Purge` entry.
    fn judge(&self, world: &State, node: NodeId) -> Result<(), Violation> {
        let before = self.accepted.iter().rev();
        let Some((_, needed)) = before.clone().find(|(index, _)| *index <= self.purged) else {
            return Ok(());
        };
        let raft = world.probes[&node].raft();
        let has_it = |node: &&NodeId| world.machines[node].ever_had(needed);
        let copies = raft.voters.iter().filter(has_it).count();
        let enough = raft.voters.len().saturating_sub(1) / 2 + 1;
        match copies < enough {
            true => Err(Violation(format!(
                "the log was purged up to index {}, but only {copies} of {} voters had durably \
                 executed the purged transactions",
                self.purged,
                raft.voters.len()
            ))),
            false => Ok(()),
        }
    }

    pub(super) fn purges(&self) -> u64 {
        self.purges
    }
}
