//! `quorate status --wait`: waits until it is safe to stop the next node during a rolling restart.

use std::time::Duration;

use anyhow::bail;
use quorate_node::http::StatusJson;
use tokio::time::{Instant, sleep};

use crate::cluster::address::Address;
use crate::cluster::status::fetch;

const LOOK: Duration = Duration::from_millis(500);
/// Maximum replication lag of a healthy cluster. With more, a replica could not take over quickly;
/// a server that lost its disk may be missing everything.
const LAG_MAX_MS: u64 = 5000;

pub(super) async fn until_whole(at: &Address, longest: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + longest;
    loop {
        let why = match fetch(at).await {
            Ok(status) => match missing(&status) {
                None => return Ok(()),
                Some(why) => why,
            },
            Err(error) => format!("{error:#}"),
        };
        if Instant::now() >= deadline {
            bail!("timed out after {longest:?} waiting for all nodes to be healthy: {why}");
        }
        sleep(LOOK).await;
    }
}

/// Returns the reason why the next node must not be stopped yet, or `None` if the cluster is fully
/// healthy.
fn missing(status: &StatusJson) -> Option<String> {
    if status.cluster.is_empty() || status.survives != status.survives_at_best {
        return Some(status.summary.clone());
    }
    status.nodes.iter().find_map(|node| {
        let (id, role, message) = (node.id, &node.role, &node.message);
        match node {
            _ if !node.healthy || node.not_compared => {
                Some(format!("node {id} is {role}. {message}"))
            }
            _ if node.lag_ms > LAG_MAX_MS => {
                let lacks = node.lag_transactions;
                Some(format!(
                    "node {id} is {lacks} transactions behind and is catching up"
                ))
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use quorate_node::http::NodeJson;

    use super::*;

    #[test]
    fn a_cluster_is_whole_when_each_node_is_healthy_and_all_failures_count() {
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
        let whole = vec![node(1, true), node(2, true)];
        assert_eq!(missing(&status("c", 1, whole.clone())), None);
        let unfounded = missing(&status("", 1, whole.clone()));
        assert_eq!(unfounded.as_deref(), Some("writes wait"));
        assert_eq!(
            missing(&status("c", 0, whole)).as_deref(),
            Some("writes wait")
        );
        // A learner does not affect fault tolerance, but it may be the node that was restarted.
        let sick = missing(&status("c", 1, vec![node(1, true), node(2, false)]));
        assert_eq!(sick.as_deref(), Some("node 2 is replica. it waits"));
        let empty = NodeJson {
            lag_ms: LAG_MAX_MS + 1,
            lag_transactions: 9,
            ..node(2, true)
        };
        let late = missing(&status("c", 1, vec![node(1, true), empty]));
        assert!(late.is_some_and(|why| why.contains("9 transactions behind")));
    }
}
