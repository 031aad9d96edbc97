//! Invariant: every acknowledged insert is on every server, exactly once and with its original
//! value.

use std::collections::BTreeMap;

use quorate_types::NodeId;

use crate::history::History;
use crate::invariants::Violation;
use crate::mysqld::{Change, Machine};

pub(super) fn check(
    history: &History,
    machines: &BTreeMap<NodeId, Machine>,
) -> Result<(), Violation> {
    let acknowledged = history.acknowledged_rows();
    for (node, machine) in machines {
        let Some(engine) = machine.engine() else {
            return Err(Violation(format!("node {node} has no data directory")));
        };
        for (key, value) in &acknowledged {
            let found = engine.inserted.get(key);
            if found != Some(value) {
                return Err(Violation(format!(
                    "acknowledged row {key} should have value {value}, but node {node} has {found:?}"
                )));
            }
        }
        let mut insert_counts: BTreeMap<u64, u64> = BTreeMap::new();
        for (_, changes) in &engine.history {
            for change in changes {
                if let Change::Insert { key, .. } = change {
                    *insert_counts.entry(*key).or_default() += 1;
                }
            }
        }
        if let Some((key, insert_counts)) = insert_counts
            .iter()
            .find(|(_, insert_counts)| **insert_counts > 1)
        {
            return Err(Violation(format!(
                "row {key} was inserted {insert_counts} times on node {node}"
            )));
        }
    }
    Ok(())
}
