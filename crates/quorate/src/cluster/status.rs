//! Fetches the cluster status from one node.

use std::time::Duration;

use anyhow::Context;
use quorate_node::http::StatusJson;
use quorate_types::NodeView;
use quorate_wire::v1::StatusRequest;

use crate::cluster::address::Address;
use crate::cluster::admin;

/// Timeout for a status request. It is short because a working node responds immediately.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// Fetches the cluster status as seen by the node at `at`.
pub(crate) async fn fetch(at: &Address) -> anyhow::Result<StatusJson> {
    let ask = async {
        let reply = admin::ask(at, async |client| client.status(StatusRequest {}).await).await?;
        let by = reply.node;
        let view = quorate_wire::cluster_view(reply)
            .with_context(|| format!("failed to decode the status response from {}", at.addr))?;
        let mut status = StatusJson::from_view(&view);
        status.node = view.cluster.map(|_| by);
        // The oldest release reports no versions, not even its own.
        let own = status.nodes.iter_mut().find(|node| node.id == by);
        if let Some(own) = own.filter(|own| own.version.is_empty()) {
            own.version = NodeView::OLDEST_PROGRAM.to_owned();
        }
        Ok(status)
    };
    let limit = ANSWER_WAIT.as_secs();
    tokio::time::timeout(ANSWER_WAIT, ask)
        .await
        .with_context(|| format!("{} did not respond within {limit} s", at.addr))?
}
