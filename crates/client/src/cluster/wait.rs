//! Waits until it is safe to stop the next node during a rolling restart.

use std::time::Duration;

use anyhow::bail;
use quorate_wire::status_json::StatusJson;
use tokio::time::{Instant, sleep};

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::status::fetch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum replication lag of a healthy cluster. With more, a replica could not take over quickly;
/// a server that lost its disk may be missing everything.
const LAG_MAX_MS: u64 = 5000;

pub async fn until_healthy(at: &NodeAddressArgs, timeout: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        let reason = match fetch(at).await {
            Ok(status) => match degradation(&status) {
                None => return Ok(()),
                Some(reason) => reason,
            },
            Err(error) => format!("{error:#}"),
        };
        if Instant::now() >= deadline {
            bail!("timed out after {timeout:?} waiting for all nodes to be healthy: {reason}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the reason why the cluster is not fully healthy, including a replica whose data differs.
pub fn degradation(status: &StatusJson) -> Option<String> {
    unhealthy_reason(status).or_else(|| pending_repair(status))
}

fn pending_repair(status: &StatusJson) -> Option<String> {
    let mut replicas = status
        .nodes
        .iter()
        .filter(|node| node.role == "replica" && !node.reporting);
    let marked = replicas.find(|node| !node.differs.is_empty())?;
    let (id, tables) = (marked.id, marked.differs.join(", "));
    Some(format!("node {id} differs from the primary in {tables}"))
}

/// Returns the reason why the next node must not be stopped yet, or `None` if the cluster is fully
/// healthy. Reporting replicas do not count.
pub fn unhealthy_reason(status: &StatusJson) -> Option<String> {
    if status.cluster.is_empty() {
        return Some(
            "the node is not in a cluster yet; its log says what it is waiting for".to_owned(),
        );
    }
    if status.survives != status.survives_at_best {
        return Some(status.summary.clone());
    }
    status.nodes.iter().find_map(|node| {
        let (id, role, message) = (node.id, &node.role, &node.message);
        match node {
            _ if node.reporting => None,
            _ if !node.healthy || node.not_compared => {
                Some(format!("node {id} is {role}. {message}"))
            }
            _ if node.lag_ms > LAG_MAX_MS => {
                let lag = node.lag_transactions;
                Some(format!(
                    "node {id} is {lag} transactions behind and is catching up"
                ))
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use quorate_wire::status_json::NodeJson;

    use super::*;

    #[test]
    fn requires_healthy_nodes_and_full_fault_tolerance() {
        let node = |id, healthy| NodeJson {
            id,
            healthy,
            role: "replica".to_owned(),
            message: "it waits".to_owned(),
            ..NodeJson::default()
        };
        let status = |cluster: &str, survives, nodes| StatusJson {
            cluster: cluster.to_owned(),
            survives: Some(survives),
            survives_at_best: Some(1),
            summary: "writes wait".to_owned(),
            nodes,
            ..StatusJson::default()
        };
        let healthy_nodes = vec![node(1, true), node(2, true)];
        assert_eq!(
            unhealthy_reason(&status("c", 1, healthy_nodes.clone())),
            None
        );
        let not_bootstrapped = unhealthy_reason(&status("", 1, healthy_nodes.clone()));
        assert!(not_bootstrapped.is_some_and(|reason| reason.contains("not in a cluster")));
        assert_eq!(
            unhealthy_reason(&status("c", 0, healthy_nodes)).as_deref(),
            Some("writes wait")
        );
        // A learner does not affect fault tolerance, but it may be the node that was restarted.
        let unhealthy = unhealthy_reason(&status("c", 1, vec![node(1, true), node(2, false)]));
        assert_eq!(unhealthy.as_deref(), Some("node 2 is replica. it waits"));
        let empty = NodeJson {
            lag_ms: LAG_MAX_MS + 1,
            lag_transactions: 9,
            ..node(2, true)
        };
        let lagging = unhealthy_reason(&status("c", 1, vec![node(1, true), empty]));
        assert!(lagging.is_some_and(|reason| reason.contains("9 transactions behind")));
    }
}
