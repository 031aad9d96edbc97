//! Decides without an operator whether a node bootstraps a new cluster (protocol 3.10).
//!
//! An empty node cannot distinguish a new cluster from the loss of its disk. It bootstraps only
//! after every peer has confirmed that it is empty too, and silence is never a confirmation.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_config::Config;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_storage::{LogDisk, LogRead, RaftMetadataKey};
use quorate_types::{ClusterId, NodeId};
use quorate_wire::v1::{NodeStatusReply, NodeStatusRequest};
use tokio::time::{Instant, sleep, timeout};

use crate::core::peers::clients::admin_client;
use crate::core::start::cluster_id::{ClusterFinder, POLL_INTERVAL, POLL_TIMEOUT};
use crate::core::start::error::StartError;

/// How long all peers must keep confirming. A peer may be about to receive the id of an earlier
/// cluster, in the response to a request that it has already sent.
const CONFIRMATION_TIME: Duration = POLL_TIMEOUT.saturating_mul(2);

/// Returns whether this node has nothing of a cluster: no vote, log entry or snapshot, and no data
/// directory with a marker.
pub(crate) fn is_new(disk: &impl LogDisk, host: &impl Host) -> Result<bool, StartError> {
    let log = disk.reader();
    for key in [RaftMetadataKey::Vote, RaftMetadataKey::Snapshot] {
        if log.meta(key).map_err(StartError::Log)?.is_some() {
            return Ok(false);
        }
    }
    // A clone that was interrupted in its final step has its data under another name.
    host.finish_replacement()?;
    let has_marker = host.datadir_exists() && host.read_marker()?.is_some();
    Ok(log.bounds().map_err(StartError::Log)?.is_none() && !has_marker)
}

/// Returns the ids of all configured nodes, in ascending order.
pub(crate) fn initial_members(config: &Config) -> Vec<u64> {
    let ids: BTreeSet<_> = config.peers.keys().chain([&config.node]).collect();
    ids.into_iter().map(|id| id.0).collect()
}

/// Polls the peers until one has a cluster, and returns its id. Returns `None` once all have
/// confirmed that they are empty.
pub(crate) async fn find_cluster_or_confirm<N: Net>(
    finder: &ClusterFinder<'_, N>,
) -> Option<ClusterId> {
    let members = initial_members(finder.config);
    let (mut last_round, mut unchanged_since) = (None, Instant::now());
    loop {
        let requested_at = Instant::now();
        let requests = finder.config.peers.iter().map(|(node, peer)| async move {
            let mut client = admin_client(finder.net, finder.tls, *node, peer.dial_grpc());
            let response = timeout(POLL_TIMEOUT, client.node_status(NodeStatusRequest {})).await;
            let response = response.ok().and_then(Result::ok);
            (*node, response.map(tonic::Response::into_inner))
        });
        let mut round = Vec::new();
        for (node, reply) in join_all(requests).await {
            if let Some(cluster) = reply.as_ref().and_then(|reply| reply.cluster_id) {
                let cluster = ClusterId(cluster);
                tracing::info!(%node, %cluster, "discovered the cluster through a peer");
                return Some(cluster);
            }
            round.push((node, confirmation(node, reply.as_ref(), &members)));
        }
        if last_round.as_ref() != Some(&round) {
            for (peer, result) in &round {
                if let Err(reason) = result {
                    tracing::info!(%peer, reason, "waiting for a peer before the bootstrap");
                }
            }
            (last_round, unchanged_since) = (Some(round), Instant::now());
        } else if round.iter().all(|(_, result)| result.is_ok())
            && requested_at >= unchanged_since + CONFIRMATION_TIME
        {
            tracing::info!("all peers are empty, bootstrapping a new cluster");
            return None;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the incarnation of `node` if its reply allows a bootstrap, or else the reason why not.
fn confirmation(
    node: NodeId,
    reply: Option<&NodeStatusReply>,
    members: &[u64],
) -> Result<u64, &'static str> {
    let reply = reply.ok_or("the peer does not respond, or the TLS handshake fails")?;
    if reply.node.as_ref().map(|responder| responder.id) != Some(node.0) {
        Err("a different node responds at the peer's address")
    } else if reply.initial_members.is_empty() {
        Err(
            "the peer has data, has join_only = true, or runs an older version without auto_bootstrap = true",
        )
    } else if reply.initial_members != members {
        Err("the peer's configuration lists different nodes")
    } else {
        Ok(reply.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use quorate_wire::v1::Node;

    use super::*;

    #[test]
    fn only_an_empty_peer_with_the_same_members_confirms() {
        let confirms = |id, members: &[u64]| {
            let reply = NodeStatusReply {
                node: Some(Node {
                    id,
                    ..Node::default()
                }),
                initial_members: members.to_vec(),
                ..NodeStatusReply::default()
            };
            confirmation(NodeId(2), Some(&reply), &[1, 2, 3]).is_ok()
        };
        assert!(confirms(2, &[1, 2, 3]));
        assert!(!confirms(2, &[]));
        assert!(!confirms(2, &[2, 3]));
        assert!(!confirms(3, &[1, 2, 3]));
        assert!(confirmation(NodeId(2), None, &[1, 2, 3]).is_err());
    }
}
