//! Offline compaction, which copies a Raft log store into a new one without the unused space.

use std::fs;
use std::path::Path;

use quorate_types::LogIndex;

use super::copy_detection;
use super::failure::SledStoreError;
use super::meta_tree::META_KEYS;
use super::{SledDisk, SledOptions};
use crate::{Error, LogDisk, LogRead, Write};

/// The maximum amount of data to read from the old store into memory at a time.
const BATCH_BYTES: usize = 4 << 20;

/// The size of a Raft log store on disk, in bytes, before and after compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionStats {
    pub before: u64,
    pub after: u64,
}

impl SledDisk {
    /// Copies the store in `from` to a new store in `to`, which must not exist, and verifies the
    /// copy. The new store is durable on return, and the contents of `from` are unchanged.
    ///
    /// sled reuses the space of deleted data but never shrinks its files, so this is the way to
    /// reclaim disk space.
    ///
    /// # Errors
    /// [`Error::InUse`] if a process has `from` open, or an error of either store. The contents of
    /// `to` must then be discarded.
    pub fn copy_compacted(
        from: &Path,
        to: &Path,
        options: &SledOptions,
    ) -> Result<CompactionStats, Error> {
        fs::create_dir(to).map_err(|error| {
            SledStoreError::from(error).into_error("create the compacted Raft log", to)
        })?;
        let old = Self::open(from, options)?;
        let mut new = Self::open(to, options)?;
        if old.is_copy() {
            copy_detection::mark_copy(to).map_err(|error| {
                error.into_error("write the Raft log's copy detection file", to)
            })?;
        }
        let reader = old.reader();
        for key in META_KEYS {
            if let Some(value) = reader.meta(key)? {
                new.write(vec![Write::SetMeta(key, value)])?;
            }
        }
        if let Some((first, last)) = reader.bounds()? {
            let mut next = first;
            while next <= last {
                let records = reader.read(next..last.next(), BATCH_BYTES)?;
                next = next_index(&records, from)?;
                new.write(vec![Write::Append(records)])?;
                new.sync()?;
                new.tidy()?;
            }
        }
        let mut next = LogIndex::ZERO;
        loop {
            let records = reader.read_accepted(next..LogIndex(u64::MAX), BATCH_BYTES)?;
            if records.is_empty() {
                break;
            }
            next = next_index(&records, from)?;
            new.write(vec![Write::PutAccepted(records)])?;
            new.sync()?;
            new.tidy()?;
        }
        new.sync()?;
        new.finish_flush()?;
        verify_copy(&reader, &new.reader(), to)?;
        Ok(CompactionStats {
            before: reader.disk_bytes()?,
            after: new.reader().disk_bytes()?,
        })
    }
}

fn next_index(records: &[crate::EncodedLogRecord], dir: &Path) -> Result<LogIndex, Error> {
    let last = records.last().map(|record| record.index.next());
    last.ok_or_else(|| {
        SledStoreError::Corrupt("a log entry is missing").into_error("copy the Raft log", dir)
    })
}

/// Verifies that both stores have identical contents.
fn verify_copy(old: &impl LogRead, new: &impl LogRead, dir: &Path) -> Result<(), Error> {
    let mismatch = || {
        SledStoreError::Corrupt("the compacted copy differs from the original")
            .into_error("verify the compacted Raft log", dir)
    };
    let same = |same: bool| same.then_some(()).ok_or_else(mismatch);
    for key in META_KEYS {
        same(old.meta(key)? == new.meta(key)?)?;
    }
    let bounds = old.bounds()?;
    same(bounds == new.bounds()?)?;
    if let Some((first, last)) = bounds {
        let mut next = first;
        while next <= last {
            let records = old.read(next..last.next(), BATCH_BYTES)?;
            same(records == new.read(next..last.next(), BATCH_BYTES)?)?;
            next = next_index(&records, dir)?;
        }
    }
    let mut next = LogIndex::ZERO;
    loop {
        let range = next..LogIndex(u64::MAX);
        let records = old.read_accepted(range.clone(), BATCH_BYTES)?;
        same(records == new.read_accepted(range, BATCH_BYTES)?)?;
        match records.last() {
            Some(last) => next = last.index.next(),
            None => return Ok(()),
        }
    }
}
