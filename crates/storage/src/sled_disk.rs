//! The production Raft log store: the sled database behind a write-ahead journal.
//!
//! The journal makes a group of writes durable with a single write and `fdatasync`. An in-memory
//! overlay serves those writes to readers until they are flushed to sled in larger batches, by
//! another thread. The submodules implement these three layers, the checksummed value format, and the detection of lost
//! data and of copied directories.

mod compact;
mod copy_detection;
mod data_file;
mod failure;
mod flush;
mod frame;
mod headroom;
mod journal;
mod large_values;
mod meta_tree;
mod overlay;
mod reader;
mod records;
mod store;
mod watermark;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::flush::{FlushingStore, write_frames};
use self::frame::VALUE_BYTES_MAX;
use self::journal::Journal;
use self::overlay::UnflushedWrites;
use self::store::SledStore;
use crate::contents::{LogBounds, bounds_after};
use crate::{Error, LogDisk, Write};

pub use self::compact::CompactionStats;
pub use self::headroom::release_reserve;
pub use self::overlay::SledReader;
pub use self::reader::{dir_bytes, free_bytes};

/// The amount of journaled data at which it is flushed to sled. Large enough for sled to receive
/// fully packed values.
const FLUSH_THRESHOLD_BYTES: u64 = 1 << 20;
/// The most journaled data that the writer flushes by itself, so that it can rewind the journal.
const REMAINDER_BYTES_MAX: u64 = 64 << 10;
/// The size above which a group gains nothing from the journal, and is written directly to sled.
const JOURNALED_BYTES_MAX: u64 = 1 << 20;
/// The maximum amount of unsynced data to buffer in memory before it is written to sled.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;

/// Options for opening a [`SledDisk`].
#[derive(Clone, Debug)]
pub struct SledOptions {
    /// The maximum size of sled's page cache in bytes.
    pub cache_bytes: u64,
    /// A file whose space the store may take on a full disk. With one, the store allocates its space in advance.
    pub reserve: Option<PathBuf>,
    #[doc(hidden)]
    pub sync: SyncMode,
}

impl Default for SledOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 16 << 20,
            reserve: None,
            sync: SyncMode::Fdatasync,
        }
    }
}

/// How a sync is performed. Any mode but the default can lose data, and exists only to prove that
/// the power-loss test detects such a loss.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    Fdatasync,
    FlushOnly,
}

/// A Raft log store that keeps its data in a sled database in a dedicated directory.
///
/// sled needs several writes, each handed to another of its threads, to make a group of changes
/// durable. So a group first goes to a journal (one write and one `fdatasync`), stays readable from
/// memory, and is flushed to sled later together with other groups. sled records the last journal
/// frame that it contains completely, and any later frames are replayed when the store opens.
///
/// The journal can be rewound only when sled has all its frames. Under constant load a background
/// flush never achieves that, so once the journal is half full, the writer flushes the few frames
/// that arrived during the last one. A full journal makes the writer wait for sled.
///
/// Writes that remove data, such as a truncation or a purge, bypass the journal. They go directly
/// to sled, after all earlier writes.
#[derive(Debug)]
pub struct SledDisk {
    store: FlushingStore,
    journal: Journal,
    overlay: Arc<UnflushedWrites>,
    bounds: LogBounds,
    /// Writes that are visible to readers, but not in any file yet.
    buffered: Vec<Write>,
    buffered_bytes: u64,
    /// Writes that are durable in the journal, and have not been passed to sled or to a flush yet.
    journaled: Vec<Write>,
    journaled_bytes: u64,
    /// Whether sled contains writes that are neither synced nor in the journal.
    store_unsynced: bool,
    copied: bool,
    /// Set after an error. The state on disk is then unknown, so all further writes and syncs fail.
    failed: bool,
}

impl SledDisk {
    /// Opens the store in `dir`, creating it if necessary. Blocks while sled recovers its data.
    ///
    /// # Errors
    /// [`Error::InUse`] if another process has the store open, [`Error::Corrupt`] if it is corrupt,
    /// or a disk error.
    pub fn open(dir: &Path, options: &SledOptions) -> Result<Self, Error> {
        let mut store = SledStore::open(dir, options)?;
        let mark = store.journal_mark()?;
        let (mut journal, replayed) = Journal::open(dir, options.sync, mark)
            .map_err(|e| e.into_error("open the Raft log journal", dir))?;
        if !replayed.is_empty() {
            let writes = replayed.into_iter().filter_map(|write| {
                // sled may already have these records, if a crash happened before it stored the
                // journal mark.
                skip_existing_records(write, store.bounds())
            });
            let writes = writes.collect();
            write_frames(&mut store, writes, journal.last_frame())?;
            store.sync()?;
        }
        journal.rewind();
        let bounds = store.bounds();
        let copied = copy_detection::is_copy(dir)
            .map_err(|error| error.into_error("read the Raft log's copy detection file", dir))?;
        Ok(Self {
            overlay: Arc::new(UnflushedWrites::new(bounds)),
            store: FlushingStore::new(store),
            journal,
            bounds,
            buffered: Vec::new(),
            buffered_bytes: 0,
            journaled: Vec::new(),
            journaled_bytes: 0,
            store_unsynced: false,
            copied,
            failed: false,
        })
    }

    /// Waits for the background flush, if there is one, and drops its writes from memory.
    fn finish_flush(&mut self) -> Result<(), Error> {
        if self.store.finish_flush()? {
            let remaining = self.journaled.iter().chain(&self.buffered);
            self.overlay.replace(remaining, self.bounds);
            if self.journaled.is_empty() {
                self.journal.rewind();
            }
        }
        Ok(())
    }

    fn take_journaled(&mut self) -> Vec<Write> {
        self.journaled_bytes = 0;
        std::mem::take(&mut self.journaled)
    }

    /// Writes the journaled groups to sled, without syncing it.
    fn flush_journal(&mut self) -> Result<(), Error> {
        self.finish_flush()?;
        if self.journaled.is_empty() {
            return Ok(());
        }
        let journaled = self.take_journaled();
        write_frames(&mut self.store.lock(), journaled, self.journal.last_frame())?;
        self.overlay.replace(&self.buffered, self.bounds);
        Ok(())
    }

    /// Writes all journaled and buffered writes to sled, so that the next write can bypass the
    /// journal without being reordered.
    fn flush_all(&mut self) -> Result<(), Error> {
        self.flush_journal()?;
        if !self.buffered.is_empty() {
            let buffered = std::mem::take(&mut self.buffered);
            self.store.lock().write(buffered)?;
            self.buffered_bytes = 0;
            self.store_unsynced = true;
            self.overlay.replace(&[], self.bounds);
        }
        Ok(())
    }

    fn apply_write(&mut self, write: Write) -> Result<(), Error> {
        let bounds = bounds_after(self.bounds, &write)?;
        if is_journaled(&write) {
            self.bounds = bounds;
            self.overlay.add(&write, bounds);
            self.buffered_bytes += write.bytes();
            self.buffered.push(write);
            return Ok(());
        }
        self.flush_all()?;
        self.store.lock().write(vec![write])?;
        self.store_unsynced = true;
        self.bounds = bounds;
        self.overlay.record_removal(bounds);
        Ok(())
    }

    fn try_write(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        writes
            .into_iter()
            .try_for_each(|write| self.apply_write(write))?;
        if self.buffered_bytes > BUFFERED_BYTES_MAX {
            self.flush_all()?;
            self.sync_store()?;
        }
        Ok(())
    }

    fn try_sync(&mut self) -> Result<(), Error> {
        if self.store_unsynced || self.buffered_bytes > JOURNALED_BYTES_MAX {
            self.flush_all()?;
            return self.sync_store();
        }
        if !self.store.is_busy() {
            self.finish_flush()?;
        }
        if self.buffered.is_empty() {
            return Ok(());
        }
        if !self.journal.prepare(&self.buffered) {
            self.flush_journal()?;
            self.sync_store()?;
        }
        if !self.journal.has_space() {
            self.flush_all()?;
            return self.sync_store();
        }
        self.journal.write()?;
        self.journaled.append(&mut self.buffered);
        self.journaled_bytes += std::mem::take(&mut self.buffered_bytes);
        Ok(())
    }

    fn try_tidy(&mut self) -> Result<(), Error> {
        if self.store.is_busy() {
            return Ok(());
        }
        self.finish_flush()?;
        let is_half_full = self.journal.is_half_full();
        if is_half_full && self.journaled_bytes <= REMAINDER_BYTES_MAX {
            self.flush_journal()?;
            self.sync_store()
        } else if is_half_full || self.journaled_bytes >= FLUSH_THRESHOLD_BYTES {
            let writes = self.take_journaled();
            self.store.start_flush(writes, self.journal.last_frame())
        } else {
            Ok(())
        }
    }

    /// Runs one operation, unless an earlier one has failed.
    fn run_operation(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.failed {
            return Err(self.store.lock().earlier_failure_error());
        }
        let result = operation(self);
        self.failed = result.is_err();
        result
    }

    /// Syncs sled and rewinds the journal, whose frames are no longer needed.
    fn sync_store(&mut self) -> Result<(), Error> {
        self.store.lock().sync()?;
        self.store_unsynced = false;
        self.journal.rewind();
        Ok(())
    }
}

/// Returns whether this write goes through the journal. Only writes that add data do, because the
/// in-memory overlay cannot hide data that is in sled.
fn is_journaled(write: &Write) -> bool {
    match write {
        Write::Append(_) | Write::PutAccepted(_) => true,
        Write::SetMeta(_, value) => value.len() < VALUE_BYTES_MAX,
        Write::TruncateFrom(_)
        | Write::PurgeTo(_)
        | Write::PurgeAcceptedTo(_)
        | Write::ClearAccepted => false,
    }
}

/// Removes from an append the records that a log with these bounds already contains. Returns `None`
/// if none remain.
fn skip_existing_records(write: Write, bounds: LogBounds) -> Option<Write> {
    match (write, bounds) {
        (Write::Append(mut records), Some((_, last))) => {
            records.retain(|record| record.index > last);
            (!records.is_empty()).then_some(Write::Append(records))
        }
        (write, _) => Some(write),
    }
}

impl LogDisk for SledDisk {
    type Reader = SledReader;

    fn write(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        writes.iter().try_fold(self.bounds, bounds_after)?;
        self.run_operation(|disk| disk.try_write(writes))
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.run_operation(Self::try_sync)
    }

    fn tidy(&mut self) -> Result<(), Error> {
        self.run_operation(Self::try_tidy)
    }

    fn is_copy(&self) -> bool {
        self.copied
    }

    fn make_original(&mut self) -> Result<(), Error> {
        let dir = self.store.lock().dir().to_path_buf();
        copy_detection::mark_original(&dir)
            .map_err(|error| error.into_error("write the Raft log's copy detection file", &dir))?;
        self.copied = false;
        Ok(())
    }

    fn reader(&self) -> SledReader {
        SledReader::new(self.store.lock().reader(), Arc::clone(&self.overlay))
    }
}

#[cfg(test)]
mod tests;
