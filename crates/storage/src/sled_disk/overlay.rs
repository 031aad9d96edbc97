//! The in-memory overlay of writes that have not reached sled yet, and the reader that merges it
//! with sled's contents.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_types::LogIndex;

use super::reader::SledStoreReader;
use crate::contents::{InMemoryLogContents, LogBounds};
use crate::{EncodedLogRecord, Error, LogRead, RaftMetadataKey, Write};

/// The records and metadata that were written but have not been flushed to sled yet.
#[derive(Debug)]
pub(super) struct UnflushedWrites(RwLock<UnflushedWritesState>);

#[derive(Debug)]
struct UnflushedWritesState {
    added: InMemoryLogContents,
    /// The bounds of the entire log, including the part in sled.
    bounds: LogBounds,
    /// The number of removals from sled so far. A read must be retried if this changes while it
    /// runs.
    removals: u64,
}

impl UnflushedWrites {
    pub(super) fn new(bounds: LogBounds) -> Self {
        Self(RwLock::new(UnflushedWritesState {
            added: InMemoryLogContents::default(),
            bounds,
            removals: 0,
        }))
    }

    pub(super) fn add(&self, write: &Write, bounds: LogBounds) {
        let mut state = self.0.write();
        state.added.apply(write);
        state.bounds = bounds;
    }

    /// Replaces the overlay with the `remaining` writes. Call this only after sled has all others,
    /// because readers check the overlay first and sled second.
    pub(super) fn replace<'w>(
        &self,
        remaining: impl IntoIterator<Item = &'w Write>,
        bounds: LogBounds,
    ) {
        let mut added = InMemoryLogContents::default();
        remaining.into_iter().for_each(|write| added.apply(write));
        let mut state = self.0.write();
        // Free the old contents after releasing the lock, so that readers do not wait for it.
        let old = std::mem::replace(&mut state.added, added);
        state.bounds = bounds;
        drop(state);
        drop(old);
    }

    /// Records that data was removed from sled. The overlay must be empty.
    pub(super) fn record_removal(&self, bounds: LogBounds) {
        let mut state = self.0.write();
        state.bounds = bounds;
        state.removals += 1;
    }
}

/// A read handle for a [`SledDisk`](super::SledDisk), usable from any thread concurrently with the
/// writer.
///
/// It reads the in-memory overlay first and sled second. So a record that is flushed in between may
/// be seen twice, but is never missed.
#[derive(Clone, Debug)]
pub struct SledReader {
    store: SledStoreReader,
    overlay: Arc<UnflushedWrites>,
}

impl SledReader {
    pub(super) fn new(store: SledStoreReader, overlay: Arc<UnflushedWrites>) -> Self {
        Self { store, overlay }
    }
}

impl LogRead for SledReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        Ok(self.overlay.0.read().bounds)
    }

    fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        loop {
            let state = self.overlay.0.read();
            let removals = state.removals;
            let Some((first, last)) = state.bounds else {
                return Ok(Vec::new());
            };
            if range.start < first || range.start > last {
                return Ok(Vec::new());
            }
            let added_from = state.added.bounds().map(|(first, _)| first);
            let below = range.start..added_from.map_or(range.end, |from| range.end.min(from));
            let above = range.start.max(below.end)..range.end;
            let added = state.added.read(above, bytes_max);
            drop(state);
            if below.is_empty() {
                return Ok(added);
            }
            let mut records = self.store.read(below, bytes_max)?;
            if self.overlay.0.read().removals != removals {
                continue;
            }
            extend_consecutive(&mut records, added, bytes_max);
            return Ok(records);
        }
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        loop {
            let state = self.overlay.0.read();
            let removals = state.removals;
            let added = state.added.read_accepted(range.clone(), bytes_max);
            drop(state);
            let mut merged = InMemoryLogContents::default();
            let mut rest = range.clone();
            let stored = self.store.read_accepted(range.clone(), bytes_max)?;
            if let Some(last) = stored.last().map(|record| record.index) {
                rest.start = last.next();
            }
            merged.apply(&Write::PutAccepted(stored));
            // The read from sled may have stopped at the byte limit. Fetch its next record too, so
            // that the merged result does not skip it in favour of later overlay records.
            let overlay_has_later = added.last().is_some_and(|last| last.index >= rest.start);
            if rest.start > range.start && overlay_has_later {
                let next = self.store.read_accepted(rest, 1)?;
                merged.apply(&Write::PutAccepted(next));
            }
            if self.overlay.0.read().removals != removals {
                continue;
            }
            merged.apply(&Write::PutAccepted(added));
            return Ok(merged.read_accepted(range, bytes_max));
        }
    }

    fn meta(&self, key: RaftMetadataKey) -> Result<Option<Bytes>, Error> {
        let added = self.overlay.0.read().added.meta(key);
        match added {
            Some(value) => Ok(Some(value)),
            None => self.store.meta(key),
        }
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        self.store.disk_bytes()
    }

    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        self.store.free_bytes()
    }
}

/// Appends the records from `more` that directly follow `records`, up to a total of `bytes_max`.
fn extend_consecutive(
    records: &mut Vec<EncodedLogRecord>,
    more: Vec<EncodedLogRecord>,
    bytes_max: usize,
) {
    let mut total_bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
    for record in more {
        total_bytes = total_bytes.saturating_add(record.bytes.len());
        let follows = records
            .last()
            .is_some_and(|last| last.index.next() == record.index);
        if !follows || total_bytes > bytes_max {
            return;
        }
        records.push(record);
    }
}
