//! `quorate follow switch`.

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

/// So long a source must commit nothing if only the operator's word says that its writes are stopped.
const QUIET: Duration = Duration::from_secs(1);
/// InnoDB renews its list of transactions after 100 ms without a reader.
const AGAIN: Duration = Duration::from_millis(110);
/// So long clients may end their open transactions themselves, which can no longer commit.
const PATIENCE: Duration = Duration::from_millis(300);
const LAST_LOOK_MAX: Duration = Duration::from_secs(5);

/// Move the writes from a source to its follower, without losing a commit. The source then follows in turn.
///
/// The command waits until the follower is close, stops writes at the source, waits for the rest, checks that nothing
/// is missing, and opens the follower. If that fails, the source takes writes again. To go back, swap the two files.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchArgs {
    #[command(flatten)]
    sides: Sides,
    /// Give up if the follower still lacks transactions when writes have paused for so long.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "4s")]
    pause: Duration,
    /// Do not delay the commits of a server whose follower does not keep up. The command may then wait for ever.
    #[arg(long)]
    no_slow_down: bool,
    /// Leave the source read-only, and do not let it follow.
    #[arg(long)]
    no_way_back: bool,
    /// For a source that cannot be made read-only, as in some clouds: you have stopped all its writers.
    #[arg(long)]
    writes_are_stopped: bool,
}

pub(super) async fn run(args: &SwitchArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    if !args.no_way_back {
        let may = source.may_follow(&mut follower).await;
        may.context("nothing was changed. Mend the way back, or say --no-way-back")?;
    }
    let (of_source, of_follower) = (source.look().await?, follower.look().await?);
    let is_open = of_source.takes_writes && !args.writes_are_stopped;
    if of_follower.takes_writes && of_follower.follows.is_none() {
        ensure!(
            !is_open,
            "{source} and {follower} both take writes: see `quorate follow start`"
        );
        let lacks = of_source
            .executed
            .difference(&follower.look().await?.executed);
        ensure!(
            lacks.is_empty(),
            "{follower} takes writes, and lacks {} of {source}",
            transactions(&lacks)
        );
        println!("Writes go to {follower} already.");
    } else {
        // A switch the other way was interrupted, and is taken back.
        let is_undone =
            of_follower.follows.is_none() && source.follows(&follower).await? == Some(true);
        ensure!(
            of_source.follows.is_none() || is_undone,
            "{source} replicates from another source, where the writes are: switch from there, or end that first"
        );
        follower.must_follow(&source).await?;
        follower.may_open().await.context("nothing was changed")?;
        // From here on a signal must leave the source neither slow nor closed.
        let mut interrupt = Interrupt::new()?;
        let mut brake = Brake::of(&source).filter(|_| !args.no_slow_down);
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
    if args.no_way_back {
        return Ok(());
    }
    // Signals were caught above, and end nothing by themselves any more.
    let back =
        unless_interrupted("interrupted", Box::pin(follow(&mut follower, &mut source))).await;
    back.context("the writes have moved, but there is no way back yet: mend this, and give the command again")
}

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
        () = interrupt.came() => bail!("interrupted: the writes have not moved"),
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
            // It is not cancelled: the source could close behind the attempt to open it again.
            source.stop_writes().await?;
        }
        let mut waits_for = "the follower did not get the last transactions";
        let left = args.pause.saturating_sub(began.elapsed());
        let drained = tokio::select! {
            biased;
            () = interrupt.came() => bail!("interrupted"),
            drained = timeout(left, drain(args, (source, follower), &mut waits_for)) => drained,
        };
        drained.map_err(|_| anyhow!("{waits_for} within the pause (--pause)"))?
    };
    let all = match drained.await {
        Ok(all) => all,
        Err(error) if was_open => return Err(source.reopen(error).await),
        Err(error) => {
            return Err(error.context(format!(
                "neither side takes writes. Give the command again, or open {source} with `quorate follow take-over`"
            )));
        }
    };
    follower.open(&all).await.with_context(|| {
        format!(
            "{source} refuses writes, and {follower} has all its transactions but may not be open. Give the \
             command again, or swap the two files to go back. If the follower is lost, open the source with `quorate \
             follow take-over`"
        )
    })?;
    let pause = began.elapsed().as_secs_f64();
    // Of a source that is lost just now nothing more is known.
    if let Ok(Ok(now)) = timeout(LAST_LOOK_MAX, source.look()).await {
        let more = now.executed.difference(&all.needed);
        ensure!(
            more.is_empty() && (!now.takes_writes || args.writes_are_stopped),
            "{follower} takes writes now, and somebody let {source} take some too ({}): stop them there",
            transactions(&more)
        );
    }
    println!(
        "Writes go to {follower} now, after a pause of {pause:.2} s. It has all transactions of the source."
    );
    Ok(())
}

/// Returns when the follower has all transactions of the source, and no more can come.
async fn drain(
    args: &SwitchArgs,
    (source, follower): (&mut Side, &mut Side),
    waits_for: &mut &'static str,
) -> anyhow::Result<Handover> {
    let began = Instant::now();
    let (all, disabled_events) = loop {
        let ends = began.elapsed() > PATIENCE && !args.writes_are_stopped;
        // `XA PREPARE` and `XA COMMIT` pass `super_read_only`. Without an open transaction they have nothing to commit.
        let inside = source
            .inside(if ends { Count::OpenAndEnd } else { Count::Open })
            .await?;
        let all = source.look().await?.executed;
        follower.wait_for(&all, false, &mut Progress::new()).await?;
        if !inside.may_commit && !follower.inside(Count::Prepared).await?.may_commit {
            break (all, inside.disabled_events);
        }
        *waits_for =
            "a transaction of the source that is open or prepared (XA RECOVER) did not end";
        sleep(AGAIN).await;
    };
    if args.writes_are_stopped {
        sleep(QUIET).await;
    }
    // Administrators pass `read_only`.
    let after = source.look().await?;
    let more = after.executed.difference(&all);
    ensure!(
        more.is_empty(),
        "{source} has committed {} since its writes were stopped",
        transactions(&more)
    );
    ensure!(
        !after.takes_writes || args.writes_are_stopped,
        "somebody let {source} take writes again"
    );
    Ok(Handover {
        needed: all,
        disabled_events,
    })
}
