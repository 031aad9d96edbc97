//! Reads the cluster status that the nodes report, and waits for expected states.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Index;
use std::time::Duration;

use quorate_types::NodeId;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::polling::eventually;

/// The JSON response of a node's `/api/status` endpoint. Indexing a missing field yields null.
#[derive(Clone, Debug)]
pub struct ClusterStatus(Value);

impl ClusterStatus {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().map(Self)
    }

    /// Returns the status entries of all nodes in the cluster.
    #[must_use]
    pub fn nodes(&self) -> &[Value] {
        self["nodes"].as_array().map_or(&[][..], Vec::as_slice)
    }

    /// Returns the status entry of node `id`, or null if there is none.
    #[must_use]
    pub fn node(&self, id: NodeId) -> &Value {
        let entry = self.nodes().iter().find(|node| node["id"] == id.0);
        entry.unwrap_or(&Value::Null)
    }

    /// Returns true if the cluster has exactly `nodes` nodes, all healthy, including one primary
    /// and `learners` learners.
    fn is_healthy(&self, nodes: usize, learners: usize) -> bool {
        let count = |key: &str, value: &str| {
            let entries = self.nodes().iter();
            entries.filter(|node| node[key] == value).count()
        };
        self.nodes().len() == nodes
            && self.nodes().iter().all(|node| node["healthy"] == true)
            && count("raft", "learner") == learners
            && count("role", "primary") == 1
            && count("role", "replica") + count("role", "witness") == nodes - 1
            && !self["primary"].is_null()
    }
}

impl Index<&str> for ClusterStatus {
    type Output = Value;

    fn index(&self, field: &str) -> &Value {
        &self.0[field]
    }
}

impl fmt::Display for ClusterStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Cluster {
    /// Returns the status that each reachable node reports.
    pub async fn statuses(&self) -> BTreeMap<NodeId, ClusterStatus> {
        let mut statuses = BTreeMap::new();
        for (id, node) in &self.nodes {
            if let Some(status) = node.status().await {
                statuses.insert(*id, status);
            }
        }
        statuses
    }

    /// Checks that every node reports one primary and otherwise only healthy replicas or witnesses.
    /// Replicas may lag.
    ///
    /// # Errors
    /// If the cluster is not healthy. The error lists the status of each reachable node.
    pub async fn check_healthy(&self) -> Result<(), String> {
        let statuses = self.statuses().await;
        let (nodes, learners) = (self.nodes.len(), self.learners.len());
        let mut all = statuses.values();
        if statuses.len() == nodes && all.all(|status| status.is_healthy(nodes, learners)) {
            return Ok(());
        }
        let lines = statuses
            .iter()
            .map(|(id, status)| format!("\n{id}: {status}"));
        Err(lines.collect())
    }

    /// Waits until one node is the primary and all others are healthy replicas or witnesses.
    /// Replicas may lag.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_until_healthy(&self, timeout: Duration) {
        let mut lines = String::new();
        let healthy = eventually(timeout, async || match self.check_healthy().await {
            Ok(()) => true,
            Err(report) => {
                lines = report;
                false
            }
        });
        let healthy = healthy.await;
        assert!(
            healthy,
            "the cluster is not healthy after {timeout:?}: {lines}"
        );
    }

    /// Waits until a node reports `role` with a status message that contains `text`, and returns
    /// the message.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_role(
        &self,
        id: NodeId,
        role: &str,
        text: &str,
        timeout: Duration,
    ) -> String {
        let mut message = String::new();
        let mut last = None;
        let reached = eventually(timeout, async || {
            last = self.node(id).status().await;
            let Some(status) = &last else { return false };
            let entry = status.node(id);
            message = entry["message"].as_str().unwrap_or_default().to_owned();
            entry["role"] == role && message.contains(text)
        })
        .await;
        let entry = last.as_ref().map(|status| status.node(id));
        assert!(
            reached,
            "node {id} did not report role {role} with message `{text}` within {timeout:?}: {entry:?}"
        );
        message
    }

    /// Returns the node that reports itself as the primary, if any.
    pub async fn primary(&self) -> Option<NodeId> {
        self.primary_among(&self.ids()).await
    }

    /// Returns the node among `nodes` that reports itself as the primary, if any.
    pub async fn primary_among(&self, nodes: &[NodeId]) -> Option<NodeId> {
        let statuses = self.statuses().await;
        let is_primary = |id: &NodeId| {
            let status = statuses.get(id);
            status.is_some_and(|status| status.node(*id)["role"] == "primary")
        };
        nodes.iter().copied().find(is_primary)
    }

    /// Waits until a node reports itself as the primary, and returns it.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_primary(&self, timeout: Duration) -> NodeId {
        self.wait_for_primary_among(&self.ids(), timeout).await
    }

    /// Waits until one of `nodes` reports itself as the primary, and returns it.
    ///
    /// Call this before restarting a failed leader. That node has the longest log, so it is
    /// re-elected if it returns earlier, and transactions that only it has may then still be
    /// accepted.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_primary_among(&self, nodes: &[NodeId], timeout: Duration) -> NodeId {
        let mut primary = None;
        eventually(timeout, async || {
            primary = self.primary_among(nodes).await;
            primary.is_some()
        })
        .await;
        primary.expect("timed out waiting for a primary")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthy_requires_one_primary_and_healthy_replicas() {
        let status = |second: &str| {
            let text = format!(
                r#"{{"primary": 1, "nodes": [{{"id": 1, "role": "primary", "healthy": true}}, {second}]}}"#
            );
            ClusterStatus::parse(&text).expect("failed to parse the status JSON")
        };
        let healthy = status(r#"{"id": 2, "role": "replica", "raft": "learner", "healthy": true}"#);
        assert!(healthy.is_healthy(2, 1));
        assert!(!healthy.is_healthy(2, 0) && !healthy.is_healthy(3, 1));
        assert_eq!(healthy.node(NodeId(2))["role"], "replica");
        assert_eq!(healthy.node(NodeId(3))["role"], Value::Null);
        let unhealthy = status(r#"{"id": 2, "role": "replica", "healthy": false}"#);
        assert!(!unhealthy.is_healthy(2, 0));
    }
}
