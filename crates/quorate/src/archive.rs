//! The `quorate archive` command: continuously streams the cluster's accepted transactions into
//! binlog files, which `quorate restore` replays for point-in-time recovery.

mod follow;
mod writer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use quorate_types::ClusterId;

use self::follow::{Followed, follow, skip_to_backup};
use self::writer::Writer;
use crate::cluster::nodes::Nodes;
use crate::say::interrupt::interrupted;
use crate::store::archive_folder;

/// Delay before trying the next node after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// Continuously archive the cluster's binlog for point-in-time recovery.
///
/// Streams accepted transactions from one node, and switches to the next node if that one fails.
/// Each transaction is archived exactly once. The archive consists of binlog files, listed in order
/// in `binlog.index`; the file that is currently being written ends in `.open`. Run this command as
/// a service on the host that stores the backups. It runs until stopped, and is safe to stop and
/// restart at any time.
#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveArgs {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Root directory for the backups and archives of all clusters, as for `quorate backup`.
    #[arg(long, value_name = "DIR", requires = "addr")]
    pub(crate) out: PathBuf,
}

pub(crate) async fn run(args: &ArchiveArgs) -> anyhow::Result<()> {
    tokio::select! {
        biased;
        // The archive is crash-safe, so no cleanup is needed on a signal.
        stopped = interrupted() => stopped,
        ended = keep_all(args) => ended,
    }
}

async fn keep_all(args: &ArchiveArgs) -> anyhow::Result<()> {
    loop {
        keep(args).await?;
    }
}

/// Archives the cluster that the nodes currently belong to. Returns when they report a different
/// cluster ID, as happens after `quorate recover` creates a new cluster from a surviving node.
async fn keep(args: &ArchiveArgs) -> anyhow::Result<()> {
    ensure!(!args.nodes.addr.is_empty(), "--addr HOST:PORT is required");
    let mut troubles = Troubles::default();
    let cluster = loop {
        match args.nodes.look().await {
            Ok(seen) => break seen.status.cluster,
            Err(error) => troubles.say("", &format!("{error:#}")),
        }
        tokio::time::sleep(RETRY).await;
    };
    let folder = archive_folder(&args.out, &cluster);
    let mut writer = Writer::open(&folder)?;
    let id: ClusterId = cluster.parse()?;
    eprintln!("archiving cluster {cluster} into {}", folder.display());
    loop {
        let (mut purged, mut silent) = (0, Vec::new());
        for at in args.nodes.addresses() {
            let name = at.addr.to_string();
            let ended = loop {
                match follow(&at, id, &mut writer, || troubles.over(&name)).await {
                    Ok(Followed::FileIsFull) => {}
                    ended => break ended,
                }
            };
            match ended {
                Ok(Followed::NoFeed | Followed::FileIsFull) => {}
                Ok(Followed::Purged) => purged += 1,
                Err(error) => {
                    troubles.say(&name, &format!("{error:#}"));
                    silent.push(name);
                }
            }
            tokio::time::sleep(RETRY).await;
        }
        match (purged, silent.is_empty()) {
            (0, false) => {}
            (0, true) => troubles.say("", "--addr lists only witnesses, which have no transactions \
                 to archive: add other nodes"),
            (_, true) => match skip_to_backup(&mut writer) {
                Ok(what) => eprintln!("quorate: {what}"),
                Err(error) => troubles.say("", &format!("{error:#}")),
            },
            (_, false) => troubles.say("", &may_still_have(&silent)),
        }
        if args
            .nodes
            .look()
            .await
            .is_ok_and(|seen| seen.status.cluster != cluster)
        {
            return Ok(());
        }
    }
}

/// Returns the message for when the reachable nodes have purged the next transactions. The archiver
/// does not skip them while an unreachable node may still have them.
fn may_still_have(silent: &[String]) -> String {
    format!(
        "the reachable nodes have purged the transactions that the archive needs next, but {} may \
         still have them: start that node, or remove it from --addr and take a backup",
        silent.join(" or ")
    )
}

/// Prints each error once instead of on every retry. Maps a node address (empty for general errors)
/// to the last message printed for it.
#[derive(Default)]
struct Troubles(BTreeMap<String, String>);

impl Troubles {
    fn say(&mut self, of: &str, what: &str) {
        if self.0.get(of).is_none_or(|said| said != what) {
            eprintln!("quorate: {what}");
            self.0.insert(of.to_owned(), what.to_owned());
        }
    }

    /// Reports that the archive has caught up again through node `by`, and clears the recorded
    /// errors.
    fn over(&mut self, by: &str) {
        if !self.0.is_empty() {
            eprintln!("archiving resumed from {by}");
            self.0.clear();
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
