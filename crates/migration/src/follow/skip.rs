//! `quorate follow skip`: skips a transaction that the follower cannot apply.

use std::path::PathBuf;
use std::time::Duration;

use quorate_client::output::json::OutputArgs;
use quorate_types::Gtid;

use super::report::SkippedTransactionReport;
use super::side::ReplicationEndpoint;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLLS: u32 = 50;

/// Skip a transaction that the follower cannot apply, and resume replication.
///
/// The follower permanently misses the effect of the transaction. Use this for statements that the
/// follower's MySQL version does not support, such as FLUSH HOSTS. If the transaction changed rows
/// or tables, take a new copy instead.
#[derive(Debug, clap::Args)]
pub struct SkipTransactionArgs {
    /// TOML file that describes the follower whose replication is stuck.
    #[arg(long, value_name = "FILE")]
    follower: PathBuf,
    /// GTID of the failing transaction (UUID:NUMBER), as shown in the replication error. Any other
    /// GTID is refused.
    #[arg(value_name = "GTID")]
    gtid: Gtid,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: &SkipTransactionArgs) -> anyhow::Result<()> {
    let (mut follower, gtid) = (ReplicationEndpoint::read(&args.follower)?, args.gtid);
    let old_error = follower
        .fetch_state()
        .await?
        .replication
        .unwrap_or_default()
        .error;
    follower.skip(gtid).await?;
    let report = SkippedTransactionReport {
        gtid: gtid.to_string(),
        skipped_error: old_error.clone(),
    };
    args.output.print(&report, |_| {
        format!(
            "Skipped {gtid}: it is marked as executed, but its changes are missing on the \
             follower. The error was: {old_error}\n"
        )
    })?;
    // A cluster takes a few seconds to restart its applier. Wait for that, so that later commands
    // do not see the old error.
    for _ in 0..MAX_POLLS {
        let replication = follower
            .fetch_state()
            .await?
            .replication
            .unwrap_or_default();
        if !replication.is_stuck || replication.error != old_error {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
