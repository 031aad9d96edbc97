//! Flushes journaled writes to sled, normally on a thread of its own while the journal takes new ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::JoinHandle;

use parking_lot::{Mutex, MutexGuard};

use super::failure::SledStoreError;
use super::store::SledStore;
use crate::{Error, Write};

const FLUSHER_IS_ALIVE: &str = "the flusher thread returns the store's panics as errors";

/// The writes of the journal frames up to a frame number.
type FlushRequest = (Vec<Write>, u64);

/// The sled store, and the background flush that may be using it. At most one flush runs at a time.
#[derive(Debug)]
pub(super) struct FlushingStore {
    store: Arc<Mutex<SledStore>>,
    flusher: Option<FlusherThread>,
    flush: FlushState,
}

#[derive(Debug)]
enum FlushState {
    None,
    Running,
    Done(Result<(), Error>),
}

/// The thread that runs all flushes. It allocates most of sled's cache, and glibc keeps freed memory per thread, so a new
/// thread for each flush would need that memory several times.
#[derive(Debug)]
struct FlusherThread {
    requests: SyncSender<FlushRequest>,
    results: Receiver<Result<(), Error>>,
    handle: JoinHandle<()>,
}

impl FlusherThread {
    fn spawn(store: Arc<Mutex<SledStore>>) -> std::io::Result<Self> {
        let (requests, incoming) = sync_channel::<FlushRequest>(1);
        let (outgoing, results) = sync_channel(1);
        let thread = std::thread::Builder::new().name("log-flusher".into());
        let handle = thread.spawn(move || {
            for (writes, last_frame) in incoming {
                let mut store = store.lock();
                let written = write_frames(&mut store, writes, last_frame);
                // The receiver outlives this thread.
                let _ = outgoing.send(written.and_then(|()| store.sync()));
            }
        })?;
        Ok(Self {
            requests,
            results,
            handle,
        })
    }
}

impl FlushingStore {
    pub(super) fn new(store: SledStore) -> Self {
        Self {
            store: Arc::new(Mutex::new(store)),
            flusher: None,
            flush: FlushState::None,
        }
    }

    /// Locks the store. Call [`Self::finish_flush`] before a write, which could otherwise overtake
    /// the flush.
    pub(super) fn lock(&self) -> MutexGuard<'_, SledStore> {
        self.store.lock()
    }

    /// Returns whether a flush is still working.
    pub(super) fn is_busy(&mut self) -> bool {
        if let Some(flusher) = &self.flusher {
            match flusher.results.try_recv() {
                Ok(result) => self.flush = FlushState::Done(result),
                Err(error) => assert_eq!(error, TryRecvError::Empty, "{FLUSHER_IS_ALIVE}"),
            }
        }
        matches!(self.flush, FlushState::Running)
    }

    /// Starts to write and sync `writes`, which are those of the journal frames up to `last_frame`.
    /// The previous flush must be finished.
    pub(super) fn start_flush(&mut self, writes: Vec<Write>, last_frame: u64) -> Result<(), Error> {
        assert!(
            matches!(self.flush, FlushState::None),
            "two flushes must not overlap"
        );
        let flusher = match self.flusher.take() {
            Some(flusher) => flusher,
            None => FlusherThread::spawn(Arc::clone(&self.store))
                .map_err(|error| self.flush_error(error.into()))?,
        };
        let sent = self
            .flusher
            .insert(flusher)
            .requests
            .send((writes, last_frame));
        sent.expect(FLUSHER_IS_ALIVE);
        self.flush = FlushState::Running;
        Ok(())
    }

    /// Waits until the writes of the last flush are durable in sled. Returns false if no flush was
    /// started since the previous call.
    pub(super) fn finish_flush(&mut self) -> Result<bool, Error> {
        let result = match std::mem::replace(&mut self.flush, FlushState::None) {
            FlushState::None => return Ok(false),
            FlushState::Running => {
                let result = self
                    .flusher
                    .as_ref()
                    .and_then(|flusher| flusher.results.recv().ok());
                result.expect(FLUSHER_IS_ALIVE)
            }
            FlushState::Done(result) => result,
        };
        result.map(|()| true)
    }

    #[cfg(test)]
    pub(super) fn shared(&self) -> Arc<Mutex<SledStore>> {
        Arc::clone(&self.store)
    }

    fn flush_error(&self, error: SledStoreError) -> Error {
        error.into_error("start a flush of the Raft log", self.lock().dir())
    }
}

impl Drop for FlushingStore {
    /// Waits for the flush, so that the directory can be opened again. If the flush fails, the
    /// journal still has its writes.
    fn drop(&mut self) {
        if let Some(flusher) = self.flusher.take() {
            drop(flusher.requests);
            drop(flusher.handle.join());
        }
    }
}

/// Writes the contents of the journal frames up to `last_frame` to sled. The caller must then sync it.
pub(super) fn write_frames(
    store: &mut SledStore,
    writes: Vec<Write>,
    last_frame: u64,
) -> Result<(), Error> {
    store.write(merge_writes(writes))?;
    store.set_journal_mark(last_frame)
}

/// Merges writes into one append, one index update and one write per metadata key. sled persists
/// each write separately, and packs records into shared values only within one write.
///
/// Valid only for writes that are still in the journal. They add independent data, so their order
/// matters only in a crash, after which the journal replays all of them.
fn merge_writes(writes: Vec<Write>) -> Vec<Write> {
    let (mut log, mut accepted, mut meta) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut others = Vec::new();
    for write in writes {
        match write {
            Write::Append(mut records) => log.append(&mut records),
            Write::PutAccepted(mut records) => accepted.append(&mut records),
            Write::SetMeta(key, value) => {
                meta.insert(key, value);
            }
            other => others.push(other),
        }
    }
    debug_assert!(
        others.is_empty(),
        "these writes must not be journaled: {others:?}"
    );
    let metas = meta
        .into_iter()
        .map(|(key, value)| Write::SetMeta(key, value));
    let records = [Write::Append(log), Write::PutAccepted(accepted)];
    records.into_iter().chain(metas).chain(others).collect()
}
