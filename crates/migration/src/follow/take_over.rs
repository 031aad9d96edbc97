//! `quorate follow take-over`: enables writes on a follower whose source is lost.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{
    ProgressMeter, ProgressReporter, ProgressTotal, ProgressUnit, print_step,
};
use quorate_types::{ClusterWriteMode, GtidSet};
use quorate_wire::v1::FollowReply;
use tokio::time::sleep;

use super::cluster::ClusterAdminClient;
use super::report::{ForcedPromotionDataLoss, ForcedPromotionReport, ReverseReplicationStatus};
use super::server::StandaloneServerClient;
use super::side::ReplicationEndpoint;
use super::side_config::ReplicationEndpointConfig;
use super::start::{check_gtids_compatible, start_replication, wait_until_caught_up};
use super::state::describe_gtids;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Promote a follower to accept writes after its source was lost.
///
/// The follower first applies everything that it has received. The command then reports which
/// transactions may be missing, and continues only with --force. If the source comes back, it
/// accepts writes until it is stopped; see --source.
#[derive(Debug, clap::Args)]
pub struct TakeOverArgs {
    /// TOML file that describes the cluster or server to promote.
    #[arg(long, value_name = "FILE")]
    follower: PathBuf,
    /// Accept the loss of any transactions that the follower is missing.
    #[arg(long)]
    force: bool,
    /// TOML file that describes the lost source. The command then waits until the source is
    /// reachable, stops writes on it, and makes it follow the promoted side.
    #[arg(long, value_name = "FILE", requires = "force")]
    source: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The state of a follower after it has applied everything that it can.
struct GtidSetsAfterRelayLogDrain {
    executed: GtidSet,
    /// Transactions that the source is known to have committed, whether or not the follower
    /// received them.
    known: GtidSet,
    /// Message that explains whether the source may have committed further, unknown transactions.
    loss_warning: String,
}

/// The progress of a follower that applies the transactions that it has received.
struct RelayLogDrainProgress {
    meter: ProgressMeter,
    /// The largest number of remaining transactions so far.
    total: u64,
}

impl RelayLogDrainProgress {
    fn new() -> Self {
        Self {
            meter: ProgressMeter::new(ProgressUnit::Transactions),
            total: 0,
        }
    }

    fn update(&mut self, remaining: u64) {
        self.total = self.total.max(remaining);
        let (applied, total) = (self.total - remaining, ProgressTotal::Exact(self.total));
        self.meter.update(applied, total, |amount| {
            format!("applying received transactions: {amount}")
        });
    }
}

pub(super) async fn run(args: &TakeOverArgs) -> anyhow::Result<()> {
    let config = ReplicationEndpointConfig::read(&args.follower)?;
    let old_source = args
        .source
        .as_deref()
        .map(ReplicationEndpoint::read)
        .transpose()?;
    let mut report = ForcedPromotionReport::default();
    if old_source.is_some() {
        report.reverse_replication = ReverseReplicationStatus::NotStarted;
    }
    if config.nodes.is_empty() {
        let mut server = StandaloneServerClient::new(config.sql()?.clone());
        if let Some(drained) = drain_server(&mut server).await? {
            confirm(args, &drained, &mut report)?;
            server.enable_writes(&drained.executed.into()).await?;
        }
    } else {
        let mut cluster = ClusterAdminClient::new(config.nodes);
        if let Some(drained) = drain_cluster(&mut cluster).await? {
            confirm(args, &drained, &mut report)?;
            let result = cluster
                .set_writer(&ClusterWriteMode::Clients, &drained.executed.into())
                .await;
            result.context(
                "failed to confirm the take-over (the cluster may have received the request and \
                 enable writes later; run the command again)",
            )?;
        }
    }
    report.promoted = true;
    print_step(
        args.output,
        "The former follower now accepts writes and no longer follows a source.",
    );
    let demoted = match old_source {
        Some(old_source) => demote_old_source(args, old_source, &mut report).await,
        None => Ok(()),
    };
    // The follower was promoted even if the old source cannot follow it, so print the report first.
    args.output.print(&report, |_| String::new())?;
    demoted
}

/// Waits for the lost source to return, stops writes on it, and makes it follow the promoted side.
/// If it cannot follow, it stays read-only. Records each completed step in `report`.
async fn demote_old_source(
    args: &TakeOverArgs,
    mut old_source: ReplicationEndpoint,
    report: &mut ForcedPromotionReport,
) -> anyhow::Result<()> {
    let (mut promoted, output) = (ReplicationEndpoint::read(&args.follower)?, args.output);
    print_step(
        output,
        format_args!(
            "Waiting for {old_source} to return, in order to stop writes on it. Ctrl-C only \
             cancels this wait."
        ),
    );
    let mut progress = ProgressReporter::new();
    loop {
        let stop = async {
            let (old_id, promoted_id) = (old_source.identity().await?, promoted.identity().await?);
            // Days may have passed, and an operator may have switched the writes back in the
            // meantime.
            if old_id == promoted_id || !promoted.fetch_state().await?.accepts_writes {
                return Ok(false);
            }
            old_source.stop_writes().await.map(|()| true)
        };
        match stop.await {
            Ok(true) => break,
            Ok(false) => bail!(
                "{promoted} is the same as {old_source}, or no longer accepts writes; nothing was stopped"
            ),
            Err(error) => progress.report(|| format!("waiting: {error:#}")),
        }
        sleep(POLL_INTERVAL).await;
    }
    report.source_stopped = true;
    print_step(output, "The former source is back and is now read-only.");
    check_gtids_compatible(&mut promoted, &mut old_source, &GtidSet::new()).await?;
    start_replication(&mut promoted, &mut old_source, output).await?;
    report.reverse_replication = ReverseReplicationStatus::Started;
    let outcome = wait_until_caught_up(&mut promoted, &mut old_source, output).await?;
    report.reverse_replication = outcome.into();
    Ok(())
}

/// Shows which transactions may be lost, and adds them to `report`. Without `--force`, prints the
/// report and fails.
fn confirm(
    args: &TakeOverArgs,
    drained: &GtidSetsAfterRelayLogDrain,
    report: &mut ForcedPromotionReport,
) -> anyhow::Result<()> {
    let print = |text: &str| print_step(args.output, text);
    print(&format!(
        "The follower has {}.",
        describe_gtids(&drained.executed)
    ));
    let missing = drained.known.difference(&drained.executed);
    match missing.is_empty() {
        true => print("No known transactions of the source are missing."),
        false => print(&format!(
            "The follower is missing {}.",
            describe_gtids(&missing)
        )),
    }
    print(&drained.loss_warning);
    report.possible_loss = Some(ForcedPromotionDataLoss {
        executed_gtid_set: drained.executed.to_string(),
        missing_gtid_set: missing.to_string(),
        missing_transactions: missing.count(),
        warning: drained.loss_warning.clone(),
    });
    if !args.force {
        args.output.print(&*report, |_| String::new())?;
        bail!(
            "nothing was changed. Pass --force to accept the loss of these transactions and \
             enable writes"
        );
    }
    Ok(())
}

/// Waits until the cluster has applied what it has received, or stops applying. Returns `None` if
/// it already accepts writes.
async fn drain_cluster(
    cluster: &mut ClusterAdminClient,
) -> anyhow::Result<Option<GtidSetsAfterRelayLogDrain>> {
    let mut progress = RelayLogDrainProgress::new();
    let mut known = GtidSet::new();
    let mut received = None;
    loop {
        let reply = cluster.fetch_status().await?;
        if reply.following.is_none() {
            return Ok(None);
        }
        let executed = GtidSet::try_from_wire(&reply.accepted_gtid_set)?;
        let received_now = GtidSet::try_from_wire(&reply.received_gtid_set)?;
        known.union(&received_now);
        if let Some(at_source) = &reply.source_gtid_set {
            known.union(&GtidSet::try_from_wire(at_source)?);
        }
        // Wait only for what had been received at the start and still is: a live source keeps
        // sending more, and after a failover the new primary has received nothing.
        let wanted = received
            .get_or_insert_with(|| received_now.clone())
            .intersection(&received_now);
        let remaining = wanted.difference(&executed).count();
        if remaining == 0 || !reply.is_applying {
            let loss_warning = describe_possible_loss(&reply);
            return Ok(Some(GtidSetsAfterRelayLogDrain {
                executed,
                known,
                loss_warning,
            }));
        }
        progress.update(remaining);
        sleep(POLL_INTERVAL).await;
    }
}

fn describe_possible_loss(reply: &FollowReply) -> String {
    let view = reply.following.clone().unwrap_or_default();
    let silent_secs = view.silent_ms as f64 / 1000.0;
    if view.source.is_empty() {
        "The follower has no source. If a switch was interrupted, the other side may be accepting \
         writes."
            .to_owned()
    } else if reply.source_gtid_set.is_none() {
        "Any later transaction may be missing: the source has never responded to the current primary.".to_owned()
    } else if view.silent_ms < 1000 && view.trouble.is_empty() {
        "The source is still reachable and may be accepting writes. Consider `quorate follow \
         switch`, which loses nothing."
            .to_owned()
    } else {
        format!(
            "Transactions that the source committed after its last response, {silent_secs:.1} s ago, \
             may be missing."
        )
    }
}

/// Waits until the server has applied what it has received, or stops applying. Returns `None` if it
/// already accepts writes and has no source.
async fn drain_server(
    server: &mut StandaloneServerClient,
) -> anyhow::Result<Option<GtidSetsAfterRelayLogDrain>> {
    let mut progress = RelayLogDrainProgress::new();
    let known = server.received_gtids().await?;
    loop {
        let state = server.fetch_state().await?;
        if state.accepts_writes && state.replication.is_none() {
            return Ok(None);
        }
        let remaining = known.difference(&state.executed).count();
        if remaining == 0
            || state
                .replication
                .is_none_or(|replication| !replication.is_applying)
        {
            return Ok(Some(GtidSetsAfterRelayLogDrain {
                executed: state.executed,
                known,
                loss_warning: "Any later transaction of the source may be missing.".to_owned(),
            }));
        }
        progress.update(remaining);
        sleep(POLL_INTERVAL).await;
    }
}
