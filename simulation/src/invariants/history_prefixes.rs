//! Invariant: all servers commit the same transactions in the same order, so that of any two commit
//! histories, one is a prefix of the other.

use std::collections::BTreeMap;

use quorate_types::{Gtid, NodeId};

use crate::invariants::Violation;
use crate::mysqld::{Change, Machine};

#[derive(Default)]
pub(super) struct HistoryPrefixChecker {
    /// The longest commit history seen on any server so far.
    longest: Vec<(Gtid, Vec<Change>)>,
    /// Number of transactions already compared for each server. It is reset when a history shrinks,
    /// for example after a clone.
    compared: BTreeMap<NodeId, usize>,
}

impl HistoryPrefixChecker {
    pub(super) fn check(&mut self, machines: &BTreeMap<NodeId, Machine>) -> Result<(), Violation> {
        for (node, machine) in machines {
            let compared = self.compared.entry(*node).or_default();
            let longest = &mut self.longest;
            let dir = machine.datadir();
            let result = machine.with(|state| {
                let Some(dir) = state.datadirs.get(&dir) else {
                    *compared = 0;
                    return Ok(());
                };
                let history = &dir.engine.history;
                if history.len() < *compared {
                    *compared = 0;
                }
                for (position, transaction) in history.iter().enumerate().skip(*compared) {
                    match longest.get(position) {
                        None => longest.push(transaction.clone()),
                        Some(expected) if expected == transaction => {}
                        Some(expected) => {
                            return Err(Violation(format!(
                                "commit histories diverge at position {position}: node {node} has \
                                 {transaction:?}, but another server had {expected:?}"
                            )));
                        }
                    }
                }
                *compared = history.len();
                Ok(())
            });
            result?;
        }
        Ok(())
    }
}
