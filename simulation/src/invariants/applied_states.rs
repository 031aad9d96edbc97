//! Invariant: nodes that have applied the log up to the same index have identical states, even if
//! they reached that index at different times.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use quorate_consensus::AppliedState;
use quorate_types::NodeId;

use crate::invariants::Violation;

/// Number of log indexes whose state hash is kept. Old hashes are needed because a restarted node
/// applies old entries again.
const TRACKED_INDEXES_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct AppliedStateChecker {
    /// For each log index, the first node seen at that index and the hash of its state.
    hashes: BTreeMap<u64, (NodeId, u64)>,
    last_index: BTreeMap<NodeId, u64>,
}

impl AppliedStateChecker {
    pub(super) fn check(
        &mut self,
        states: &[(NodeId, Arc<AppliedState>)],
    ) -> Result<(), Violation> {
        for (node, state) in states {
            let index = state.index().0;
            if self.last_index.insert(*node, index) == Some(index) {
                continue;
            }
            let hash = fingerprint(state);
            let (first, expected) = *self.hashes.entry(index).or_insert((*node, hash));
            if expected != hash {
                return Err(Violation(format!(
                    "nodes {first} and {node} have different states after applying entry {index}: \
                     {state:?}"
                )));
            }
            if self.hashes.len() > TRACKED_INDEXES_MAX {
                self.hashes.pop_first();
            }
        }
        Ok(())
    }
}

fn fingerprint(state: &AppliedState) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{state:?}").hash(&mut hasher);
    hasher.finish()
}
