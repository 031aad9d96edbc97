//! `quorate switchover`.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_wire::v1::SwitchoverRequest;

use crate::cluster::address::Address;
use crate::cluster::admin;

/// It is far more than a switchover takes; after it the outcome is for `quorate status` to tell.
const ANSWER_WAIT: Duration = Duration::from_secs(90);

/// Make another node the primary, without losing a commit.
///
/// New connections wait, running transactions get a moment to end, then the node takes over: writes
/// pause for less than a second.
///
/// If the node is starting, briefly unhealthy, lagging or not compared yet, the command waits for up to
/// 45 seconds while writes continue.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchoverArgs {
    /// The node to become primary [default: the healthy replica with the least lag]
    #[arg(long, value_name = "ID")]
    pub(crate) to: Option<u64>,
    #[command(flatten)]
    pub(crate) at: Address,
}

pub(crate) async fn run(args: &SwitchoverArgs) -> anyhow::Result<()> {
    let request = SwitchoverRequest {
        to: args.to,
        by: Some(admin::ordered_by()),
    };
    let ask = admin::ask(&args.at, async |client| client.switchover(request).await);
    let reply = tokio::time::timeout(ANSWER_WAIT, ask)
        .await
        .context("no answer: ask `quorate status` what came of it")??;
    // Any node passes the request on: what it refuses the leader refuses, whoever was asked.
    if !reply.accepted {
        bail!("refused: {}", reply.reason);
    }
    let primary = reply.primary.or(args.to).unwrap_or_default();
    println!("Node {primary} is the primary.");
    Ok(())
}
