//! Invariant: an insert that was reported to its client as refused or rolled back never appears on
//! any server.

use std::collections::BTreeMap;

use quorate_types::NodeId;

use crate::history::{History, Reply, Request};
use crate::invariants::Violation;
use crate::mysqld::{Change, Machine};

pub(super) fn check(
    history: &History,
    machines: &BTreeMap<NodeId, Machine>,
) -> Result<(), Violation> {
    let refused = history.operations.iter().filter_map(|operation| {
        let is_refused = matches!(operation.ended, Some((_, Reply::Refused)));
        match operation.request {
            Request::Write(Change::Insert { key, .. }) | Request::Load { key, .. }
                if is_refused =>
            {
                Some(key)
            }
            _ => None,
        }
    });
    let refused: Vec<u64> = refused.collect();
    for (node, machine) in machines {
        let Some(engine) = machine.engine() else {
            continue;
        };
        if let Some(key) = refused.iter().find(|key| engine.inserted.contains_key(key)) {
            return Err(Violation(format!(
                "row {key} exists on node {node}, although its insert was reported as refused or \
                 rolled back"
            )));
        }
    }
    Ok(())
}
