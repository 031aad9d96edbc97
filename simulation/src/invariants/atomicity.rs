//! Invariant: a server has either none of a request's rows, or all of them from one transaction.

use std::collections::BTreeMap;

use quorate_types::NodeId;

use crate::history::{History, Request};
use crate::invariants::Violation;
use crate::mysqld::{Change, Machine};

pub(super) fn check(
    history: &History,
    machines: &BTreeMap<NodeId, Machine>,
) -> Result<(), Violation> {
    for (node, machine) in machines {
        let Some(engine) = machine.engine() else {
            continue;
        };
        let mut writers = BTreeMap::new();
        for (gtid, changes) in &engine.history {
            writers.extend(changes.iter().filter_map(|change| match change {
                Change::Insert { key, .. } => Some((*key, *gtid)),
                Change::Set { .. } | Change::Alter { .. } => None,
            }));
        }
        for operation in &history.operations {
            if let Request::Load { key, rows } = operation.request
                && (key..key + rows).any(|row| writers.get(&row) != writers.get(&key))
            {
                return Err(Violation(format!(
                    "node {node} has committed a part of the transaction that begins with row {key}"
                )));
            }
        }
    }
    Ok(())
}
