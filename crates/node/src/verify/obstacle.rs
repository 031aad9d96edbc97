//! Decides whether a marked replica may be cloned. The primary and the replica both apply these rules.

use std::collections::BTreeMap;

use quorate_types::{NodeId, Role};
use quorate_wire::v1::{DataMark, DataMarks};

use crate::core::context::NodeContext;
use crate::feature_state::FeatureState;

pub(super) type MarksByNode = BTreeMap<NodeId, DataMarks>;

/// The reason why a marked replica keeps its data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RepairObstacle {
    #[error(
        "node {node} has been the primary, and may have the data of {name} that clients saw. Choose between it and \
         the current primary with `quorate recover --keep-data ID`"
    )]
    Contested { node: NodeId, name: String },
    #[error(
        "{name} differs again after a clone. Remove the cause, and then pass the primary to \
         `quorate recover --keep-data ID`"
    )]
    ClonedBefore { name: String },
    #[error("{setting}. To clone it anyway, pass the primary to `quorate recover --keep-data ID`")]
    Disabled { setting: &'static str },
    #[error(
        "writes would have stopped during its clone, because no other replica lets the Raft log be purged. Raise \
         retention.budget_bytes"
    )]
    CloneFillsLog,
    #[error("{0}")]
    NoRoom(String),
    #[error("its marks cannot be checked against this primary: {0}")]
    NotCompared(String),
}

/// Returns the marks of all reachable servers.
pub(super) fn reported_marks(context: &NodeContext) -> MarksByNode {
    let view = context.cluster_view();
    let nodes = view.nodes.iter();
    let servers = nodes.filter(|(_, node)| !matches!(node.role, Role::Down | Role::Witness));
    let marks = servers.map(|(id, node)| {
        let reported = match *id == context.node() {
            true => Some(context.reported_marks()),
            false => FeatureState::of(context)
                .peer_state(*id)
                .and_then(|peer| peer.marks.clone()),
        };
        // Without a report, the server may have been the primary at any time.
        let contested = |name: &String| DataMark {
            name: name.clone(),
            is_contested: true,
            ..DataMark::default()
        };
        let assumed = || DataMarks {
            marks: node.differs.iter().map(contested).collect(),
            ..DataMarks::default()
        };
        (*id, reported.unwrap_or_else(assumed))
    });
    marks.collect()
}

/// Returns the marks of `node` that justify a clone, or the reason why it must keep its data. `disabled_by` describes
/// a setting that forbids automatic clones.
pub(super) fn marks_to_repair<'m>(
    all: &'m MarksByNode,
    node: NodeId,
    disabled_by: Option<&'static str>,
) -> Result<Vec<&'m DataMark>, RepairObstacle> {
    let Some(own) = all.get(&node).filter(|own| !own.marks.is_empty()) else {
        return Ok(Vec::new());
    };
    for (other, reported) in all {
        let is_shared = |mark: &DataMark| own.marks.iter().any(|own| own.name == mark.name);
        let mut marks = reported.marks.iter();
        if let Some(mark) = marks.find(|mark| mark.is_contested && is_shared(mark)) {
            let (node, name) = (*other, mark.name.clone());
            return Err(RepairObstacle::Contested { node, name });
        }
    }
    let new: Vec<_> = own.marks.iter().filter(|mark| !mark.was_cloned).collect();
    match disabled_by.filter(|_| !own.is_given_up) {
        _ if new.is_empty() => Err(RepairObstacle::ClonedBefore {
            name: own.marks[0].name.clone(),
        }),
        Some(setting) => Err(RepairObstacle::Disabled { setting }),
        None => Ok(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds each node's marks from words: a table's letter, with `!` if it is contested and `+` after a clone.
    fn marks(nodes: [&str; 2]) -> MarksByNode {
        let mark = |word: &str| DataMark {
            name: word[..1].to_owned(),
            is_definition: false,
            is_contested: word.contains('!'),
            was_cloned: word.contains('+'),
        };
        let marks = nodes.map(|words| DataMarks {
            marks: words.split_whitespace().map(mark).collect(),
            ..DataMarks::default()
        });
        (1..).map(NodeId).zip(marks).collect()
    }

    #[test]
    fn clone_needs_a_new_mark_that_no_former_primary_contests() {
        let contested = |node| {
            let (node, name) = (NodeId(node), "t".to_owned());
            Err(RepairObstacle::Contested { node, name })
        };
        let name = "t".to_owned();
        for (nodes, expected) in [
            (["", "t!"], Ok(0)),
            (["t", "t"], Ok(1)),
            (["u", "t!"], Ok(1)),
            (["t+ u", ""], Ok(1)),
            (["t+", ""], Err(RepairObstacle::ClonedBefore { name })),
            (["t! u", ""], contested(1)),
            (["t u", "t!"], contested(2)),
        ] {
            let all = marks(nodes);
            let found = marks_to_repair(&all, NodeId(1), None);
            assert_eq!(found.map(|marks| marks.len()), expected, "{nodes:?}");
        }
    }

    #[test]
    fn operator_overrides_a_setting_that_disables_clones() {
        let mut all = marks(["t", ""]);
        assert!(marks_to_repair(&all, NodeId(1), Some("off")).is_err());
        all.get_mut(&NodeId(1)).unwrap().is_given_up = true;
        assert!(marks_to_repair(&all, NodeId(1), Some("off")).is_ok());
    }
}
