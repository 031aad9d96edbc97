//! `quorate follow status`: shows the state of the source and the follower.

use std::fmt::Write as _;

use anyhow::{bail, ensure};
use quorate_client::output::json::OutputArgs;

use super::report::ReplicationStatusReport;
use super::side::SourceAndFollowerArgs;
use super::state::describe_gtids;

/// Show which side accepts writes, and how far the follower lags behind.
///
/// Nothing is changed. The exit code is 1 if the follower is not receiving transactions, or if both
/// sides accept writes. Use this to monitor a standalone server that follows a cluster.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    #[command(flatten)]
    sides: SourceAndFollowerArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let (mut source, mut follower) = args.sides.read().await?;
    let (source_state, follower_state) =
        (source.fetch_state().await?, follower.fetch_state().await?);
    // Read the source again, so that the follower cannot appear to be ahead of it.
    let errant = follower_state
        .executed
        .difference(&source.fetch_state().await?.executed);
    let report = ReplicationStatusReport::new(
        (source.summary(), source_state),
        (follower.summary(), follower_state),
        &errant,
    );
    args.output.print(&report, |report| {
        let mut text = String::new();
        for (side, status) in [(&source, &report.source), (&follower, &report.follower)] {
            let writes = if status.accepts_writes {
                "accepts"
            } else {
                "rejects"
            };
            let follows = if status.follows_source { "a" } else { "no" };
            let _ = writeln!(text, "{side} {writes} writes and follows {follows} source");
        }
        let missing = report.lag_transactions;
        let _ = writeln!(
            text,
            "the follower is {missing} transactions behind the source"
        );
        if !errant.is_empty() {
            let errant = describe_gtids(&errant);
            let _ = writeln!(
                text,
                "the follower has {errant} that the source does not have"
            );
        }
        text
    })?;
    if report.source.accepts_writes && report.follower.accepts_writes {
        if let Some(error) = &report.error {
            eprintln!("replication has failed: {error}");
        }
        let (extra, advice) = match errant.is_empty() {
            true => (
                "no transactions".to_owned(),
                "and run `quorate follow start`",
            ),
            false => (
                describe_gtids(&errant),
                "on a server with SET PERSIST super_read_only = ON. Then `quorate follow start` \
                 explains how to save those transactions",
            ),
        };
        bail!(
            "{source} and {follower} both accept writes, and the follower has {extra} that the \
             source does not have. Keep applications away from the follower, {advice}"
        );
    }
    if let Some(error) = report.error {
        bail!("{error}");
    }
    ensure!(
        report.receiving,
        "{follower} is not receiving transactions; see `quorate follow start`"
    );
    Ok(())
}
