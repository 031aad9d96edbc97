//! An in-memory Raft log store with simulated crashes and injectable faults, for the simulation and
//! for tests.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::{LogIndex, SplitMix64};

use crate::contents::{InMemoryLogContents, bounds_after};
use crate::{EncodedLogRecord, Error, LogDisk, LogRead, RaftMetadataKey, Write};

/// An in-memory Raft log store that loses unsynced writes in a simulated crash.
///
/// Each value is a handle to a shared disk. [`MemoryDisk::reopen`] returns the handle for the next
/// simulated process, and the test keeps another handle on which to call [`MemoryDisk::crash`].
/// After a crash or a reopen, reads and writes through older handles fail, because their process is
/// dead.
///
/// All handles share one lock. It is held only for the duration of a call, and never while waiting.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    shared: Arc<Mutex<MemoryDiskState>>,
    /// The generation of the disk for which this handle is valid. Every crash or reopen starts a
    /// new one.
    generation: u64,
}

/// A read handle for a [`MemoryDisk`].
#[derive(Clone, Debug)]
pub struct MemoryReader(MemoryDisk);

#[derive(Debug, Default)]
struct MemoryDiskState {
    generation: u64,
    durable: InMemoryLogContents,
    /// The contents that readers see: `durable` with `pending` applied.
    visible: InMemoryLogContents,
    /// The writes since the last sync, in order.
    pending: Vec<Write>,
    fail_next_write: bool,
    fail_next_sync: bool,
    fail_reads: bool,
    /// Set after a failed sync. The pending writes may or may not be durable, so no later sync may
    /// succeed.
    sync_failed: bool,
    bytes_max: Option<u64>,
    is_copy: bool,
}

impl MemoryDisk {
    /// Creates an empty, open disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss. Synced writes survive, and `seed` selects the prefix of the unsynced
    /// ones that survives too: none, all or some. The prefix may end between two records of one
    /// write. All existing handles and readers become invalid.
    pub fn crash(&self, seed: u64) {
        let mut shared = self.shared.lock();
        shared.generation += 1;
        let pending = std::mem::take(&mut shared.pending);
        for write in surviving_writes(pending, seed) {
            shared.durable.apply(&write);
        }
        shared.visible = shared.durable.clone();
        shared.clear_faults();
    }

    /// Returns the handle for the next process, after a crash or a clean shutdown. Makes the
    /// existing contents durable first, as the [`LogDisk`] contract requires.
    #[must_use]
    pub fn reopen(&self) -> Self {
        let next = self.reopen_unsynced();
        let mut shared = self.shared.lock();
        shared.durable = shared.visible.clone();
        shared.pending.clear();
        next
    }

    /// Like [`MemoryDisk::reopen`], but leaves unsynced writes unsynced. Models a disk that ignores
    /// sync requests.
    #[must_use]
    pub fn reopen_unsynced(&self) -> Self {
        let mut shared = self.shared.lock();
        shared.generation += 1;
        shared.clear_faults();
        Self {
            shared: Arc::clone(&self.shared),
            generation: shared.generation,
        }
    }

    /// Returns a new disk with this one's durable contents, as if copied file by file. The new disk
    /// reports that it is a copy.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = self.image();
        copy.shared.lock().is_copy = true;
        copy
    }

    /// Returns a new disk with this one's durable contents, as if restored from a block-level
    /// image. The new disk does not report that it is a copy.
    #[must_use]
    pub fn image(&self) -> Self {
        let durable = self.shared.lock().durable.clone();
        let shared = MemoryDiskState {
            visible: durable.clone(),
            durable,
            ..MemoryDiskState::default()
        };
        Self {
            shared: Arc::new(Mutex::new(shared)),
            generation: 0,
        }
    }

    /// Makes the next `write` fail without changing anything.
    pub fn fail_next_write(&self) {
        self.shared.lock().fail_next_write = true;
    }

    /// Makes the next `sync` fail, and all later ones until the disk is reopened. A crash then
    /// preserves an arbitrary prefix of the unsynced writes.
    pub fn fail_next_sync(&self) {
        self.shared.lock().fail_next_sync = true;
    }

    /// Makes all reads fail until the disk is reopened.
    pub fn fail_reads(&self) {
        self.shared.lock().fail_reads = true;
    }

    /// Cancels the write and sync failures that have not been triggered yet. A sync that has
    /// already failed remains final.
    pub fn fail_no_more(&self) {
        let mut shared = self.shared.lock();
        shared.fail_next_write = false;
        shared.fail_next_sync = false;
    }

    /// Sets the disk's capacity. A write that would make the contents exceed it fails with a
    /// disk-full error.
    pub fn set_bytes_max(&self, bytes_max: Option<u64>) {
        self.shared.lock().bytes_max = bytes_max;
    }

    fn lock_if_current(&self) -> Result<MutexGuard<'_, MemoryDiskState>, Error> {
        let shared = self.shared.lock();
        if shared.generation == self.generation {
            return Ok(shared);
        }
        Err(io_error(
            "access the Raft log through a handle of a dead process",
            io::ErrorKind::BrokenPipe,
        ))
    }

    fn lock_for_read(&self) -> Result<MutexGuard<'_, MemoryDiskState>, Error> {
        let shared = self.lock_if_current()?;
        if shared.fail_reads {
            return Err(io_error("read the Raft log", io::ErrorKind::InvalidData));
        }
        Ok(shared)
    }
}

impl LogDisk for MemoryDisk {
    type Reader = MemoryReader;

    fn write(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        let mut shared = self.lock_if_current()?;
        if std::mem::take(&mut shared.fail_next_write) {
            return Err(io_error("write the Raft log", io::ErrorKind::Other));
        }
        writes
            .iter()
            .try_fold(shared.visible.bounds(), bounds_after)?;
        if let Some(max) = shared.bytes_max
            && shared.visible.bytes() + writes.iter().map(Write::bytes).sum::<u64>() > max
        {
            return Err(io_error("write the Raft log", io::ErrorKind::StorageFull));
        }
        for write in &writes {
            shared.visible.apply(write);
        }
        shared.pending.extend(writes);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Error> {
        let mut shared = self.lock_if_current()?;
        if std::mem::take(&mut shared.fail_next_sync) {
            shared.sync_failed = true;
        }
        if shared.sync_failed {
            return Err(io_error("sync the Raft log", io::ErrorKind::Other));
        }
        for write in std::mem::take(&mut shared.pending) {
            shared.durable.apply(&write);
        }
        Ok(())
    }

    fn is_copy(&self) -> bool {
        self.shared.lock().is_copy
    }

    fn make_original(&mut self) -> Result<(), Error> {
        self.lock_if_current()?.is_copy = false;
        Ok(())
    }

    fn reader(&self) -> MemoryReader {
        MemoryReader(self.clone())
    }
}

impl LogRead for MemoryReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        Ok(self.0.lock_for_read()?.visible.bounds())
    }

    fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        Ok(self.0.lock_for_read()?.visible.read(range, bytes_max))
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        Ok(self
            .0
            .lock_for_read()?
            .visible
            .read_accepted(range, bytes_max))
    }

    fn meta(&self, key: RaftMetadataKey) -> Result<Option<Bytes>, Error> {
        Ok(self.0.lock_for_read()?.visible.meta(key))
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        Ok(self.0.lock_for_read()?.visible.bytes())
    }
}

impl MemoryDiskState {
    fn clear_faults(&mut self) {
        self.fail_next_write = false;
        self.fail_next_sync = false;
        self.fail_reads = false;
        self.sync_failed = false;
    }
}

/// Returns the prefix of `pending` that survives a crash.
fn surviving_writes(mut pending: Vec<Write>, seed: u64) -> Vec<Write> {
    let mut random = SplitMix64::new(seed);
    let mut draw = |bound: usize| {
        usize::try_from(random.below(bound as u64))
            .expect("a number below a usize bound fits in a usize")
    };
    let kept = match draw(4) {
        0 => 0,
        1 => pending.len(),
        _ => draw(pending.len() + 1),
    };
    pending.truncate(kept);
    if draw(2) == 0
        && let Some(Write::Append(records) | Write::PutAccepted(records)) = pending.last_mut()
    {
        let kept = draw(records.len() + 1);
        records.truncate(kept);
    }
    pending
}

fn io_error(action: &'static str, kind: io::ErrorKind) -> Error {
    Error::Io {
        action,
        dir: PathBuf::from("memory"),
        source: kind.into(),
    }
}
