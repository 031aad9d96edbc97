//! Finds the nodes whose older Quorate version blocks new features during a rolling upgrade.

use std::collections::BTreeMap;

use quorate_consensus::apply::{ACCEPT_ERRANT_LEVEL, FOLLOW_LEVEL};
use quorate_types::{HeldUp, Incarnation, Member, Members, NodeId, NodeView, Role, Standing};

/// The version of this Quorate binary.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A feature that the cluster can use only when all of its nodes support it.
struct Feature {
    name: &'static str,
    needs: Needs,
}

enum Needs {
    /// Every member, including witnesses, must support this apply level of the Raft log.
    ApplyLevel(u32),
    /// Every member with a server must run at least this Quorate version.
    Version(Numbers),
}

type Numbers = [u32; 3];

/// The features that depend on the nodes' versions. Add each new one here. The names appear as
/// values in the JSON status.
const FEATURES: &[Feature] = &[
    Feature {
        name: "`quorate recover --accept-errant`",
        needs: Needs::ApplyLevel(ACCEPT_ERRANT_LEVEL),
    },
    Feature {
        name: "backups and the archive",
        needs: Needs::Version([0, 2, 0]),
    },
    Feature {
        name: "settings that hold for every server",
        needs: Needs::Version([0, 2, 0]),
    },
    Feature {
        name: "`quorate follow`",
        needs: Needs::ApplyLevel(FOLLOW_LEVEL),
    },
];

impl Feature {
    fn is_known_to(&self, member: &Member, node: &NodeView) -> bool {
        match self.needs {
            Needs::ApplyLevel(level) => member.apply_level >= level,
            Needs::Version(version) => {
                member.witness || numbers(&node.program_version) >= Some(version)
            }
        }
    }
}

/// Parses the major, minor and patch numbers of a version such as `0.2.0` or `0.2.0-rc.1`.
fn numbers(version: &str) -> Option<Numbers> {
    let release = version.split(['-', '+']).next()?;
    let numbers: Result<Vec<u32>, _> = release.split('.').map(str::parse).collect();
    numbers.ok()?.try_into().ok()
}

/// Returns the members that block at least one feature, according to the versions that they last
/// reported.
pub(crate) fn held_up(
    nodes: &BTreeMap<NodeId, NodeView>,
    members: &Members,
) -> BTreeMap<NodeId, HeldUp> {
    // A node that was added but has not joined yet may run any version.
    let is_here = |member: &&Member| {
        member.standing != Standing::Removed && member.incarnation != Incarnation::default()
    };
    let here = nodes
        .iter()
        .filter_map(|(id, node)| Some((*id, node, members.get(id).filter(is_here)?)));
    here.filter_map(|(id, node, member)| {
        let lacks = FEATURES.iter().filter(|one| !one.is_known_to(member, node));
        let features: Vec<String> = lacks.map(|feature| feature.name.to_owned()).collect();
        let why = (!features.is_empty()).then(|| why(id, node, &features.join(", ")))?;
        Some((id, HeldUp { features, why }))
    })
    .collect()
}

fn why(id: NodeId, node: &NodeView, features: &str) -> String {
    let version = &node.program_version;
    let way_out = format!(
        "restart it with the new version, or remove it: `quorate members remove --id {id}`"
    );
    match (node.role, version.as_str()) {
        (Role::Down, "") => format!(
            "node {id} is unreachable and may run an older version that blocks these features: \
             {features}. If so, {way_out}"
        ),
        (Role::Down, _) => {
            format!(
                "node {id} is unreachable and last ran version {version}, which blocks these \
                 features: {features}. To enable them, {way_out}"
            )
        }
        _ => format!("node {id} runs version {version}, which blocks these features: {features}. \
             To enable them, upgrade the node"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_consensus::apply::APPLY_LEVEL;

    use super::*;

    fn node(role: Role, version: &str) -> NodeView {
        NodeView {
            role,
            program_version: version.to_owned(),
            ..NodeView::default()
        }
    }

    fn member(apply_level: u32) -> Member {
        Member {
            incarnation: Incarnation(1),
            apply_level,
            ..Member::default()
        }
    }

    fn judged(node: NodeView, member: Member) -> Option<HeldUp> {
        let id = NodeId(3);
        held_up(&[(id, node)].into(), &[(id, member)].into()).remove(&id)
    }

    #[test]
    fn an_older_program_holds_up_what_it_does_not_know() {
        let old = NodeView::OLDEST_PROGRAM;
        let news = "backups and the archive, settings that hold for every server, `quorate follow`";
        let way_out =
            "restart it with the new version, or remove it: `quorate members remove --id 3`";
        for (role, version, wanted) in [
            (
                Role::Replica,
                old,
                format!("node 3 runs version 0.1.0 or older, which blocks these features: {news}. \
                     To enable them, upgrade the node"),
            ),
            (
                Role::Down,
                old,
                format!(
                    "node 3 is unreachable and last ran version 0.1.0 or older, which blocks these \
                     features: {news}. To enable them, {way_out}"
                ),
            ),
            (
                Role::Down,
                "",
                format!(
                    "node 3 is unreachable and may run an older version that blocks these \
                     features: {news}. If so, {way_out}"
                ),
            ),
        ] {
            let judged = judged(node(role, version), member(2)).unwrap();
            assert_eq!(judged.why, wanted);
            assert_eq!(judged.features.join(", "), news);
        }
        let older_log = judged(node(Role::Replica, VERSION), member(1)).unwrap();
        assert_eq!(
            older_log.features,
            ["`quorate recover --accept-errant`", "`quorate follow`"]
        );
    }

    #[test]
    fn nobody_else_holds_anything_up() {
        for version in [VERSION, "0.2.0-rc.1", "0.10.0", "1.0.0"] {
            let own = node(Role::Replica, version);
            assert_eq!(judged(own, member(APPLY_LEVEL)), None, "{version}");
        }
        let old = || node(Role::Replica, "0.1.9");
        assert!(judged(old(), member(2)).is_some());
        let witness = Member {
            witness: true,
            ..member(APPLY_LEVEL)
        };
        let removed = Member {
            standing: Standing::Removed,
            ..member(2)
        };
        // This node was added but has not joined yet.
        let to_come = Member::default();
        for other in [witness, removed, to_come] {
            assert_eq!(judged(old(), other.clone()), None, "{other:?}");
        }
    }

    #[test]
    fn each_apply_level_is_there_for_a_feature() {
        for level in 2..=APPLY_LEVEL {
            let is_for = |one: &Feature| matches!(one.needs, Needs::ApplyLevel(of) if of == level);
            assert!(FEATURES.iter().any(is_for), "{level}");
        }
    }
}
