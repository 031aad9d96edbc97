//! Idle client connections, spread evenly over the nodes.

use std::collections::BTreeMap;

use anyhow::Context;
use quorate_tests::{Cluster, SqlClient};
use quorate_types::NodeId;

/// Connections to the read-write ports, each with session state that a migration must keep.
pub(crate) struct IdlePool {
    per_node: usize,
    sessions: BTreeMap<NodeId, Vec<SqlClient>>,
}

impl IdlePool {
    pub(crate) async fn open(cluster: &Cluster, connections: usize) -> anyhow::Result<Self> {
        let mut pool = Self {
            per_node: connections.div_ceil(cluster.nodes.len()),
            sessions: BTreeMap::new(),
        };
        for &node in cluster.nodes.keys() {
            pool.reconnect(cluster, node).await?;
        }
        Ok(pool)
    }

    /// Replaces the connections to one node.
    pub(crate) async fn reconnect(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
    ) -> anyhow::Result<()> {
        let sessions = self.sessions.entry(node).or_default();
        sessions.clear();
        for number in 0..self.per_node {
            let mut session = SqlClient::connect(cluster.node(node).ports.read_write)
                .await
                .with_context(|| format!("failed to open connection {number} to node {node}"))?;
            session.run(&format!("SET @number = {number}")).await?;
            sessions.push(session);
        }
        Ok(())
    }

    /// Fails unless every session is still open and has its state. Afterwards, all have migrated.
    pub(crate) async fn check(&mut self) -> anyhow::Result<()> {
        for (node, sessions) in &mut self.sessions {
            for (number, session) in sessions.iter_mut().enumerate() {
                let value = session.value("SELECT @number").await;
                anyhow::ensure!(
                    value.as_ref().is_ok_and(|it| *it == number.to_string()),
                    "connection {number} to node {node} lost its session: {value:?}"
                );
            }
        }
        Ok(())
    }
}
