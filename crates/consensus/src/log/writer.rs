//! The single writer of the Raft log's disk. It implements group commit: requests that are queued
//! at the same time share one write and one sync.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::storage::IOFlushed;
use quorate_storage::{LogDisk, Record, Write};
use quorate_types::LogIndex;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::fatal::WriteError;
use crate::metrics::Metrics;
use crate::types::TypeConfig;

/// Maximum number of requests in one group commit. All acknowledgements of a group wait for its
/// sync, so the limit bounds the delay of the first request.
const GROUP_MAX: usize = 1024;

/// Capacity of the writer's queue. Callers limit the bytes in flight (capture for proposals, the
/// transport for a leader's entries), so the queue fills up only if those limits are broken.
const QUEUE_MAX: usize = 65_536;

/// Maximum number of lazy requests that are buffered until the next regular write.
const LAZY_MAX: usize = 4096;
/// Maximum total size of the buffered lazy requests.
const LAZY_BYTES_MAX: u64 = 256 << 10;

/// How the Raft log writer is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exec {
    /// On a dedicated thread, because a sync blocks. Used in production.
    WriterThread,
    /// Synchronously in the caller. Used in tests.
    Inline,
    /// In an async task, where a sync takes as long as the simulated disk specifies. Used in the
    /// simulation, because threads would break its determinism.
    Task,
}

/// When a write request is executed, and who is notified when it completes.
pub(crate) enum Done {
    /// No notification. The write is buffered, and becomes durable with the next sync.
    Lazy,
    /// No notification, but the write is not buffered, because it frees disk space.
    Soon,
    /// A lazy write of index records. Afterwards, the index of accepted transactions is notified
    /// that its records up to this log index can be read from disk.
    Indexed(LogIndex),
    /// A log append. After the sync, notifies openraft and the tail cache (see `Tail`).
    Append {
        flushed: IOFlushed<TypeConfig>,
        append: u64,
        at: Instant,
    },
    /// The write is synced, and the result is sent to this channel.
    Synced(oneshot::Sender<Result<(), WriteError>>),
}

struct Request {
    writes: Vec<Write>,
    done: Done,
}

/// Callback that receives the log index of the last index record that can be read from disk.
pub(crate) type OnIndexed = Box<dyn Fn(LogIndex) + Send>;

/// Callbacks that report write progress to the in-memory caches.
pub(crate) struct Hooks {
    /// Called with the sequence number of each append after it was synced.
    pub(crate) on_synced: Box<dyn Fn(u64) + Send>,
    pub(crate) on_indexed: OnIndexed,
}

/// Handle for sending write requests to the Raft log writer.
#[derive(Clone)]
pub(crate) struct Writer {
    to: Target,
    failed: watch::Receiver<Option<WriteError>>,
}

#[derive(Clone)]
enum Target {
    Thread(Thread),
    Inline(Arc<Mutex<Option<Box<dyn Groups>>>>),
}

/// The request queue of the writer thread or task. Lazy requests do not wake the writer: they are
/// buffered and sent along with the next regular request.
#[derive(Clone)]
struct Thread {
    queue: mpsc::Sender<Message>,
    lazy: Arc<Mutex<Lazy>>,
}

#[derive(Default)]
struct Lazy {
    requests: Vec<Request>,
    bytes: u64,
}

enum Message {
    Requests(Vec<Request>),
    Close,
}

/// Type-erased interface of the disk writer, used in inline mode.
trait Groups: Send {
    fn run(&mut self, group: Vec<Request>);
}

impl Writer {
    pub(crate) fn start<D: LogDisk>(
        disk: D,
        exec: Exec,
        hooks: Hooks,
        metrics: Metrics,
    ) -> std::io::Result<Self> {
        let (fail, failed) = watch::channel(None);
        let mut owner = Owner {
            disk,
            hooks,
            metrics,
            fail,
        };
        let to = match exec {
            Exec::Inline => Target::Inline(Arc::new(Mutex::new(Some(Box::new(owner))))),
            Exec::WriterThread => {
                let (thread, mut requests) = Thread::new();
                std::thread::Builder::new()
                    .name("log-writer".into())
                    .spawn(move || serve(&mut owner, &mut requests))?;
                Target::Thread(thread)
            }
            Exec::Task => {
                let (thread, requests) = Thread::new();
                tokio::spawn(serve_in_task(owner, requests));
                Target::Thread(thread)
            }
        };
        Ok(Self { to, failed })
    }

    /// Returns a channel that holds an error once the log can no longer be written.
    pub(crate) fn failed(&self) -> watch::Receiver<Option<WriteError>> {
        self.failed.clone()
    }

    /// Submits a write request. Requests take effect in the order of these calls.
    pub(crate) async fn send(&self, writes: Vec<Write>, done: Done) -> Result<(), WriteError> {
        let request = Request { writes, done };
        match &self.to {
            Target::Thread(thread) => thread.send(request).await.map_err(|_| self.why_closed()),
            Target::Inline(owner) => {
                let mut owner = owner.lock().unwrap_or_else(PoisonError::into_inner);
                owner.as_mut().ok_or(WriteError::Closed)?.run(vec![request]);
                Ok(())
            }
        }
    }

    /// Executes `writes` and waits until they are durable.
    pub(crate) async fn write_synced(&self, writes: Vec<Write>) -> Result<(), WriteError> {
        self.begin_synced(writes).await?.await
    }

    /// Enqueues `writes`, which fixes their order relative to other requests, and returns a future
    /// that resolves when they are durable.
    pub(crate) async fn begin_synced(
        &self,
        writes: Vec<Write>,
    ) -> Result<impl Future<Output = Result<(), WriteError>>, WriteError> {
        let (done, synced) = oneshot::channel();
        self.send(writes, Done::Synced(done)).await?;
        Ok(async { synced.await.unwrap_or_else(|_| Err(self.why_closed())) })
    }

    /// Buffers `writes` until the next regular write. They may be lost in a crash.
    pub(crate) async fn write_lazily(&self, writes: Vec<Write>) -> Result<(), WriteError> {
        self.send(writes, Done::Lazy).await
    }

    /// Executes `writes` without buffering and without a sync. Used for writes that free disk
    /// space.
    pub(crate) async fn write_soon(&self, writes: Vec<Write>) -> Result<(), WriteError> {
        self.send(writes, Done::Soon).await
    }

    /// Completes all earlier requests, then releases the disk. Later requests fail.
    pub(crate) async fn close(&self) {
        match &self.to {
            Target::Thread(thread) => thread.close().await,
            Target::Inline(owner) => {
                owner.lock().unwrap_or_else(PoisonError::into_inner).take();
            }
        }
    }

    fn why_closed(&self) -> WriteError {
        self.failed.borrow().clone().unwrap_or(WriteError::Closed)
    }
}

impl Thread {
    fn new() -> (Self, mpsc::Receiver<Message>) {
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        let lazy = Arc::default();
        (Self { queue, lazy }, requests)
    }

    async fn send(&self, request: Request) -> Result<(), SendError<()>> {
        let is_lazy = matches!(request.done, Done::Lazy | Done::Indexed(_));
        if is_lazy && self.keep(&request) {
            let mut lazy = self.lazy();
            lazy.bytes += request.bytes();
            lazy.requests.push(request);
            return Ok(());
        }
        self.send_now(Some(request)).await
    }

    /// Returns whether the lazy buffer has room for `request`.
    fn keep(&self, request: &Request) -> bool {
        let lazy = self.lazy();
        lazy.requests.len() < LAZY_MAX && lazy.bytes + request.bytes() < LAZY_BYTES_MAX
    }

    async fn send_now(&self, request: Option<Request>) -> Result<(), SendError<()>> {
        let room = self.queue.reserve().await?;
        // Take the buffer and send it under the same lock, or a later message could overtake the
        // buffered requests.
        let mut lazy = self.lazy();
        let mut requests = std::mem::take(&mut *lazy).requests;
        requests.extend(request);
        room.send(Message::Requests(requests));
        Ok(())
    }

    async fn close(&self) {
        let sent = self.send_now(None).await;
        if sent.is_ok() && self.queue.send(Message::Close).await.is_ok() {
            self.queue.closed().await;
        }
    }

    fn lazy(&self) -> MutexGuard<'_, Lazy> {
        self.lazy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Request {
    fn bytes(&self) -> u64 {
        self.writes.iter().map(Write::bytes).sum()
    }
}

/// Runs the writer thread until all handles are dropped or [`Writer::close`] is called.
fn serve<D: LogDisk>(owner: &mut Owner<D>, requests: &mut mpsc::Receiver<Message>) {
    while let Some(Message::Requests(mut group)) = requests.blocking_recv() {
        let open = gather(&mut group, requests);
        owner.run(group);
        if !open {
            break;
        }
    }
}

/// Runs the writer as an async task, and waits for each sync in simulated time.
async fn serve_in_task<D: LogDisk>(mut owner: Owner<D>, mut requests: mpsc::Receiver<Message>) {
    while let Some(Message::Requests(mut group)) = requests.recv().await {
        let open = gather(&mut group, &mut requests);
        let written = owner.write(group);
        while !written.waiting.is_empty() {
            match owner.disk.sync_wait() {
                Duration::ZERO => break,
                wait => tokio::time::sleep(wait).await,
            }
        }
        owner.finish(written);
        if !open {
            break;
        }
    }
}

/// Adds the requests that are already queued to `group`. Returns `false` if a close request was
/// received.
fn gather(group: &mut Vec<Request>, requests: &mut mpsc::Receiver<Message>) -> bool {
    while group.len() < GROUP_MAX {
        match requests.try_recv() {
            Ok(Message::Requests(mut more)) => group.append(&mut more),
            Ok(Message::Close) => return false,
            Err(_) => break,
        }
    }
    true
}

/// The owner of the log's disk, which writes and syncs groups of requests.
struct Owner<D> {
    disk: D,
    hooks: Hooks,
    metrics: Metrics,
    fail: watch::Sender<Option<WriteError>>,
}

/// A group of requests that was written but not synced yet, with the completions to notify after
/// the sync.
struct Written {
    start: Instant,
    result: Result<(), WriteError>,
    waiting: Vec<Done>,
    indexed: Option<LogIndex>,
}

impl<D: LogDisk> Owner<D> {
    /// Returns the earlier disk error, if there was one. A failed sync is permanent: the log may
    /// have a gap, even if later operations would succeed.
    fn unless_failed(&self) -> Result<(), WriteError> {
        self.fail.borrow().clone().map_or(Ok(()), Err)
    }

    fn write(&mut self, group: Vec<Request>) -> Written {
        let start = Instant::now();
        let mut writes = Vec::new();
        let mut waiting = Vec::new();
        let mut indexed = None;
        for request in group {
            join(&mut writes, request.writes);
            match request.done {
                Done::Lazy | Done::Soon => {}
                Done::Indexed(index) => indexed = indexed.max(Some(index)),
                done => waiting.push(done),
            }
        }
        let mut result = self.unless_failed();
        if result.is_ok() {
            result = self.disk.write(writes).map_err(|error| self.failed(error));
        }
        Written {
            start,
            result,
            waiting,
            indexed,
        }
    }

    /// Syncs the group if any request needs durability, then notifies the waiters.
    fn finish(&mut self, written: Written) {
        let Written {
            start,
            mut result,
            waiting,
            indexed,
        } = written;
        if result.is_ok() && !waiting.is_empty() {
            result = self.disk.sync().map_err(|error| self.failed(error));
        }
        if !waiting.is_empty() {
            self.metrics.on_group(waiting.len(), start.elapsed());
        }
        if let (Ok(()), Some(index)) = (&result, indexed) {
            (self.hooks.on_indexed)(index);
        }
        for done in waiting {
            match done {
                Done::Lazy | Done::Soon | Done::Indexed(_) => {}
                Done::Synced(waiter) => {
                    // Ignore a waiter that has been dropped.
                    let _ = waiter.send(result.clone());
                }
                Done::Append {
                    flushed,
                    append,
                    at,
                } => {
                    if result.is_ok() {
                        (self.hooks.on_synced)(append);
                        self.metrics.on_synced(at.elapsed());
                    }
                    flushed.io_completed(result.clone().map_err(std::io::Error::from));
                }
            }
        }
        self.tidy();
    }

    /// Runs the disk's deferred maintenance. This comes after the notifications, so that it does
    /// not delay them.
    fn tidy(&mut self) {
        if self.fail.borrow().is_none()
            && let Err(error) = self.disk.tidy()
        {
            self.failed(error);
        }
    }

    fn failed(&self, error: quorate_storage::Error) -> WriteError {
        let error = WriteError::Disk(Arc::new(error));
        tracing::error!(%error, cause = ?error, "failed to write the Raft log; the node must stop");
        self.fail.send_replace(Some(error.clone()));
        error
    }
}

impl<D: LogDisk> Groups for Owner<D> {
    fn run(&mut self, group: Vec<Request>) {
        let written = self.write(group);
        self.finish(written);
    }
}

/// Appends `more` to `writes`, merging consecutive appends into one write.
fn join(writes: &mut Vec<Write>, more: Vec<Write>) {
    for write in more {
        match (writes.last_mut(), write) {
            (Some(Write::Append(records)), Write::Append(mut next)) if follows(records, &next) => {
                records.append(&mut next);
            }
            (Some(Write::PutAccepted(records)), Write::PutAccepted(mut next)) => {
                records.append(&mut next);
            }
            (_, write) => writes.push(write),
        }
    }
}

fn follows(records: &[Record], next: &[Record]) -> bool {
    match (records.last(), next.first()) {
        (Some(last), Some(first)) => last.index.next() == first.index,
        _ => false,
    }
}
