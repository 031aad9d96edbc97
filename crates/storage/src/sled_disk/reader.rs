//! The state that the sled store's writer shares with its readers, and the reading of data from
//! sled.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_types::LogIndex;

use super::failure::{SledStoreError, catch_panic};
use super::meta_tree::{MetaTree, PurgeableTreeKind};
use super::records::LogRecordTree;
use crate::contents::{LogBounds, bounds_after};
use crate::{EncodedLogRecord, Error, LogRead, RaftMetadataKey, Write};

/// A read handle for the data in sled, usable from any thread concurrently with the writer.
#[derive(Clone, Debug)]
pub(super) struct SledStoreReader {
    shared: Arc<SharedSledTrees>,
}

/// The sled trees and the visible index ranges, shared between the writer and all readers.
#[derive(Debug)]
pub(super) struct SharedSledTrees {
    pub(super) dir: PathBuf,
    pub(super) log: LogRecordTree,
    pub(super) accepted: LogRecordTree,
    pub(super) meta_tree: MetaTree,
    /// Locked only to copy or update the value, never during a call into sled.
    state: Mutex<LiveIndexRanges>,
    /// Held shared by a reader for the duration of one read. The writer holds it exclusively for
    /// changes that would invalidate a read in progress: a truncation, a floor change, or replacing
    /// a large metadata value. Appends do not take it.
    removal_lock: RwLock<()>,
}

/// The index ranges that logically exist. sled may still hold purged records outside them.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveIndexRanges {
    pub(super) bounds: LogBounds,
    pub(super) log_floor: LogIndex,
    pub(super) accepted_floor: LogIndex,
}

impl SharedSledTrees {
    pub(super) fn open(
        dir: PathBuf,
        log: LogRecordTree,
        accepted: LogRecordTree,
        meta_tree: MetaTree,
    ) -> Result<Self, SledStoreError> {
        let log_floor = meta_tree.floor(PurgeableTreeKind::Log)?;
        let accepted_floor = meta_tree.floor(PurgeableTreeKind::Accepted)?;
        let bounds = log.bounds(log_floor)?;
        let state = Mutex::new(LiveIndexRanges {
            bounds,
            log_floor,
            accepted_floor,
        });
        Ok(Self {
            dir,
            log,
            accepted,
            meta_tree,
            state,
            removal_lock: RwLock::new(()),
        })
    }

    pub(super) fn state(&self) -> LiveIndexRanges {
        *self.state.lock()
    }

    fn update(&self, change: impl FnOnce(&mut LiveIndexRanges)) {
        change(&mut self.state.lock());
    }

    /// Makes appended records visible to readers.
    pub(super) fn publish_append(&self, records: &[EncodedLogRecord]) {
        if let (Some(first), Some(last)) = (records.first(), records.last()) {
            self.update(|state| {
                let first = state.bounds.map_or(first.index, |(first, _)| first);
                state.bounds = Some((first, last.index));
            });
        }
    }

    pub(super) fn truncate_from(&self, index: LogIndex) -> Result<(), SledStoreError> {
        let _guard = self.removal_lock.write();
        self.log.truncate_from(index)?;
        self.shrink_bounds(&Write::TruncateFrom(index));
        Ok(())
    }

    pub(super) fn set_floor(
        &self,
        floor: PurgeableTreeKind,
        index: LogIndex,
    ) -> Result<(), SledStoreError> {
        let _guard = self.removal_lock.write();
        self.meta_tree.set_floor(floor, index)?;
        match floor {
            PurgeableTreeKind::Log => {
                self.update(|state| state.log_floor = index);
                if let Some(last_purged) = index.0.checked_sub(1) {
                    self.shrink_bounds(&Write::PurgeTo(LogIndex(last_purged)));
                }
            }
            PurgeableTreeKind::Accepted => self.update(|state| state.accepted_floor = index),
        }
        Ok(())
    }

    /// Publishes a metadata value while excluding readers, so that one that has read the old
    /// pointer still finds its pieces. Inline values do not need this.
    pub(super) fn publish_pieces(
        &self,
        key: RaftMetadataKey,
        generation: Option<u64>,
        value: &[u8],
    ) -> Result<(), SledStoreError> {
        let _guard = self.removal_lock.write();
        self.meta_tree.publish(key, generation, value)
    }

    fn shrink_bounds(&self, write: &Write) {
        self.update(|state| {
            state.bounds =
                bounds_after(state.bounds, write).expect("only an append can fail validation");
        });
    }

    fn read_log(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, SledStoreError> {
        let Some((first, last)) = self.state().bounds else {
            return Ok(Vec::new());
        };
        if range.is_empty() || range.start < first || range.start > last {
            return Ok(Vec::new());
        }
        let range = range.start..range.end.min(last.next());
        let records = self.log.read(range.clone(), bytes_max)?;
        let mut expected = range.start;
        for record in &records {
            if record.index != expected {
                return Err(SledStoreError::Corrupt("a log entry is missing"));
            }
            expected = expected.next();
        }
        if records.is_empty() {
            return Err(SledStoreError::Corrupt("a log entry is missing"));
        }
        Ok(records)
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, SledStoreError> {
        let start = range.start.max(self.state().accepted_floor);
        if start >= range.end {
            return Ok(Vec::new());
        }
        self.accepted.read(start..range.end, bytes_max)
    }
}

impl SledStoreReader {
    pub(super) fn new(shared: Arc<SharedSledTrees>) -> Self {
        Self { shared }
    }

    fn with_read_lock<T>(
        &self,
        read: impl FnOnce(&SharedSledTrees) -> Result<T, SledStoreError>,
    ) -> Result<T, Error> {
        let shared = &self.shared;
        let _guard = shared.removal_lock.read();
        catch_panic(|| read(shared))
            .map_err(|failure| failure.into_error("read the Raft log", &shared.dir))
    }
}

impl LogRead for SledStoreReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        Ok(self.shared.state().bounds)
    }

    fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        self.with_read_lock(|shared| shared.read_log(range, bytes_max))
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        self.with_read_lock(|shared| shared.read_accepted(range, bytes_max))
    }

    fn meta(&self, key: RaftMetadataKey) -> Result<Option<Bytes>, Error> {
        self.with_read_lock(|shared| shared.meta_tree.get(key))
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        let dir = &self.shared.dir;
        dir_bytes(dir).map_err(|error| {
            SledStoreError::from(error).into_error("measure the size of the Raft log", dir)
        })
    }

    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        let dir = &self.shared.dir;
        let free = free_bytes(dir);
        free.map(Some).map_err(|error| {
            SledStoreError::from(error).into_error("measure the free disk space", dir)
        })
    }
}

/// Returns the number of bytes available to this process on the file system that contains `path`.
///
/// # Errors
/// If the file system cannot be queried.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Returns the total size of the files directly in `dir`, including sled's snapshot files.
///
/// # Errors
/// If the directory cannot be read.
pub fn dir_bytes(dir: &Path) -> io::Result<u64> {
    let mut total_bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        match entry?.metadata() {
            Ok(metadata) if metadata.is_file() => total_bytes += metadata.len(),
            Ok(_) => {}
            // sled may delete an old snapshot file at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(total_bytes)
}
