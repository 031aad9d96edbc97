//! The cluster of a node that is in none: one of its own, or a peer's.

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

/// Gives the node a cluster. That of a peer may take long to find, and the node says that it waits. A new
/// one begins with the data that are there, if there are any.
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
    tracing::info!("the data folder has data: the cluster begins with them");
    Ok(Some(data.prepare().await?))
}

/// Makes this node the only voter of a new cluster, if it is to be one. A start that was interrupted is finished.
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
    // The log begins with the data that were there, if that was not done before.
    if !context.identity.brings_data || !data.are_there()? {
        return Ok(());
    }
    let Some(leadership) = lead(&context.consensus).await? else {
        return Ok(());
    };
    let baseline = match prepared {
        Some(baseline) => baseline,
        // A start that was interrupted.
        None => data.prepare().await?,
    };
    let (state, marker) = (context.applied_state(), context.new_marker());
    Ok(baseline
        .found(&state, &leadership, data.host, &marker)
        .await?)
}
