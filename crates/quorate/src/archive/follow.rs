//! Streams accepted transactions from one node into the archive.

use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_types::{ClusterId, GtidSet};
use quorate_wire::NoBinlog;
use quorate_wire::v1::backup_client::BackupClient;
use quorate_wire::v1::{AcceptedUntil, FollowBinlogReply, FollowBinlogRequest, NoteArchiveRequest};
use tokio::time::{Instant, timeout};

use super::writer::Writer;
use crate::cluster::address::Address;
use crate::cluster::admin::{self, broken};
use crate::say::time::from_ms;
use crate::store::Store;

/// Maximum time without a message from the node. A healthy node reports the cluster's accepted set
/// every second.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between reports of the archive's progress to the cluster. The nodes write each
/// report to disk.
const TELL: Duration = Duration::from_secs(60);

/// The reason why streaming from a node stopped without an error.
pub(super) enum Followed {
    /// The current archive file is full. The caller must open a new stream for the next file.
    FileIsFull,
    /// The node has purged the transactions that the archive needs next.
    Purged,
    /// The node is a witness, so it has no transactions to serve.
    NoFeed,
}

/// Streams transactions from the node at `at` into `writer`. Calls `on_going` each time the archive
/// catches up with the cluster.
pub(super) async fn follow(
    at: &Address,
    cluster: ClusterId,
    writer: &mut Writer,
    mut on_going: impl FnMut(),
) -> anyhow::Result<Followed> {
    writer.settle()?;
    let silent = || format!("timed out: {} sent no data for {SILENCE_MAX:?}", at.addr);
    let request = FollowBinlogRequest {
        cluster_id: cluster.0,
        executed_gtid_set: writer.executed().to_wire().into(),
    };
    let open = async {
        let mut client = BackupClient::new(admin::channel(at).await?);
        match client.follow_binlog(request).await {
            Err(status) if NoBinlog::of(&status) == Some(NoBinlog::Witness) => Ok(None),
            answer => admin::answer(at, answer).await.map(Some),
        }
    };
    let opened = timeout(SILENCE_MAX, open).await.with_context(silent)??;
    let Some(mut replies) = opened else {
        return Ok(Followed::NoFeed);
    };
    let (mut reached, mut told) = (Reached::default(), Told::default());
    loop {
        let reply = timeout(SILENCE_MAX, replies.message()).await;
        match reply.with_context(silent)? {
            Ok(Some(reply)) => {
                if let Some(accepted) = take(reply, writer)?
                    && let Some(reached_ms) = reached.learn(&accepted, writer)?
                {
                    on_going();
                    told.tell(at, cluster, reached_ms);
                }
            }
            Ok(None) => return Err(anyhow!("{} closed the binlog stream", at.addr)),
            Err(status) if NoBinlog::of(&status) == Some(NoBinlog::Purged) => {
                return Ok(Followed::Purged);
            }
            Err(status) => return Err(broken(at, &status)),
        }
        if writer.is_full() {
            return Ok(Followed::FileIsFull);
        }
    }
}

/// Writes one stream message to the archive. Returns the cluster's accepted set if the message
/// carries one.
fn take(reply: FollowBinlogReply, writer: &mut Writer) -> anyhow::Result<Option<AcceptedUntil>> {
    if !reply.file.is_empty() {
        writer.begin()?;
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
struct Reached(Option<(u64, GtidSet)>);

impl Reached {
    /// Syncs the archive and compares it with the pending set. If the archive contains that set,
    /// saves the watermark and returns its timestamp.
    fn learn(
        &mut self,
        accepted: &AcceptedUntil,
        writer: &mut Writer,
    ) -> anyhow::Result<Option<u64>> {
        let set = GtidSet::try_from_wire(&accepted.gtid_set)?;
        // Under load the newest set is always ahead of the archive, so an older pending set takes
        // precedence.
        let (at_ms, set) = self.0.take().unwrap_or((accepted.at_ms, set));
        writer.sync()?;
        let has_all = writer.executed().contains_set(&set);
        match has_all {
            true => writer.note_reached(from_ms(at_ms))?,
            false => self.0 = Some((at_ms, set)),
        }
        Ok(has_all.then_some(at_ms))
    }
}

/// Reports the archive's watermark to the cluster, for its status and metrics. Holds the time of
/// the last report.
#[derive(Default)]
struct Told(Option<Instant>);

impl Told {
    /// Sends a report in the background, at most once per `TELL`. Failures are ignored, because the
    /// next report supersedes this one.
    fn tell(&mut self, at: &Address, cluster: ClusterId, reached_ms: u64) {
        if self.0.is_some_and(|last| last.elapsed() < TELL) {
            return;
        }
        self.0 = Some(Instant::now());
        let (at, request) = (
            at.clone(),
            NoteArchiveRequest {
                cluster_id: cluster.0,
                reached_ms,
            },
        );
        tokio::spawn(timeout(SILENCE_MAX, async move {
            let mut client = BackupClient::new(admin::channel(&at).await?);
            admin::answer(&at, client.note_archive(request).await).await
        }));
    }
}

/// Skips transactions that all nodes have purged, so that archiving resumes after the newest
/// backup. Returns a message that describes the gap.
///
/// Fails if there is no backup, or if the newest one has nothing that the archive is missing.
pub(super) fn skip_to_backup(writer: &mut Writer) -> anyhow::Result<String> {
    let folder = writer
        .folder()
        .parent()
        .context("the archive directory has no parent directory")?;
    let store = Store::open(folder)?;
    if let Some(backup) = store.backups.last() {
        let set = backup.manifest.surely_has()?;
        if !writer.executed().contains_set(&set) {
            writer.leave_out(&set)?;
            return Ok(format!(
                "all nodes have purged the transactions that the archive needs next: resuming \
                 after backup {}; points in time within the gap cannot be restored",
                backup.folder.display()
            ));
        }
    }
    Err(anyhow!(
        "all nodes have purged the transactions that the archive needs next, and no backup in {} \
         contains them: run `quorate backup`, and archiving will resume from that backup \
         automatically",
        folder.display()
    ))
}
