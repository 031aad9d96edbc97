//! `quorate switchover`: requests a planned change of primary.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_wire::v1::SwitchoverRequest;

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;

/// Timeout of the request, far longer than a switchover takes. After it, only `quorate status` can
/// show the outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Switch the primary to another node without losing a commit.
///
/// New connections are queued, running transactions get a short time to finish, and then the target
/// node takes over. Writes pause for less than a second.
///
/// If the target is starting, briefly unhealthy, lagging, or waiting for a consistency check, the
/// command waits for up to 45 seconds while writes continue.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchoverArgs {
    /// ID of the node to make primary [default: the healthy replica with the least lag]
    #[arg(long, value_name = "ID")]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
}

pub(crate) async fn run(args: &SwitchoverArgs) -> anyhow::Result<()> {
    let request = SwitchoverRequest {
        to: args.to,
        by: Some(admin::requester()),
    };
    let call = admin::call(&args.at, async |client| client.switchover(request).await);
    let reply = tokio::time::timeout(REQUEST_TIMEOUT, call)
        .await
        .context("the switchover request timed out (run `quorate status` to see the outcome)")??;
    // Every node forwards the request to the leader, so retrying on another node would not change a
    // refusal.
    if !reply.accepted {
        bail!("refused: {}", reply.reason);
    }
    let primary = reply.primary.or(args.to).unwrap_or_default();
    println!("Node {primary} is now the primary.");
    Ok(())
}
