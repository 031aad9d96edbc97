//! `quorate switchover`: requests a planned change of primary.

use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::members::change_members;
use quorate_client::cluster::status;
use quorate_client::cluster::switchover::switch_over;
use quorate_client::output::json::OutputArgs;
use quorate_types::Epoch;
use quorate_wire::v1::change_member_request::Change;
use serde::Serialize;

/// Switch the primary to another node without losing a commit.
///
/// New connections are queued, running transactions get a short time to finish, and then the target
/// node takes over. Writes pause for less than a second.
///
/// If the target is starting, briefly unhealthy, lagging, or waiting for a consistency check, the
/// command waits for up to 45 seconds while writes continue.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchoverArgs {
    /// ID of the node to make primary. It stays the primary although another node has a higher priority [default: the
    /// healthy replica with the highest priority, then the least lag]
    #[arg(long, value_name = "ID")]
    pub(crate) to: Option<u64>,
    /// Do not switch over now, but let priorities decide again after a switchover with --to.
    #[arg(long, conflicts_with = "to")]
    lift_hold: bool,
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
    if args.lift_hold {
        let message = change_members(&args.at, Change::HoldsPrimary(false)).await?;
        let status = status::fetch(&args.at).await?;
        let report = SwitchoverReport {
            primary: status.primary.unwrap_or_default(),
            epoch: status.epoch,
        };
        return args.output.print(&report, |_| format!("{message}\n"));
    }
    let reply = switch_over(&args.at, args.to).await?;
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
