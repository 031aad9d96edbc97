//! Streams accepted transactions from one node into the archive.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin::{self, stream_error};
use quorate_client::output::time::{from_unix_ms, to_unix_ms};
use quorate_types::{ClusterId, GtidSet};
use quorate_wire::BinlogUnavailableReason;
use quorate_wire::v1::backup_client::BackupClient;
use quorate_wire::v1::{AcceptedUntil, FollowBinlogReply, FollowBinlogRequest, NoteArchiveRequest};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::writer::ArchiveWriter;
use crate::replay::plan::BackupsAndBinlogArchive;
use crate::store::BackupStore;

/// Maximum time without a message from the node. A healthy node reports the cluster's accepted set
/// every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum interval between reports of the archive's progress to the cluster. The nodes write each
/// report to disk.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(60);

/// The reason why streaming from a node stopped without an error.
pub(super) enum ArchiveStreamStopReason {
    /// The current archive file is full. The caller must open a new stream for the next file.
    FileFull,
    /// The node has purged the transactions that the archive needs next.
    Purged,
    /// The node is a witness, so it has no transactions to serve.
    Witness,
}

/// Streams transactions from the node at `address` into `writer`. Calls `on_caught_up` each time the archive
/// catches up with the cluster.
pub(super) async fn stream_from_node(
    address: &NodeAddressArgs,
    cluster: ClusterId,
    writer: &mut ArchiveWriter,
    mut on_caught_up: impl FnMut(),
) -> anyhow::Result<ArchiveStreamStopReason> {
    writer.recover()?;
    let timeout_message = || {
        format!(
            "timed out: {} sent no data for {IDLE_TIMEOUT:?}",
            address.addr
        )
    };
    let request = FollowBinlogRequest {
        cluster_id: cluster.0,
        executed_gtid_set: writer.executed().to_wire().into(),
    };
    let open = async {
        let mut client = BackupClient::new(admin::open_channel(address).await?);
        match client.follow_binlog(request).await {
            Err(status)
                if BinlogUnavailableReason::from_status(&status)
                    == Some(BinlogUnavailableReason::Witness) =>
            {
                Ok(None)
            }
            response => admin::check_response(address, response).await.map(Some),
        }
    };
    let opened = timeout(IDLE_TIMEOUT, open)
        .await
        .with_context(timeout_message)??;
    let Some(mut replies) = opened else {
        return Ok(ArchiveStreamStopReason::Witness);
    };
    let (mut watermark, mut notifier) = (
        UnarchivedGtidSetAtTime::default(),
        ArchiveProgressReporter::default(),
    );
    loop {
        let reply = timeout(IDLE_TIMEOUT, replies.message()).await;
        match reply.with_context(timeout_message)? {
            Ok(Some(reply)) => {
                if let Some(accepted) = write_reply(reply, writer)?
                    && let Some(reached_ms) = watermark.advance(&accepted, writer)?
                {
                    on_caught_up();
                    notifier.notify(address, cluster, writer.dir(), reached_ms);
                }
            }
            Ok(None) => return Err(anyhow!("{} closed the binlog stream", address.addr)),
            Err(status)
                if BinlogUnavailableReason::from_status(&status)
                    == Some(BinlogUnavailableReason::Purged) =>
            {
                return Ok(ArchiveStreamStopReason::Purged);
            }
            Err(status) => return Err(stream_error(address, &status)),
        }
        if writer.is_full() {
            return Ok(ArchiveStreamStopReason::FileFull);
        }
    }
}

/// Writes one stream message to the archive. Returns the cluster's accepted set if the message
/// carries one.
fn write_reply(
    reply: FollowBinlogReply,
    writer: &mut ArchiveWriter,
) -> anyhow::Result<Option<AcceptedUntil>> {
    if !reply.file.is_empty() {
        writer.start_file()?;
    }
    if !reply.data.is_empty() {
        let gtid = (!reply.gtid.is_empty()).then(|| reply.gtid.parse());
        writer.write(&reply.data, gtid.transpose()?)?;
    }
    Ok(reply.accepted)
}

/// A timestamp (Unix milliseconds) and the cluster's accepted set at that time, kept until the
/// archive contains the set.
#[derive(Default)]
struct UnarchivedGtidSetAtTime(Option<(u64, GtidSet)>);

impl UnarchivedGtidSetAtTime {
    /// Syncs the archive and compares it with the pending set. If the archive contains that set,
    /// saves the watermark and returns its timestamp.
    fn advance(
        &mut self,
        accepted: &AcceptedUntil,
        writer: &mut ArchiveWriter,
    ) -> anyhow::Result<Option<u64>> {
        let set = GtidSet::try_from_wire(&accepted.gtid_set)?;
        // Under load the newest set is always ahead of the archive, so an older pending set takes
        // precedence.
        let (at_ms, set) = self.0.take().unwrap_or((accepted.at_ms, set));
        writer.sync()?;
        let caught_up = writer.executed().contains_set(&set);
        match caught_up {
            true => writer.save_watermark(from_unix_ms(at_ms))?,
            false => self.0 = Some((at_ms, set)),
        }
        Ok(caught_up.then_some(at_ms))
    }
}

/// Reports the archive's watermark and the recovery window to the cluster, for its status and
/// metrics. Holds the time of the last report.
#[derive(Default)]
struct ArchiveProgressReporter(Option<Instant>);

impl ArchiveProgressReporter {
    /// Sends a report in the background, at most once per `NOTIFY_INTERVAL`. Failures are ignored, because the
    /// next report supersedes this one.
    fn notify(
        &mut self,
        address: &NodeAddressArgs,
        cluster: ClusterId,
        archive: &Path,
        reached_ms: u64,
    ) {
        if self.0.is_some_and(|last| last.elapsed() < NOTIFY_INTERVAL) {
            return;
        }
        self.0 = Some(Instant::now());
        let (address, archive) = (address.clone(), archive.to_owned());
        tokio::spawn(async move {
            let from = spawn_blocking(move || restorable_from_ms(&archive, reached_ms)).await;
            let request = NoteArchiveRequest {
                cluster_id: cluster.0,
                reached_ms,
                restorable_from_ms: from.ok().flatten(),
            };
            let send = async {
                let mut client = BackupClient::new(admin::open_channel(&address).await?);
                admin::check_response(&address, client.note_archive(request).await).await
            };
            timeout(IDLE_TIMEOUT, send).await
        });
    }
}

/// Returns the start of the restorable range that contains `reached_ms`. A directory that cannot be
/// read has none, because a restore could not read it either.
fn restorable_from_ms(archive: &Path, reached_ms: u64) -> Option<u64> {
    // Take no read lock, which would make a concurrent prune give up.
    let store = BackupStore::open(archive.parent()?).ok()?;
    let sources = BackupsAndBinlogArchive::new(store.backups, store.archive).ok()?;
    let reached = from_unix_ms(reached_ms);
    let mut ranges = sources.restorable_ranges().ok()?.into_iter();
    let range = ranges.find(|range| (range.from..=range.to).contains(&reached))?;
    Some(to_unix_ms(range.from))
}

/// Skips transactions that all nodes have purged, so that archiving resumes after the newest
/// backup. Returns a message that describes the gap.
///
/// Fails if there is no backup, or if the newest one has nothing that the archive is missing.
pub(super) fn skip_to_backup(writer: &mut ArchiveWriter) -> anyhow::Result<String> {
    let cluster_dir = writer
        .dir()
        .parent()
        .context("the archive directory has no parent directory")?;
    let store = BackupStore::open(cluster_dir)?;
    let is_empty = writer.executed().is_empty();
    if let Some(backup) = store.backups.last() {
        let set = backup.manifest.guaranteed_gtids()?;
        if !writer.executed().contains_set(&set) {
            writer.skip(&set)?;
            if is_empty {
                return Ok(format!(
                    "the archive starts after backup {}",
                    backup.dir.display()
                ));
            }
            return Ok(format!(
                "all nodes have purged the transactions that the archive needs next: resuming \
                 after backup {}; points in time within the gap cannot be restored",
                backup.dir.display()
            ));
        }
    }
    anyhow::ensure!(
        !is_empty,
        "the archive in {} needs a backup to start from, because the cluster's log does not reach \
         back to its first transaction: run `quorate backup create`, and archiving will start \
         automatically",
        cluster_dir.display()
    );
    Err(anyhow!(
        "all nodes have purged the transactions that the archive needs next, and no backup in {} \
         contains them: run `quorate backup create`, and archiving will resume from that backup \
         automatically",
        cluster_dir.display()
    ))
}
