//! Requests a planned change of the primary.

use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_wire::status_json::{RaftRoleJson, StatusJson};
use quorate_wire::v1::{SwitchoverReply, SwitchoverRequest};

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;

/// Timeout of the request, far longer than a switchover takes. After it, only `quorate status` can
/// show the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Switches over to the node `to`, or else to the best replica.
pub async fn switch_over(at: &NodeAddressArgs, to: Option<u64>) -> anyhow::Result<SwitchoverReply> {
    let request = SwitchoverRequest {
        to,
        by: Some(admin::requester()),
    };
    let call = admin::call(at, async |client| client.switchover(request).await);
    let reply = tokio::time::timeout(REQUEST_TIMEOUT, call)
        .await
        .context("the switchover request timed out (run `quorate status` to see the outcome)")??;
    // Every node forwards the request to the leader, so retrying on another node would not change a
    // refusal.
    ensure!(reply.accepted, "refused: {}", reply.reason);
    if !reply.reason.is_empty() {
        eprintln!("warning: {}", reply.reason);
    }
    Ok(reply)
}

/// Returns whether the operator prefers a healthy voting replica to the primary.
pub fn has_preferred_replica(status: &StatusJson) -> bool {
    let primary = status.nodes.iter().find(|node| node.role == "primary");
    let mut replicas = status.nodes.iter().filter(|node| {
        node.role == "replica" && node.healthy && node.raft != RaftRoleJson::Learner
    });
    primary.is_some_and(|primary| replicas.any(|node| node.preference() > primary.preference()))
}
