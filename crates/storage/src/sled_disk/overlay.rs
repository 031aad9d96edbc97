//! The in-memory overlay of writes that have not reached sled yet, and the reader that merges it
//! with sled's contents.

use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use quorate_types::LogIndex;

use super::reader::BaseReader;
use crate::contents::{Bounds, Contents};
use crate::{Error, LogRead, MetaKey, Record, Write};

/// The records and metadata that were written but have not been flushed to sled yet.
#[derive(Debug)]
pub(super) struct Overlay(RwLock<View>);

#[derive(Debug)]
struct View {
    added: Contents,
    /// The bounds of the entire log, including the part in sled.
    bounds: Bounds,
    /// The number of removals from sled so far. A read must be retried if this changes while it
    /// runs.
    cuts: u64,
}

impl Overlay {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self(RwLock::new(View {
            added: Contents::default(),
            bounds,
            cuts: 0,
        }))
    }

    pub(super) fn add(&self, write: &Write, bounds: Bounds) {
        let mut view = self.change();
        view.added.apply(write);
        view.bounds = bounds;
    }

    /// Replaces the overlay with the `remaining` writes. Call this only after sled has all others,
    /// because readers check the overlay first and sled second.
    pub(super) fn replace(&self, left: &[Write], bounds: Bounds) {
        let mut added = Contents::default();
        left.iter().for_each(|write| added.apply(write));
        let mut view = self.change();
        // Free the old contents after releasing the lock, so that readers do not wait for it.
        let old = std::mem::replace(&mut view.added, added);
        view.bounds = bounds;
        drop(view);
        drop(old);
    }

    /// Records that data was removed from sled. The overlay must be empty.
    pub(super) fn cut(&self, bounds: Bounds) {
        let mut view = self.change();
        view.bounds = bounds;
        view.cuts += 1;
    }

    fn change(&self) -> RwLockWriteGuard<'_, View> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn view(&self) -> RwLockReadGuard<'_, View> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A read handle for a [`SledDisk`](super::SledDisk), usable from any thread concurrently with the
/// writer.
///
/// It reads the in-memory overlay first and sled second. So a record that is flushed in between may
/// be seen twice, but is never missed.
#[derive(Clone, Debug)]
pub struct SledReader {
    base: BaseReader,
    overlay: Arc<Overlay>,
}

impl SledReader {
    pub(super) fn new(base: BaseReader, overlay: Arc<Overlay>) -> Self {
        Self { base, overlay }
    }
}

impl LogRead for SledReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        Ok(self.overlay.view().bounds)
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<Record>, Error> {
        loop {
            let view = self.overlay.view();
            let cuts = view.cuts;
            let Some((first, last)) = view.bounds else {
                return Ok(Vec::new());
            };
            if range.start < first || range.start > last {
                return Ok(Vec::new());
            }
            let added_from = view.added.bounds().map(|(first, _)| first);
            let below = range.start..added_from.map_or(range.end, |from| range.end.min(from));
            let above = range.start.max(below.end)..range.end;
            let added = view.added.read(above, bytes_max);
            drop(view);
            if below.is_empty() {
                return Ok(added);
            }
            let mut records = self.base.read(below, bytes_max)?;
            if self.overlay.view().cuts != cuts {
                continue;
            }
            extend(&mut records, added, bytes_max);
            return Ok(records);
        }
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<Record>, Error> {
        loop {
            let view = self.overlay.view();
            let cuts = view.cuts;
            let added = view.added.read_accepted(range.clone(), bytes_max);
            drop(view);
            let mut merged = Contents::default();
            let mut rest = range.clone();
            let base = self.base.read_accepted(range.clone(), bytes_max)?;
            if let Some(last) = base.last().map(|record| record.index) {
                rest.start = last.next();
            }
            merged.apply(&Write::PutAccepted(base));
            // The read from sled may have stopped at the byte limit. Fetch its next record too, so
            // that the merged result does not skip it in favour of later overlay records.
            let is_added_behind = added.last().is_some_and(|last| last.index >= rest.start);
            if rest.start > range.start && is_added_behind {
                let next = self.base.read_accepted(rest, 1)?;
                merged.apply(&Write::PutAccepted(next));
            }
            if self.overlay.view().cuts != cuts {
                continue;
            }
            merged.apply(&Write::PutAccepted(added));
            return Ok(merged.read_accepted(range, bytes_max));
        }
    }

    fn meta(&self, key: MetaKey) -> Result<Option<Bytes>, Error> {
        let added = self.overlay.view().added.meta(key);
        match added {
            Some(value) => Ok(Some(value)),
            None => self.base.meta(key),
        }
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        self.base.disk_bytes()
    }

    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        self.base.free_bytes()
    }
}

/// Appends the records from `more` that directly follow `records`, up to a total of `bytes_max`.
fn extend(records: &mut Vec<Record>, more: Vec<Record>, bytes_max: usize) {
    let mut bytes_sum: usize = records.iter().map(|record| record.bytes.len()).sum();
    for record in more {
        bytes_sum = bytes_sum.saturating_add(record.bytes.len());
        let follows = records
            .last()
            .is_some_and(|last| last.index.next() == record.index);
        if !follows || bytes_sum > bytes_max {
            return;
        }
        records.push(record);
    }
}
