//! `quorate status`: prints the cluster status as a table or as JSON.

mod fleet;

use std::path::PathBuf;
use std::time::Duration;

use fleet::FleetReport;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::status::fetch;
use quorate_client::cluster::status_text::render_status;
use quorate_client::cluster::wait;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::watch::print_repeatedly;

/// Show the cluster's nodes with their roles, health and replication lag.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Instead, print one line for the cluster of each client config file, worst first. A directory stands for its
    /// client.toml. The exit code is 1 unless every cluster is healthy, apart from warnings.
    #[arg(value_name = "FILE", conflicts_with_all = ["addr", "certs", "wait"])]
    files: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) at: Option<NodeAddressArgs>,
    /// Print the status as one line of JSON. The fields are stable, so scripts can rely on them.
    #[arg(long)]
    pub(crate) json: bool,
    /// Refresh the status every second until Ctrl-C.
    #[arg(long)]
    pub(crate) watch: bool,
    /// First wait up to this long, such as 10m, for all nodes to be healthy. The exit code is 1 on
    /// timeout. Useful during a rolling restart.
    #[arg(long, value_name = "TIME", value_parser = quorate_client::output::time::parse_duration_arg, conflicts_with = "watch")]
    pub(crate) wait: Option<Duration>,
}

pub(crate) async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let output = OutputArgs { json: args.json };
    let fleet = async || FleetReport::fetch(&args.files).await;
    if args.watch {
        let render = async || match &args.at {
            Some(at) => output.render(&fetch(at).await?, render_status),
            None => output.render(&fleet().await, FleetReport::format),
        };
        return print_repeatedly(args.json, render).await;
    }
    let Some(at) = &args.at else {
        let report = fleet().await;
        output.print(&report, FleetReport::format)?;
        return report.ensure_healthy();
    };
    if let Some(timeout) = args.wait {
        wait::until_healthy(at, timeout).await?;
    }
    output.print(&fetch(at).await?, render_status)
}
