//! `quorate recover`: last-resort disaster recovery.
//!
//! It either forces a new cluster from one surviving node (protocol 3.8), or chooses the server
//! whose data is kept when all servers would need a clone (protocol 4.10) or when they differ (4.11). Nothing is changed
//! without a confirmation flag.

mod force_server;
mod keep_data;
mod report;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::json::OutputArgs;
use quorate_config::Config;
use quorate_node::{NodeRuntimes, force_new_cluster};
use quorate_wire::v1::{AcceptErrantReply, AcceptErrantRequest};
use report::{DisasterRecoveryReport, ErrantGtidRecoveryReport, ForceNewClusterReport};
use tokio::time::timeout;

use crate::machine::parts::server_parts;

/// Timeout of a request. It exceeds the time needed to wait for a failed node's clone permit, to query all
/// servers and to commit two log entries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(100);

const NEW_CLUSTER_WARNING: &str = "\
WARNING: this creates a new cluster from this one node. Acknowledged commits that this node does not
have are LOST. If any other node of the old cluster is still running, or is ever started again, two
databases will accept writes (split brain), and they cannot be merged. Do this only if the other nodes
are permanently lost, and on the survivor that has every entry the others knew to be committed.";

const ERRANT_WARNING: &str = "\
WARNING: this accepts one server's errant transactions, which never went through the Raft log, and
discards all unaccepted transactions on the other servers. It cannot be undone. Inspect the servers
first: this is the last chance to read the data that will be discarded.";

/// Recover from a disaster: force a new cluster from one surviving node, or choose the server to
/// keep.
///
/// These are last resorts. Use --force-new-cluster when a majority of the voters is permanently
/// lost, or when only a remote learner is left. The node must be stopped. It keeps its log and its
/// data, gets a new cluster ID, and becomes the only member. Acknowledged commits that it does not
/// have are lost. The command refuses if another node in the config file is reachable.
///
/// Use --accept-errant when the nodes are running but every server needs a clone, so that no donor
/// is left. The chosen server's transactions become accepted, and the other servers are cloned from
/// it. No acknowledged commit is lost, because the chosen server must have all of them. Without
/// --yes, it only shows what would change.
///
/// Use --force-server when the nodes are running but no server can catch up from the log. The
/// chosen server skips every transaction that it cannot apply, and the others are cloned from it.
/// The changes of skipped transactions are lost. Without --yes, it only shows the state of each
/// server.
///
/// Use --keep-data when servers differ and the status asks you to choose. The chosen server becomes
/// the primary, and those that differ from it are cloned. Without --yes, it only shows the
/// differences.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("how").required(true).args(["force_new_cluster", "accept_errant", "force_server", "keep_data"]))]
#[command(group = clap::ArgGroup::new("choose").args(["accept_errant", "force_server", "keep_data"]))]
#[command(mut_arg("addr", |addr| addr.required(false)))]
pub(crate) struct RecoverArgs {
    /// Create a new cluster with this node as its only member.
    #[arg(long, requires = "config", conflicts_with = "addr")]
    pub(crate) force_new_cluster: bool,
    /// Path to the surviving node's config file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Accept the errant transactions on this node's server, and clone the other servers from it.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) accept_errant: Option<u64>,
    /// Keep this node's server, and skip the transactions that it cannot apply.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) force_server: Option<u64>,
    /// Make this node's server the primary, and clone the servers whose data differs from it.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) keep_data: Option<u64>,
    #[command(flatten)]
    pub(crate) at: Option<NodeAddressArgs>,
    /// Confirm --accept-errant, --force-server or --keep-data. The data of other servers is replaced.
    #[arg(long, requires = "choose")]
    pub(crate) yes: bool,
    /// Proceed even if a node is unreachable or still being repaired. Its server is replaced by a
    /// clone too, although it might have been intact.
    #[arg(long, requires = "accept_errant")]
    pub(crate) no_wait: bool,
    /// Confirm --force-new-cluster: the other nodes are lost and will never run again. Without this
    /// flag, the command only shows what would change.
    #[arg(long, requires = "force_new_cluster")]
    pub(crate) confirm_others_lost: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(args: &RecoverArgs) -> anyhow::Result<()> {
    if let (Some(at), Some(node)) = (&args.at, args.keep_data) {
        return keep_data::run(at, node, args.yes, args.output).await;
    }
    match (
        &args.config,
        &args.at,
        args.accept_errant,
        args.force_server,
    ) {
        (Some(config), _, None, None) => run_force_new_cluster(config, args).await,
        (None, Some(at), Some(node), None) => {
            eprintln!("{ERRANT_WARNING}\n");
            accept_errant(at, node, args, DisasterRecoveryReport::AcceptErrant).await
        }
        (None, Some(at), None, Some(node)) => {
            force_server::run(at, node, args.yes, args.output).await?;
            accept_errant(at, node, args, DisasterRecoveryReport::ForceServer).await
        }
        _ => bail!(
            "pass --force-new-cluster with --config, or --accept-errant, --force-server or --keep-data with --addr"
        ),
    }
}

/// Prints a step of a recovery that is still in progress. With `--json`, standard output is reserved
/// for the final report.
fn print_step(output: OutputArgs, text: &str) {
    match output.json {
        true => eprint!("{text}"),
        false => print!("{text}"),
    }
}

/// Shows which transactions would be accepted. With `--yes`, then asks the leader to accept exactly
/// that set.
async fn accept_errant(
    at: &NodeAddressArgs,
    node: u64,
    args: &RecoverArgs,
    to_report: fn(ErrantGtidRecoveryReport) -> DisasterRecoveryReport,
) -> anyhow::Result<()> {
    let mut request = AcceptErrantRequest {
        node,
        do_not_wait: args.no_wait || args.force_server.is_some(),
        executed_gtid_set: None,
        by: Some(admin::requester()),
    };
    let plan = send_accept_errant(at, request.clone()).await?;
    if !plan.accepted {
        bail!("refused: {}", plan.text);
    }
    let mut report = ErrantGtidRecoveryReport::from_plan(node, &plan)?;
    if !args.yes {
        args.output
            .print(&to_report(report), DisasterRecoveryReport::format)?;
        bail!("nothing was changed. Pass --yes to proceed");
    }
    print_step(args.output, &report.format_plan());
    request.executed_gtid_set = Some(plan.executed_gtid_set);
    let reply = send_accept_errant(at, request).await?;
    if !reply.accepted {
        bail!("refused: {}", reply.text);
    }
    report.set_applied(reply.text);
    args.output
        .print(&to_report(report), DisasterRecoveryReport::format)
}

async fn send_accept_errant(
    at: &NodeAddressArgs,
    request: AcceptErrantRequest,
) -> anyhow::Result<AcceptErrantReply> {
    let call = admin::call(at, async |client| client.accept_errant(request).await);
    let timeout_secs = REQUEST_TIMEOUT.as_secs();
    let timed_out = || {
        format!(
            "{} did not respond within {timeout_secs} s; check the state of the cluster \
         before retrying",
            at.addr
        )
    };
    timeout(REQUEST_TIMEOUT, call)
        .await
        .with_context(timed_out)?
}

async fn run_force_new_cluster(config: &Path, args: &RecoverArgs) -> anyhow::Result<()> {
    let config = Config::load(config)?.with_recorded_peers();
    eprintln!("{NEW_CLUSTER_WARNING}\n");
    let parts = server_parts(&config, &NodeRuntimes::current()).await?;
    let confirmed = args.confirm_others_lost;
    let forced = force_new_cluster(&config, parts, confirmed).await?;
    let report = ForceNewClusterReport::new(config.node, &forced, confirmed);
    args.output.print(
        &DisasterRecoveryReport::ForceNewCluster(report),
        DisasterRecoveryReport::format,
    )?;
    if !confirmed {
        bail!("nothing was changed. Pass --confirm-others-lost to proceed");
    }
    Ok(())
}
