//! `quorate follow start`: starts replication on a follower that already has an earlier state of
//! the source's data.

use anyhow::{Context, bail, ensure};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::print_step;
use quorate_client::output::time::elapsed_ms;
use quorate_types::GtidSet;
use tokio::time::Instant;

use super::lag_trend::CatchUpOutcome;
use super::report::StartReplicationReport;
use super::server::connect;
use super::side::{ReplicationEndpoint, SourceAndFollowerArgs};
use super::state::describe_gtids;

/// Start replication on a cluster or server that already has an earlier state of the source's data.
///
/// Use this when a former source returns after a take-over, or when the source's address or
/// password has changed. The follower becomes read-only. The command waits until it has caught up;
/// Ctrl-C stops waiting but does not stop replication.
#[derive(Debug, clap::Args)]
pub struct StartReplicationArgs {
    #[command(flatten)]
    sides: SourceAndFollowerArgs,
    /// Ignore these transactions, which exist only on the follower and changed no data (such as
    /// FLUSH).
    #[arg(long, value_name = "GTIDS")]
    ignore: Option<GtidSet>,
    /// Resume even though the source refused to replicate to the follower. This asserts that the
    /// source has not lost any transactions.
    #[arg(long)]
    assume_no_data_loss: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: &StartReplicationArgs) -> anyhow::Result<()> {
    let started = Instant::now();
    let (mut source, mut follower) = args.sides.read().await?;
    let ignored = args.ignore.clone().unwrap_or_default();
    ensure!(
        !follower.has_data_without_gtids().await?,
        "{follower} has schemas but no GTIDs, probably from an interrupted copy; drop the schemas \
         and run `quorate follow copy`"
    );
    let state = follower.fetch_state().await?;
    if let Some(refused) = state
        .replication
        .filter(|replication| replication.is_refused && !args.assume_no_data_loss)
    {
        bail!(
            "cannot safely resume replication on {follower}: {}. A source that has lost \
             transactions reuses their GTIDs, which no check can detect. Take a new copy, or pass \
             --assume-no-data-loss",
            refused.error
        );
    }
    let accepts_writes = state.accepts_writes;
    // Otherwise, swapping the two files by mistake would stop the only side that accepts writes.
    ensure!(
        !accepts_writes || source.fetch_state().await?.accepts_writes,
        "{follower} accepts writes, but {source} does not. Swap --source and --follower, or move \
         the writes with `quorate follow switch`"
    );
    check_gtids_compatible(&mut source, &mut follower, &ignored).await?;
    follower.check_can_follow(&mut source).await?;
    if accepts_writes {
        let stop_and_recheck = async {
            follower.stop_writes().await?;
            check_gtids_compatible(&mut source, &mut follower, &ignored).await
        };
        if let Err(error) = stop_and_recheck.await {
            return Err(follower.undo_stop_writes(error).await);
        }
    }
    start_replication(&mut source, &mut follower, args.output).await?;
    wait_until_caught_up(&mut source, &mut follower, args.output).await?;
    let report = StartReplicationReport {
        source: source.summary(),
        follower: follower.summary(),
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, |_| String::new())
}

/// Makes `follower` read-only, and starts its replication from `source`.
pub(super) async fn start_replication(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
    output: OutputArgs,
) -> anyhow::Result<()> {
    follower.follow(source).await?;
    print_step(
        output,
        format_args!("Replication started: {follower} is now read-only and follows {source}."),
    );
    Ok(())
}

/// Waits until `follower` has caught up with `source`, and prints the progress. A lag that does not
/// shrink ends the wait without an error, because replication works.
pub(super) async fn wait_until_caught_up(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
    output: OutputArgs,
) -> anyhow::Result<CatchUpOutcome> {
    let outcome = follower.catch_up(source).await?;
    match outcome {
        CatchUpOutcome::CaughtUp => print_step(output, "The follower has caught up."),
        CatchUpOutcome::Lagging(lag) => eprintln!(
            "Replication is running, but {follower} is {:.1} s behind and is not gaining on the \
             source. Monitor it with `quorate follow status`.",
            lag.as_secs_f64()
        ),
    }
    Ok(outcome)
}

/// Checks that the follower has no transactions that the source is missing (apart from `ignored`),
/// and that the source's binlogs still contain every transaction that the follower needs.
pub(super) async fn check_gtids_compatible(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
    ignored: &GtidSet,
) -> anyhow::Result<()> {
    // Read the follower first, so that it cannot appear to be ahead of the source.
    let follower_gtids = follower.fetch_state().await?.executed;
    let source_gtids = source.fetch_state().await?.executed;
    let errant = follower_gtids.difference(&source_gtids).difference(ignored);
    if !errant.is_empty() {
        bail!(
            "{follower} cannot follow {source}: it has {} that the source does not have. Keep \
             applications away from the follower, save these transactions (with mysqlbinlog, or \
             `quorate binlog export --exclude-gtids {}`), and start over with `quorate follow copy`. If \
             they changed no data, pass them to --ignore",
            describe_gtids(&errant),
            follower_gtids.intersection(&source_gtids)
        );
    }
    let connected = connect(source.config.binlog()?).await;
    let mut session = connected
        .with_context(|| format!("failed to log in to {source} with the replication account"))?;
    let purged = session.gtid_purged().await?.difference(&follower_gtids);
    ensure!(
        purged.is_empty(),
        "{follower} is missing {} that {source} no longer has in its binlogs; take a new copy with \
         `quorate follow copy`",
        describe_gtids(&purged)
    );
    Ok(())
}
