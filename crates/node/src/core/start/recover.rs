//! Forced recovery after the permanent loss of a majority (`quorate recover`): turns a stopped,
//! surviving node into a new single-node cluster.

use quorate_config::Config;
use quorate_consensus::{RaftLogRecoveryError, SingleVoterRecoveryPlan, plan_sole_voter};
use quorate_mysqld::{DatadirMarker, DatadirOrProcessError, Host};
use quorate_net::Net;
use quorate_storage::LogDisk;
use quorate_types::{ClusterId, LogId, Member, NodeId, SplitMix64, Standing};

use crate::core::identity::{IdentityError, RaftDirIdentity};
use crate::core::peers::handshakes::load_tls;
use crate::core::start::cluster_id::{ClusterFinder, PEER_CHECK_TIMEOUT};
use crate::core::start::parts::NodeDependencies;

/// An error from forcing a surviving node to become a new single-node cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForcedRecoveryError {
    #[error("failed to load TLS certificates")]
    Tls(#[from] quorate_net::TlsError),
    #[error("failed to open the Raft log (is the node still running?)")]
    Open(#[source] quorate_storage::Error),
    #[error("failed to write the Raft log")]
    Disk(#[from] quorate_storage::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("failed to access the data directory")]
    Host(#[from] DatadirOrProcessError),
    #[error(transparent)]
    Recover(#[from] RaftLogRecoveryError),
    #[error("a witness has no data: recover a node that runs mysqld")]
    Witness,
    #[error("this node has never belonged to a cluster: there is nothing to recover")]
    NoCluster,
    #[error(
        "node {node} is reachable and belongs to cluster {cluster}, but forced recovery requires \
         that all other nodes are gone: stop that node, and make sure that it is never started \
         again with its current directories"
    )]
    PeerReachable { node: NodeId, cluster: ClusterId },
    #[error("the data directory is locked by another process")]
    DataDirInUse,
    #[error(
        "the data directory does not match the Raft directory: it may have been restored from a \
         disk image, or belong to another node"
    )]
    DataDirMismatch,
}

/// The result of a forced recovery, or of its dry run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForcedRecoverySummary {
    pub old_cluster: ClusterId,
    pub new_cluster: ClusterId,
    /// The last entry of the Raft log. All entries up to it are kept.
    pub last: LogId,
    /// The last entry that this node knew to be committed.
    pub committed: Option<LogId>,
    /// Number of accepted transactions, including those that have been purged from the log.
    pub accepted: u64,
}

impl ForcedRecoverySummary {
    /// Returns whether the log is missing entries that this node knew to be committed.
    #[must_use]
    pub fn is_missing_commits(&self) -> bool {
        self.committed
            .is_some_and(|committed| committed.index > self.last.index)
    }
}

/// Makes this stopped node the only member of a new cluster, keeping its Raft log and data. If
/// `execute` is false, only checks that this is possible.
///
/// It is safe to run again after a crash at any point: the Raft directory is updated in one synced
/// write, and the data directory's marker after that.
///
/// # Errors
/// Fails if a precondition is not met, for example because a peer is reachable, or if a directory
/// cannot be accessed.
pub async fn force_new_cluster<N: Net, H: Host, D: LogDisk>(
    config: &Config,
    parts: NodeDependencies<N, H, D>,
    execute: bool,
) -> Result<ForcedRecoverySummary, ForcedRecoveryError> {
    if config.witness {
        return Err(ForcedRecoveryError::Witness);
    }
    let tls = load_tls(config)?;
    let finder = ClusterFinder::new(&parts.net, config, tls.as_ref());
    let mut disk = (parts.open_log)().map_err(ForcedRecoveryError::Open)?;
    let identity =
        RaftDirIdentity::read(&disk, config.node)?.ok_or(ForcedRecoveryError::NoCluster)?;
    let old_cluster = identity.cluster.ok_or(ForcedRecoveryError::NoCluster)?;
    if let Some((node, cluster)) = finder.find_peer_in_cluster(PEER_CHECK_TIMEOUT).await {
        return Err(ForcedRecoveryError::PeerReachable { node, cluster });
    }
    let marker = read_matching_marker(&parts.host, &identity)?;
    let random = SplitMix64::new(parts.seed).next_u64();
    let new_cluster = ClusterId::generate(random);
    let member = Member {
        incarnation: identity.incarnation,
        address: config.advertised.grpc.to_string(),
        gate_address: config.advertised.gate.to_string(),
        mysql_address: config.mysql_address(),
        apply_level: quorate_consensus::apply::APPLY_LEVEL,
        standing: Standing::Voter,
        placement: quorate_types::Placement {
            priority: config.placement.initial_priority,
            ..Default::default()
        },
        ..Member::default()
    };
    let SingleVoterRecoveryPlan {
        last,
        committed,
        accepted,
        mut writes,
    } = plan_sole_voter(&disk.reader(), config.node, &member)?;
    let summary = ForcedRecoverySummary {
        old_cluster,
        new_cluster,
        last,
        committed,
        accepted,
    };
    if !execute {
        return Ok(summary);
    }
    let new_identity = RaftDirIdentity {
        cluster: Some(new_cluster),
        ..identity
    };
    writes.push(new_identity.to_write());
    disk.write(writes)?;
    disk.sync()?;
    if let Some(marker) = marker {
        parts.host.write_marker(&DatadirMarker {
            cluster: new_cluster,
            ..marker
        })?;
    }
    Ok(summary)
}

/// Returns the marker of the data directory, or `None` if the directory does not exist. The marker
/// must match the Raft directory, except for the cluster id, which is still the old one after an
/// interrupted recovery.
fn read_matching_marker(
    host: &impl Host,
    identity: &RaftDirIdentity,
) -> Result<Option<DatadirMarker>, ForcedRecoveryError> {
    host.finish_replacement()?;
    if !host.datadir_exists() {
        return Ok(None);
    }
    if !host.claim()? {
        return Err(ForcedRecoveryError::DataDirInUse);
    }
    let Some(marker) = host.read_marker()? else {
        return Err(ForcedRecoveryError::DataDirMismatch);
    };
    let same_node = (marker.node, marker.incarnation) == (identity.node, identity.incarnation);
    let counter_matches =
        (identity.marker_start_counter..=identity.start_counter).contains(&marker.start_counter);
    match same_node && counter_matches {
        true => Ok(Some(marker)),
        false => Err(ForcedRecoveryError::DataDirMismatch),
    }
}
