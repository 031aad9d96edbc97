//! Determines the cluster id of a node that has none: generates one for a bootstrap, or obtains it
//! from a peer.

use std::time::Duration;

use quorate_config::Config;
use quorate_mysqld::Host;
use quorate_net::{ClusterTls, Net};
use quorate_types::{ClusterId, NodeId, SplitMix64};
use quorate_wire::v1::NodeStatusRequest;

use crate::core::peers::clients::{admin_client, fetch_report};

/// Interval between two rounds of polling the peers for their cluster id.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a peer's response when the request will be retried.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a peer's response in the one-time check that no peer belongs to a cluster. It is
/// generous so that a slow peer is not missed. A peer that is not listening refuses the connection
/// immediately.
pub(crate) const PEER_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a new cluster cannot be bootstrapped on this node.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(
        "node {node} already belongs to cluster {cluster}: start this node without --bootstrap to \
         join that cluster"
    )]
    PeerHasCluster { node: NodeId, cluster: ClusterId },
    #[error(
        "the data directory already belongs to a cluster (it has a marker file): start without \
         --bootstrap, or move the directory away"
    )]
    DataDirHasMarker,
    #[error(
        "this node has restored or existing data, but a peer still belongs to cluster {0}. To start \
         a new cluster from this data, remove the data of all other nodes. To join their cluster \
         instead, remove the data of this node"
    )]
    DataConflictsWithCluster(ClusterId),
    #[error("failed to inspect the data directory")]
    Host(#[from] quorate_mysqld::DatadirOrProcessError),
    #[error("a witness has no data: bootstrap the cluster on a node that runs mysqld")]
    Witness,
    #[error(
        "this node was added to an existing cluster: start it without --bootstrap. To create a new \
         cluster from it, first remove `join_only` from its config file"
    )]
    JoinOnly,
    #[error(
        "node {0} still has the data of a cluster: recover that cluster, or stop node {0} and move \
         its directory aside"
    )]
    PeerHasData(NodeId),
    #[error("this node already belongs to cluster {0}: start it without --bootstrap")]
    AlreadyMember(ClusterId),
}

/// Queries the configured peers to find out whether any of them belongs to a cluster.
pub(crate) struct ClusterFinder<'a, N> {
    pub(crate) net: &'a N,
    pub(crate) config: &'a Config,
    pub(crate) tls: Option<&'a ClusterTls>,
}

impl<'a, N: Net> ClusterFinder<'a, N> {
    pub(crate) fn new(net: &'a N, config: &'a Config, tls: Option<&'a ClusterTls>) -> Self {
        Self { net, config, tls }
    }

    /// Checks that this node may bootstrap a cluster, and generates a random id for it.
    pub(crate) async fn new_cluster_id(
        &self,
        host: &impl Host,
        random: &mut SplitMix64,
    ) -> Result<ClusterId, BootstrapError> {
        if self.config.witness {
            return Err(BootstrapError::Witness);
        }
        if host.datadir_exists() && host.read_marker()?.is_some() {
            return Err(BootstrapError::DataDirHasMarker);
        }
        for (&node, peer) in &self.config.peers {
            let mut client = admin_client(self.net, self.tls, node, peer.dial_grpc());
            let request = client.node_status(NodeStatusRequest {});
            let Ok(Ok(reply)) = tokio::time::timeout(PEER_CHECK_TIMEOUT, request).await else {
                continue;
            };
            if let Some(cluster) = reply.get_ref().cluster_id.map(ClusterId) {
                return Err(BootstrapError::PeerHasCluster { node, cluster });
            }
            if reply.get_ref().has_orphaned_data {
                return Err(BootstrapError::PeerHasData(node));
            }
        }
        Ok(ClusterId::generate(random.next_u64()))
    }

    /// Polls the peers until one of them belongs to a cluster, and returns that cluster's id.
    pub(crate) async fn wait_for_cluster(&self) -> ClusterId {
        tracing::info!("this node is not in a cluster yet, polling its peers");
        loop {
            if let Some((node, cluster)) = self.find_peer_in_cluster(POLL_TIMEOUT).await {
                tracing::info!(%node, %cluster, "discovered the cluster through a peer");
                return cluster;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the first peer that belongs to a cluster, with the cluster id. `peer_timeout` is the
    /// timeout for each peer.
    pub(crate) async fn find_peer_in_cluster(
        &self,
        peer_timeout: Duration,
    ) -> Option<(NodeId, ClusterId)> {
        for (node, peer) in &self.config.peers {
            let client = admin_client(self.net, self.tls, *node, peer.dial_grpc());
            let report = fetch_report(client, peer_timeout).await;
            if let Some(cluster) = report.and_then(|report| report.cluster) {
                return Some((*node, cluster));
            }
        }
        None
    }
}
