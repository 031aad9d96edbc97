//! Test fixture: a cluster with a single node.

use quorate_net::TokioNet;
use quorate_storage::MemoryDisk;
use quorate_types::{ClusterId, Incarnation, NodeId};

use crate::{Consensus, ConsensusConfig, RaftIdentity};

/// Starts a single-node cluster, and waits until the node is leader and has applied its initial
/// entries. The node appends no further entries on its own.
pub(crate) async fn start_single_node() -> Consensus {
    let config = ConsensusConfig::new(RaftIdentity {
        cluster: ClusterId(7),
        node: NodeId(1),
        incarnation: Incarnation(1),
        start_counter: 1,
    });
    let started = Consensus::start(config, TokioNet, MemoryDisk::new()).await;
    let (consensus, _) = started.unwrap();
    let address = "127.0.0.1:1".to_owned();
    consensus.initialize_single(address).await.unwrap();
    let mut view = consensus.view();
    view.wait_for(|view| view.is_leader && view.applied.is_some_and(|id| id.index.0 > 0))
        .await
        .unwrap();
    drop(view);
    consensus
}
