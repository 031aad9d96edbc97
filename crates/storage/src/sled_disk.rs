//! The production Raft log store: the sled database behind a write-ahead journal.
//!
//! The journal makes a group of writes durable with a single write and `fdatasync`. An in-memory
//! overlay serves those writes to readers until they are flushed to sled in larger batches. The
//! submodules implement these three layers, the checksummed value format, and the detection of lost
//! data and of copied directories.

mod base;
mod birth;
mod compact;
mod failure;
mod frame;
mod journal;
mod overlay;
mod reader;
mod records;
mod values;
mod witness;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use self::base::Base;
use self::frame::VALUE_BYTES_MAX;
use self::journal::Journal;
use self::overlay::Overlay;
use crate::contents::{Bounds, bounds_after};
use crate::{Error, LogDisk, Write};

pub use self::compact::Compacted;
pub use self::overlay::SledReader;
pub use self::reader::{folder_bytes, free_bytes};

/// The amount of journaled data at which it is flushed to sled. Large enough for sled to receive
/// fully packed values.
const MOVE_BYTES: u64 = 256 << 10;
/// The size above which a group gains nothing from the journal, and is written directly to sled.
const JOURNALED_BYTES_MAX: u64 = 1 << 20;
/// The maximum amount of unsynced data to buffer in memory before it is written to sled.
const FRESH_BYTES_MAX: u64 = 4 << 20;

/// Options for opening a [`SledDisk`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The maximum size of sled's page cache in bytes.
    pub cache_bytes: u64,
    #[doc(hidden)]
    pub sync: SyncMode,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 16 << 20,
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
/// Writes that remove data, such as a truncation or a purge, bypass the journal. They go directly
/// to sled, after all earlier writes.
#[derive(Debug)]
pub struct SledDisk {
    base: Base,
    journal: Journal,
    overlay: Arc<Overlay>,
    bounds: Bounds,
    /// Writes that are visible to readers, but not in any file yet.
    fresh: Vec<Write>,
    fresh_bytes: u64,
    /// Writes that are durable in the journal, but not in sled yet.
    journaled: Vec<Write>,
    journaled_bytes: u64,
    /// Whether sled contains writes that are neither synced nor in the journal.
    base_unsynced: bool,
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
    pub fn open(dir: &Path, options: &Options) -> Result<Self, Error> {
        let mut base = Base::open(dir, options)?;
        let mark = base.journal_mark()?;
        let (mut journal, found) =
            Journal::open(dir, options.sync, mark).map_err(|e| e.at("open the Raft log journal", dir))?;
        if !found.is_empty() {
            let writes = found.into_iter().filter_map(|write| {
                // sled may already have these records, if a crash happened before it stored the
                // journal mark.
                not_before(write, base.bounds())
            });
            base.write(writes.collect())?;
            base.set_journal_mark(journal.last_frame())?;
            base.sync()?;
        }
        journal.restart();
        let bounds = base.bounds();
        let copied = birth::is_copy(dir).map_err(|error| error.at("read the Raft log's copy detection file", dir))?;
        Ok(Self {
            overlay: Arc::new(Overlay::new(bounds)),
            base,
            journal,
            bounds,
            fresh: Vec::new(),
            fresh_bytes: 0,
            journaled: Vec::new(),
            journaled_bytes: 0,
            base_unsynced: false,
            copied,
            failed: false,
        })
    }

    /// Writes the journaled groups to sled, without syncing it.
    fn move_on(&mut self) -> Result<(), Error> {
        if self.journaled.is_empty() {
            return Ok(());
        }
        let journaled = joined(std::mem::take(&mut self.journaled));
        self.base.write(journaled)?;
        self.journaled_bytes = 0;
        self.base.set_journal_mark(self.journal.last_frame())?;
        self.overlay.replace(&self.fresh, self.bounds);
        Ok(())
    }

    /// Writes all journaled and buffered writes to sled, so that the next write can bypass the
    /// journal without being reordered.
    fn settle(&mut self) -> Result<(), Error> {
        self.move_on()?;
        if !self.fresh.is_empty() {
            self.base.write(std::mem::take(&mut self.fresh))?;
            self.fresh_bytes = 0;
            self.base_unsynced = true;
            self.overlay.replace(&[], self.bounds);
        }
        Ok(())
    }

    fn take(&mut self, write: Write) -> Result<(), Error> {
        let bounds = bounds_after(self.bounds, &write)?;
        if is_journaled(&write) {
            self.bounds = bounds;
            self.overlay.add(&write, bounds);
            self.fresh_bytes += write.bytes();
            self.fresh.push(write);
            return Ok(());
        }
        self.settle()?;
        self.base.write(vec![write])?;
        self.base_unsynced = true;
        self.bounds = bounds;
        self.overlay.cut(bounds);
        Ok(())
    }

    fn try_write(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        writes.into_iter().try_for_each(|write| self.take(write))?;
        if self.fresh_bytes > FRESH_BYTES_MAX {
            self.settle()?;
            self.sync_base()?;
        }
        Ok(())
    }

    fn try_sync(&mut self) -> Result<(), Error> {
        if self.base_unsynced || self.fresh_bytes > JOURNALED_BYTES_MAX {
            self.settle()?;
            return self.sync_base();
        }
        if self.fresh.is_empty() {
            return Ok(());
        }
        if !self.journal.prepare(&self.fresh) {
            self.move_on()?;
            self.sync_base()?;
        }
        if !self.journal.has_room() {
            self.settle()?;
            return self.sync_base();
        }
        self.journal.write()?;
        self.journaled.append(&mut self.fresh);
        self.journaled_bytes += std::mem::take(&mut self.fresh_bytes);
        Ok(())
    }

    /// Runs one operation, unless an earlier one has failed.
    fn step(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        if self.failed {
            return Err(self.base.failed_before());
        }
        let result = step(self);
        self.failed = result.is_err();
        result
    }

    /// Syncs sled and rewinds the journal, whose frames are no longer needed.
    ///
    /// Writes to sled must be synced soon. sled overwrites old data once it has relocated it, and
    /// assumes that the relocated copy is durable, which is true only after this sync.
    fn sync_base(&mut self) -> Result<(), Error> {
        self.base.sync()?;
        self.base_unsynced = false;
        self.journal.restart();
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

/// Merges writes into one append, one index update and one write per metadata key. sled persists
/// each write separately, and packs records into shared values only within one write.
///
/// Valid only for writes that are still in the journal. They add independent data, so their order
/// matters only in a crash, after which the journal replays all of them.
fn joined(writes: Vec<Write>) -> Vec<Write> {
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
    debug_assert!(others.is_empty(), "these writes must not be journaled: {others:?}");
    let metas = meta
        .into_iter()
        .map(|(key, value)| Write::SetMeta(key, value));
    let records = [Write::Append(log), Write::PutAccepted(accepted)];
    records.into_iter().chain(metas).chain(others).collect()
}

/// Removes from an append the records that a log with these bounds already contains. Returns `None`
/// if none remain.
fn not_before(write: Write, bounds: Bounds) -> Option<Write> {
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
        self.step(|disk| disk.try_write(writes))
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.step(Self::try_sync)
    }

    fn tidy(&mut self) -> Result<(), Error> {
        if self.journaled_bytes < MOVE_BYTES {
            return Ok(());
        }
        self.step(|disk| {
            disk.move_on()?;
            disk.sync_base()
        })
    }

    fn is_copy(&self) -> bool {
        self.copied
    }

    fn make_original(&mut self) -> Result<(), Error> {
        let dir = self.base.dir().to_path_buf();
        birth::write(&dir).map_err(|error| error.at("write the Raft log's copy detection file", &dir))?;
        self.copied = false;
        Ok(())
    }

    fn reader(&self) -> SledReader {
        SledReader::new(self.base.reader(), Arc::clone(&self.overlay))
    }
}
