//! Takes a backup: selects a source node, receives its files, and restarts on another node if the
//! source fails.

use std::fmt;
use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin::{self, stream_error};
use quorate_client::output::interrupt::{run_interruptible, unless_interrupted};
use quorate_client::output::progress::{
    ProgressMeter, ProgressReporter, ProgressTotal, ProgressUnit,
};
use quorate_client::output::size::format_size;
use quorate_client::output::time::from_unix_ms;
use quorate_mysqld::SettingsHistory;
use quorate_types::{ClusterId, GtidSet};
use quorate_wire::v1::backup_client::BackupClient;
use quorate_wire::v1::copy_data_reply::Reply;
use quorate_wire::v1::{CopyDataReply, CopyDataRequest, CopyHead, NoteBackupRequest};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::BackupCreateArgs;
use crate::backup::notify::report_backup;
use crate::backup::prune::make_room;
use crate::backup::rate::TransferThrottle;
use crate::backup::sink::{BackupDestination, BackupSink};
use crate::store::checksums::BackupChecksums;
use crate::store::cluster_dir;
use crate::store::manifest::{
    BackupFileEntry, BackupManifest, COMPRESSED_MANIFEST_FORMAT, MANIFEST_FORMAT, ensure_safe_path,
};
use crate::store::summary::BackupSummary;

/// Maximum time without a message from the source node. It reports progress every second while
/// cloning and then streams continuously, but its disk may be slow.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of attempts, since the source node may fail or change its role during a backup.
const MAX_ATTEMPTS: u32 = 10;
/// Delay between attempts, which gives the cluster time to get healthy replicas again.
const RETRY_DELAY: Duration = Duration::from_secs(6);

/// A retryable backup error: the source node failed or its role changed. Another node may be able
/// to provide the backup.
#[derive(Debug)]
struct RetryableBackupSourceError(anyhow::Error);

impl fmt::Display for RetryableBackupSourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for RetryableBackupSourceError {}

/// Takes a backup into the directory given in `args`, or as a tar archive to standard output.
pub(super) async fn run(args: &BackupCreateArgs) -> anyhow::Result<BackupSummary> {
    if args.dir == Path::new("-") && std::io::stdout().is_terminal() {
        bail!(
            "`quorate backup create -` writes a tar archive to standard output, which is a \
             terminal: redirect it to a file or a pipe"
        );
    }
    // An interrupt drops the sink, which removes the partial backup.
    let message = "interrupted: no backup was created, unless it was already reported as complete";
    unless_interrupted(message, Box::pin(take_with_retries(args))).await
}

/// Takes a backup, selecting a source node again after each `RetryableBackupSourceError`.
async fn take_with_retries(args: &BackupCreateArgs) -> anyhow::Result<BackupSummary> {
    let mut attempts = 0;
    loop {
        let error = match choose_source(args).await {
            Ok(source) => match take_from_node(&source, args).await {
                Ok(backup) => return Ok(backup),
                Err(error) if error.is::<RetryableBackupSourceError>() => error,
                Err(error) => return Err(error),
            },
            // Fail immediately if the cluster was already unhealthy when the backup started.
            Err(error) if attempts == 0 => return Err(error),
            Err(error) => error,
        };
        attempts += 1;
        if attempts == MAX_ATTEMPTS {
            return Err(error);
        }
        eprintln!("{error:#}\nRestarting the backup in {RETRY_DELAY:?}");
        sleep(RETRY_DELAY).await;
    }
}

/// Selects the source node. Returns its address and the cluster ID.
async fn choose_source(args: &BackupCreateArgs) -> anyhow::Result<(NodeAddressArgs, String)> {
    let snapshot = args.nodes.fetch_status().await?;
    let node = snapshot.choose_backup_source(args.node)?;
    let address = snapshot.address_of(node).await?;
    eprintln!("taking a backup from node {node} at {}", address.addr);
    Ok((address, snapshot.status.cluster))
}

async fn take_from_node(
    (address, cluster): &(NodeAddressArgs, String),
    args: &BackupCreateArgs,
) -> anyhow::Result<BackupSummary> {
    let (out, rate) = (args.dir.as_path(), args.rate);
    let destination = BackupDestination::reserve(out, cluster, !args.no_compress)?;
    let request = CopyDataRequest {
        bytes_per_second: rate.map_or(0, |rate| rate.bytes_per_second),
        waits_for_checksums: true,
    };
    let open_stream = async {
        let mut client = BackupClient::new(admin::open_channel(address).await?);
        let replies = client.copy_data(request).await;
        admin::check_response(address, replies).await
    };
    let mut replies = BackupStream {
        address,
        stream: open_stream.await.map_err(RetryableBackupSourceError)?,
        throttle: TransferThrottle::new(rate),
    };
    let mut progress = ProgressReporter::new();
    let header = loop {
        match replies.next().await? {
            Reply::Doing(activity) => progress.report(|| activity),
            Reply::Head(header) => break header,
            _ => bail!(
                "protocol error: {} sent file data before the backup header",
                address.addr
            ),
        }
    };
    if args.prune_if_full {
        let (dir, bytes) = (cluster_dir(out, cluster), header.bytes);
        let stored = destination.expected_bytes(bytes);
        let made =
            run_interruptible(move |cancelled| make_room(&dir, stored, bytes, cancelled)).await?;
        // A damaged archive must not prevent a backup that fits.
        if let Err(error) = made {
            eprintln!("warning: failed to make room for the backup: {error:#}");
        }
    }
    let report = NoteBackupRequest {
        cluster_id: header.cluster_id,
        ended_ms: header.ended_ms,
        proved_ms: None,
    };
    let saved = receive_backup(&mut replies, header, destination).await;
    let backup = saved.map_err(|error| {
        match out == Path::new("-") && error.is::<RetryableBackupSourceError>() {
            // Output that was already written to the pipe cannot be retracted, so do not retry.
            true => anyhow!(
                "{error:#}. The output written so far is not a valid backup: run the backup again"
            ),
            false => error,
        }
    })?;
    report_backup(address, report).await;
    Ok(backup)
}

/// Receives the files that follow the backup header, and writes them and the manifest to `destination`.
async fn receive_backup(
    replies: &mut BackupStream<'_>,
    header: CopyHead,
    destination: BackupDestination,
) -> anyhow::Result<BackupSummary> {
    let total_bytes = header.bytes;
    let mut manifest = manifest_from_header(header)?;
    let mut sink = destination.into_sink(&manifest, total_bytes)?;
    let (mut progress, mut received) = (ProgressMeter::new(ProgressUnit::Bytes), 0);
    let mut waiting = ProgressReporter::new();
    loop {
        match replies.next().await? {
            Reply::File(file) => {
                ensure_safe_path(&file.path)?;
                sink.start_file(&file.path, file.bytes)?;
                let saved = replies.receive_file(&mut *sink, &file.path, |bytes| {
                    received += bytes;
                    let total = ProgressTotal::Exact(total_bytes);
                    progress.update(received, total, |amount| format!("received {amount}"));
                });
                manifest.files.push(saved.await?);
            }
            Reply::Doing(activity) => waiting.report(|| activity),
            Reply::End(end) => {
                manifest.proof = BackupChecksums::from_copy_end(end)?;
                break;
            }
            _ => bail!(
                "protocol error: {} sent an unexpected message between backup files",
                replies.address.addr
            ),
        }
    }
    if manifest
        .files
        .iter()
        .any(|file| file.compressed_bytes.is_some())
    {
        manifest.format = COMPRESSED_MANIFEST_FORMAT;
    }
    let name = sink.finish(&mut manifest)?;
    eprintln!(
        "backup {name} is complete: {}, {} files",
        format_size(manifest.stored_bytes()),
        manifest.files.len()
    );
    if !manifest.key_ids.is_empty() {
        eprintln!(
            "The backup has encrypted data, but not its keys. To restore it, keep a copy of the \
             keyring of node {}, with the keys {}",
            manifest.node,
            manifest.key_ids.join(", ")
        );
    }
    Ok(BackupSummary::new(name.into(), &manifest))
}

/// The throttled stream of backup messages from the source node.
struct BackupStream<'a> {
    address: &'a NodeAddressArgs,
    stream: Streaming<CopyDataReply>,
    throttle: TransferThrottle,
}

impl BackupStream<'_> {
    async fn next(&mut self) -> Result<Reply, RetryableBackupSourceError> {
        self.receive().await.map_err(RetryableBackupSourceError)
    }

    async fn receive(&mut self) -> anyhow::Result<Reply> {
        let timeout_message = || {
            format!(
                "timed out: {} sent no data for {IDLE_TIMEOUT:?}",
                self.address.addr
            )
        };
        let reply = timeout(IDLE_TIMEOUT, self.stream.message()).await;
        let reply = reply.with_context(timeout_message)?;
        let reply = reply.map_err(|status| stream_error(self.address, &status))?;
        let reply = reply.and_then(|reply| reply.reply);
        reply.with_context(|| {
            format!(
                "{} closed the stream before the backup was complete",
                self.address.addr
            )
        })
    }

    /// Receives the contents of the current file into `sink` and verifies its checksum.
    async fn receive_file(
        &mut self,
        sink: &mut dyn BackupSink,
        path: &str,
        mut on_bytes: impl FnMut(u64),
    ) -> anyhow::Result<BackupFileEntry> {
        let (mut bytes, mut crc32) = (0, crc32fast::Hasher::new());
        loop {
            match self.next().await? {
                Reply::Data(data) => {
                    sink.write(&data)?;
                    crc32.update(&data);
                    bytes += data.len() as u64;
                    on_bytes(data.len() as u64);
                    // Backpressure makes the node read its files no faster than we receive them.
                    self.throttle.consume(data.len() as u64).await;
                }
                Reply::FileCrc32(expected) => {
                    let compressed_bytes = sink.finish_file()?;
                    let crc32 = crc32.finalize();
                    ensure!(
                        crc32 == expected,
                        "{path} was corrupted in transit: checksum mismatch"
                    );
                    let path = path.to_owned();
                    return Ok(BackupFileEntry {
                        path,
                        bytes,
                        crc32,
                        compressed_bytes,
                    });
                }
                _ => bail!(
                    "protocol error: {} stopped sending {path} before the file was complete",
                    self.address.addr
                ),
            }
        }
    }
}

/// Builds a manifest from the backup header. The file list and the table checksums are added later.
fn manifest_from_header(header: CopyHead) -> anyhow::Result<BackupManifest> {
    let set = |bytes: &[u8]| GtidSet::try_from_wire(bytes).map(|set| set.to_string());
    for path in &header.folders {
        ensure_safe_path(path)?;
    }
    // Nodes that run an older version send no settings history.
    let history = match header.settings_history.as_str() {
        "" => SettingsHistory::default(),
        text => {
            serde_json::from_str(text).context("failed to parse the cluster's settings history")?
        }
    };
    let events = (!header.scheduled_events.is_empty())
        .then(|| serde_json::from_str(&header.scheduled_events));
    let settings = header
        .settings
        .into_iter()
        .map(|setting| (setting.name, setting.value));
    Ok(BackupManifest {
        format: MANIFEST_FORMAT,
        cluster: ClusterId(header.cluster_id).to_string(),
        node: header.node,
        server_version: header.server_version,
        begun: from_unix_ms(header.begun_ms),
        ended: from_unix_ms(header.ended_ms),
        gtid_set: set(&header.executed_before)?,
        gtid_set_at_most: set(&header.executed_after)?,
        settings: settings.collect(),
        settings_history: history,
        proof: None,
        key_ids: header.key_ids,
        scheduled_events: events
            .transpose()
            .context("failed to parse the status of the scheduled events")?,
        folders: header.folders,
        files: Vec::new(),
    })
}
