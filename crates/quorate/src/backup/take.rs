//! Takes a backup: selects a source node, receives its files, and restarts on another node if the
//! source fails.

use std::fmt;
use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_mysqld::SettingsHistory;
use quorate_types::{ClusterId, GtidSet};
use quorate_wire::v1::backup_client::BackupClient;
use quorate_wire::v1::copy_data_reply::Reply;
use quorate_wire::v1::{CopyDataReply, CopyDataRequest, CopyHead, NoteBackupRequest};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::BackupArgs;
use super::note::note;
use super::rate::{Pace, Rate};
use super::sink::{Place, Sink};
use crate::cluster::address::Address;
use crate::cluster::admin::{self, broken};
use crate::say::interrupt::unless_interrupted;
use crate::say::progress::Progress;
use crate::say::size::size;
use crate::say::time::from_ms;
use crate::store::manifest::{FORMAT, Manifest, SavedFile, must_stay_inside};
use crate::store::proof::Proof;

/// Maximum time without a message from the source node. It reports progress every second while
/// cloning and then streams continuously, but its disk may be slow.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Maximum number of attempts, since the source node may fail or change its role during a backup.
const TRIES: u32 = 10;
/// Delay between attempts, which gives the cluster time to get healthy replicas again.
const PAUSE: Duration = Duration::from_secs(6);

/// A retryable backup error: the source node failed or its role changed. Another node may be able
/// to provide the backup.
#[derive(Debug)]
struct NodeFailed(anyhow::Error);

impl fmt::Display for NodeFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for NodeFailed {}

/// Takes a backup into `out` and returns the ID of the cluster that was backed up.
pub(super) async fn run(args: &BackupArgs, out: &Path) -> anyhow::Result<String> {
    if out == Path::new("-") && std::io::stdout().is_terminal() {
        bail!(
            "`--out -` writes a tar archive to standard output, which is a terminal: redirect it \
             to a file or a pipe"
        );
    }
    // An interrupt drops the sink, which removes the partial backup.
    let why = "interrupted: no backup was created, unless it was already reported as complete";
    unless_interrupted(why, Box::pin(take_from_any(args, out))).await
}

/// Takes a backup, selecting a source node again after each `NodeFailed` error.
async fn take_from_any(args: &BackupArgs, out: &Path) -> anyhow::Result<String> {
    let mut tries = 0;
    loop {
        let error = match choose(args).await {
            Ok(at) => match take(&at, out, args.rate).await {
                Ok(()) => return Ok(at.1),
                Err(error) if error.is::<NodeFailed>() => error,
                Err(error) => return Err(error),
            },
            // Fail immediately if the cluster was already unhealthy when the backup started.
            Err(error) if tries == 0 => return Err(error),
            Err(error) => error,
        };
        tries += 1;
        if tries == TRIES {
            return Err(error);
        }
        eprintln!("{error:#}\nRestarting the backup in {PAUSE:?}");
        sleep(PAUSE).await;
    }
}

/// Selects the source node. Returns its address and the cluster ID.
async fn choose(args: &BackupArgs) -> anyhow::Result<(Address, String)> {
    let seen = args.nodes.look().await?;
    let node = seen.choose(args.node)?;
    let at = seen.address_of(node).await?;
    eprintln!("taking a backup from node {node} at {}", at.addr);
    Ok((at, seen.status.cluster))
}

async fn take(
    (at, cluster): &(Address, String),
    out: &Path,
    rate: Option<Rate>,
) -> anyhow::Result<()> {
    let place = Place::take(out, cluster)?;
    let request = CopyDataRequest {
        bytes_per_second: rate.map_or(0, |rate| rate.bytes),
    };
    let begun = async {
        let mut client = BackupClient::new(admin::channel(at).await?);
        let replies = client.copy_data(request).await;
        admin::answer(at, replies).await
    };
    let mut replies = Replies {
        at,
        stream: begun.await.map_err(NodeFailed)?,
        pace: Pace::new(rate),
    };
    let mut progress = Progress::new();
    let head = loop {
        match replies.next().await? {
            Reply::Doing(doing) => progress.say(|| doing),
            Reply::Head(head) => break head,
            _ => bail!("protocol error: {} sent file data before the backup header", at.addr),
        }
    };
    let complete = NoteBackupRequest {
        cluster_id: head.cluster_id,
        ended_ms: head.ended_ms,
        proved_ms: None,
    };
    let saved = save(&mut replies, head, place, &mut progress).await;
    saved.map_err(
        |error| match out == Path::new("-") && error.is::<NodeFailed>() {
            // Output that was already written to the pipe cannot be retracted, so do not retry.
            true => anyhow!("{error:#}. The output written so far is not a valid backup: run the \
                 backup again"),
            false => error,
        },
    )?;
    note(at, complete).await;
    Ok(())
}

/// Receives the files that follow the backup header, and writes them and the manifest to `place`.
async fn save(
    replies: &mut Replies<'_>,
    head: CopyHead,
    place: Place,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let all = head.bytes;
    let mut manifest = begin(head)?;
    let mut sink = place.sink(&manifest, all)?;
    let mut received = 0;
    loop {
        match replies.next().await? {
            Reply::File(file) => {
                must_stay_inside(&file.path)?;
                sink.begin(&file.path, file.bytes)?;
                let saved = replies.file(&mut *sink, &file.path, |bytes| {
                    received += bytes;
                    progress.say(|| format!("received {} of {}", size(received), size(all)));
                });
                manifest.files.push(saved.await?);
            }
            Reply::End(end) => {
                manifest.proof = Proof::received(end)?;
                break;
            }
            _ => bail!("protocol error: {} sent an unexpected message between backup files", replies.at.addr),
        }
    }
    let name = sink.finish(&manifest)?;
    eprintln!(
        "backup {name} is complete: {}, {} files",
        size(manifest.bytes()),
        manifest.files.len()
    );
    Ok(())
}

/// The throttled stream of backup messages from the source node.
struct Replies<'a> {
    at: &'a Address,
    stream: Streaming<CopyDataReply>,
    pace: Pace,
}

impl Replies<'_> {
    async fn next(&mut self) -> Result<Reply, NodeFailed> {
        self.receive().await.map_err(NodeFailed)
    }

    async fn receive(&mut self) -> anyhow::Result<Reply> {
        let silent = || format!("timed out: {} sent no data for {SILENCE_MAX:?}", self.at.addr);
        let reply = timeout(SILENCE_MAX, self.stream.message()).await;
        let reply = reply.with_context(silent)?;
        let reply = reply.map_err(|status| broken(self.at, &status))?;
        let reply = reply.and_then(|reply| reply.reply);
        reply.with_context(|| format!("{} closed the stream before the backup was complete", self.at.addr))
    }

    /// Receives the contents of the current file into `sink` and verifies its checksum.
    async fn file(
        &mut self,
        sink: &mut dyn Sink,
        path: &str,
        mut on_bytes: impl FnMut(u64),
    ) -> anyhow::Result<SavedFile> {
        let (mut bytes, mut crc32) = (0, crc32fast::Hasher::new());
        loop {
            match self.next().await? {
                Reply::Data(data) => {
                    sink.write(&data)?;
                    crc32.update(&data);
                    bytes += data.len() as u64;
                    on_bytes(data.len() as u64);
                    // Backpressure makes the node read its files no faster than we receive them.
                    self.pace.passed(data.len() as u64).await;
                }
                Reply::FileCrc32(expected) => {
                    sink.end()?;
                    let crc32 = crc32.finalize();
                    ensure!(crc32 == expected, "{path} was corrupted in transit: checksum mismatch");
                    let path = path.to_owned();
                    return Ok(SavedFile { path, bytes, crc32 });
                }
                _ => bail!("protocol error: {} stopped sending {path} before the file was complete", self.at.addr),
            }
        }
    }
}

/// Builds a manifest from the backup header. The file list and the table checksums are added later.
fn begin(head: CopyHead) -> anyhow::Result<Manifest> {
    let set = |bytes: &[u8]| GtidSet::try_from_wire(bytes).map(|set| set.to_string());
    for path in &head.folders {
        must_stay_inside(path)?;
    }
    // Nodes that run an older version send no settings history.
    let history = match head.settings_history.as_str() {
        "" => SettingsHistory::default(),
        text => serde_json::from_str(text).context("failed to parse the cluster's settings history")?,
    };
    let settings = head
        .settings
        .into_iter()
        .map(|fact| (fact.name, fact.value));
    Ok(Manifest {
        format: FORMAT,
        cluster: ClusterId(head.cluster_id).to_string(),
        node: head.node,
        server_version: head.server_version,
        begun: from_ms(head.begun_ms),
        ended: from_ms(head.ended_ms),
        gtid_set: set(&head.executed_before)?,
        gtid_set_at_most: set(&head.executed_after)?,
        settings: settings.collect(),
        settings_history: history,
        proof: None,
        folders: head.folders,
        files: Vec::new(),
    })
}
