//! Gives a new node its cluster, either by bootstrapping one or by waiting for a peer that belongs
//! to one.

use quorate_consensus::Consensus;
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_storage::LogDisk;
use quorate_types::{ClusterId, SplitMix64};

use crate::announce::serve_unjoined;
use crate::core::context::NodeContext;
use crate::core::identity::RaftDirIdentity;
use crate::core::start::auto_bootstrap::{find_cluster_or_confirm, initial_members, is_new};
use crate::core::start::cluster_id::{BootstrapError, ClusterFinder};
use crate::core::start::error::StartError;
use crate::core::start::existing_data::{
    BootstrapDataFingerprint, ExistingDatadir, wait_for_leadership,
};
use crate::start::listeners::Listeners;
use crate::start::waiting::UnjoinedNodeService;

/// The part of a bootstrap that remains to be done once Raft runs.
pub(crate) struct PendingBootstrap {
    initializes_raft: bool,
    /// The baseline of existing data that has been prepared.
    baseline: Option<BootstrapDataFingerprint>,
}

/// Gives `identity` a cluster id if it needs one, and saves it.
///
/// Without `bootstrap`, waits for a peer that belongs to a cluster, or for an automatic bootstrap,
/// and serves a waiting status meanwhile. A bootstrap generates a new id, and prepares any
/// existing data in the data directory.
pub(crate) async fn find_cluster<N: Net, H: Host>(
    finder: ClusterFinder<'_, N>,
    data: &ExistingDatadir<'_, N, H>,
    bootstrap: bool,
    identity: &mut RaftDirIdentity,
    disk: &mut impl LogDisk,
    random: &mut SplitMix64,
    listeners: &mut Listeners,
) -> Result<PendingBootstrap, StartError> {
    let config = finder.config;
    if bootstrap && config.join_only {
        return Err(BootstrapError::JoinOnly.into());
    }
    let mut pending = PendingBootstrap {
        initializes_raft: bootstrap,
        baseline: None,
    };
    // A new node searches again even if it has an id, which may be from an interrupted bootstrap.
    let is_automatic = !bootstrap && config.auto_bootstrap && is_new(disk, data.host)?;
    if identity.cluster.is_some() && !is_automatic {
        return Ok(pending);
    }
    if bootstrap {
        identity.cluster = Some(finder.new_cluster_id(data.host, random).await?);
    } else {
        let mut waiting = UnjoinedNodeService::new(config, identity.incarnation);
        waiting.has_orphaned_data =
            data.host.datadir_exists() && !matches!(data.host.read_marker(), Ok(None));
        if !config.join_only && is_new(disk, data.host)? && !data.host.datadir_exists() {
            waiting.confirm_empty(initial_members(config));
        }
        let search = async {
            match is_automatic && config.peers.keys().all(|peer| *peer > config.node) {
                true => find_cluster_or_confirm(&finder).await,
                false => Some(finder.wait_for_cluster().await),
            }
        };
        let found = waiting.serve_until(listeners, finder.tls, search).await;
        if let Some(cluster) = found
            && is_automatic
            && data.is_present()?
        {
            return Err(BootstrapError::DataConflictsWithCluster(cluster).into());
        }
        pending.initializes_raft = found.is_none();
        identity.cluster = found.or_else(|| Some(ClusterId::generate(random.next_u64())));
    }
    identity.has_existing_data = pending.initializes_raft && data.is_present()?;
    if identity.has_existing_data {
        tracing::info!("found existing data in the data directory, bootstrapping from it");
        pending.baseline = Some(prepare_data(data, listeners).await?);
    }
    identity.save(disk).map_err(StartError::Log)?;
    Ok(pending)
}

/// For a new cluster, initializes Raft with this node as the only voter. Then commits the baseline
/// of any existing data, which also completes an interrupted bootstrap.
pub(crate) async fn finish_bootstrap<N: Net, H: Host>(
    context: &NodeContext,
    consensus: &Consensus,
    data: &ExistingDatadir<'_, N, H>,
    pending: PendingBootstrap,
    listeners: &mut Listeners,
) -> Result<(), StartError> {
    if pending.initializes_raft {
        if consensus.is_initialized().await? {
            return Err(BootstrapError::AlreadyMember(context.cluster).into());
        }
        let address = context.config.advertised.grpc.to_string();
        consensus.initialize_single(address).await?;
    }
    // Commit the baseline of the existing data, unless a previous start has done so.
    if !context.identity.has_existing_data || !data.is_present()? {
        return Ok(());
    }
    let Some(leadership) = wait_for_leadership(consensus).await? else {
        return Ok(());
    };
    let baseline = match pending.baseline {
        Some(baseline) => baseline,
        // A previous bootstrap was interrupted, so prepare the data again.
        None => prepare_data(data, listeners).await?,
    };
    let (state, marker) = (context.applied_state(), context.new_marker());
    Ok(baseline
        .commit(&state, &leadership, data.host, &marker)
        .await?)
}

/// Prepares existing data. That can take minutes, during which the liveness probe must pass.
async fn prepare_data<N: Net, H: Host>(
    data: &ExistingDatadir<'_, N, H>,
    listeners: &mut Listeners,
) -> Result<BootstrapDataFingerprint, StartError> {
    let serve_probes = async {
        if let Some(listener) = &mut listeners.health {
            serve_unjoined(listener).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        baseline = data.prepare() => Ok(baseline?),
        never = serve_probes => never,
    }
}
