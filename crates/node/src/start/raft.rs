//! Builds the Raft configuration from the node's configuration and starts Raft.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use quorate_consensus::{Consensus, ConsensusConfig, Exec, Metrics, RaftService, Timings};
use quorate_net::{Net, Tls};
use quorate_storage::LogDisk;
use quorate_types::Rule;
use tokio::runtime::Handle;

use crate::config::Config;
use crate::identity::Identity;
use crate::peers::addresses::AddressBook;
use crate::start::error::StartError;

/// Registers Raft's metrics and starts Raft on `runtime`.
pub(crate) async fn start<N: Net, D: LogDisk>(
    settings: ConsensusConfig,
    net: &N,
    disk: D,
    runtime: &Handle,
    registry: &mut Registry,
) -> Result<(Consensus, RaftService), StartError> {
    let metrics = Metrics::default();
    metrics.register(registry);
    let settings = ConsensusConfig {
        metrics,
        ..settings
    };
    let start = Consensus::start(settings, net.clone(), disk);
    let started = runtime.spawn(start).await;
    Ok(started.map_err(|_| StartError::RaftRuntime)??)
}

pub(crate) fn settings(
    config: &Config,
    identity: &Identity,
    tls: Option<&Tls>,
    book: &Arc<AddressBook>,
    exec: Exec,
) -> ConsensusConfig {
    let timing = &config.timing;
    let own = quorate_consensus::Identity {
        cluster: identity.cluster.expect("the cluster id is known before Raft starts"),
        node: identity.node,
        incarnation: identity.incarnation,
        start_counter: identity.start_counter,
    };
    let secure = tls.cloned().map(|tls| -> quorate_consensus::SecureConnect {
        Arc::new(move |node, io| {
            let tls = tls.clone();
            Box::pin(async move { tls.connect(io, &quorate_net::node_server_name(node)).await })
        })
    });
    let book = book.clone();
    ConsensusConfig {
        timings: Timings {
            heartbeat: timing.heartbeat,
            election_min: timing.election_min,
            election_max: timing.election_max,
            quorum_loss_probe: timing.quorum_loss_probe,
        },
        secure,
        exec,
        // After a restart, wait for one lease before voting. A new Raft directory cannot have
        // granted a lease, so it need not wait.
        sit_out: (identity.start_counter > 1 && Rule::SitOutTheLease.holds())
            .then_some(timing.election_max),
        dial: Arc::new(move |node| book.grpc(node)),
        start_ids: identity.start_ids,
        peers: config.peers.keys().copied().collect(),
        ..ConsensusConfig::new(own)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{ClusterId, NodeId};

    use super::*;
    use crate::config::tests::GOOD;

    #[test]
    fn only_a_folder_that_was_never_used_sits_no_lease_out() {
        let config = Arc::new(Config::parse(GOOD, std::path::Path::new("/")).unwrap());
        let book = AddressBook::new(config.clone());
        let sit_out = |start_counter| {
            let identity = Identity {
                node: NodeId(1),
                cluster: Some(ClusterId(7)),
                incarnation: quorate_types::Incarnation(1),
                start_counter,
                ..Identity::default()
            };
            settings(&config, &identity, None, &book, Exec::Task).sit_out
        };
        assert_eq!(sit_out(1), None);
        assert_eq!(sit_out(2), Some(config.timing.election_max));
    }
}
