//! `quorate follow skip`.

use std::path::PathBuf;
use std::time::Duration;

use quorate_types::Gtid;

use super::side::Side;

const LOOK: Duration = Duration::from_millis(200);
const LOOKS: u32 = 50;

/// Let a follower go on behind a transaction that it cannot apply.
///
/// The follower lacks the effect of that transaction for good. This is for statements that its release series does not
/// know, such as FLUSH HOSTS. After one that changed rows or tables, make a new copy instead.
#[derive(Debug, clap::Args)]
pub(crate) struct SkipArgs {
    /// Describes the cluster or server that is stuck.
    #[arg(long, value_name = "FILE")]
    follower: PathBuf,
    /// The transaction that its error names, as UUID:NUMBER. Any other one is refused.
    #[arg(value_name = "GTID")]
    gtid: Gtid,
}

pub(super) async fn run(args: &SkipArgs) -> anyhow::Result<()> {
    let (mut follower, gtid) = (Side::read(&args.follower)?, args.gtid);
    let before = follower.look().await?.follows.unwrap_or_default().trouble;
    follower.skip(gtid).await?;
    println!("{gtid} counts as executed, and the follower lacks its effect. It was: {before}");
    // A cluster starts its applier again within seconds. Until then other commands would meet the old error.
    for _ in 0..LOOKS {
        let now = follower.look().await?.follows.unwrap_or_default();
        if !now.is_stuck || now.trouble != before {
            break;
        }
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}
