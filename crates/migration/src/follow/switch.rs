//! `quorate follow switch`: moves writes from the source to the follower without losing a commit,
//! then reverses the replication.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_client::output::interrupt::{InterruptListener, unless_interrupted};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressUnit, print_step};
use quorate_client::output::time::{duration_ms, elapsed_ms, parse_duration_arg};
use quorate_types::GtidSet;
use tokio::time::{Instant, sleep, timeout};

use super::compare::DataComparison;
use super::lag_trend::CatchUpOutcome;
use super::report::{ReverseReplicationStatus, WriteSwitchoverReport};
use super::side::{ReplicationEndpoint, SourceAndFollowerArgs};
use super::start::{start_replication, wait_until_caught_up};
use super::state::{
    GtidAndReplicationStatus, OpenTransactionCheckMode, SwitchoverGtidsAndDisabledEvents,
    describe_gtids,
};
use super::throttle::SourceCommitThrottle;

/// With `--writes-are-stopped`, how long the source must commit nothing before the operator's claim
/// is trusted.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// Delay between checks for open transactions. InnoDB refreshes `INNODB_TRX` only after it has not
/// been read for 100 ms.
const TRX_POLL_INTERVAL: Duration = Duration::from_millis(110);
/// How long clients get to roll back their open transactions, which can no longer commit, before
/// their sessions are killed.
const KILL_GRACE_PERIOD: Duration = Duration::from_millis(300);
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Switch writes from the source to the follower without losing a commit, then reverse the
/// replication.
///
/// The command waits until the follower has nearly caught up, stops writes on the source, waits for
/// the remaining transactions, checks that none is missing, and enables writes on the follower. If
/// that fails, writes on the source are enabled again. To fail back, run the command with the two
/// files swapped.
///
/// The rows of all tables are compared first, under writes. Changed tables are compared again during
/// the pause. If a table differs, the writes stay on the source.
///
/// After the switch, the command waits until reverse replication has caught up. Ctrl-C ends only
/// that wait: the writes stay switched, and reverse replication keeps running.
#[derive(Debug, clap::Args)]
pub struct WriteSwitchoverArgs {
    #[command(flatten)]
    sides: SourceAndFollowerArgs,
    /// Maximum write pause. Abort if the follower has not caught up this long after writes were
    /// stopped.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_arg, default_value = "4s")]
    pause: Duration,
    /// Do not compare the rows of the two sides.
    #[arg(long)]
    no_compare: bool,
    /// Do not throttle commits on the source server if the follower is not keeping up. The command
    /// then fails if the lag does not shrink.
    #[arg(long)]
    no_throttle: bool,
    /// Do not set up reverse replication: leave the source read-only, without following the new
    /// writer.
    #[arg(long)]
    no_reverse_replication: bool,
    /// Confirm that you have stopped all writers. Use this for a source that cannot be made
    /// read-only, as with some cloud services.
    #[arg(long)]
    writes_are_stopped: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: &WriteSwitchoverArgs) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let (mut source, mut follower) = args.sides.read().await?;
    let mut comparison = Box::pin(select_comparison(args, &mut source, &mut follower)).await?;
    let pause = switch_writes(args, &mut source, &mut follower, comparison.as_mut()).await?;
    let comparison = pause.and(comparison).map(|comparison| comparison.report);
    if let Some(report) = comparison
        .as_ref()
        .filter(|report| !report.not_rechecked.is_empty())
    {
        print_step(
            args.output,
            format_args!(
                "These tables were equal before the pause, and too large to compare again during it: {}.",
                report.not_rechecked.join(", ")
            ),
        );
    }
    let mut report = WriteSwitchoverReport {
        from: source.summary(),
        to: follower.summary(),
        pause_ms: pause.map(duration_ms),
        comparison,
        reverse_replication: ReverseReplicationStatus::NotRequested,
        duration_ms: 0,
    };
    let state = &mut report.reverse_replication;
    let reversed = match args.no_reverse_replication {
        true => Ok(()),
        false => reverse_replication(&mut follower, &mut source, args.output, state).await,
    };
    // The writes were switched even if reverse replication failed, so print the report first.
    report.duration_ms = elapsed_ms(started_at);
    args.output.print(&report, |_| String::new())?;
    reversed
}

/// Returns the comparison for this switch, or `None` if it compares no data.
async fn select_comparison(
    args: &WriteSwitchoverArgs,
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
) -> anyhow::Result<Option<DataComparison>> {
    if args.no_compare {
        return Ok(None);
    }
    // The writes have moved already, or return to the side that had them before an interrupted
    // switch. That side has the original rows, and the other one may lag behind it.
    let state = follower.fetch_state().await?;
    if state.replication.is_none()
        && (state.accepts_writes || source.is_following(follower).await? == Some(true))
    {
        return Ok(None);
    }
    for (side, is_source) in [(source, true), (follower, false)] {
        if let Some(obstacle) = side.comparison_obstacle(is_source).await? {
            bail!(
                "cannot compare the rows of the two sides: on {side}, {obstacle}. Grant that, or pass --no-compare"
            );
        }
    }
    Ok(Some(DataComparison::new(args.pause, args.output)))
}

/// Makes the former source follow the new writer and waits until it has caught up. Keeps `state` up
/// to date.
async fn reverse_replication(
    writer: &mut ReplicationEndpoint,
    former_source: &mut ReplicationEndpoint,
    output: OutputArgs,
    state: &mut ReverseReplicationStatus,
) -> anyhow::Result<()> {
    *state = ReverseReplicationStatus::NotStarted;
    let reverse = async {
        start_replication(writer, former_source, output).await?;
        *state = ReverseReplicationStatus::Started;
        print_step(
            output,
            format_args!(
                "The switch is complete, and applications can use {writer}. Waiting for \
                 {former_source} to catch up. Ctrl-C ends only this wait: the writes stay \
                 switched, and reverse replication keeps running."
            ),
        );
        let outcome = wait_until_caught_up(writer, former_source, output).await?;
        *state = outcome.into();
        Ok(())
    };
    // The switch installed signal handlers, so a signal no longer terminates the process by itself.
    let reversed = unless_interrupted("interrupted", Box::pin(reverse)).await;
    reversed.context(match state {
        ReverseReplicationStatus::NotStarted => {
            "writes were switched, but reverse replication is not running yet (fix the cause and \
             run the command again)"
        }
        _ => {
            "writes were switched and reverse replication was started, but it has not caught up \
             (check it with `quorate follow status`, with the two files swapped)"
        }
    })
}

/// Moves the writes from `source` to `follower`. Returns the length of the write pause, or `None` if
/// the follower already had the writes.
async fn switch_writes(
    args: &WriteSwitchoverArgs,
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
    mut comparison: Option<&mut DataComparison>,
) -> anyhow::Result<Option<Duration>> {
    if !args.no_reverse_replication {
        let checked = source.check_can_follow(follower).await;
        checked.context(
            "reverse replication is not possible, so nothing was changed (fix the cause, \
             or pass --no-reverse-replication)",
        )?;
    }
    let (source_state, follower_state) =
        (source.fetch_state().await?, follower.fetch_state().await?);
    let is_writable = source_state.accepts_writes && !args.writes_are_stopped;
    if follower_state.accepts_writes && follower_state.replication.is_none() {
        ensure!(
            !is_writable,
            "{source} and {follower} both accept writes; see `quorate follow start`"
        );
        let missing = source_state
            .executed
            .difference(&follower.fetch_state().await?.executed);
        ensure!(
            missing.is_empty(),
            "{follower} accepts writes, but is missing {} from {source}",
            describe_gtids(&missing)
        );
        print_step(
            args.output,
            format_args!("Writes already go to {follower}."),
        );
        Ok(None)
    } else {
        // True if a switch in the opposite direction was interrupted, and this command undoes it.
        let is_undo = follower_state.replication.is_none()
            && source.is_following(follower).await? == Some(true);
        ensure!(
            source_state.replication.is_none() || is_undo,
            "{source} itself replicates from another source, which has the writes; switch from \
             that source, or stop that replication first"
        );
        follower.ensure_no_other_source(source).await?;
        follower
            .check_can_enable_writes()
            .await
            .context("nothing was changed")?;
        // From here on, signals are caught, so that the source is not left throttled or read-only.
        let mut interrupt = InterruptListener::new()?;
        let mut throttle = SourceCommitThrottle::for_source(source).filter(|_| !args.no_throttle);
        let switched = async {
            // An interrupted switch may have stopped the follower's replication already.
            let may_lag = source_state.accepts_writes
                || !follower_state.executed.contains_set(&source_state.executed);
            let (sides, first) = ((&mut *source, &mut *follower), comparison.as_deref_mut());
            let lag_max = may_lag.then_some(args.pause / 2);
            prepare_pause(sides, lag_max, first, throttle.as_mut(), &mut interrupt).await?;
            follower.ensure_no_other_source(source).await?;
            let from = (&mut *source, is_writable);
            move_writes(args, from, follower, comparison, &mut interrupt).await
        };
        let switched = Box::pin(switched).await;
        if let Some(throttle) = throttle {
            throttle.release().await;
        }
        switched.map(Some)
    }
}

/// Compares the data, and waits until the follower has nearly caught up. Throttles the source if a
/// throttle is given. `lag_max` is the longest steady lag to accept, or `None` if the follower cannot
/// be behind.
async fn prepare_pause(
    (source, follower): (&mut ReplicationEndpoint, &mut ReplicationEndpoint),
    lag_max: Option<Duration>,
    comparison: Option<&mut DataComparison>,
    throttle: Option<&mut SourceCommitThrottle>,
    interrupt: &mut InterruptListener,
) -> anyhow::Result<()> {
    let monitor = ReplicationEndpoint::from_config(follower.config.clone())?;
    let throttling = async {
        match throttle {
            Some(throttle) => throttle.run(monitor).await,
            None => std::future::pending().await,
        }
    };
    let prepare = Box::pin(async {
        if let Some(comparison) = comparison {
            if let Some(lag_max) = lag_max {
                ensure_lag_fits(follower.catch_up(source).await?, lag_max)?;
            }
            let compared = comparison.compare_under_writes(source, follower).await;
            compared.context("writes were not switched")?;
        }
        match lag_max {
            Some(lag_max) => ensure_lag_fits(follower.catch_up(source).await?, lag_max),
            None => Ok(()),
        }
    });
    tokio::select! {
        biased;
        () = interrupt.recv() => bail!("interrupted; writes were not switched"),
        prepared = prepare => prepared,
        never = throttling => match never {},
    }
}

/// Fails if the follower's lag stays above `lag_max`.
fn ensure_lag_fits(outcome: CatchUpOutcome, lag_max: Duration) -> anyhow::Result<()> {
    match outcome {
        CatchUpOutcome::Lagging(lag) if lag > lag_max => bail!(
            "writes were not switched: the follower is {:.1} s behind and is not gaining on the \
             source. Reduce the write load, or raise --pause to more than twice the lag",
            lag.as_secs_f64()
        ),
        CatchUpOutcome::Lagging(_) | CatchUpOutcome::CaughtUp => Ok(()),
    }
}

/// Stops writes on the source and enables them on the follower. Returns the length of the write
/// pause.
async fn move_writes(
    args: &WriteSwitchoverArgs,
    (source, was_writable): (&mut ReplicationEndpoint, bool),
    follower: &mut ReplicationEndpoint,
    comparison: Option<&mut DataComparison>,
    interrupt: &mut InterruptListener,
) -> anyhow::Result<Duration> {
    let started_at = Instant::now();
    let drained = async {
        if !args.writes_are_stopped {
            // Do not cancel this call: the source could become read-only after the attempt to
            // re-enable writes.
            source.stop_writes().await?;
        }
        let mut timeout_reason = "the follower did not apply the remaining transactions";
        let remaining = args.pause.saturating_sub(started_at.elapsed());
        let drained = tokio::select! {
            biased;
            () = interrupt.recv() => bail!("interrupted"),
            drained = timeout(remaining, drain(args, (source, follower), comparison, &mut timeout_reason)) => drained,
        };
        drained.map_err(|_| anyhow!("{timeout_reason} within the maximum write pause (--pause)"))?
    };
    let handover = match drained.await {
        Ok(handover) => handover,
        Err(error) if was_writable => return Err(source.undo_stop_writes(error).await),
        Err(error) if args.writes_are_stopped => {
            return Err(error.context("writes were not switched"));
        }
        Err(error) => {
            return Err(error.context(format!(
                "neither side accepts writes (run the command again, or enable writes on {source} \
                 with `quorate follow take-over`)"
            )));
        }
    };
    follower.enable_writes(&handover).await.with_context(|| {
        format!(
            "{source} is read-only, and {follower} has all its transactions but may not accept \
             writes yet. Run the command again, or swap the two files to fail back. If the \
             follower is lost, enable writes on the source with `quorate follow take-over`. Cause"
        )
    })?;
    let pause = started_at.elapsed();
    let outcome = match timeout(FINAL_CHECK_TIMEOUT, source.fetch_state()).await {
        Ok(Ok(state)) => {
            let stopped =
                ensure_still_stopped(&state, &handover.required_gtids, args.writes_are_stopped);
            stopped.with_context(|| {
                format!("{follower} now accepts writes, so stop the writes on {source}")
            })?;
            "It has all transactions of the source."
        }
        // The switch cannot be refused any more.
        _ => {
            "The source did not respond to the last check: make sure that it has committed nothing since."
        }
    };
    print_step(
        args.output,
        format_args!(
            "Writes now go to {follower}, after a pause of {:.2} s. {outcome}",
            pause.as_secs_f64()
        ),
    );
    Ok(pause)
}

/// Waits until the follower has all transactions of the source and the source cannot commit any
/// more, and finishes the comparison. Sets `timeout_reason` to the reason to report if the caller's
/// timeout expires.
async fn drain(
    args: &WriteSwitchoverArgs,
    (source, follower): (&mut ReplicationEndpoint, &mut ReplicationEndpoint),
    comparison: Option<&mut DataComparison>,
    timeout_reason: &mut &'static str,
) -> anyhow::Result<SwitchoverGtidsAndDisabledEvents> {
    let started_at = Instant::now();
    let (source_gtids, disabled_events) = loop {
        let should_kill = started_at.elapsed() > KILL_GRACE_PERIOD && !args.writes_are_stopped;
        // `super_read_only` does not block `XA PREPARE` and `XA COMMIT`, so wait until no open or
        // prepared transaction is left.
        let pending = source
            .fetch_pending_work(if should_kill {
                OpenTransactionCheckMode::OpenAndKill
            } else {
                OpenTransactionCheckMode::Open
            })
            .await?;
        let source_gtids = source.fetch_state().await?.executed;
        let mut progress = ProgressMeter::new(ProgressUnit::Transactions);
        follower
            .wait_for_gtids(&source_gtids, false, &mut progress)
            .await?;
        if !pending.may_commit
            && !follower
                .fetch_pending_work(OpenTransactionCheckMode::Prepared)
                .await?
                .may_commit
        {
            break (source_gtids, pending.disabled_events);
        }
        *timeout_reason =
            "an open or prepared transaction on the source (see XA RECOVER) did not finish";
        sleep(TRX_POLL_INTERVAL).await;
    };
    if args.writes_are_stopped {
        sleep(QUIET_PERIOD).await;
    }
    if let Some(comparison) = comparison {
        *timeout_reason = "the tables that changed after their comparison were not compared again";
        Box::pin(comparison.compare_in_pause(source, follower)).await?;
    }
    // Check the source again, because `read_only` does not block administrators.
    let final_state = source.fetch_state().await?;
    ensure_still_stopped(&final_state, &source_gtids, args.writes_are_stopped)?;
    Ok(SwitchoverGtidsAndDisabledEvents {
        required_gtids: source_gtids,
        disabled_events: Some(disabled_events),
    })
}

/// Fails if the source has committed more than `stopped_at`, or accepts writes although the command
/// has made it read-only.
fn ensure_still_stopped(
    source: &GtidAndReplicationStatus,
    stopped_at: &GtidSet,
    may_be_writable: bool,
) -> anyhow::Result<()> {
    let extra = source.executed.difference(stopped_at);
    ensure!(
        extra.is_empty(),
        "the source has committed {} since its writes were stopped",
        describe_gtids(&extra)
    );
    ensure!(
        !source.accepts_writes || may_be_writable,
        "writes were re-enabled on the source during the switch"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_lag_above_the_limit_is_refused() {
        let seconds = Duration::from_secs;
        assert!(ensure_lag_fits(CatchUpOutcome::CaughtUp, seconds(1)).is_ok());
        assert!(ensure_lag_fits(CatchUpOutcome::Lagging(seconds(2)), seconds(2)).is_ok());
        assert!(ensure_lag_fits(CatchUpOutcome::Lagging(seconds(3)), seconds(2)).is_err());
    }

    #[test]
    fn source_must_not_commit_or_accept_writes_again() {
        let up_to = |last: u64| -> GtidSet {
            let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-{last}");
            text.parse().unwrap()
        };
        for (last, accepts_writes, may_be_writable, is_stopped) in [
            (5, false, false, true),
            (5, true, true, true),
            (5, true, false, false),
            (6, false, false, false),
            (6, true, true, false),
        ] {
            let source = GtidAndReplicationStatus {
                executed: up_to(last),
                accepts_writes,
                replication: None,
            };
            let result = ensure_still_stopped(&source, &up_to(5), may_be_writable);
            assert_eq!(result.is_ok(), is_stopped, "{source:?}");
        }
    }
}
