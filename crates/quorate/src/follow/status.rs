//! `quorate follow status`: shows the state of the source and the follower.

use anyhow::ensure;

use super::side::Sides;

/// Show which side accepts writes, and how far the follower lags behind.
///
/// Nothing is changed. The exit code is 1 if the follower is not receiving transactions. Use this
/// to monitor a standalone server that follows a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    sides: Sides,
}

pub(super) async fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    let (of_source, of_follower) = (source.look().await?, follower.look().await?);
    for (side, standing) in [(&source, &of_source), (&follower, &of_follower)] {
        let writes = if standing.takes_writes {
            "accepts"
        } else {
            "rejects"
        };
        let follows = if standing.follows.is_some() {
            "a"
        } else {
            "no"
        };
        println!("{side} {writes} writes and follows {follows} source");
    }
    let lacks = of_source.executed.difference(&of_follower.executed).count();
    println!("the follower is {lacks} transactions behind the source");
    let follows = of_follower.follows.unwrap_or_default();
    ensure!(follows.trouble.is_empty(), "{}", follows.trouble);
    ensure!(
        follows.is_receiving,
        "{follower} is not receiving transactions; see `quorate follow start`"
    );
    Ok(())
}
