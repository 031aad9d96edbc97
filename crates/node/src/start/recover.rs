//! Forced recovery after the permanent loss of a majority (`quorate recover`): turns a stopped,
//! surviving node into a new single-node cluster.

use quorate_consensus::{RecoverError, SoleVoter, sole_voter};
use quorate_mysqld::{Host, HostError, Marker};
use quorate_net::Net;
use quorate_storage::LogDisk;
use quorate_types::{ClusterId, LogId, Member, NodeId, SplitMix64, Standing};

use crate::config::Config;
use crate::identity::{Identity, IdentityError};
use crate::start::cluster_id::{ClusterFinder, LAST_ANSWER_MAX};
use crate::start::listeners::load_tls;
use crate::start::parts::Parts;

/// An error from forcing a surviving node to become a new single-node cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    #[error("failed to load TLS certificates")]
    Tls(#[from] quorate_net::TlsError),
    #[error("failed to open the Raft log (is the node still running?)")]
    Open(#[source] quorate_storage::Error),
    #[error("failed to write the Raft log")]
    Disk(#[from] quorate_storage::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("failed to access the data directory")]
    Host(#[from] HostError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error("a witness has no data: recover a node that runs mysqld")]
    Witness,
    #[error("this node has never belonged to a cluster: there is nothing to recover")]
    NoCluster,
    #[error(
        "node {node} is reachable and belongs to cluster {cluster}, but forced recovery requires \
         that all other nodes are gone: stop that node, and make sure that it is never started \
         again with its current directories"
    )]
    PeerAnswers { node: NodeId, cluster: ClusterId },
    #[error("the data directory is locked by another process")]
    FolderInUse,
    #[error(
        "the data directory does not match the Raft directory: it may have been restored from a \
         disk image, or belong to another node"
    )]
    AnotherFolder,
}

/// The result of a forced recovery, or of its dry run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forced {
    pub before: ClusterId,
    pub after: ClusterId,
    /// The last entry of the Raft log. All entries up to it are kept.
    pub last: LogId,
    /// The last entry that this node knew to be committed.
    pub committed: Option<LogId>,
    /// Number of accepted transactions, including those that have been purged from the log.
    pub accepted: u64,
}

impl Forced {
    /// Returns whether the log is missing entries that this node knew to be committed.
    #[must_use]
    pub fn lacks_commits(&self) -> bool {
        self.committed
            .is_some_and(|committed| committed.index > self.last.index)
    }
}

/// Makes this stopped node the only member of a new cluster, keeping its Raft log and data. If
/// `carry_out` is false, only checks that this is possible.
///
/// It is safe to run again after a crash at any point: the Raft directory is updated in one synced
/// write, and the data directory's marker after that.
///
/// # Errors
/// Fails if a precondition is not met, for example because a peer is reachable, or if a directory
/// cannot be accessed.
pub async fn force_new_cluster<N: Net, H: Host, D: LogDisk>(
    config: &Config,
    parts: Parts<N, H, D>,
    carry_out: bool,
) -> Result<Forced, ForceError> {
    if config.witness {
        return Err(ForceError::Witness);
    }
    let tls = load_tls(config)?;
    let find = ClusterFinder::new(&parts.net, config, tls.as_ref());
    let mut disk = (parts.open_log)().map_err(ForceError::Open)?;
    let identity = Identity::read(&disk, config.node)?.ok_or(ForceError::NoCluster)?;
    let before = identity.cluster.ok_or(ForceError::NoCluster)?;
    if let Some((node, cluster)) = find.ask_all(LAST_ANSWER_MAX).await {
        return Err(ForceError::PeerAnswers { node, cluster });
    }
    let marker = own_marker(&parts.host, &identity)?;
    let after = ClusterId(SplitMix64::new(parts.seed).next_u64());
    let member = Member {
        incarnation: identity.incarnation,
        address: config.reached_at.grpc.to_string(),
        gate_address: config.reached_at.gate.to_string(),
        mysql_address: config.mysql_address(),
        apply_level: quorate_consensus::apply::APPLY_LEVEL,
        standing: Standing::Voter,
        ..Member::default()
    };
    let SoleVoter {
        last,
        committed,
        accepted,
        mut writes,
    } = sole_voter(&disk.reader(), config.node, &member)?;
    let forced = Forced {
        before,
        after,
        last,
        committed,
        accepted,
    };
    if !carry_out {
        return Ok(forced);
    }
    let renamed = Identity {
        cluster: Some(after),
        ..identity
    };
    writes.push(renamed.to_write());
    disk.write(writes)?;
    disk.sync()?;
    if let Some(marker) = marker {
        parts.host.write_marker(&Marker {
            cluster: after,
            ..marker
        })?;
    }
    Ok(forced)
}

/// Returns the marker of the data directory, or `None` if the directory does not exist. The marker
/// must match the Raft directory, except for the cluster id, which is still the old one after an
/// interrupted recovery.
fn own_marker(host: &impl Host, identity: &Identity) -> Result<Option<Marker>, ForceError> {
    host.finish_replacement()?;
    if !host.data_folder_exists() {
        return Ok(None);
    }
    if !host.claim()? {
        return Err(ForceError::FolderInUse);
    }
    let Some(marker) = host.read_marker()? else {
        return Err(ForceError::AnotherFolder);
    };
    let pair = (marker.node, marker.incarnation) == (identity.node, identity.incarnation);
    let counted = (identity.marked..=identity.start_counter).contains(&marker.start_counter);
    match pair && counted {
        true => Ok(Some(marker)),
        false => Err(ForceError::AnotherFolder),
    }
}
