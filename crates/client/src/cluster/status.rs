//! Fetches the cluster status from one node.

use std::time::Duration;

use anyhow::Context;
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::StatusRequest;

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;

/// Timeout for a status request. It is short because a working node responds immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches the cluster status as seen by the node at `address`.
pub async fn fetch(address: &NodeAddressArgs) -> anyhow::Result<StatusJson> {
    let request = async {
        let reply = admin::call(address, async |client| {
            client.status(StatusRequest {}).await
        })
        .await?;
        let (responder_id, last_failover) = (reply.node, reply.last_failover.clone());
        let (last_outage, name) = (reply.last_outage.clone(), reply.name.clone());
        let proxies = reply.proxies.iter().cloned().map(Into::into).collect();
        let view = quorate_wire::cluster_view(reply).with_context(|| {
            format!("failed to decode the status response from {}", address.addr)
        })?;
        let mut status = StatusJson::from_view(&view);
        (status.proxies, status.name) = (proxies, name);
        status.last_failover = last_failover.map(Into::into);
        status.last_outage = last_outage.map(Into::into);
        status.node = view.cluster.map(|_| responder_id);
        Ok(status)
    };
    let limit = RESPONSE_TIMEOUT.as_secs();
    tokio::time::timeout(RESPONSE_TIMEOUT, request)
        .await
        .with_context(|| format!("{} did not respond within {limit} s", address.addr))?
}
