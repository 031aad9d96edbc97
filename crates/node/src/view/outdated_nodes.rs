//! Finds the nodes that a rolling upgrade has not reached yet.

use std::collections::BTreeMap;

use quorate_types::release::{VERSION, is_older, is_supported_peer, unsupported_peer_reason};
use quorate_types::{NodeId, NodeView, OutdatedNode, Role};

/// Returns the nodes that last reported an older version than this node's.
pub(crate) fn find_outdated_nodes(
    nodes: &BTreeMap<NodeId, NodeView>,
) -> BTreeMap<NodeId, OutdatedNode> {
    let describe = |(id, node): (&NodeId, &NodeView)| {
        let version = &node.program_version;
        if version.is_empty() || !is_older(version, VERSION) {
            return None;
        }
        let why = match node.role {
            _ if !is_supported_peer(version) => format!("node {id} {}", unsupported_peer_reason()),
            Role::Down => format!(
                "node {id} is unreachable, and last ran the older version {version}. Restart it with version {VERSION}, \
                 or remove it: `quorate members remove --id {id}`"
            ),
            _ => format!("node {id} runs the older version {version}. Upgrade it to {VERSION}"),
        };
        let features = vec![format!("those of version {VERSION}")];
        Some((*id, OutdatedNode { features, why }))
    };
    nodes.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_nodes_that_are_known_to_be_older() {
        let node = |version: &str| NodeView {
            program_version: version.to_owned(),
            ..NodeView::default()
        };
        let nodes = (1..)
            .map(NodeId)
            .zip([VERSION, "", "0.4.0", "99.0.0"].map(node));
        let outdated = find_outdated_nodes(&nodes.collect());
        assert!(outdated.keys().eq([&NodeId(3)]));
    }
}
