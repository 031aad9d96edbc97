//! Console output of the demo: startup progress, connection details, and later state changes.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use quorate_client::output::shell::shell_quote;
use quorate_client::output::table::format_table;
use quorate_net::TokioNet;
use quorate_node::http::fetch_status;
use quorate_types::NodeView;
use quorate_wire::status_json::{NodeJson, RaftRoleJson, StatusJson};

use super::{DemoArgs, NodePorts, PortKind};

/// Timeout of one status request. Nodes are polled four times a second, so a hung node must not
/// delay the others.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The status that each node reported, by node ID. `None` if the node did not respond.
pub(super) type NodeStatuses = BTreeMap<u16, Option<StatusJson>>;

/// Fetches the status of all nodes concurrently.
pub(super) async fn fetch_all(base: u16, ids: &[u16]) -> NodeStatuses {
    let mut requests = tokio::task::JoinSet::new();
    for id in ids.iter().copied() {
        let endpoint = NodePorts::for_node(base, id).endpoint(PortKind::Http);
        requests.spawn(async move {
            let response =
                tokio::time::timeout(STATUS_TIMEOUT, fetch_status(&TokioNet, &endpoint)).await;
            (id, response.ok().and_then(Result::ok))
        });
    }
    requests.join_all().await.into_iter().collect()
}

fn own_entry(id: u16, status: Option<&StatusJson>) -> Option<&NodeJson> {
    status?.nodes.iter().find(|node| node.id == u64::from(id))
}

/// Returns the node that reports itself as the primary.
pub(super) fn primary(statuses: &NodeStatuses) -> Option<u16> {
    let is_primary =
        |id: &u16| own_entry(*id, statuses[id].as_ref()).is_some_and(|node| node.role == "primary");
    statuses.keys().copied().find(is_primary)
}

/// Returns the primary if every node reports itself as healthy.
pub(super) fn primary_if_all_healthy(statuses: &NodeStatuses) -> Option<u16> {
    let is_ready = |node: &NodeJson| {
        node.healthy && matches!(node.role.as_str(), "primary" | "replica" | "witness")
    };
    let are_ready = statuses
        .iter()
        .all(|(id, status)| own_entry(*id, status.as_ref()).is_some_and(is_ready));
    primary(statuses).filter(|_| are_ready)
}

/// Returns the primary if all nodes are healthy voters and agree on it.
pub(super) fn settled_primary(statuses: &NodeStatuses) -> Option<u16> {
    primary_if_all_healthy(statuses).filter(|primary| {
        statuses.values().flatten().all(|status| {
            status.primary == Some(u64::from(*primary))
                && status
                    .nodes
                    .iter()
                    .all(|node| node.healthy && node.raft != RaftRoleJson::Learner)
        })
    })
}

/// Describes the state of node `id` in one line, based on the status that it reported itself.
fn describe_node(id: u16, view: Option<&StatusJson>) -> String {
    let Some(status) = view else {
        return "starting".to_owned();
    };
    match own_entry(id, view) {
        None => "joining".to_owned(),
        // The node is waiting for the bootstrap node.
        Some(_) if status.cluster.is_empty() => "joining".to_owned(),
        // On a first start there is nothing to repair, so omit the "repairing" role.
        Some(node) if node.message == NodeView::STARTING => node.message.clone(),
        Some(node) if node.healthy => node.role.clone(),
        Some(node) if node.message.is_empty() => format!("{} …", node.role),
        // Show only the first sentence (up to ". "). The rest of the node's message counts
        // attempts, and would change every second.
        Some(node) => format!(
            "{}: {}",
            node.role,
            node.message.split(". ").next().unwrap_or_default()
        ),
    }
}

/// Displays one status line per node. On a terminal the lines are updated in place; otherwise each
/// change is printed once.
pub(super) struct StartupProgress {
    update_in_place: bool,
    shown: BTreeMap<u16, String>,
    primary: Option<u64>,
}

impl StartupProgress {
    pub(super) fn new() -> Self {
        Self {
            update_in_place: std::io::stdout().is_terminal(),
            shown: BTreeMap::new(),
            primary: None,
        }
    }

    pub(super) fn show(&mut self, statuses: &NodeStatuses) {
        let lines: BTreeMap<u16, String> = statuses
            .iter()
            .map(|(id, view)| {
                let has_responded = |line: &String| *line != describe_node(*id, None);
                match view {
                    None if self.shown.get(id).is_some_and(has_responded) => {
                        (*id, "not responding".to_owned())
                    }
                    _ => (*id, describe_node(*id, view.as_ref())),
                }
            })
            .collect();
        if lines == self.shown {
            return;
        }
        if self.update_in_place && !self.shown.is_empty() {
            // Move the cursor up to the first of the previously printed lines.
            print!("\x1b[{}A", self.shown.len());
        }
        for (id, text) in &lines {
            if self.update_in_place {
                println!("\x1b[2K  node {id}: {text}");
            } else if self.shown.get(id) != Some(text) {
                println!("  node {id}: {text}");
            }
        }
        let _ = std::io::stdout().flush();
        self.shown = lines;
    }

    /// Stops updating lines in place. Later changes are printed as new lines.
    pub(super) fn finish(&mut self) {
        self.update_in_place = false;
    }

    pub(super) fn show_changes(&mut self, statuses: &NodeStatuses) {
        let newest = statuses
            .values()
            .flatten()
            .max_by_key(|status| status.committed.index);
        if let Some(primary) = newest.and_then(|status| status.primary)
            && self
                .primary
                .replace(primary)
                .is_some_and(|previous| previous != primary)
        {
            println!("Node {primary} is now the primary.");
        }
        self.show(statuses);
    }
}

pub(super) fn print_endpoints(args: &DemoArgs, balancer_port: u16, dir: &Path, has_client: bool) {
    let base = args.base_port;
    let rows = (1..=args.nodes).map(|id| {
        let ports = NodePorts::for_node(base, id);
        [
            id.to_string(),
            ports.address(PortKind::ReadWrite),
            ports.address(PortKind::ReadOnly),
            ports.address(PortKind::ReadWriteSplit),
            ports.address(PortKind::Feed),
            ports.address(PortKind::Grpc),
            format!("http://{}/", ports.address(PortKind::Http)),
        ]
    });
    println!("\nThe cluster is up. The read-write port of any node routes to the primary.");
    println!(
        "127.0.0.1:{balancer_port} leads to that port of any working node, like a load balancer, or with --proxy to a standalone proxy."
    );
    println!("The split port sends reads to replicas and everything else to the primary.\n");
    let header = [
        "NODE",
        "READ-WRITE",
        "READ-ONLY",
        "SPLIT",
        "FEED",
        "GRPC",
        "DASHBOARD",
    ];
    print!("{}", format_table(header, rows));
    let grpc_address = NodePorts::for_node(base, 1).address(PortKind::Grpc);
    println!("\nUser app, password app, database app. To try it, in another terminal:");
    println!("  cd {}", shell_quote(&dir.display().to_string()));
    match has_client {
        true => println!("  ./mysql"),
        false => {
            println!("  ./mysql              (install the MySQL client first; it was not found)")
        }
    }
    // Commands find a demo without --addr only in the default directory.
    match args.dir {
        None => println!("  ./quorate status     (finds this demo, like --addr {grpc_address})"),
        Some(_) => println!("  ./quorate status --addr {grpc_address}"),
    }
    println!("Break the primary, watch another node take over, and bring it back:");
    println!("  ./quorate demo partition     (or freeze, or crash)");
    println!("  ./quorate demo heal");
    println!(
        "Ctrl-C stops the cluster. The data is kept in {}.\n",
        dir.display()
    );
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;
    use quorate_wire::status_json::{NodeJson, StatusJson};

    use super::{NodeStatuses, describe_node, primary_if_all_healthy};

    fn make_statuses(roles: [&str; 2], healthy: bool) -> NodeStatuses {
        let nodes: Vec<NodeJson> = (1..)
            .zip(roles)
            .map(|(id, role)| NodeJson {
                id,
                role: role.to_owned(),
                healthy,
                ..NodeJson::default()
            })
            .collect();
        let status = StatusJson {
            nodes,
            ..StatusJson::default()
        };
        [(1, Some(status.clone())), (2, Some(status))].into()
    }

    #[test]
    fn cluster_is_up_only_with_primary_and_all_healthy() {
        assert_eq!(
            primary_if_all_healthy(&make_statuses(["replica", "primary"], true)),
            Some(2)
        );
        assert_eq!(
            primary_if_all_healthy(&make_statuses(["replica", "primary"], false)),
            None
        );
        assert_eq!(
            primary_if_all_healthy(&make_statuses(["replica", "replica"], true)),
            None
        );
        assert_eq!(
            primary_if_all_healthy(&make_statuses(["promoting", "primary"], true)),
            None
        );
        let mut one_unreachable = make_statuses(["replica", "primary"], true);
        one_unreachable.insert(1, None);
        assert_eq!(primary_if_all_healthy(&one_unreachable), None);
        assert_eq!(describe_node(1, None), "starting");
    }

    #[test]
    fn describes_first_start_states() {
        let mut statuses = make_statuses(["repairing", "replica"], false);
        let status = statuses.get_mut(&1).unwrap().as_mut().unwrap();
        status.nodes[0].message = "waiting to join a cluster".to_owned();
        assert_eq!(describe_node(1, Some(status)), "joining");
        status.cluster = "28b2a3082be322fb".to_owned();
        status.nodes[0].message = NodeView::STARTING.to_owned();
        assert_eq!(describe_node(1, Some(status)), "starting");
        status.nodes[0].message = "reading the binlog. It has 3 files".to_owned();
        assert_eq!(
            describe_node(1, Some(status)),
            "repairing: reading the binlog"
        );
    }
}
