//! `quorate follow skip`.

use std::path::PathBuf;

use quorate_types::Gtid;

use super::side::Side;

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
    Side::read(&args.follower)?.skip(args.gtid).await?;
    println!(
        "{} counts as executed. The follower goes on in a moment.",
        args.gtid
    );
    Ok(())
}
