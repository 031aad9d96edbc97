//! `quorate status`: prints the cluster status as a table or as JSON.

use std::io::IsTerminal;
use std::time::Duration;

use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::status::fetch;
use quorate_client::cluster::status_text::render_status;
use quorate_client::cluster::wait;
use quorate_client::output::print::write_stdout;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Show the cluster's nodes with their roles, health and replication lag.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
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
    if let Some(timeout) = args.wait {
        wait::until_healthy(&args.at, timeout).await?;
    }
    loop {
        let text = match fetch(&args.at).await {
            Ok(status) if args.json => serde_json::to_string(&status)? + "\n",
            Ok(status) => render_status(&status),
            // In watch mode, keep polling until the node is reachable again.
            Err(error) if args.watch => {
                eprintln!("quorate: {error:#}");
                String::new()
            }
            Err(error) => return Err(error),
        };
        let clear_screen = match args.watch && !args.json && std::io::stdout().is_terminal() {
            true => "\x1b[2J\x1b[H",
            false => "",
        };
        let has_reader = write_stdout(format_args!("{clear_screen}{text}"))?;
        if !args.watch || !has_reader {
            return Ok(());
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}
