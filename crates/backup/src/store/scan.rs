//! Scans a binlog file: verifies its events, and finds the position and commit time of each
//! transaction.

use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use chrono::{DateTime, Utc};
use quorate_binlog::{
    BinlogFileScanner, BinlogScanItem, ChecksumAlgorithm, Event, EventHeader, GtidEvent, MAGIC,
};
use quorate_types::{Gtid, GtidSet};

const READ_AHEAD_BYTES: u64 = 128 << 10;
/// Size limit for events that are read into memory here. GTID and format description events are
/// small.
const MAX_SMALL_EVENT_BYTES: u32 = 64 << 10;

/// The GTID, byte range and commit time of one transaction in a binlog file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BinlogTransactionRange {
    pub(crate) gtid: Gtid,
    /// The byte offset at which the transaction starts.
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The time at which the client requested the commit, by the primary's clock.
    pub(crate) committed: DateTime<Utc>,
    pub(crate) algorithm: ChecksumAlgorithm,
}

impl BinlogTransactionRange {
    pub(crate) fn len(&self) -> usize {
        usize::try_from(self.end - self.start).unwrap_or(usize::MAX)
    }
}

/// Summary of a scanned binlog file.
#[derive(Debug, Default)]
pub(crate) struct BinlogFileScanResult {
    /// The file's previous GTIDs: the transactions of all earlier files and those that the archive
    /// skipped.
    pub(crate) previous_gtids: GtidSet,
    pub(crate) gtids: GtidSet,
    /// The byte offset at which the last complete transaction ends.
    pub(crate) end: u64,
    pub(crate) first_commit: Option<DateTime<Utc>>,
    pub(crate) earliest_commit: Option<DateTime<Utc>>,
    /// The latest commit time. It need not be that of the last transaction, because clocks can
    /// differ.
    pub(crate) latest_commit: Option<DateTime<Utc>>,
    /// The first corruption found in the file.
    pub(crate) damage: Option<BinlogCorruption>,
}

/// The location and description of corruption in a binlog file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BinlogCorruption {
    /// The byte offset of the corrupt transaction, or of corrupt data between two transactions.
    pub(crate) start_offset: u64,
    /// The commit time of the corrupt transaction, if its GTID event is still readable.
    pub(crate) committed: Option<DateTime<Utc>>,
    description: String,
}

impl fmt::Display for BinlogCorruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at byte {}: {}", self.start_offset, self.description)
    }
}

/// Scans a binlog file up to its end or the first corruption, verifying every event. Calls `on_transaction`
/// for every complete transaction.
pub(crate) fn scan_binlog(
    path: &Path,
    on_transaction: impl FnMut(&BinlogTransactionRange),
) -> anyhow::Result<BinlogFileScanResult> {
    scan_file(path, false, on_transaction)
}

/// Scans a binlog file like [`scan_binlog`], but also reports the intact transactions after corruption.
pub(crate) fn scan_past_corruption(
    path: &Path,
    on_transaction: impl FnMut(&BinlogTransactionRange),
) -> anyhow::Result<BinlogFileScanResult> {
    scan_file(path, true, on_transaction)
}

fn scan_file(
    path: &Path,
    skip_corruption: bool,
    mut on_transaction: impl FnMut(&BinlogTransactionRange),
) -> anyhow::Result<BinlogFileScanResult> {
    let file = File::open(path).with_context(|| format!("failed to open {}", path.display()))?;
    let event_reader = file.try_clone()?;
    let mut scanner = BinlogFileScanner::new(file);
    let mut scan = BinlogFileScanResult::default();
    while let Some(found) = scanner
        .next_item()
        .with_context(|| format!("failed to read {}", path.display()))?
    {
        let (_, algorithm) = scanner.format_info();
        match found {
            BinlogScanItem::PreviousGtids(previous_gtids) => scan.previous_gtids = previous_gtids,
            BinlogScanItem::Corruption {
                offset,
                corruption: damage,
            } => {
                scan.damage.get_or_insert_with(|| BinlogCorruption {
                    start_offset: offset,
                    committed: committed_at(&event_reader, offset, algorithm).ok(),
                    description: damage.to_string(),
                });
                if !skip_corruption {
                    break;
                }
            }
            BinlogScanItem::Transaction(transaction) => {
                let span = BinlogTransactionRange {
                    gtid: transaction.gtid,
                    start: transaction.start,
                    end: transaction.end,
                    algorithm,
                    committed: from_unix_us(transaction.original_commit_us),
                };
                scan.gtids.insert(span.gtid);
                scan.end = span.end;
                scan.first_commit.get_or_insert(span.committed);
                let earliest_commit = scan.earliest_commit.get_or_insert(span.committed);
                *earliest_commit = span.committed.min(*earliest_commit);
                scan.latest_commit = scan.latest_commit.max(Some(span.committed));
                on_transaction(&span);
            }
        }
    }
    Ok(scan)
}

/// Reads the original commit time from the GTID event at byte offset `offset`.
fn committed_at(
    file: &File,
    offset: u64,
    algorithm: ChecksumAlgorithm,
) -> anyhow::Result<DateTime<Utc>> {
    let event = Event::parse(read_event(file, offset)?, algorithm)?;
    event.verify_checksum()?;
    Ok(from_unix_us(GtidEvent::parse(&event)?.original_commit_us))
}

fn from_unix_us(us: u64) -> DateTime<Utc> {
    i64::try_from(us)
        .ok()
        .and_then(DateTime::from_timestamp_micros)
        .unwrap_or_default()
}

/// Reads ranges of a file in ascending order, with few system calls for many small ones.
pub(crate) struct ForwardReader<'a> {
    file: &'a File,
    /// The offset of `buffer` in the file.
    start: u64,
    buffer: Bytes,
}

impl<'a> ForwardReader<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        Self {
            file,
            start: 0,
            buffer: Bytes::new(),
        }
    }

    pub(crate) fn read(&mut self, start: u64, len: usize) -> std::io::Result<Bytes> {
        if start < self.start || start + len as u64 > self.start + self.buffer.len() as u64 {
            let available = self.file.metadata()?.len().saturating_sub(start);
            let mut buffer = vec![0; len.max(available.min(READ_AHEAD_BYTES) as usize)];
            self.file.read_exact_at(&mut buffer, start)?;
            (self.start, self.buffer) = (start, buffer.into());
        }
        let offset = (start - self.start) as usize;
        Ok(self.buffer.slice(offset..offset + len))
    }
}

/// Reads the format description event at the start of a binlog file.
pub(crate) fn read_format_description(file: &File) -> anyhow::Result<Bytes> {
    let format = read_event(file, MAGIC.len() as u64)?;
    Event::parse(format.clone(), ChecksumAlgorithm::Off)?;
    Ok(format)
}

fn read_event(file: &File, offset: u64) -> anyhow::Result<Bytes> {
    let mut header = [0; EventHeader::LEN];
    file.read_exact_at(&mut header, offset)?;
    let size = EventHeader::parse(&header)?.event_size;
    ensure!(
        size <= MAX_SMALL_EVENT_BYTES,
        "the event at byte {offset} is too large to be a GTID or format description event"
    );
    let mut event = vec![0; size as usize];
    file.read_exact_at(&mut event, offset)?;
    Ok(event.into())
}
