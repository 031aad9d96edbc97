//! `quorate follow switch`: moves writes from the source to the follower without losing a commit,
//! then reverses the replication.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use tokio::time::{Instant, sleep, timeout};

use super::brake::Brake;
use super::side::{Side, Sides};
use super::standing::{Count, Handover, transactions};
use super::start::follow;
use crate::say::interrupt::{Interrupt, unless_interrupted};
use crate::say::progress::Progress;
use crate::say::time::duration;

/// With `--writes-are-stopped`, how long the source must commit nothing before the operator's claim
/// is trusted.
const QUIET: Duration = Duration::from_secs(1);
/// Delay between checks for open transactions. InnoDB refreshes `INNODB_TRX` only after it has not
/// been read for 100 ms.
const AGAIN: Duration = Duration::from_millis(110);
/// How long clients get to roll back their open transactions, which can no longer commit, before
/// their sessions are killed.
const PATIENCE: Duration = Duration::from_millis(300);
const LAST_LOOK_MAX: Duration = Duration::from_secs(5);

/// Switch writes from the source to the follower without losing a commit, then reverse the
/// replication.
///
/// The command waits until the follower has nearly caught up, stops writes on the source, waits for
/// the remaining transactions, checks that none is missing, and enables writes on the follower. If
/// that fails, writes on the source are enabled again. To fail back, run the command with the two
/// files swapped.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchArgs {
    #[command(flatten)]
    sides: Sides,
    /// Maximum write pause. Abort if the follower has not caught up this long after writes were
    /// stopped.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "4s")]
    pause: Duration,
    /// Do not throttle commits on the source server if the follower is not keeping up. The command
    /// may then wait indefinitely.
    #[arg(long, alias = "no-slow-down")]
    no_throttle: bool,
    /// Do not set up reverse replication: leave the source read-only, without following the new
    /// writer.
    #[arg(long, alias = "no-way-back")]
    no_reverse_replication: bool,
    /// Confirm that you have stopped all writers. Use this for a source that cannot be made
    /// read-only, as with some cloud services.
    #[arg(long)]
    writes_are_stopped: bool,
}

pub(super) async fn run(args: &SwitchArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    if !args.no_reverse_replication {
        let may = source.may_follow(&mut follower).await;
        may.context("reverse replication is not possible, so nothing was changed (fix the cause, \
             or pass --no-reverse-replication)")?;
    }
    let (of_source, of_follower) = (source.look().await?, follower.look().await?);
    let is_open = of_source.takes_writes && !args.writes_are_stopped;
    if of_follower.takes_writes && of_follower.follows.is_none() {
        ensure!(
            !is_open,
            "{source} and {follower} both accept writes; see `quorate follow start`"
        );
        let lacks = of_source
            .executed
            .difference(&follower.look().await?.executed);
        ensure!(
            lacks.is_empty(),
            "{follower} accepts writes, but is missing {} from {source}",
            transactions(&lacks)
        );
        println!("Writes already go to {follower}.");
    } else {
        // True if a switch in the opposite direction was interrupted, and this command undoes it.
        let is_undone =
            of_follower.follows.is_none() && source.follows(&follower).await? == Some(true);
        ensure!(
            of_source.follows.is_none() || is_undone,
            "{source} itself replicates from another source, which has the writes; switch from \
             that source, or stop that replication first"
        );
        follower.must_follow(&source).await?;
        follower.may_open().await.context("nothing was changed")?;
        // From here on, signals are caught, so that the source is not left throttled or read-only.
        let mut interrupt = Interrupt::new()?;
        let mut brake = Brake::of(&source).filter(|_| !args.no_throttle);
        let moved = async {
            // An interrupted switch may have stopped the follower's replication already.
            if of_source.takes_writes || !of_follower.executed.contains_set(&of_source.executed) {
                get_close((&mut source, &mut follower), brake.as_mut(), &mut interrupt).await?;
            }
            follower.must_follow(&source).await?;
            move_writes(args, (&mut source, is_open), &mut follower, &mut interrupt).await
        };
        let moved = Box::pin(moved).await;
        if let Some(brake) = brake {
            brake.release().await;
        }
        moved?;
    }
    if args.no_reverse_replication {
        return Ok(());
    }
    // Signal handlers were installed above, so a signal no longer terminates the process by itself.
    let back =
        unless_interrupted("interrupted", Box::pin(follow(&mut follower, &mut source))).await;
    back.context("writes were switched, but reverse replication is not running yet (fix the cause \
         and run the command again)")
}

/// Waits until the follower has nearly caught up, throttling the source if a throttle is given.
async fn get_close(
    (source, follower): (&mut Side, &mut Side),
    brake: Option<&mut Brake>,
    interrupt: &mut Interrupt,
) -> anyhow::Result<()> {
    let watched = Side::of(follower.file.clone())?;
    let slows = async {
        match brake {
            Some(brake) => brake.apply(watched).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = interrupt.came() => bail!("interrupted; writes were not switched"),
        close = follower.catch_up(source) => close,
        never = slows => match never {},
    }
}

async fn move_writes(
    args: &SwitchArgs,
    (source, was_open): (&mut Side, bool),
    follower: &mut Side,
    interrupt: &mut Interrupt,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let drained = async {
        if !args.writes_are_stopped {
            // Do not cancel this call: the source could become read-only after the attempt to
            // re-enable writes.
            source.stop_writes().await?;
        }
        let mut waits_for = "the follower did not apply the remaining transactions";
        let left = args.pause.saturating_sub(began.elapsed());
        let drained = tokio::select! {
            biased;
            () = interrupt.came() => bail!("interrupted"),
            drained = timeout(left, drain(args, (source, follower), &mut waits_for)) => drained,
        };
        drained.map_err(|_| anyhow!("{waits_for} within the maximum write pause (--pause)"))?
    };
    let all = match drained.await {
        Ok(all) => all,
        Err(error) if was_open => return Err(source.reopen(error).await),
        Err(error) => {
            return Err(error.context(format!(
                "neither side accepts writes (run the command again, or enable writes on {source} \
                 with `quorate follow take-over`)"
            )));
        }
    };
    follower.open(&all).await.with_context(|| {
        format!(
            "{source} is read-only, and {follower} has all its transactions but may not accept \
             writes yet. Run the command again, or swap the two files to fail back. If the \
             follower is lost, enable writes on the source with `quorate follow take-over`. Cause"
        )
    })?;
    let pause = began.elapsed().as_secs_f64();
    // Skip this final check if the source has just become unreachable.
    if let Ok(Ok(now)) = timeout(LAST_LOOK_MAX, source.look()).await {
        let more = now.executed.difference(&all.needed);
        ensure!(
            more.is_empty() && (!now.takes_writes || args.writes_are_stopped),
            "{follower} now accepts writes, but writes were also re-enabled on {source}, which has \
             committed {} since; stop writes there",
            transactions(&more)
        );
    }
    println!(
        "Writes now go to {follower}, after a pause of {pause:.2} s. It has all transactions of \
         the source."
    );
    Ok(())
}

/// Waits until the follower has all transactions of the source and the source cannot commit any
/// more. Sets `timeout_reason` to the reason to report if the caller's timeout expires.
async fn drain(
    args: &SwitchArgs,
    (source, follower): (&mut Side, &mut Side),
    waits_for: &mut &'static str,
) -> anyhow::Result<Handover> {
    let began = Instant::now();
    let (all, disabled_events) = loop {
        let ends = began.elapsed() > PATIENCE && !args.writes_are_stopped;
        // `super_read_only` does not block `XA PREPARE` and `XA COMMIT`, so wait until no open or
        // prepared transaction is left.
        let inside = source
            .inside(if ends { Count::OpenAndEnd } else { Count::Open })
            .await?;
        let all = source.look().await?.executed;
        follower.wait_for(&all, false, &mut Progress::new()).await?;
        if !inside.may_commit && !follower.inside(Count::Prepared).await?.may_commit {
            break (all, inside.disabled_events);
        }
        *waits_for =
            "an open or prepared transaction on the source (see XA RECOVER) did not finish";
        sleep(AGAIN).await;
    };
    if args.writes_are_stopped {
        sleep(QUIET).await;
    }
    // Check the source again, because `read_only` does not block administrators.
    let after = source.look().await?;
    let more = after.executed.difference(&all);
    ensure!(
        more.is_empty(),
        "{source} has committed {} since its writes were stopped",
        transactions(&more)
    );
    ensure!(
        !after.takes_writes || args.writes_are_stopped,
        "writes were re-enabled on {source} during the switch"
    );
    Ok(Handover {
        needed: all,
        disabled_events,
    })
}
