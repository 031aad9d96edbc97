//! Queries the node that runs on this host, using the address and certificates in its config file.
//! `quorate drill` uses this to check that injecting a fault is safe.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_net::{Tls, TokioNet};
use quorate_node::admin_client;
use quorate_node::config::Config;
use quorate_node::http::StatusJson;
use quorate_types::NodeId;
use quorate_wire::v1::StatusRequest;
use tokio::time::{Instant, timeout};

const ANSWER_WAIT: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(200);
/// How long the node must stay healthy to count as recovered. A node that was suspended briefly
/// reports its stale status.
const STAYS: Duration = Duration::from_secs(2);

/// A client for the admin service of the node on this host.
pub(crate) struct Cluster<'a> {
    config: &'a Config,
    pub(crate) tls: Option<Tls>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(config: &'a Config) -> anyhow::Result<Self> {
        let files = config.tls.as_ref();
        let tls = files.map(|files| Tls::load(&files.ca, &files.cert, &files.key));
        let tls = tls.transpose()?;
        Ok(Self { config, tls })
    }

    pub(crate) fn node(&self) -> NodeId {
        self.config.node
    }

    pub(crate) async fn status(&self) -> anyhow::Result<StatusJson> {
        let (node, at) = (self.config.node, &self.config.listen.grpc);
        let mut client = admin_client(&TokioNet, self.tls.as_ref(), node, at);
        let answer = timeout(ANSWER_WAIT, client.status(StatusRequest {})).await;
        let reply = answer
            .with_context(|| format!("timed out waiting for the status of the local node at {at}"))?
            .with_context(|| format!("failed to get the status of the local node at {at} (is it \
                 running?)"))?;
        let view = quorate_wire::cluster_view(reply.into_inner());
        Ok(StatusJson::from_view(
            &view.context("failed to decode the local node's status response")?,
        ))
    }

    /// Checks that this node is healthy and that the cluster would survive its failure, and returns
    /// the node's role. Injecting a fault into an unhealthy node could hide a real failure.
    pub(crate) async fn survives_a_failure(&self) -> anyhow::Result<String> {
        let status = self.status().await?;
        let node = self.node();
        let own = own(&status, node).context("this node has not joined a cluster yet")?;
        ensure!(
            status.survives.is_some_and(|survives| survives > 0),
            "refusing to inject a fault, because the cluster might not survive it: {}",
            status.summary
        );
        ensure!(
            own.healthy,
            "refusing to inject a fault, because node {node} is not healthy ({}: {})",
            own.role,
            own.message
        );
        Ok(own.role.clone())
    }

    /// Waits until this node is healthy and the cluster can survive another failure, continuously
    /// for `STAYS`. Returns the time at which that state began, or fails if it is not reached
    /// within `longest`.
    pub(crate) async fn is_whole(&self, longest: Duration) -> anyhow::Result<Instant> {
        let deadline = Instant::now() + longest;
        let mut whole = None;
        loop {
            let status = self.status().await;
            let is_whole = status.as_ref().is_ok_and(|status| {
                let is_healthy = own(status, self.node()).is_some_and(|own| own.healthy);
                is_healthy && status.survives.is_some_and(|survives| survives > 0)
            });
            whole = is_whole.then(|| whole.unwrap_or_else(Instant::now));
            if let Some(since) = whole.filter(|since| since.elapsed() >= STAYS) {
                return Ok(since);
            }
            if whole.is_none() && Instant::now() >= deadline {
                let why = status.map_or_else(|error| format!("{error:#}"), |status| status.summary);
                bail!("the node did not become healthy within {longest:?}: {why}");
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

fn own(status: &StatusJson, node: NodeId) -> Option<&quorate_node::http::NodeJson> {
    status.nodes.iter().find(|one| one.id == node.0)
}
