//! The first half of `quorate recover --force-server`: brings the chosen server to the end of the log.
//!
//! The server is errant afterwards, and the caller continues as for `--accept-errant`.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::json::OutputArgs;
use quorate_wire::v1::force_server_request::Step;
use quorate_wire::v1::{ForceServerReply, ForceServerRequest};
use tokio::time::timeout;

use super::report::{DisasterRecoveryReport, ForceServerDryRunReport};
use super::{REQUEST_TIMEOUT, print_step};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

const WARNING: &str = "\
WARNING: the chosen server skips every accepted transaction that it cannot apply. The changes of those
transactions are LOST, although clients may have seen them committed. All other servers are replaced by
clones of it, including those that are unreachable now, and consumers of the feed need a new snapshot.
If the former primary can still be started, start it instead: that loses nothing.";

/// Returns when the server of `node` has reached the end of the log.
pub(super) async fn run(
    at: &NodeAddressArgs,
    node: u64,
    confirmed: bool,
    output: OutputArgs,
) -> anyhow::Result<()> {
    eprintln!("{WARNING}\n");
    let states =
        ForceServerDryRunReport::new(node, request(at, node, Step::Unspecified).await?.servers);
    if !confirmed {
        output.print(
            &DisasterRecoveryReport::ForceServerDryRun(states),
            DisasterRecoveryReport::format,
        )?;
        bail!("nothing was changed. Pass --yes to keep the server of node {node}");
    }
    print_step(output, &states.format());
    let mut reply = request(at, node, Step::Start).await?;
    let step =
        format!("\nRestarting the server of node {node} and applying the rest of the log.\n");
    print_step(output, &step);
    while reply.is_running {
        tokio::time::sleep(POLL_INTERVAL).await;
        reply = request(at, node, Step::Poll).await?;
    }
    if let Some(server) = reply.servers.iter().find(|server| server.node == node) {
        print_step(output, &format!("node {node}: {}\n\n", server.what));
    }
    Ok(())
}

async fn request(at: &NodeAddressArgs, node: u64, step: Step) -> anyhow::Result<ForceServerReply> {
    let request = ForceServerRequest {
        node,
        step: step.into(),
        by: Some(admin::requester()),
    };
    let call = admin::call(at, async |client| client.force_server(request).await);
    let timed_out = || {
        format!(
            "request to {} timed out; it is safe to repeat the command",
            at.addr
        )
    };
    let reply = timeout(REQUEST_TIMEOUT, call)
        .await
        .with_context(timed_out)??;
    ensure!(reply.refusal.is_empty(), "refused: {}", reply.refusal);
    Ok(reply)
}
