//! Gives a new node its cluster, either by bootstrapping one or by waiting for a peer that belongs
//! to one.

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::SplitMix64;

use crate::context::Context;
use crate::identity::Identity;
use crate::start::cluster_id::{BootstrapError, ClusterFinder};
use crate::start::error::StartError;
use crate::start::existing_data::{Baseline, ExistingData, lead};
use crate::start::listeners::Listeners;
use crate::start::waiting::Waiting;

/// Sets the cluster id in `identity`, for a node that has none.
///
/// Without `bootstrap`, waits for a peer that belongs to a cluster, and serves a waiting status
/// meanwhile. With `bootstrap`, generates a new id and, if the data directory has existing data,
/// prepares it and returns its baseline.
pub(crate) async fn find_cluster<N: Net, H: Host>(
    find: ClusterFinder<'_, N>,
    data: &ExistingData<'_, N, H>,
    bootstrap: bool,
    (identity, random, listeners): (&mut Identity, &mut SplitMix64, &mut Listeners),
) -> Result<Option<Baseline>, StartError> {
    if !bootstrap {
        let waiting = Waiting::new(find.config, identity.incarnation);
        let cluster = waiting.answer_until(listeners, find.tls, find.wait());
        identity.cluster = Some(cluster.await);
        return Ok(None);
    }
    identity.cluster = Some(find.make(data.host, random).await?);
    identity.brings_data = data.are_there()?;
    if !identity.brings_data {
        return Ok(None);
    }
    tracing::info!("found existing data in the data directory, bootstrapping from it");
    Ok(Some(data.prepare().await?))
}

/// With `bootstrap`, initializes Raft with this node as the only voter. Then commits the baseline
/// of any existing data, which also completes an interrupted bootstrap.
pub(crate) async fn found<N: Net, H: Host>(
    context: &Context,
    data: &ExistingData<'_, N, H>,
    bootstrap: bool,
    prepared: Option<Baseline>,
) -> Result<(), StartError> {
    if bootstrap {
        if context.consensus.is_initialized().await? {
            return Err(BootstrapError::Member(context.cluster).into());
        }
        let address = context.config.reached_at.grpc.to_string();
        context.consensus.initialize_single(address).await?;
    }
    // Commit the baseline of the existing data, unless a previous start has done so.
    if !context.identity.brings_data || !data.are_there()? {
        return Ok(());
    }
    let Some(leadership) = lead(&context.consensus).await? else {
        return Ok(());
    };
    let baseline = match prepared {
        Some(baseline) => baseline,
        // A previous bootstrap was interrupted, so prepare the data again.
        None => data.prepare().await?,
    };
    let (state, marker) = (context.applied_state(), context.new_marker());
    Ok(baseline
        .found(&state, &leadership, data.host, &marker)
        .await?)
}
