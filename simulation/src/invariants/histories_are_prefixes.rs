//! Invariant: all servers commit the same transactions in the same order, so that of any two commit
//! histories, one is a prefix of the other.

use std::collections::BTreeMap;

use quorate_types::{Gtid, NodeId};

use crate::invariants::Violation;
use crate::mysqld::{Change, Machine};

#[derive(Default)]
pub(super) struct Watch {
    /// The longest commit history seen on any server so far.
    longest: Vec<(Gtid, Vec<Change>)>,
    /// Number of transactions already compared for each server. It is reset when a history shrinks,
    /// for example after a clone.
    compared: BTreeMap<NodeId, usize>,
}

impl Watch {
    pub(super) fn look(&mut self, machines: &BTreeMap<NodeId, Machine>) -> Result<(), Violation> {
        for (node, machine) in machines {
            let compared = self.compared.entry(*node).or_default();
            let longest = &mut self.longest;
            let folder = machine.data_folder();
            let result = machine.with(|state| {
                let Some(folder) = state.folders.get(&folder) else {
                    *compared = 0;
                    return Ok(());
                };
                let history = &folder.engine.history;
                if history.len() < *compared {
                    *compared = 0;
                }
                for (at, next) in history.iter().enumerate().skip(*compared) {
                    match longest.get(at) {
                        None => longest.push(next.clone()),
                        Some(known) if known == next => {}
                        Some(known) => {
                            return Err(Violation(format!(
                                "commit histories diverge at position {at}: node {node} has \
                                 {next:?}, but another server had {known:?}"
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
