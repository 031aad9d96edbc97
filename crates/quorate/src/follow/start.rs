//! `quorate follow start`: starts replication on a follower that already has an earlier state of
//! the source's data.

use anyhow::{Context, bail, ensure};
use quorate_types::GtidSet;

use super::server::connect;
use super::side::{Side, Sides};
use super::standing::transactions;

/// Start replication on a cluster or server that already has an earlier state of the source's data.
///
/// Use this when a former source returns after a take-over, or when the source's address or
/// password has changed. The follower becomes read-only. The command waits until it has caught up;
/// Ctrl-C stops waiting but does not stop replication.
#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    sides: Sides,
    /// Ignore these transactions, which exist only on the follower and changed no data (such as
    /// FLUSH).
    #[arg(long, value_name = "GTIDS")]
    ignore: Option<GtidSet>,
    /// Resume even though the source refused to replicate to the follower. This asserts that the
    /// source has not lost any transactions.
    #[arg(long, alias = "nothing-was-lost")]
    assume_no_data_loss: bool,
}

pub(super) async fn run(args: &StartArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    let ignored = args.ignore.clone().unwrap_or_default();
    ensure!(
        !follower.has_unnamed_data().await?,
        "{follower} has schemas but no GTIDs, probably from an interrupted copy; drop the schemas \
         and run `quorate follow copy`"
    );
    let standing = follower.look().await?;
    if let Some(refused) = standing
        .follows
        .filter(|one| one.is_refused && !args.assume_no_data_loss)
    {
        bail!(
            "cannot safely resume replication on {follower}: {}. A source that has lost \
             transactions reuses their GTIDs, which no check can detect. Take a new copy, or pass \
             --assume-no-data-loss",
            refused.trouble
        );
    }
    let takes_writes = standing.takes_writes;
    // Otherwise, swapping the two files by mistake would stop the only side that accepts writes.
    ensure!(
        !takes_writes || source.look().await?.takes_writes,
        "{follower} accepts writes, but {source} does not. Swap --source and --follower, or move \
         the writes with `quorate follow switch`"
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

/// Starts replication from `source`, and waits until `follower` has caught up.
pub(super) async fn follow(source: &mut Side, follower: &mut Side) -> anyhow::Result<()> {
    follower.follow(source).await?;
    println!("Replication started: {follower} is now read-only and follows {source}.");
    follower.catch_up(source).await?;
    println!("The follower has caught up.");
    Ok(())
}

/// Checks that the follower has no transactions that the source is missing (apart from `ignored`),
/// and that the source's binlogs still contain every transaction that the follower needs.
pub(super) async fn must_fit(
    source: &mut Side,
    follower: &mut Side,
    ignored: &GtidSet,
) -> anyhow::Result<()> {
    // Read the follower first, so that it cannot appear to be ahead of the source.
    let has = follower.look().await?.executed;
    let of_source = source.look().await?.executed;
    let own = has.difference(&of_source).difference(ignored);
    if !own.is_empty() {
        bail!(
            "{follower} cannot follow {source}: it has {} that the source does not have. Keep \
             applications away from the follower, save these transactions (with mysqlbinlog, or \
             `quorate binlog export --exclude-gtids {}`), and start over with `quorate follow copy`. If \
             they changed no data, pass them to --ignore",
            transactions(&own),
            has.intersection(&of_source)
        );
    }
    let log_in = connect(source.file.binlog()?).await;
    let mut session = log_in.with_context(|| format!("failed to log in to {source} with the \
         replication account"))?;
    let purged = session.gtid_purged().await?.difference(&has);
    ensure!(
        purged.is_empty(),
        "{follower} is missing {} that {source} no longer has in its binlogs; take a new copy with \
         `quorate follow copy`",
        transactions(&purged)
    );
    Ok(())
}
