//! Console output of the demo: startup progress, connection details, and later state changes.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use quorate_net::{Endpoint, TokioNet};
use quorate_node::http::{StatusJson, fetch_status};
use quorate_types::NodeView;

use super::{Port, Ports};
use crate::say::shell::shell;
use crate::say::table::columns;

/// Timeout of one status request. Nodes are polled four times a second, so a hung node must not
/// delay the others.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// The status that each node reported, by node ID. `None` if the node did not respond.
pub(super) type Views = BTreeMap<u16, Option<StatusJson>>;

/// Fetches the status of all nodes concurrently.
pub(super) async fn ask_all(base: u16, nodes: u16) -> Views {
    let mut asked = tokio::task::JoinSet::new();
    for id in 1..=nodes {
        let at = Endpoint::Tcp(Ports::of(base, id).at(Port::Http));
        asked.spawn(async move {
            let answer = tokio::time::timeout(ANSWER_WAIT, fetch_status(&TokioNet, &at)).await;
            (id, answer.ok().and_then(Result::ok))
        });
    }
    asked.join_all().await.into_iter().collect()
}

/// Returns the ID of the primary if there is one, and every node responds and reports itself as
/// healthy.
pub(super) fn all_up(views: &Views) -> Option<u16> {
    let mut primary = None;
    for (id, view) in views {
        let status = view.as_ref()?;
        let own = status.nodes.iter().find(|node| node.id == u64::from(*id))?;
        if !own.healthy || !matches!(own.role.as_str(), "primary" | "replica" | "witness") {
            return None;
        }
        if own.role == "primary" {
            primary = Some(*id);
        }
    }
    primary
}

/// Describes the state of node `id` in one line, based on the status that it reported itself.
fn doing(id: u16, view: Option<&StatusJson>) -> String {
    let Some(status) = view else {
        return "starting".to_owned();
    };
    match status.nodes.iter().find(|node| node.id == u64::from(id)) {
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
pub(super) struct Progress {
    terminal: bool,
    shown: BTreeMap<u16, String>,
    primary: Option<u64>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            terminal: std::io::stdout().is_terminal(),
            shown: BTreeMap::new(),
            primary: None,
        }
    }

    pub(super) fn show(&mut self, views: &Views) {
        let now: BTreeMap<u16, String> = views
            .iter()
            .map(|(id, view)| (*id, doing(*id, view.as_ref())))
            .collect();
        if now == self.shown {
            return;
        }
        if self.terminal && !self.shown.is_empty() {
            // Move the cursor up to the first of the previously printed lines.
            print!("\x1b[{}A", self.shown.len());
        }
        for (id, text) in &now {
            if self.terminal {
                println!("\x1b[2K  node {id}: {text}");
            } else if self.shown.get(id) != Some(text) {
                println!("  node {id}: {text}");
            }
        }
        let _ = std::io::stdout().flush();
        self.shown = now;
    }

    /// Stops updating lines in place. Later changes are printed as new lines.
    pub(super) fn done(&mut self) {
        self.terminal = false;
    }

    pub(super) fn show_changes(&mut self, views: &Views) {
        let newest = views
            .values()
            .flatten()
            .max_by_key(|status| status.committed.index);
        if let Some(primary) = newest.and_then(|status| status.primary)
            && self
                .primary
                .replace(primary)
                .is_some_and(|before| before != primary)
        {
            println!("Node {primary} is now the primary.");
        }
        self.show(views);
    }
}

pub(super) fn print_endpoints(
    (base, nodes): (u16, u16),
    primary: u16,
    folder: &Path,
    has_client: bool,
) {
    let rows = (1..=nodes).map(|id| {
        let ports = Ports::of(base, id);
        [
            id.to_string(),
            ports.at(Port::ReadWrite),
            ports.at(Port::ReadOnly),
            ports.at(Port::Feed),
            ports.at(Port::Grpc),
            format!("http://{}/", ports.at(Port::Http)),
        ]
    });
    println!("\nThe cluster is up. The read-write port of any node routes to the primary.\n");
    let head = [
        "NODE",
        "READ-WRITE",
        "READ-ONLY",
        "FEED",
        "GRPC",
        "DASHBOARD",
    ];
    print!("{}", columns(head, rows));
    let status = Ports::of(base, 1).at(Port::Grpc);
    println!("\nUser app, password app, database app. To try it, in another terminal:");
    println!("  cd {}", shell(&folder.display().to_string()));
    match has_client {
        true => println!("  ./mysql"),
        false => {
            println!("  ./mysql              (install the MySQL client first; it was not found)")
        }
    }
    println!("  ./quorate status --addr {status}");
    println!("Kill the primary and watch another node take over:");
    println!("  kill -9 $(cat n{primary}/quorate.pid)");
    println!(
        "Ctrl-C stops the cluster. The data is kept in {}.\n",
        folder.display()
    );
}

#[cfg(test)]
mod tests {
    use quorate_node::http::{NodeJson, StatusJson};
    use quorate_types::NodeView;

    use super::{Views, all_up, doing};

    fn views(roles: [&str; 2], healthy: bool) -> Views {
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
    fn the_cluster_is_up_only_with_a_primary_and_every_node_well() {
        assert_eq!(all_up(&views(["replica", "primary"], true)), Some(2));
        assert_eq!(all_up(&views(["replica", "primary"], false)), None);
        assert_eq!(all_up(&views(["replica", "replica"], true)), None);
        assert_eq!(all_up(&views(["promoting", "primary"], true)), None);
        let mut silent = views(["replica", "primary"], true);
        silent.insert(1, None);
        assert_eq!(all_up(&silent), None);
        assert_eq!(doing(1, None), "starting");
    }

    #[test]
    fn a_first_start_sounds_like_one() {
        let mut views = views(["repairing", "replica"], false);
        let status = views.get_mut(&1).unwrap().as_mut().unwrap();
        status.nodes[0].message = "waiting to join a cluster".to_owned();
        assert_eq!(doing(1, Some(status)), "joining");
        status.cluster = "28b2a3082be322fb".to_owned();
        status.nodes[0].message = NodeView::STARTING.to_owned();
        assert_eq!(doing(1, Some(status)), "starting");
        status.nodes[0].message = "reading the binlog. It has 3 files".to_owned();
        assert_eq!(doing(1, Some(status)), "repairing: reading the binlog");
    }
}
