//! The results of the `quorate members` commands, as text and as JSON.

use std::collections::BTreeMap;

use quorate_client::output::table::format_table;
use quorate_types::{Incarnation, Member, NodeId};
use quorate_wire::status_json::StatusJson;
use serde::Serialize;

/// The result of a successful membership change.
#[derive(Serialize)]
pub(super) struct MembershipChangeReport {
    pub(super) action: MembershipChangeKind,
    pub(super) node: u64,
    /// The leader's description of the change.
    pub(super) message: String,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum MembershipChangeKind {
    Add,
    Promote,
    Remove,
    Set,
    Drain,
    Undrain,
}

/// The result of `quorate members list`, ordered by node ID.
#[derive(Serialize)]
pub(super) struct MemberList {
    members: Vec<MemberEntry>,
}

/// A member's record in the Raft log, and its current roles if the cluster status lists it.
#[derive(Serialize)]
struct MemberEntry {
    id: u64,
    membership: String,
    witness: bool,
    priority: u32,
    drained: bool,
    reporting: bool,
    joined: bool,
    raft_role: Option<String>,
    role: Option<String>,
    grpc_address: String,
    gate_address: String,
    mysql_version: Option<String>,
    server_uuid: Option<String>,
}

impl MemberList {
    pub(super) fn new(members: BTreeMap<NodeId, Member>, status: &StatusJson) -> Self {
        let entries = members.into_iter().map(|(id, member)| {
            let node = status.nodes.iter().find(|node| node.id == id.0);
            MemberEntry {
                id: id.0,
                membership: member.standing.to_string(),
                witness: member.witness,
                priority: member.placement.priority.into(),
                drained: member.placement.is_drained,
                reporting: member.placement.is_reporting,
                joined: member.incarnation != Incarnation::default(),
                raft_role: node.map(|node| node.raft.to_string()),
                role: node.map(|node| node.role.clone()),
                grpc_address: member.address,
                gate_address: member.gate_address,
                mysql_version: Some(member.server_version).filter(|version| !version.is_empty()),
                server_uuid: member.server_uuid.map(|uuid| uuid.to_string()),
            }
        });
        Self {
            members: entries.collect(),
        }
    }

    pub(super) fn format(&self) -> String {
        let header = [
            "NODE",
            "MEMBERSHIP",
            "RAFT",
            "ROLE",
            "GRPC",
            "GATE",
            "MYSQL",
            "SERVER UUID",
            "PRIORITY",
        ];
        format_table(header, self.members.iter().map(MemberEntry::row))
    }
}

impl MemberEntry {
    fn row(&self) -> [String; 9] {
        let or_dash = |cell: &Option<String>| cell.as_deref().unwrap_or("-").to_owned();
        let detail = match (self.joined, self.witness) {
            (false, _) => ", not joined yet",
            (true, true) => " (witness)",
            (true, false) if self.reporting => " (reporting)",
            (true, false) => "",
        };
        [
            self.id.to_string(),
            format!("{}{detail}", self.membership),
            or_dash(&self.raft_role),
            or_dash(&self.role),
            self.grpc_address.clone(),
            self.gate_address.clone(),
            self.mysql_version.clone().unwrap_or_default(),
            or_dash(&self.server_uuid),
            match (self.witness, self.drained) {
                (true, _) => "-".to_owned(),
                (false, true) => format!("{} (drained)", self.priority),
                (false, false) => self.priority.to_string(),
            },
        ]
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Standing;
    use quorate_wire::status_json::NodeJson;
    use serde_json::json;

    use super::*;

    #[test]
    fn list_as_text_and_json() {
        let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
        let at = |host: &str| Member {
            address: format!("{host}:7013"),
            gate_address: format!("{host}:7016"),
            ..Member::default()
        };
        let voter = Member {
            incarnation: Incarnation(7),
            server_version: "8.4.6".to_owned(),
            server_uuid: Some(uuid.parse().unwrap()),
            ..at("db1")
        };
        let added = Member {
            standing: Standing::Learner,
            ..at("db2")
        };
        let status = StatusJson {
            nodes: vec![NodeJson {
                id: 1,
                role: "replica".to_owned(),
                ..NodeJson::default()
            }],
            ..StatusJson::default()
        };
        let list = MemberList::new([(NodeId(1), voter), (NodeId(2), added)].into(), &status);
        let expected = json!({"members": [
            {
                "id": 1, "membership": "voter", "witness": false, "joined": true,
                "priority": 50, "drained": false, "reporting": false,
                "raft_role": "follower", "role": "replica",
                "grpc_address": "db1:7013", "gate_address": "db1:7016",
                "mysql_version": "8.4.6", "server_uuid": uuid,
            },
            {
                "id": 2, "membership": "learner", "witness": false, "joined": false,
                "priority": 50, "drained": false, "reporting": false,
                "raft_role": null, "role": null,
                "grpc_address": "db2:7013", "gate_address": "db2:7016",
                "mysql_version": null, "server_uuid": null,
            },
        ]});
        assert_eq!(json!(list), expected);
        assert_eq!(
            list.members[1].row().join("|"),
            "2|learner, not joined yet|-|-|db2:7013|db2:7016||-|50"
        );
    }

    #[test]
    fn change_as_json() {
        let report = MembershipChangeReport {
            action: MembershipChangeKind::Promote,
            node: 4,
            message: "done".to_owned(),
        };
        let expected = json!({"action": "promote", "node": 4, "message": "done"});
        assert_eq!(json!(report), expected);
    }
}
