//! Scans a binlog file: verifies its events, and finds the position and commit time of each
//! transaction.

use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use chrono::{DateTime, Utc};
use quorate_binlog::{ChecksumAlgorithm, Event, EventHeader, FileScanner, Found, GtidEvent, MAGIC};
use quorate_types::{Gtid, GtidSet};

const READ_BYTES: usize = 1 << 20;
/// Size limit for events that are read into memory here. GTID and format description events are
/// small.
const SMALL_EVENT_BYTES_MAX: u32 = 64 << 10;

/// The GTID, byte range and commit time of one transaction in a binlog file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) gtid: Gtid,
    /// The byte offset at which the transaction starts.
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The time at which the client requested the commit, by the primary's clock.
    pub(crate) committed: DateTime<Utc>,
}

/// Summary of a scanned binlog file.
#[derive(Debug, Default)]
pub(crate) struct Examined {
    /// The file's previous GTIDs: the transactions of all earlier files and those that the archive
    /// skipped.
    pub(crate) before: GtidSet,
    pub(crate) gtids: GtidSet,
    /// The byte offset at which the last complete transaction ends.
    pub(crate) end: u64,
    pub(crate) first: Option<DateTime<Utc>>,
    pub(crate) earliest: Option<DateTime<Utc>>,
    /// The latest commit time. It need not be that of the last transaction, because clocks can
    /// differ.
    pub(crate) latest: Option<DateTime<Utc>>,
    /// The first corruption found in the file.
    pub(crate) damage: Option<Damaged>,
}

/// The location and description of corruption in a binlog file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damaged {
    /// The byte offset of the corrupt transaction, or of corrupt data between two transactions.
    pub(crate) at: u64,
    /// The commit time of the corrupt transaction, if its GTID event is still readable.
    pub(crate) committed: Option<DateTime<Utc>>,
    what: String,
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at byte {}: {}", self.at, self.what)
    }
}

/// Scans a binlog file up to its end or the first corruption, verifying every event. Calls `each`
/// for every complete transaction.
pub(crate) fn examine(path: &Path, each: impl FnMut(&Place)) -> anyhow::Result<Examined> {
    read(path, false, each)
}

/// Scans a binlog file like [`examine`], but also reports the intact transactions after corruption.
pub(crate) fn examine_all(path: &Path, each: impl FnMut(&Place)) -> anyhow::Result<Examined> {
    read(path, true, each)
}

fn read(path: &Path, goes_on: bool, mut each: impl FnMut(&Place)) -> anyhow::Result<Examined> {
    let file = File::open(path).with_context(|| format!("failed to open {}", path.display()))?;
    let again = file.try_clone()?;
    let mut scanner = FileScanner::new(BufReader::with_capacity(READ_BYTES, file));
    let mut examined = Examined::default();
    while let Some(found) = scanner
        .next_found()
        .with_context(|| format!("failed to read {}", path.display()))?
    {
        let (_, algorithm) = scanner.written_by();
        match found {
            Found::PreviousGtids(before) => examined.before = before,
            Found::Damage { offset, damage } => {
                examined.damage.get_or_insert_with(|| Damaged {
                    at: offset,
                    committed: committed_at(&again, offset, algorithm).ok(),
                    what: damage.to_string(),
                });
                if !goes_on {
                    break;
                }
            }
            Found::Transaction(one) => {
                let place = Place {
                    gtid: one.gtid,
                    start: one.start,
                    end: one.end,
                    committed: committed_at(&again, one.start, algorithm)?,
                };
                examined.gtids.insert(place.gtid);
                examined.end = place.end;
                examined.first.get_or_insert(place.committed);
                let earliest = examined.earliest.get_or_insert(place.committed);
                *earliest = place.committed.min(*earliest);
                examined.latest = examined.latest.max(Some(place.committed));
                each(&place);
            }
        }
    }
    Ok(examined)
}

/// Reads the original commit time from the GTID event at byte offset `at`.
fn committed_at(
    file: &File,
    at: u64,
    algorithm: ChecksumAlgorithm,
) -> anyhow::Result<DateTime<Utc>> {
    let event = Event::parse(read_event(file, at)?, algorithm)?;
    event.verify_checksum()?;
    let us = GtidEvent::parse(&event)?.original_commit_us;
    let committed = i64::try_from(us).ok();
    let committed = committed.and_then(DateTime::from_timestamp_micros);
    Ok(committed.unwrap_or_default())
}

/// Reads the format description event at the start of a binlog file.
pub(crate) fn format_of(file: &File) -> anyhow::Result<Bytes> {
    let format = read_event(file, MAGIC.len() as u64)?;
    Event::parse(format.clone(), ChecksumAlgorithm::Off)?;
    Ok(format)
}

fn read_event(file: &File, at: u64) -> anyhow::Result<Bytes> {
    let mut head = [0; EventHeader::LEN];
    file.read_exact_at(&mut head, at)?;
    let size = EventHeader::parse(&head)?.event_size;
    ensure!(
        size <= SMALL_EVENT_BYTES_MAX,
        "the event at byte {at} is too large to be a GTID or format description event"
    );
    let mut event = vec![0; size as usize];
    file.read_exact_at(&mut event, at)?;
    Ok(event.into())
}
