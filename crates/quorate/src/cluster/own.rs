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
/// A node that was stopped tells for a moment what it knew before.
const STAYS: Duration = Duration::from_secs(2);

/// What the node that is to fail says of its cluster.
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
            .with_context(|| format!("this node does not answer at {at}"))?
            .with_context(|| format!("ask this node at {at}: does it run?"))?;
        let view = quorate_wire::cluster_view(reply.into_inner());
        Ok(StatusJson::from_view(
            &view.context("understand the node's answer")?,
        ))
    }

    /// Refuses if this node's failure would hurt, or could hide another one; its role.
    pub(crate) async fn survives_a_failure(&self) -> anyhow::Result<String> {
        let status = self.status().await?;
        let node = self.node();
        let own = own(&status, node).context("this node is in no cluster yet")?;
        ensure!(
            status.survives.is_some_and(|survives| survives > 0),
            "refused: {}",
            status.summary
        );
        ensure!(
            own.healthy,
            "refused: node {node} is not healthy ({}: {})",
            own.role,
            own.message
        );
        Ok(own.role.clone())
    }

    /// Waits until this node is healthy and the cluster would survive the next failure, and stays so. Gives since when.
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
                bail!("the node is not healthy after {longest:?}: {why}");
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

fn own(status: &StatusJson, node: NodeId) -> Option<&quorate_node::http::NodeJson> {
    status.nodes.iter().find(|one| one.id == node.0)
}
