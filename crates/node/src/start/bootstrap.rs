//! Gives a new node its cluster, either by bootstrapping one or by waiting for a peer that belongs
//! to one.

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::SplitMix64;

use crate::context::NodeContext;
use crate::identity::RaftDirIdentity;
use crate::start::cluster_id::{BootstrapError, ClusterFinder};
use crate::start::error::StartError;
use crate::start::existing_data::{BootstrapDataFingerprint, ExistingDatadir, wait_for_leadership};
use crate::start::listeners::Listeners;
use crate::start::waiting::UnjoinedNodeService;

/// Sets the cluster id in `identity`, for a node that has none.
///
/// Without `bootstrap`, waits for a peer that belongs to a cluster, and serves a waiting status
/// meanwhile. With `bootstrap`, generates a new id and, if the data directory has existing data,
/// prepares it and returns its baseline.
pub(crate) async fn find_cluster<N: Net, H: Host>(
    finder: ClusterFinder<'_, N>,
    data: &ExistingDatadir<'_, N, H>,
    bootstrap: bool,
    identity: &mut RaftDirIdentity,
    random: &mut SplitMix64,
    listeners: &mut Listeners,
) -> Result<Option<BootstrapDataFingerprint>, StartError> {
    if !bootstrap {
        let waiting = UnjoinedNodeService::new(finder.config, identity.incarnation);
        let cluster = waiting.serve_until(listeners, finder.tls, finder.wait_for_cluster());
        identity.cluster = Some(cluster.await);
        return Ok(None);
    }
    identity.cluster = Some(finder.new_cluster_id(data.host, random).await?);
    identity.has_existing_data = data.is_present()?;
    if !identity.has_existing_data {
        return Ok(None);
    }
    tracing::info!("found existing data in the data directory, bootstrapping from it");
    Ok(Some(data.prepare().await?))
}

/// With `bootstrap`, initializes Raft with this node as the only voter. Then commits the baseline
/// of any existing data, which also completes an interrupted bootstrap.
pub(crate) async fn finish_bootstrap<N: Net, H: Host>(
    context: &NodeContext,
    data: &ExistingDatadir<'_, N, H>,
    bootstrap: bool,
    prepared: Option<BootstrapDataFingerprint>,
) -> Result<(), StartError> {
    if bootstrap {
        if context.consensus.is_initialized().await? {
            return Err(BootstrapError::AlreadyMember(context.cluster).into());
        }
        let address = context.config.advertised.grpc.to_string();
        context.consensus.initialize_single(address).await?;
    }
    // Commit the baseline of the existing data, unless a previous start has done so.
    if !context.identity.has_existing_data || !data.is_present()? {
        return Ok(());
    }
    let Some(leadership) = wait_for_leadership(&context.consensus).await? else {
        return Ok(());
    };
    let baseline = match prepared {
        Some(baseline) => baseline,
        // A previous bootstrap was interrupted, so prepare the data again.
        None => data.prepare().await?,
    };
    let (state, marker) = (context.applied_state(), context.new_marker());
    Ok(baseline
        .commit(&state, &leadership, data.host, &marker)
        .await?)
}
