//! The state that the sled store's writer shares with its readers, and the reading of data from
//! sled.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::Bytes;
use quorate_types::LogIndex;

use super::failure::{Failure, guarded};
use super::records::RecordTree;
use super::values::{Floor, Values};
use crate::contents::{Bounds, bounds_after};
use crate::{Error, LogRead, MetaKey, Record, Write};

/// A read handle for the data in sled, usable from any thread concurrently with the writer.
#[derive(Clone, Debug)]
pub(super) struct BaseReader {
    shared: Arc<Shared>,
}

/// The sled trees and the visible index ranges, shared between the writer and all readers.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) dir: PathBuf,
    pub(super) log: RecordTree,
    pub(super) accepted: RecordTree,
    pub(super) values: Values,
    /// Locked only to copy or update the value, never during a call into sled.
    state: Mutex<State>,
    /// Held shared by a reader for the duration of one read. The writer holds it exclusively for
    /// changes that would invalidate a read in progress: a truncation, a floor change, or replacing
    /// a large metadata value. Appends do not take it.
    stable: RwLock<()>,
}

/// The index ranges that logically exist. sled may still hold purged records outside them.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    pub(super) bounds: Bounds,
    pub(super) log_floor: LogIndex,
    pub(super) accepted_floor: LogIndex,
}

impl Shared {
    pub(super) fn open(
        dir: PathBuf,
        log: RecordTree,
        accepted: RecordTree,
        values: Values,
    ) -> Result<Self, Failure> {
        let log_floor = values.floor(Floor::Log)?;
        let accepted_floor = values.floor(Floor::Accepted)?;
        let bounds = log.bounds(log_floor)?;
        let state = Mutex::new(State {
            bounds,
            log_floor,
            accepted_floor,
        });
        Ok(Self {
            dir,
            log,
            accepted,
            values,
            state,
            stable: RwLock::new(()),
        })
    }

    pub(super) fn state(&self) -> State {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Makes appended records visible to readers.
    pub(super) fn appended(&self, records: &[Record]) {
        if let (Some(first), Some(last)) = (records.first(), records.last()) {
            self.update(|state| {
                let first = state.bounds.map_or(first.index, |(first, _)| first);
                state.bounds = Some((first, last.index));
            });
        }
    }

    pub(super) fn truncate_from(&self, index: LogIndex) -> Result<(), Failure> {
        let _still = self.stable.write().unwrap_or_else(PoisonError::into_inner);
        self.log.truncate_from(index)?;
        self.cut(&Write::TruncateFrom(index));
        Ok(())
    }

    pub(super) fn set_floor(&self, floor: Floor, index: LogIndex) -> Result<(), Failure> {
        let _still = self.stable.write().unwrap_or_else(PoisonError::into_inner);
        self.values.set_floor(floor, index)?;
        match floor {
            Floor::Log => {
                self.update(|state| state.log_floor = index);
                if let Some(last_purged) = index.0.checked_sub(1) {
                    self.cut(&Write::PurgeTo(LogIndex(last_purged)));
                }
            }
            Floor::Accepted => self.update(|state| state.accepted_floor = index),
        }
        Ok(())
    }

    /// Publishes a metadata value while excluding readers, so that one that has read the old
    /// pointer still finds its pieces. Inline values do not need this.
    pub(super) fn flip_pieces(
        &self,
        key: MetaKey,
        generation: Option<u64>,
        value: &[u8],
    ) -> Result<(), Failure> {
        let _still = self.stable.write().unwrap_or_else(PoisonError::into_inner);
        self.values.flip(key, generation, value)
    }

    fn cut(&self, write: &Write) {
        self.update(|state| {
            state.bounds = bounds_after(state.bounds, write).expect("only an append can fail validation");
        });
    }

    fn read_log(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<Record>, Failure> {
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
                return Err(Failure::Damage("a log entry is missing"));
            }
            expected = expected.next();
        }
        if records.is_empty() {
            return Err(Failure::Damage("a log entry is missing"));
        }
        Ok(records)
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<Record>, Failure> {
        let start = range.start.max(self.state().accepted_floor);
        if start >= range.end {
            return Ok(Vec::new());
        }
        self.accepted.read(start..range.end, bytes_max)
    }
}

impl BaseReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    fn reading<T>(&self, read: impl FnOnce(&Shared) -> Result<T, Failure>) -> Result<T, Error> {
        let shared = &self.shared;
        let _still = shared.stable.read().unwrap_or_else(PoisonError::into_inner);
        guarded(|| read(shared)).map_err(|failure| failure.at("read the Raft log", &shared.dir))
    }
}

impl LogRead for BaseReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        Ok(self.shared.state().bounds)
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<Record>, Error> {
        self.reading(|shared| shared.read_log(range, bytes_max))
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<Record>, Error> {
        self.reading(|shared| shared.read_accepted(range, bytes_max))
    }

    fn meta(&self, key: MetaKey) -> Result<Option<Bytes>, Error> {
        self.reading(|shared| shared.values.get(key))
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        let dir = &self.shared.dir;
        folder_bytes(dir).map_err(|error| Failure::from(error).at("measure the size of the Raft log", dir))
    }

    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        let dir = &self.shared.dir;
        let free = free_bytes(dir);
        free.map(Some)
            .map_err(|error| Failure::from(error).at("measure the free disk space", dir))
    }
}

/// Returns the number of bytes available to this process on the file system that contains `path`.
///
/// # Errors
/// If the file system cannot be queried.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let system = rustix::fs::statvfs(path)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

/// Returns the total size of the files directly in `dir`, including sled's snapshot files.
///
/// # Errors
/// If the directory cannot be read.
pub fn folder_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes_sum = 0;
    for entry in std::fs::read_dir(dir)? {
        match entry?.metadata() {
            Ok(metadata) if metadata.is_file() => bytes_sum += metadata.len(),
            Ok(_) => {}
            // sled may delete an old snapshot file at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes_sum)
}
