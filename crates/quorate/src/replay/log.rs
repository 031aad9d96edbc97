//! Presents archive files as a `CommittedLog`, so that a feed can serve them and the restored
//! mysqld can replicate them like any replica.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_replication::CommittedLog;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BarrierError, BinlogSource, Epoch, GtidSet, LeaderId,
    LogId, LogIndex, NodeId, ReadBatch, ReadError, Term, Transaction, UnreadParts, chain,
};
use tokio::sync::watch;

use super::plan::PlannedFile;
use crate::store::archive::closed_since;
use crate::store::examine::{Place, examine_all, format_of};

/// Number of low bits of a `LogIndex` that hold the byte offset. The high bits hold the file
/// number, starting at 1.
const BYTE_BITS: u32 = 40;
/// Chunk size for reading a large transaction.
const PART_BYTES: usize = 1 << 20;

/// A `CommittedLog` over the planned ranges of the archive files. It serves nothing after the
/// restore target.
#[derive(Clone)]
pub(crate) struct ArchiveLog {
    files: Arc<Vec<PlannedFile>>,
    accepted: Arc<GtidSet>,
    applied: Arc<watch::Sender<LogIndex>>,
    current: Arc<Mutex<Option<Arc<OpenFile>>>>,
    /// The first read error. The restore checks it, because the replica would otherwise retry
    /// forever.
    failure: Arc<OnceLock<String>>,
}

/// The archive file that is currently being read, with the positions of its planned transactions.
struct OpenFile {
    number: u64,
    file: File,
    source: BinlogSource,
    places: Vec<Place>,
}

impl PlannedFile {
    /// Opens the file and locates the transactions within the planned byte range.
    fn read(&self) -> std::io::Result<(File, Vec<Place>)> {
        let path = closed_since(&self.path);
        let mut places = Vec::new();
        let examined = examine_all(&path, |place| {
            if place.start >= self.start && place.end <= self.end {
                places.push(*place);
            }
        });
        examined.map_err(std::io::Error::other)?;
        Ok((File::open(&path)?, places))
    }
}

fn index(number: u64, byte: u64) -> LogIndex {
    LogIndex(number << BYTE_BITS | byte)
}

fn place(index: LogIndex) -> (u64, u64) {
    (index.0 >> BYTE_BITS, index.0 & ((1 << BYTE_BITS) - 1))
}

impl ArchiveLog {
    pub(crate) fn new(files: Vec<PlannedFile>, accepted: GtidSet) -> Self {
        let last = files.last().map_or(0, |file| file.end);
        // The log ends at the last planned byte, so a transaction that starts after it is not
        // served.
        let end = index(files.len() as u64, last.saturating_sub(1));
        Self {
            files: Arc::new(files),
            accepted: Arc::new(accepted),
            applied: Arc::new(watch::Sender::new(end)),
            current: Arc::default(),
            failure: Arc::default(),
        }
    }

    /// Returns the first error that occurred while reading the archive, if any.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    fn note<T>(&self, read: std::io::Result<T>) -> Result<T, ReadError> {
        read.map_err(|error| {
            let _ = self.failure.set(chain(&error));
            error.into()
        })
    }

    /// Opens the planned file `number` (starting at 1), or returns `None` past the last file.
    fn open(&self, number: u64) -> std::io::Result<Option<Arc<OpenFile>>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = current.as_ref().filter(|open| open.number == number) {
            return Ok(Some(open.clone()));
        }
        let at = usize::try_from(number)
            .ok()
            .and_then(|number| number.checked_sub(1));
        let Some(planned) = at.and_then(|at| self.files.get(at)) else {
            return Ok(None);
        };
        // Retry once, because the archiver may be renaming the `.open` file right now.
        let (file, places) = planned.read().or_else(|_| planned.read())?;
        let open = Arc::new(OpenFile {
            number,
            source: BinlogSource {
                file: format!("archive.{number:06}").into(),
                format: format_of(&file).map_err(std::io::Error::other)?,
            },
            file,
            places,
        });
        *current = Some(open.clone());
        Ok(Some(open))
    }

    fn read_now(&self, from: LogIndex, bytes_max: usize) -> std::io::Result<ReadBatch> {
        let (number, byte) = place(from);
        let number = number.max(1);
        let Some(open) = self.open(number)? else {
            return Ok(ReadBatch {
                entries: Vec::new(),
                next: from,
            });
        };
        let mut batch = ReadBatch::default();
        let mut bytes = 0;
        let first = open.places.partition_point(|place| place.start < byte);
        for place in &open.places[first..] {
            if bytes > 0 && bytes >= bytes_max {
                batch.next = index(number, place.start);
                return Ok(batch);
            }
            let entry = open.entry(place, bytes_max)?;
            bytes += entry.bytes();
            batch.entries.push(entry);
        }
        batch.next = index(number + 1, 0);
        Ok(batch)
    }
}

impl OpenFile {
    fn epoch(&self) -> Epoch {
        let leader = LeaderId {
            term: Term(1),
            node: NodeId(0),
        };
        // The logical clocks of transactions restart in each file, so each file is presented as its
        // own epoch.
        let index = LogIndex(self.number);
        Epoch(LogId { leader, index })
    }

    fn entry(&self, place: &Place, bytes_max: usize) -> std::io::Result<AcceptedEntry> {
        let Place {
            gtid, start, end, ..
        } = *place;
        let at = index(self.number, start);
        let len = usize::try_from(end - start).unwrap_or(usize::MAX);
        let transaction = if len > bytes_max {
            let last = index(self.number, end - 1);
            AcceptedTransaction::Parts(UnreadParts::new(gtid, self.epoch(), at..=last))
        } else {
            AcceptedTransaction::Whole(Transaction {
                gtid,
                checksum: 0,
                events: self.bytes(start, len)?,
            })
        };
        Ok(AcceptedEntry {
            index: at,
            epoch: self.epoch(),
            source: self.source.clone(),
            transactions: vec![transaction],
        })
    }

    fn bytes(&self, start: u64, len: usize) -> std::io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, start)?;
        Ok(bytes.into())
    }
}

impl CommittedLog for ArchiveLog {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.accepted.clone()
    }

    async fn barrier(&self) -> Result<(), BarrierError> {
        Ok(())
    }

    async fn seek(&self, _: &GtidSet) -> Result<LogIndex, ReadError> {
        Ok(index(1, 0))
    }

    async fn read(&self, from: LogIndex, bytes_max: usize) -> Result<ReadBatch, ReadError> {
        self.note(self.read_now(from, bytes_max))
    }

    async fn read_parts(&self, unread: &mut UnreadParts) -> Result<Vec<Bytes>, ReadError> {
        let (number, start) = place(unread.next);
        let (_, last) = place(unread.last);
        let Some(open) = self.note(self.open(number))? else {
            return Ok(Vec::new());
        };
        let left = usize::try_from(last + 1 - start).unwrap_or(usize::MAX);
        let part = self.note(open.bytes(start, left.min(PART_BYTES)))?;
        unread.next = index(number, start + part.len() as u64);
        Ok(vec![part])
    }
}
