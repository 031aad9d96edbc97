//! Queries the node that runs on this host, using the address and certificates in its config file.
//! `quorate drill` uses this to check that injecting a fault is safe.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_config::Config;
use quorate_net::{ClusterTls, TokioNet};
use quorate_node::admin_client;
use quorate_types::NodeId;
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::StatusRequest;
use tokio::time::{Instant, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the node must stay healthy to count as recovered. A node that was suspended briefly
/// reports its stale status.
const STABLE_PERIOD: Duration = Duration::from_secs(2);

/// A client for the admin service of the node on this host.
pub(crate) struct LocalNodeClient<'a> {
    config: &'a Config,
    pub(crate) tls: Option<ClusterTls>,
}

impl<'a> LocalNodeClient<'a> {
    pub(crate) fn new(config: &'a Config) -> anyhow::Result<Self> {
        let files = config.tls.as_ref();
        let tls = files.map(|files| ClusterTls::load(&files.ca, &files.cert, &files.key));
        let tls = tls.transpose()?;
        Ok(Self { config, tls })
    }

    pub(crate) fn node(&self) -> NodeId {
        self.config.node
    }

    pub(crate) async fn status(&self) -> anyhow::Result<StatusJson> {
        let (node, address) = (self.config.node, &self.config.listen.grpc);
        let mut client = admin_client(&TokioNet, self.tls.as_ref(), node, address);
        let response = timeout(RESPONSE_TIMEOUT, client.status(StatusRequest {})).await;
        let reply = response
            .with_context(|| {
                format!("timed out waiting for the status of the local node at {address}")
            })?
            .with_context(|| {
                format!(
                    "failed to get the status of the local node at {address} (is it \
                 running?)"
                )
            })?;
        let view = quorate_wire::cluster_view(reply.into_inner());
        Ok(StatusJson::from_view(&view.context(
            "failed to decode the local node's status response",
        )?))
    }

    /// Checks that this node is healthy and that the cluster would survive its failure, and returns
    /// the node's role. Injecting a fault into an unhealthy node could hide a real failure.
    pub(crate) async fn ensure_failure_is_safe(&self) -> anyhow::Result<String> {
        let status = self.status().await?;
        let node = self.node();
        let local = find_node(&status, node).context("this node has not joined a cluster yet")?;
        ensure!(
            status.survives.is_some_and(|survives| survives > 0),
            "refusing to inject a fault, because the cluster might not survive it: {}",
            status.summary
        );
        ensure!(
            local.healthy,
            "refusing to inject a fault, because node {node} is not healthy ({}: {})",
            local.role,
            local.message
        );
        Ok(local.role.clone())
    }

    /// Waits until this node is healthy and the cluster can survive another failure, continuously
    /// for `STAYS`. Returns the time at which that state began, or fails if it is not reached
    /// within `max_wait`.
    pub(crate) async fn wait_until_healthy(&self, max_wait: Duration) -> anyhow::Result<Instant> {
        let deadline = Instant::now() + max_wait;
        let mut healthy_since = None;
        loop {
            let status = self.status().await;
            let is_recovered = status.as_ref().is_ok_and(|status| {
                let is_healthy = find_node(status, self.node()).is_some_and(|local| local.healthy);
                is_healthy && status.survives.is_some_and(|survives| survives > 0)
            });
            healthy_since = is_recovered.then(|| healthy_since.unwrap_or_else(Instant::now));
            if let Some(since) = healthy_since.filter(|since| since.elapsed() >= STABLE_PERIOD) {
                return Ok(since);
            }
            if healthy_since.is_none() && Instant::now() >= deadline {
                let reason =
                    status.map_or_else(|error| format!("{error:#}"), |status| status.summary);
                bail!("the node did not become healthy within {max_wait:?}: {reason}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn find_node(status: &StatusJson, node: NodeId) -> Option<&quorate_wire::status_json::NodeJson> {
    status.nodes.iter().find(|entry| entry.id == node.0)
}
