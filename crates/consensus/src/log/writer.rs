//! The single writer of the Raft log's disk. It implements group commit: requests that are queued
//! at the same time share one write and one sync.

use std::sync::Arc;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use quorate_storage::{EncodedLogRecord, LogDisk, Write};
use quorate_types::LogIndex;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::fatal::LogWriteError;
use crate::metrics::ConsensusMetrics;
use crate::types::OpenraftTypeConfig;

/// Maximum number of requests in one group commit. All acknowledgements of a group wait for its
/// sync, so the limit bounds the delay of the first request.
const GROUP_REQUESTS_MAX: usize = 1024;

/// Capacity of the writer's queue. Callers limit the bytes in flight (capture for proposals, the
/// transport for a leader's entries), so the queue fills up only if those limits are broken.
const QUEUE_CAPACITY: usize = 65_536;

/// Maximum number of lazy requests that are buffered until the next regular write.
const LAZY_REQUESTS_MAX: usize = 4096;
/// Maximum total size of the buffered lazy requests.
const LAZY_BYTES_MAX: u64 = 256 << 10;

/// How the Raft log writer is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogWriterExecutionMode {
    /// On a dedicated thread, because a sync blocks. Used in production.
    WriterThread,
    /// Synchronously in the caller. Used in tests.
    Inline,
    /// In an async task, where a sync takes as long as the simulated disk specifies. Used in the
    /// simulation, because threads would break its determinism.
    Task,
}

/// When a write request is executed, and who is notified when it completes.
pub(crate) enum LogWriteCompletionMode {
    /// No notification. The write is buffered, and becomes durable with the next sync.
    Lazy,
    /// No notification, but the write is not buffered, because it frees disk space.
    Unbuffered,
    /// A lazy write of index records. Afterwards, the index of accepted transactions is notified
    /// that its records up to this log index can be read from disk.
    Indexed(LogIndex),
    /// A log append. After the sync, notifies openraft and the tail cache (see `TailCache`).
    Append {
        flushed: IOFlushed<OpenraftTypeConfig>,
        append_seq: u64,
        appended_at: Instant,
    },
    /// The write is synced, and the result is sent to this channel.
    Synced(oneshot::Sender<Result<(), LogWriteError>>),
}

struct WriteRequest {
    writes: Vec<Write>,
    completion: LogWriteCompletionMode,
}

/// Callback that receives the log index of the last index record that can be read from disk.
pub(crate) type IndexWrittenCallback = Box<dyn Fn(LogIndex) + Send>;

/// Callbacks that report write progress to the in-memory caches.
pub(crate) struct WriteProgressCallbacks {
    /// Called with the sequence number of each append after it was synced.
    pub(crate) on_synced: Box<dyn Fn(u64) + Send>,
    pub(crate) on_indexed: IndexWrittenCallback,
}

/// Handle for sending write requests to the Raft log writer.
#[derive(Clone)]
pub(crate) struct LogWriter {
    target: LogWriterBackend,
    failed: watch::Receiver<Option<LogWriteError>>,
}

#[derive(Clone)]
enum LogWriterBackend {
    Queued(WriterQueue),
    Inline(Arc<Mutex<Option<Box<dyn GroupWriter>>>>),
}

/// The request queue of the writer thread or task. Lazy requests do not wake the writer: they are
/// buffered and sent along with the next regular request.
#[derive(Clone)]
struct WriterQueue {
    queue: mpsc::Sender<LogWriterCommand>,
    lazy: Arc<Mutex<DeferredWriteBuffer>>,
}

#[derive(Default)]
struct DeferredWriteBuffer {
    requests: Vec<WriteRequest>,
    bytes: u64,
}

enum LogWriterCommand {
    Requests(Vec<WriteRequest>),
    Close,
}

/// Type-erased interface of the disk writer, used in inline mode.
trait GroupWriter: Send {
    fn run(&mut self, group: Vec<WriteRequest>);
}

impl LogWriter {
    pub(crate) fn start<D: LogDisk>(
        disk: D,
        mode: LogWriterExecutionMode,
        hooks: WriteProgressCallbacks,
        metrics: ConsensusMetrics,
    ) -> std::io::Result<Self> {
        let (failed_tx, failed) = watch::channel(None);
        let mut disk_writer = DiskWriter {
            disk,
            hooks,
            metrics,
            failed_tx,
        };
        let target = match mode {
            LogWriterExecutionMode::Inline => {
                LogWriterBackend::Inline(Arc::new(Mutex::new(Some(Box::new(disk_writer)))))
            }
            LogWriterExecutionMode::WriterThread => {
                let (queue, mut requests) = WriterQueue::new();
                std::thread::Builder::new()
                    .name("log-writer".into())
                    .spawn(move || run_writer_thread(&mut disk_writer, &mut requests))?;
                LogWriterBackend::Queued(queue)
            }
            LogWriterExecutionMode::Task => {
                let (queue, requests) = WriterQueue::new();
                tokio::spawn(run_writer_task(disk_writer, requests));
                LogWriterBackend::Queued(queue)
            }
        };
        Ok(Self { target, failed })
    }

    /// Returns a channel that holds an error once the log can no longer be written.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<LogWriteError>> {
        self.failed.clone()
    }

    /// Submits a write request. Requests take effect in the order of these calls.
    pub(crate) async fn send(
        &self,
        writes: Vec<Write>,
        completion: LogWriteCompletionMode,
    ) -> Result<(), LogWriteError> {
        let request = WriteRequest { writes, completion };
        match &self.target {
            LogWriterBackend::Queued(queue) => {
                queue.send(request).await.map_err(|_| self.close_reason())
            }
            LogWriterBackend::Inline(disk_writer) => {
                let mut disk_writer = disk_writer.lock();
                disk_writer
                    .as_mut()
                    .ok_or(LogWriteError::Closed)?
                    .run(vec![request]);
                Ok(())
            }
        }
    }

    /// Executes `writes` and waits until they are durable.
    pub(crate) async fn write_synced(&self, writes: Vec<Write>) -> Result<(), LogWriteError> {
        self.enqueue_synced(writes).await?.await
    }

    /// Enqueues `writes`, which fixes their order relative to other requests, and returns a future
    /// that resolves when they are durable.
    pub(crate) async fn enqueue_synced(
        &self,
        writes: Vec<Write>,
    ) -> Result<impl Future<Output = Result<(), LogWriteError>>, LogWriteError> {
        let (synced_tx, synced) = oneshot::channel();
        self.send(writes, LogWriteCompletionMode::Synced(synced_tx))
            .await?;
        Ok(async { synced.await.unwrap_or_else(|_| Err(self.close_reason())) })
    }

    /// Buffers `writes` until the next regular write. They may be lost in a crash.
    pub(crate) async fn write_lazily(&self, writes: Vec<Write>) -> Result<(), LogWriteError> {
        self.send(writes, LogWriteCompletionMode::Lazy).await
    }

    /// Executes `writes` without buffering and without a sync. Used for writes that free disk
    /// space.
    pub(crate) async fn write_unbuffered(&self, writes: Vec<Write>) -> Result<(), LogWriteError> {
        self.send(writes, LogWriteCompletionMode::Unbuffered).await
    }

    /// Completes all earlier requests, then releases the disk. Later requests fail.
    pub(crate) async fn close(&self) {
        match &self.target {
            LogWriterBackend::Queued(queue) => queue.close().await,
            LogWriterBackend::Inline(disk_writer) => {
                disk_writer.lock().take();
            }
        }
    }

    fn close_reason(&self) -> LogWriteError {
        self.failed
            .borrow()
            .clone()
            .unwrap_or(LogWriteError::Closed)
    }
}

impl WriterQueue {
    fn new() -> (Self, mpsc::Receiver<LogWriterCommand>) {
        let (queue, requests) = mpsc::channel(QUEUE_CAPACITY);
        let lazy = Arc::default();
        (Self { queue, lazy }, requests)
    }

    async fn send(&self, request: WriteRequest) -> Result<(), SendError<()>> {
        let is_lazy = matches!(
            request.completion,
            LogWriteCompletionMode::Lazy | LogWriteCompletionMode::Indexed(_)
        );
        if is_lazy && self.can_buffer(&request) {
            let mut lazy = self.lazy.lock();
            lazy.bytes += request.bytes();
            lazy.requests.push(request);
            return Ok(());
        }
        self.send_now(Some(request)).await
    }

    /// Returns whether the lazy buffer has room for `request`.
    fn can_buffer(&self, request: &WriteRequest) -> bool {
        let lazy = self.lazy.lock();
        lazy.requests.len() < LAZY_REQUESTS_MAX && lazy.bytes + request.bytes() < LAZY_BYTES_MAX
    }

    async fn send_now(&self, request: Option<WriteRequest>) -> Result<(), SendError<()>> {
        let permit = self.queue.reserve().await?;
        // Take the buffer and send it under the same lock, or a later message could overtake the
        // buffered requests.
        let mut lazy = self.lazy.lock();
        let mut requests = std::mem::take(&mut *lazy).requests;
        requests.extend(request);
        permit.send(LogWriterCommand::Requests(requests));
        Ok(())
    }

    async fn close(&self) {
        let sent = self.send_now(None).await;
        if sent.is_ok() && self.queue.send(LogWriterCommand::Close).await.is_ok() {
            self.queue.closed().await;
        }
    }
}

impl WriteRequest {
    fn bytes(&self) -> u64 {
        self.writes.iter().map(Write::bytes).sum()
    }
}

/// Runs the writer thread until all handles are dropped or [`LogWriter::close`] is called.
fn run_writer_thread<D: LogDisk>(
    disk_writer: &mut DiskWriter<D>,
    requests: &mut mpsc::Receiver<LogWriterCommand>,
) {
    while let Some(LogWriterCommand::Requests(mut group)) = requests.blocking_recv() {
        let is_open = drain_queue(&mut group, requests);
        disk_writer.run(group);
        if !is_open {
            break;
        }
    }
}

/// Runs the writer as an async task, and waits for each sync in simulated time.
async fn run_writer_task<D: LogDisk>(
    mut disk_writer: DiskWriter<D>,
    mut requests: mpsc::Receiver<LogWriterCommand>,
) {
    while let Some(LogWriterCommand::Requests(mut group)) = requests.recv().await {
        let is_open = drain_queue(&mut group, &mut requests);
        let written = disk_writer.write(group);
        while !written.waiting.is_empty() {
            match disk_writer.disk.sync_wait() {
                Duration::ZERO => break,
                wait => tokio::time::sleep(wait).await,
            }
        }
        disk_writer.finish(written);
        if !is_open {
            break;
        }
    }
}

/// Adds the requests that are already queued to `group`. Returns `false` if a close request was
/// received.
fn drain_queue(
    group: &mut Vec<WriteRequest>,
    requests: &mut mpsc::Receiver<LogWriterCommand>,
) -> bool {
    while group.len() < GROUP_REQUESTS_MAX {
        match requests.try_recv() {
            Ok(LogWriterCommand::Requests(mut more)) => group.append(&mut more),
            Ok(LogWriterCommand::Close) => return false,
            Err(_) => break,
        }
    }
    true
}

/// The owner of the log's disk, which writes and syncs groups of requests.
struct DiskWriter<D> {
    disk: D,
    hooks: WriteProgressCallbacks,
    metrics: ConsensusMetrics,
    failed_tx: watch::Sender<Option<LogWriteError>>,
}

/// A group of requests that was written but not synced yet, with the completions to notify after
/// the sync.
struct UnsyncedWriteBatch {
    start: Instant,
    result: Result<(), LogWriteError>,
    waiting: Vec<LogWriteCompletionMode>,
    indexed: Option<LogIndex>,
}

impl<D: LogDisk> DiskWriter<D> {
    /// Returns the earlier disk error, if there was one. A failed sync is permanent: the log may
    /// have a gap, even if later operations would succeed.
    fn check_not_failed(&self) -> Result<(), LogWriteError> {
        self.failed_tx.borrow().clone().map_or(Ok(()), Err)
    }

    fn write(&mut self, group: Vec<WriteRequest>) -> UnsyncedWriteBatch {
        let start = Instant::now();
        let mut writes = Vec::new();
        let mut waiting = Vec::new();
        let mut indexed = None;
        for request in group {
            merge_writes(&mut writes, request.writes);
            match request.completion {
                LogWriteCompletionMode::Lazy | LogWriteCompletionMode::Unbuffered => {}
                LogWriteCompletionMode::Indexed(index) => indexed = indexed.max(Some(index)),
                completion => waiting.push(completion),
            }
        }
        if !waiting.is_empty() {
            self.metrics.sync_timer().start();
        }
        let mut result = self.check_not_failed();
        if result.is_ok() {
            result = self
                .disk
                .write(writes)
                .map_err(|error| self.record_failure(error));
        }
        UnsyncedWriteBatch {
            start,
            result,
            waiting,
            indexed,
        }
    }

    /// Syncs the group if any request needs durability, then notifies the waiters.
    fn finish(&mut self, written: UnsyncedWriteBatch) {
        let UnsyncedWriteBatch {
            start,
            mut result,
            waiting,
            indexed,
        } = written;
        if result.is_ok() && !waiting.is_empty() {
            result = self.disk.sync().map_err(|error| self.record_failure(error));
        }
        if !waiting.is_empty() {
            self.metrics.sync_timer().finish();
            self.metrics.on_group(waiting.len(), start.elapsed());
        }
        if let (Ok(()), Some(index)) = (&result, indexed) {
            (self.hooks.on_indexed)(index);
        }
        for completion in waiting {
            match completion {
                LogWriteCompletionMode::Lazy
                | LogWriteCompletionMode::Unbuffered
                | LogWriteCompletionMode::Indexed(_) => {}
                LogWriteCompletionMode::Synced(waiter) => {
                    // Ignore a waiter that has been dropped.
                    let _ = waiter.send(result.clone());
                }
                LogWriteCompletionMode::Append {
                    flushed,
                    append_seq,
                    appended_at,
                } => {
                    if result.is_ok() {
                        (self.hooks.on_synced)(append_seq);
                        self.metrics.on_synced(appended_at.elapsed());
                    }
                    flushed.io_completed(result.clone().map_err(std::io::Error::from));
                }
            }
        }
        self.run_maintenance();
    }

    /// Runs the disk's deferred maintenance. This comes after the notifications, so that it does
    /// not delay them.
    fn run_maintenance(&mut self) {
        if self.failed_tx.borrow().is_none()
            && let Err(error) = self.disk.tidy()
        {
            self.record_failure(error);
        }
    }

    fn record_failure(&self, error: quorate_storage::Error) -> LogWriteError {
        let error = LogWriteError::Disk(Arc::new(error));
        tracing::error!(%error, cause = ?error, "failed to write the Raft log; the node must stop");
        self.failed_tx.send_replace(Some(error.clone()));
        error
    }
}

impl<D: LogDisk> GroupWriter for DiskWriter<D> {
    fn run(&mut self, group: Vec<WriteRequest>) {
        let written = self.write(group);
        self.finish(written);
    }
}

/// Appends `more` to `writes`, merging consecutive appends into one write.
fn merge_writes(writes: &mut Vec<Write>, more: Vec<Write>) {
    for write in more {
        match (writes.last_mut(), write) {
            (Some(Write::Append(records)), Write::Append(mut next))
                if is_contiguous(records, &next) =>
            {
                records.append(&mut next);
            }
            (Some(Write::PutAccepted(records)), Write::PutAccepted(mut next)) => {
                records.append(&mut next);
            }
            (_, write) => writes.push(write),
        }
    }
}

fn is_contiguous(records: &[EncodedLogRecord], next: &[EncodedLogRecord]) -> bool {
    match (records.last(), next.first()) {
        (Some(last), Some(first)) => last.index.next() == first.index,
        _ => false,
    }
}
