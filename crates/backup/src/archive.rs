//! The `quorate archive` command: continuously streams the cluster's accepted transactions into
//! binlog files, which `quorate restore` replays for point-in-time recovery.

mod follow;
mod writer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::output::interrupt::wait_for_interrupt;
use quorate_types::ClusterId;

use self::follow::{ArchiveStreamStopReason, skip_to_backup, stream_from_node};
use self::writer::ArchiveWriter;
use crate::store::archive_dir;

/// Delay before trying the next node after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Continuously archive the cluster's binlog for point-in-time recovery.
///
/// Streams accepted transactions from one node, and switches to the next node if that one fails.
/// Each transaction is archived exactly once. The archive consists of binlog files, listed in order
/// in `binlog.index`; the file that is currently being written ends in `.open`. Run this command as
/// a service on the host that stores the backups. It runs until stopped, and is safe to stop and
/// restart at any time.
#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(true)))]
pub struct ArchiveArgs {
    #[command(flatten)]
    pub(crate) nodes: NodeListArgs,
    /// Root directory for the backups and archives of all clusters, as for `quorate backup
    /// create`.
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
}

pub async fn run(args: &ArchiveArgs) -> anyhow::Result<()> {
    tokio::select! {
        biased;
        // The archive is crash-safe, so no cleanup is needed on a signal.
        stopped = wait_for_interrupt() => stopped,
        ended = archive_forever(args) => ended,
    }
}

async fn archive_forever(args: &ArchiveArgs) -> anyhow::Result<()> {
    loop {
        archive_cluster(args).await?;
    }
}

/// Archives the cluster that the nodes currently belong to. Returns when they report a different
/// cluster ID, as happens after `quorate recover` creates a new cluster from a surviving node.
async fn archive_cluster(args: &ArchiveArgs) -> anyhow::Result<()> {
    let mut errors = ErrorDeduplicator::default();
    let cluster = loop {
        match args.nodes.fetch_status().await {
            Ok(snapshot) => break snapshot.status.cluster,
            Err(error) => errors.report("", &format!("{error:#}")),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let dir = archive_dir(&args.out, &cluster);
    let mut writer = ArchiveWriter::open(&dir)?;
    let id: ClusterId = cluster.parse()?;
    eprintln!("archiving cluster {cluster} into {}", dir.display());
    loop {
        let (mut purged, mut failed_nodes) = (0, Vec::new());
        for address in args.nodes.addresses() {
            let name = address.addr.to_string();
            let outcome = loop {
                match stream_from_node(&address, id, &mut writer, || errors.report_recovered(&name))
                    .await
                {
                    Ok(ArchiveStreamStopReason::FileFull) => {}
                    outcome => break outcome,
                }
            };
            match outcome {
                Ok(ArchiveStreamStopReason::Witness | ArchiveStreamStopReason::FileFull) => {}
                Ok(ArchiveStreamStopReason::Purged) => purged += 1,
                Err(error) => {
                    errors.report(&name, &format!("{error:#}"));
                    failed_nodes.push(name);
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        match (purged, failed_nodes.is_empty()) {
            (0, false) => {}
            (0, true) => errors.report(
                "",
                "--addr lists only witnesses, which have no transactions \
                 to archive: add other nodes",
            ),
            (_, true) => match skip_to_backup(&mut writer) {
                Ok(message) => eprintln!("quorate: {message}"),
                Err(error) => errors.report("", &format!("{error:#}")),
            },
            (_, false) => errors.report("", &unreachable_nodes_message(&failed_nodes)),
        }
        if args
            .nodes
            .fetch_status()
            .await
            .is_ok_and(|snapshot| snapshot.status.cluster != cluster)
        {
            return Ok(());
        }
    }
}

/// Returns the message for when the reachable nodes have purged the next transactions. The archiver
/// does not skip them while an unreachable node may still have them.
fn unreachable_nodes_message(failed_nodes: &[String]) -> String {
    format!(
        "the reachable nodes have purged the transactions that the archive needs next, but {} may \
         still have them: start that node, or remove it from --addr and take a backup",
        failed_nodes.join(" or ")
    )
}

/// Prints each error once instead of on every retry. Maps a node address (empty for general errors)
/// to the last message printed for it.
#[derive(Default)]
struct ErrorDeduplicator(BTreeMap<String, String>);

impl ErrorDeduplicator {
    fn report(&mut self, source: &str, message: &str) {
        if self
            .0
            .get(source)
            .is_none_or(|previous| previous != message)
        {
            eprintln!("quorate: {message}");
            self.0.insert(source.to_owned(), message.to_owned());
        }
    }

    /// Reports that the archive has caught up again through node `node`, and clears the recorded
    /// errors.
    fn report_recovered(&mut self, node: &str) {
        if !self.0.is_empty() {
            eprintln!("archiving resumed from {node}");
            self.0.clear();
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
