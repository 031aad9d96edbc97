//! Reads Raft log entries, from the in-memory tail cache or from disk.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures_util::{Stream, stream};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use quorate_types::LogIndex;
use tokio::sync::oneshot;

use crate::codec::{self, invalid_data};
use crate::log::tail::{TailCache, entry_bytes};
use crate::log::{DiskReader, LogSizeHistory, LogSizeSamplingInterval, LogWriterExecutionMode};
use crate::types::{OpenraftTypeConfig, RaftEntry, RaftLogId, RaftVote};

/// Maximum size of one append request to a follower, including encoding overhead. On a slow link, a
/// larger request would occupy the connection for longer than a heartbeat can wait. A single entry
/// is at most half this size.
const APPEND_BYTES_MAX: usize = 1 << 20;

/// In-memory state of the log store, shared with its readers.
pub(super) struct SharedLogState {
    pub(super) tail: TailCache,
    pub(super) vote: Option<RaftVote>,
    pub(super) purged: Option<RaftLogId>,
    pub(super) size_history: LogSizeHistory,
    /// A log size in bytes, and the waiter to notify when the log reaches it.
    pub(super) size_waiter: Option<(u64, oneshot::Sender<()>)>,
}

impl SharedLogState {
    /// Returns the index of the first unpurged entry, or of the next entry if the log is empty.
    fn first(&self) -> LogIndex {
        LogIndex(self.purged.map_or(0, |purged| purged.index + 1))
    }

    /// Notifies the size waiter if the log has reached its threshold. Must be called whenever the
    /// log has grown.
    pub(super) fn notify_size_waiter(&mut self) {
        let first = self.first();
        let reached = self
            .size_waiter
            .take_if(|(bytes, _)| self.size_history.retained_bytes(first) >= *bytes);
        if let Some((_, waiter)) = reached {
            // Ignore a waiter that has been dropped.
            let _ = waiter.send(());
        }
    }
}

/// Reader for the Raft log, which serves recent entries from memory and older ones from disk.
#[derive(Clone)]
pub(crate) struct LogReader {
    disk: DiskReader,
    writer_mode: LogWriterExecutionMode,
    state: Arc<Mutex<SharedLogState>>,
}

impl LogReader {
    pub(super) fn new(
        disk: DiskReader,
        writer_mode: LogWriterExecutionMode,
        state: Arc<Mutex<SharedLogState>>,
    ) -> Self {
        Self {
            disk,
            writer_mode,
            state,
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, SharedLogState> {
        self.state.lock()
    }

    /// Returns the index of the first unpurged entry, or of the next entry if the log is empty.
    pub(crate) fn first(&self) -> LogIndex {
        self.state().first()
    }

    /// Returns a receiver that is notified when the log's size reaches `bytes`. Replaces any
    /// earlier waiter, which is never notified.
    pub(crate) fn notify_at_size(&self, bytes: u64) -> oneshot::Receiver<()> {
        let (waiter, reached) = oneshot::channel();
        let mut state = self.state();
        state.size_waiter = Some((bytes, waiter));
        state.notify_size_waiter();
        reached
    }

    /// Returns a copy of the log's size history.
    pub(crate) fn size_history(&self) -> LogSizeHistory {
        self.state().size_history.clone()
    }

    /// Adds a log size sample if one is due, and then returns the encoded history for the caller to
    /// persist.
    pub(crate) fn sample_size(
        &self,
        at_ms: u64,
        spacing: LogSizeSamplingInterval,
    ) -> Option<Vec<u8>> {
        let history = &mut self.state().size_history;
        history.add_sample(at_ms, spacing).then(|| history.encode())
    }

    pub(crate) fn disk(&self) -> &DiskReader {
        &self.disk
    }

    /// Runs a disk read without blocking other tasks.
    ///
    /// In production it runs on the blocking thread pool, so that a follower that is catching up
    /// does not delay heartbeats. In tests and the simulation it runs inline.
    pub(crate) async fn with_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&DiskReader) -> T + Send + 'static,
    ) -> io::Result<T> {
        match self.writer_mode {
            LogWriterExecutionMode::Inline | LogWriterExecutionMode::Task => Ok(read(&self.disk)),
            LogWriterExecutionMode::WriterThread => {
                let disk = self.disk.clone();
                tokio::task::spawn_blocking(move || read(&disk))
                    .await
                    .map_err(io::Error::other)
            }
        }
    }

    /// Reads the entries on disk, and returns the first error.
    pub(crate) async fn verify(&self) -> io::Result<()> {
        let (mut next, end) = (self.first().0, self.state().tail.base());
        while next < end {
            let Some(last) = self.read(next..end, APPEND_BYTES_MAX).await?.pop() else {
                break;
            };
            next = last.log_id.index + 1;
        }
        Ok(())
    }

    /// Returns consecutive entries from the start of `range`, up to `bytes_max` bytes, but at least
    /// one entry if it exists.
    pub(crate) async fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<RaftEntry>> {
        let base = {
            let state = self.state();
            if range.start >= state.tail.base() {
                return Ok(state.tail.read(range.start, range.end, bytes_max));
            }
            state.tail.base()
        };
        // Entries are evicted from the cache only after they are synced, so the disk has everything
        // before `base`.
        let disk_range = LogIndex(range.start)..LogIndex(range.end.min(base));
        self.with_disk(move |disk| {
            let records = disk.read(disk_range, bytes_max).map_err(io::Error::other)?;
            let mut entries = Vec::with_capacity(records.len());
            let mut bytes = 0;
            for record in records {
                let entry = decode_entry(record.index, record.bytes)?;
                bytes += entry_bytes(&entry);
                if bytes > bytes_max && !entries.is_empty() {
                    break;
                }
                entries.push(entry);
            }
            Ok(entries)
        })
        .await?
    }

    /// Returns the index of the first entry that can be read from disk or memory.
    async fn first_stored(&self) -> io::Result<Option<u64>> {
        let in_memory = self.state().tail.base();
        let bounds = self.with_disk(|disk| disk.bounds()).await?;
        let on_disk = bounds.map_err(io::Error::other)?.map(|(first, _)| first.0);
        Ok(on_disk.into_iter().chain([in_memory]).min())
    }

    /// Returns all entries in `range`, without a size limit.
    async fn read_all(&self, range: Range<u64>) -> io::Result<Vec<RaftEntry>> {
        let mut found: Vec<RaftEntry> = Vec::new();
        let mut next = range.start;
        while next < range.end {
            let more = self.read(next..range.end, APPEND_BYTES_MAX).await?;
            match more.last() {
                Some(last) => next = last.log_id.index + 1,
                // The log may start after `next`, so skip ahead to its first entry.
                None => match self.first_stored().await? {
                    Some(begin) if begin > next => next = begin,
                    _ => break,
                },
            }
            found.extend(more);
        }
        Ok(found)
    }
}

pub(super) fn decode_entry(index: LogIndex, bytes: bytes::Bytes) -> io::Result<RaftEntry> {
    let entry = codec::entry_from_bytes(bytes).map_err(invalid_data)?;
    if entry.log_id.index != index.0 {
        let found = entry.log_id;
        let message =
            format!("the Raft log is corrupt: the record at index {index} contains entry {found}");
        return Err(invalid_data(message));
    }
    Ok(entry)
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<OpenraftTypeConfig> for LogReader {
    async fn try_get_log_entries<B: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: B,
    ) -> io::Result<Vec<RaftEntry>> {
        self.read_all(half_open(&range)).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        // An entry that would exceed the size limit is left out, unless it is the first: see
        // `TailCache::read`.
        self.read(start..end, APPEND_BYTES_MAX).await
    }

    /// Streams the entries in batches. A starting node applies everything since its last snapshot,
    /// which may not fit in memory.
    async fn entries_stream<B>(
        &mut self,
        range: B,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend
    where
        B: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let state = (self.clone(), half_open(&range), Vec::new().into_iter());
        stream::try_unfold(state, |(reader, mut rest, mut ready)| async move {
            loop {
                if let Some(entry) = ready.next() {
                    return Ok(Some((entry, (reader, rest, ready))));
                }
                if rest.is_empty() {
                    return Ok(None);
                }
                let more: Vec<RaftEntry> = reader.read(rest.clone(), APPEND_BYTES_MAX).await?;
                let Some(last) = more.last() else {
                    return Ok(None);
                };
                rest.start = last.log_id.index + 1;
                ready = more.into_iter();
            }
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.state().vote)
    }
}
