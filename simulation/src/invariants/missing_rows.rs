//! Invariant: if an insert was interrupted by the loss of the primary's epoch or lease, and its
//! client then did not find the row, the row never appears later.

use std::collections::BTreeMap;

use quorate_types::NodeId;

use crate::history::History;
use crate::invariants::Violation;
use crate::mysqld::Machine;

pub(super) fn check(
    history: &History,
    machines: &BTreeMap<NodeId, Machine>,
) -> Result<(), Violation> {
    for (node, machine) in machines {
        let Some(engine) = machine.engine() else {
            continue;
        };
        let appeared =
            |missing: &&crate::history::MissingRow| engine.inserted.contains_key(&missing.key);
        if let Some(missing) = history.missing.iter().find(appeared) {
            return Err(Violation(format!(
                "row {} was missing when its client queried it at {:?}, but now exists on node {node}",
                missing.key, missing.at
            )));
        }
    }
    Ok(())
}
