//! The results of `quorate recover` and of its dry runs, as text and as JSON.

use anyhow::Context;
use quorate_node::ForcedRecoverySummary;
use quorate_types::{GtidSet, LogId, NodeId};
use quorate_wire::v1::{AcceptErrantReply, ReplacedServer};
use serde::Serialize;

/// The result of one of the recovery procedures. Each has the fields `applied` and `node`.
#[derive(Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub(super) enum DisasterRecoveryReport {
    ForceNewCluster(ForceNewClusterReport),
    AcceptErrant(ErrantGtidRecoveryReport),
    ForceServer(ErrantGtidRecoveryReport),
    KeepData(KeepDataReport),
    /// The transactions to accept are unknown until the server has been forced.
    #[serde(rename = "force_server")]
    ForceServerDryRun(ForceServerDryRunReport),
}

impl DisasterRecoveryReport {
    pub(super) fn format(&self) -> String {
        match self {
            Self::ForceNewCluster(report) => report.format(),
            Self::AcceptErrant(report) | Self::ForceServer(report) => match &report.message {
                // The plan was printed before it was applied.
                Some(message) => format!("{message}\n"),
                None => report.format_plan(),
            },
            Self::ForceServerDryRun(states) => states.format(),
            Self::KeepData(report) => report.format(),
        }
    }
}

/// The differences between the servers before an operator chose one of them.
#[derive(Serialize)]
pub(super) struct KeepDataReport {
    pub(super) applied: bool,
    pub(super) node: u64,
    pub(super) marked: Vec<DifferingServer>,
    pub(super) unreachable: Vec<u64>,
}

#[derive(Serialize)]
pub(super) struct DifferingServer {
    pub(super) node: u64,
    pub(super) differs: Vec<String>,
}

impl KeepDataReport {
    fn format(&self) -> String {
        let mut text = String::new();
        for DifferingServer { node, differs } in &self.marked {
            text += &format!(
                "node {node} differs from the last primary in {}\n",
                differs.join(", ")
            );
        }
        let (is, are) = match self.applied {
            true => ("is", "will be"),
            false => ("would be", "would be"),
        };
        text += &format!(
            "Node {} {is} the primary. Servers that differ from it {are} cloned, and keep their previous data as \
             mysql.diverged.\n",
            self.node
        );
        for node in &self.unreachable {
            text += &format!(
                "Node {node} was not reached. Repeat the command if it differs when it is back.\n"
            );
        }
        text
    }
}

/// The state of a node's Raft log, by which the operator chooses the best survivor.
#[derive(Serialize)]
pub(super) struct ForceNewClusterReport {
    applied: bool,
    node: u64,
    old_cluster: String,
    /// `None` in a dry run.
    new_cluster: Option<String>,
    accepted_transactions: u64,
    committed_entry: Option<LogPosition>,
    last_entry: LogPosition,
    missing_commits: bool,
}

#[derive(Clone, Copy, Serialize)]
struct LogPosition {
    term: u64,
    index: u64,
}

impl LogPosition {
    fn new(id: LogId) -> Self {
        Self {
            term: id.leader.term.0,
            index: id.index.0,
        }
    }

    fn format(self) -> String {
        format!("{}-{}", self.term, self.index)
    }
}

impl ForceNewClusterReport {
    pub(super) fn new(node: NodeId, forced: &ForcedRecoverySummary, applied: bool) -> Self {
        Self {
            applied,
            node: node.0,
            old_cluster: forced.old_cluster.to_string(),
            new_cluster: applied.then(|| forced.new_cluster.to_string()),
            accepted_transactions: forced.accepted,
            committed_entry: forced.committed.map(LogPosition::new),
            last_entry: LogPosition::new(forced.last),
            missing_commits: forced.is_missing_commits(),
        }
    }

    fn format(&self) -> String {
        let committed = self
            .committed_entry
            .map_or("nothing".to_owned(), LogPosition::format);
        let mut text = format!(
            "node {} of cluster {}: its log has {} accepted transactions, is known to be committed \
             up to {committed}, and ends at {}\n",
            self.node,
            self.old_cluster,
            self.accepted_transactions,
            self.last_entry.format(),
        );
        if self.missing_commits {
            text += "This node is MISSING committed entries; choose a node whose log extends at \
                 least to the committed position\n";
        }
        if let Some(cluster) = &self.new_cluster {
            text += &format!(
                "This node is now the only member of the new cluster {cluster}. Start it as usual. \
                 Other nodes must join with new, empty directories.\n"
            );
        }
        text
    }
}

/// The transactions that become accepted, and those that are discarded on each other server.
#[derive(Serialize)]
pub(super) struct ErrantGtidRecoveryReport {
    applied: bool,
    node: u64,
    errant_gtid_set: String,
    errant_transactions: u64,
    replaced_servers: Vec<ServerToReclone>,
    /// The leader's description of the change. `None` until it has been applied.
    message: Option<String>,
}

/// A server that is replaced by a clone.
#[derive(Serialize)]
struct ServerToReclone {
    node: u64,
    state: String,
    /// `None` if the server is unreachable, so that its transactions are unknown.
    lost_gtid_set: Option<String>,
}

impl ErrantGtidRecoveryReport {
    pub(super) fn from_plan(node: u64, plan: &AcceptErrantReply) -> anyhow::Result<Self> {
        let parse_gtids =
            |bytes: &[u8]| GtidSet::try_from_wire(bytes).context("failed to parse the response");
        let errant = parse_gtids(&plan.errant_gtid_set)?;
        let mut replaced_servers = Vec::new();
        for server in &plan.replaced {
            let lost = server.lost_gtid_set.as_deref().map(parse_gtids);
            replaced_servers.push(ServerToReclone {
                node: server.node,
                state: server.what.clone(),
                lost_gtid_set: lost.transpose()?.map(|lost| lost.to_string()),
            });
        }
        Ok(Self {
            applied: false,
            node,
            errant_gtid_set: errant.to_string(),
            errant_transactions: errant.count(),
            replaced_servers,
            message: None,
        })
    }

    pub(super) fn set_applied(&mut self, message: String) {
        self.applied = true;
        self.message = Some(message);
    }

    pub(super) fn format_plan(&self) -> String {
        let mut text = format!(
            "These {} transactions on node {}'s server will be accepted:\n  {}\n\
             The data of all other servers will be replaced by a clone of it:\n",
            self.errant_transactions, self.node, self.errant_gtid_set
        );
        for server in &self.replaced_servers {
            let lost = match server.lost_gtid_set.as_deref() {
                None => "any unaccepted transactions are LOST; which ones is unknown".to_owned(),
                Some("") => "no transactions are lost".to_owned(),
                Some(lost) => format!("LOST: {lost}"),
            };
            text += &format!("  node {}: {lost} ({})\n", server.node, server.state);
        }
        text
    }
}

/// The state of every server before one of them is forced.
#[derive(Serialize)]
pub(super) struct ForceServerDryRunReport {
    /// Always false. Scripts can test this field in every report.
    applied: bool,
    node: u64,
    servers: Vec<ServerState>,
}

#[derive(Serialize)]
struct ServerState {
    node: u64,
    state: String,
}

impl ForceServerDryRunReport {
    pub(super) fn new(node: u64, servers: Vec<ReplacedServer>) -> Self {
        let servers = servers.into_iter().map(|server| ServerState {
            node: server.node,
            state: server.what,
        });
        Self {
            applied: false,
            node,
            servers: servers.collect(),
        }
    }

    pub(super) fn format(&self) -> String {
        let line = |server: &ServerState| format!("node {}: {}\n", server.node, server.state);
        self.servers.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{ClusterId, LeaderId, LogId, LogIndex, Term};
    use serde_json::json;

    use super::*;

    #[test]
    fn log_summary_reports_missing_commits() {
        let id = |term, index| LogId {
            leader: LeaderId {
                term: Term(term),
                node: NodeId(1),
            },
            index: LogIndex(index),
        };
        let complete = ForcedRecoverySummary {
            old_cluster: ClusterId(1),
            new_cluster: ClusterId(2),
            last: id(1, 5214),
            committed: Some(id(1, 5200)),
            accepted: 5190,
        };
        let text = ForceNewClusterReport::new(NodeId(2), &complete, false).format();
        let expected = "5190 accepted transactions, is known to be committed up to 1-5200, and ends at \
             1-5214\n";
        assert!(text.ends_with(expected), "{text}");
        let applied = ForceNewClusterReport::new(NodeId(2), &complete, true);
        assert!(applied.format().contains("is now the only member"));
        let expected = json!({
            "action": "force_new_cluster", "applied": true, "node": 2,
            "old_cluster": ClusterId(1).to_string(), "new_cluster": ClusterId(2).to_string(),
            "accepted_transactions": 5190, "missing_commits": false,
            "committed_entry": {"term": 1, "index": 5200}, "last_entry": {"term": 1, "index": 5214},
        });
        assert_eq!(
            json!(DisasterRecoveryReport::ForceNewCluster(applied)),
            expected
        );
        let truncated = ForcedRecoverySummary {
            last: id(2, 12),
            accepted: 4,
            ..complete
        };
        let text = ForceNewClusterReport::new(NodeId(2), &truncated, false).format();
        assert!(text.contains("MISSING"), "{text}");
    }

    #[test]
    fn plan_lists_accepted_and_lost_transactions() {
        let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
        let wire = |text: &str| {
            let set: GtidSet = format!("{uuid}:{text}").parse().unwrap();
            set.to_wire().into()
        };
        let replaced = |node, lost_gtid_set| ReplacedServer {
            node,
            what: "why".to_owned(),
            lost_gtid_set,
        };
        let plan = AcceptErrantReply {
            errant_gtid_set: wire("7-8"),
            replaced: vec![
                replaced(1, Some(wire("9"))),
                replaced(3, Some(GtidSet::new().to_wire().into())),
                replaced(4, None),
            ],
            ..AcceptErrantReply::default()
        };
        let mut report = ErrantGtidRecoveryReport::from_plan(2, &plan).unwrap();
        let text = report.format_plan();
        for line in [
            "These 2 transactions on node 2's server will be accepted:",
            &format!("  {uuid}:7-8"),
            &format!("  node 1: LOST: {uuid}:9 (why)"),
            "  node 3: no transactions are lost (why)",
            "  node 4: any unaccepted transactions are LOST; which ones is unknown (why)",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
        report.set_applied("done".to_owned());
        let report = DisasterRecoveryReport::AcceptErrant(report);
        assert_eq!(report.format(), "done\n");
        let expected = json!({
            "action": "accept_errant", "applied": true, "node": 2, "message": "done",
            "errant_gtid_set": format!("{uuid}:7-8"), "errant_transactions": 2,
            "replaced_servers": [
                {"node": 1, "state": "why", "lost_gtid_set": format!("{uuid}:9")},
                {"node": 3, "state": "why", "lost_gtid_set": ""},
                {"node": 4, "state": "why", "lost_gtid_set": null},
            ],
        });
        assert_eq!(json!(report), expected);
    }

    #[test]
    fn force_server_dry_run_lists_server_states() {
        let server = ReplacedServer {
            node: 1,
            what: "stuck".to_owned(),
            lost_gtid_set: None,
        };
        let report = DisasterRecoveryReport::ForceServerDryRun(ForceServerDryRunReport::new(
            2,
            vec![server],
        ));
        assert_eq!(report.format(), "node 1: stuck\n");
        let expected = json!({
            "action": "force_server", "applied": false, "node": 2,
            "servers": [{"node": 1, "state": "stuck"}],
        });
        assert_eq!(json!(report), expected);
    }
}
