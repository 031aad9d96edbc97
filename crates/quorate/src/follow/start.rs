//! `quorate follow start`.

use anyhow::{Context, bail, ensure};
use quorate_types::GtidSet;

use super::server::connect;
use super::side::{Side, Sides};
use super::standing::transactions;

/// Let a cluster or a server follow a source whose earlier data it has.
///
/// For a side that comes back after a take-over, and for a new address or password of the source. The follower
/// refuses writes from now on. The command waits until it has caught up; Ctrl-C ends only the wait.
#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    sides: Sides,
    /// Transactions that only the follower has, and that changed no data, such as FLUSH.
    #[arg(long, value_name = "GTIDS")]
    ignore: Option<GtidSet>,
    /// Go on although a source refused the follower: you know that it has lost no transaction.
    #[arg(long)]
    nothing_was_lost: bool,
}

pub(super) async fn run(args: &StartArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    let ignored = args.ignore.clone().unwrap_or_default();
    ensure!(
        !follower.has_unnamed_data().await?,
        "{follower} has schemas and no GTIDs, as after an interrupted copy: drop them, and use `quorate follow copy`"
    );
    let standing = follower.look().await?;
    if let Some(refused) = standing
        .follows
        .filter(|one| one.is_refused && !args.nothing_was_lost)
    {
        bail!(
            "a source that loses transactions gives their GTIDs to others, and no check can tell. Make a new copy, or \
             say --nothing-was-lost. Of {follower} it is known that {}",
            refused.trouble
        );
    }
    let takes_writes = standing.takes_writes;
    // Else a mistake would stop the only side that takes writes.
    ensure!(
        !takes_writes || source.look().await?.takes_writes,
        "{follower} takes writes, and {source} does not. Swap the two, or move the writes with `quorate follow switch`"
    );
    must_fit(&mut source, &mut follower, &ignored).await?;
    follower.may_follow(&mut source).await?;
    if takes_writes {
        let closed = async {
            follower.stop_writes().await?;
            must_fit(&mut source, &mut follower, &ignored).await
        };
        if let Err(error) = closed.await {
            return Err(follower.reopen(error).await);
        }
    }
    follow(&mut source, &mut follower).await
}

/// Returns when it has caught up.
pub(super) async fn follow(source: &mut Side, follower: &mut Side) -> anyhow::Result<()> {
    follower.follow(source).await?;
    println!("From now on {follower} refuses writes and follows {source}.");
    follower.catch_up(source).await?;
    println!("It has caught up.");
    Ok(())
}

/// The follower must have a past of the source, and the source all that came since.
pub(super) async fn must_fit(
    source: &mut Side,
    follower: &mut Side,
    ignored: &GtidSet,
) -> anyhow::Result<()> {
    // The follower first: the source is never behind it then.
    let has = follower.look().await?.executed;
    let of_source = source.look().await?.executed;
    let own = has.difference(&of_source).difference(ignored);
    if !own.is_empty() {
        bail!(
            "{follower} has {} that {source} lacks, so it cannot follow. Keep applications away from it, save \
             these transactions (mysqlbinlog, or `quorate binlog export --without {}`), and begin anew with \
             `quorate follow copy`. If they changed no data, name them in --ignore",
            transactions(&own),
            has.intersection(&of_source)
        );
    }
    let log_in = connect(source.file.binlog()?).await;
    let mut session = log_in.with_context(|| format!("log in to the binlog of {source}"))?;
    let purged = session.gtid_purged().await?.difference(&has);
    ensure!(
        purged.is_empty(),
        "{follower} lacks {} that are in no binlog of {source}: begin with `quorate follow copy`",
        transactions(&purged)
    );
    Ok(())
}
