//! Flushes journaled writes to sled, normally on a thread of its own while the journal takes new ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Mutex, MutexGuard};

use super::failure::SledStoreError;
use super::store::SledStore;
use crate::{Error, Write};

/// sled is synced whenever it has received this much. It reuses a segment of its file before the
/// data that it moved out of there is durable, so it must not write a whole segment between syncs.
const UNSYNCED_BYTES_MAX: u64 = 5 << 18;

/// The sled store, and the background flush that may be using it. At most one flush runs at a time.
#[derive(Debug)]
pub(super) struct FlushingStore {
    store: Arc<Mutex<SledStore>>,
    flush: Option<JoinHandle<Result<(), Error>>>,
}

impl FlushingStore {
    pub(super) fn new(store: SledStore) -> Self {
        Self {
            store: Arc::new(Mutex::new(store)),
            flush: None,
        }
    }

    /// Locks the store. Call [`Self::finish_flush`] before a write, which could otherwise overtake
    /// the flush.
    pub(super) fn lock(&self) -> MutexGuard<'_, SledStore> {
        self.store.lock()
    }

    /// Returns whether a flush is still working.
    pub(super) fn is_busy(&self) -> bool {
        let flush = self.flush.as_ref();
        flush.is_some_and(|flush| !flush.is_finished())
    }

    /// Starts to write and sync `writes`, which are those of the journal frames up to `last_frame`.
    /// The previous flush must be finished.
    pub(super) fn start_flush(&mut self, writes: Vec<Write>, last_frame: u64) -> Result<(), Error> {
        assert!(self.flush.is_none(), "two flushes must not overlap");
        let store = Arc::clone(&self.store);
        let thread = std::thread::Builder::new().name("log-flusher".into());
        let flush = thread.spawn(move || {
            let mut store = store.lock();
            write_frames(&mut store, writes, last_frame)?;
            store.sync()
        });
        self.flush = Some(flush.map_err(|error| self.flush_error(error.into()))?);
        Ok(())
    }

    /// Waits until the writes of the last flush are durable in sled. Returns false if no flush was
    /// started since the previous call.
    pub(super) fn finish_flush(&mut self) -> Result<bool, Error> {
        match self.flush.take().map(JoinHandle::join) {
            None => Ok(false),
            Some(Ok(result)) => result.map(|()| true),
            Some(Err(panic)) => std::panic::resume_unwind(panic),
        }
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
        drop(self.flush.take().map(JoinHandle::join));
    }
}

/// Writes the contents of the journal frames up to `last_frame` to sled. The caller must then sync it.
pub(super) fn write_frames(
    store: &mut SledStore,
    writes: Vec<Write>,
    last_frame: u64,
) -> Result<(), Error> {
    let (mut slice, mut slice_bytes) = (Vec::new(), 0);
    for write in writes {
        if slice_bytes >= UNSYNCED_BYTES_MAX {
            store.write(merge_writes(std::mem::take(&mut slice)))?;
            store.sync()?;
            slice_bytes = 0;
        }
        slice_bytes += write.bytes();
        slice.push(write);
    }
    store.write(merge_writes(slice))?;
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
