//! `quorate follow status`: shows the state of the source and the follower.

use anyhow::ensure;

use super::side::SidesArgs;

/// Show which side accepts writes, and how far the follower lags behind.
///
/// Nothing is changed. The exit code is 1 if the follower is not receiving transactions. Use this
/// to monitor a standalone server that follows a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    sides: SidesArgs,
}

pub(super) async fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    let (source_state, follower_state) =
        (source.fetch_state().await?, follower.fetch_state().await?);
    for (side, state) in [(&source, &source_state), (&follower, &follower_state)] {
        let writes = if state.accepts_writes {
            "accepts"
        } else {
            "rejects"
        };
        let follows = if state.replication.is_some() {
            "a"
        } else {
            "no"
        };
        println!("{side} {writes} writes and follows {follows} source");
    }
    let missing = source_state
        .executed
        .difference(&follower_state.executed)
        .count();
    println!("the follower is {missing} transactions behind the source");
    let follows = follower_state.replication.unwrap_or_default();
    ensure!(follows.error.is_empty(), "{}", follows.error);
    ensure!(
        follows.is_receiving,
        "{follower} is not receiving transactions; see `quorate follow start`"
    );
    Ok(())
}
