//! Builds the Raft configuration from the node's configuration and starts Raft.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use quorate_config::Config;
use quorate_consensus::{
    Consensus, ConsensusConfig, ConsensusMetrics, LogWriterExecutionMode, RaftService, RaftTimings,
};
use quorate_net::{ClusterTls, Net};
use quorate_storage::LogDisk;
use quorate_types::Rule;
use tokio::runtime::Handle;

use crate::core::identity::RaftDirIdentity;
use crate::core::peers::addresses::AddressBook;
use crate::core::start::error::StartError;

/// Registers Raft's metrics and starts Raft on `runtime`.
pub(crate) async fn start<N: Net, D: LogDisk>(
    settings: ConsensusConfig,
    net: &N,
    disk: D,
    runtime: &Handle,
    registry: &mut Registry,
) -> Result<(Consensus, RaftService), StartError> {
    let metrics = ConsensusMetrics::default();
    metrics.register(registry);
    let settings = ConsensusConfig {
        metrics,
        ..settings
    };
    let start = Consensus::start(settings, net.clone(), disk);
    let started = runtime.spawn(start).await;
    Ok(started.map_err(|_| StartError::RaftRuntime)??)
}

pub(crate) fn consensus_config(
    config: &Config,
    identity: &RaftDirIdentity,
    tls: Option<&ClusterTls>,
    book: &Arc<AddressBook>,
    exec: LogWriterExecutionMode,
) -> ConsensusConfig {
    let timing = &config.timing;
    let raft_identity = quorate_consensus::RaftIdentity {
        cluster: identity
            .cluster
            .expect("the cluster id is known before Raft starts"),
        node: identity.node,
        incarnation: identity.incarnation,
        start_counter: identity.start_counter,
    };
    let secure = tls
        .cloned()
        .map(|tls| -> quorate_consensus::SecureConnector {
            Arc::new(move |node, io| {
                let tls = tls.clone();
                Box::pin(async move { tls.connect(io, &quorate_net::node_server_name(node)).await })
            })
        });
    let book = book.clone();
    ConsensusConfig {
        timings: RaftTimings {
            heartbeat: timing.heartbeat,
            election_min: timing.election_min,
            election_max: timing.election_max,
            quorum_loss_probe: timing.quorum_loss_probe,
        },
        secure_connector: secure,
        writer_mode: exec,
        // After a restart, wait for one lease before voting. A new Raft directory cannot have
        // granted a lease, so it need not wait.
        startup_vote_delay: (identity.start_counter > 1 && Rule::SitOutTheLease.holds())
            .then_some(timing.election_max),
        endpoint_override: Arc::new(move |node| book.grpc(node)),
        start_ids: identity.start_ids,
        peers: config.peers.keys().copied().collect(),
        ..ConsensusConfig::new(raft_identity)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{ClusterId, NodeId};

    use super::*;
    use crate::testing::VALID_CONFIG;

    #[test]
    fn only_first_start_skips_lease_wait() {
        let config = Arc::new(Config::parse(VALID_CONFIG, std::path::Path::new("/")).unwrap());
        let book = AddressBook::new(config.clone());
        let sit_out = |start_counter| {
            let identity = RaftDirIdentity {
                node: NodeId(1),
                cluster: Some(ClusterId(7)),
                incarnation: quorate_types::Incarnation(1),
                start_counter,
                ..RaftDirIdentity::default()
            };
            consensus_config(
                &config,
                &identity,
                None,
                &book,
                LogWriterExecutionMode::Task,
            )
            .startup_vote_delay
        };
        assert_eq!(sit_out(1), None);
        assert_eq!(sit_out(2), Some(config.timing.election_max));
    }
}
