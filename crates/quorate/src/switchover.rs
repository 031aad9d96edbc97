//! `quorate switchover`: requests a planned change of primary.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::json::OutputArgs;
use quorate_types::Epoch;
use quorate_wire::v1::SwitchoverRequest;
use serde::Serialize;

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
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of a successful switchover.
#[derive(Serialize)]
struct SwitchoverReport {
    primary: u64,
    epoch: Option<String>,
}

impl SwitchoverReport {
    fn format(&self) -> String {
        format!("Node {} is now the primary.\n", self.primary)
    }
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
    let report = SwitchoverReport {
        primary: reply.primary.or(args.to).unwrap_or_default(),
        epoch: reply.epoch.map(|epoch| Epoch::from(epoch).to_string()),
    };
    args.output.print(&report, SwitchoverReport::format)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn report_as_text_and_json() {
        let report = SwitchoverReport {
            primary: 2,
            epoch: Some("3-17".to_owned()),
        };
        assert_eq!(report.format(), "Node 2 is now the primary.\n");
        assert_eq!(json!(report), json!({"primary": 2, "epoch": "3-17"}));
    }
}
