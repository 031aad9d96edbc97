//! Offline compaction, which copies a Raft log store into a new one without the unused space.

use std::fs;
use std::path::Path;

use quorate_types::LogIndex;

use super::birth;
use super::failure::Failure;
use super::values::ALL;
use super::{Options, SledDisk};
use crate::{Error, LogDisk, LogRead, Write};

/// The maximum amount of data to read from the old store into memory at a time.
const BATCH_BYTES: usize = 4 << 20;

/// The size of a Raft log store on disk, in bytes, before and after compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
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
    pub fn copy(from: &Path, to: &Path, options: &Options) -> Result<Compacted, Error> {
        fs::create_dir(to).map_err(|error| Failure::from(error).at("create the compacted Raft log", to))?;
        let old = Self::open(from, options)?;
        let mut new = Self::open(to, options)?;
        if old.is_copy() {
            birth::write_of_another(to).map_err(|error| error.at("write the Raft log's copy detection file", to))?;
        }
        let reader = old.reader();
        for key in ALL {
            if let Some(value) = reader.meta(key)? {
                new.write(vec![Write::SetMeta(key, value)])?;
            }
        }
        if let Some((first, last)) = reader.bounds()? {
            let mut next = first;
            while next <= last {
                let records = reader.read(next..last.next(), BATCH_BYTES)?;
                next = after(&records, from)?;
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
            next = after(&records, from)?;
            new.write(vec![Write::PutAccepted(records)])?;
            new.sync()?;
            new.tidy()?;
        }
        new.sync()?;
        compare(&reader, &new.reader(), to)?;
        Ok(Compacted {
            before: reader.disk_bytes()?,
            after: new.reader().disk_bytes()?,
        })
    }
}

fn after(records: &[crate::Record], dir: &Path) -> Result<LogIndex, Error> {
    let last = records.last().map(|record| record.index.next());
    last.ok_or_else(|| Failure::Damage("a log entry is missing").at("copy the Raft log", dir))
}

/// Verifies that both stores have identical contents.
fn compare(old: &impl LogRead, new: &impl LogRead, dir: &Path) -> Result<(), Error> {
    let differs = || Failure::Damage("the compacted copy differs from the original").at("verify the compacted Raft log", dir);
    let same = |same: bool| same.then_some(()).ok_or_else(differs);
    for key in ALL {
        same(old.meta(key)? == new.meta(key)?)?;
    }
    let bounds = old.bounds()?;
    same(bounds == new.bounds()?)?;
    if let Some((first, last)) = bounds {
        let mut next = first;
        while next <= last {
            let records = old.read(next..last.next(), BATCH_BYTES)?;
            same(records == new.read(next..last.next(), BATCH_BYTES)?)?;
            next = after(&records, dir)?;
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
