//! Presents archive files as a `CommittedLog`, so that a feed can serve them and the restored
//! mysqld can replicate them like any replica.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_binlog::{ChecksumAlgorithm, MergedTransaction};
use quorate_mysqld::EventHistory;
use quorate_replication::CommittedLog;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BinlogSource, Epoch, Gtid, GtidSet, LeaderId, LogId,
    LogIndex, LogReadError, NodeId, ReadIndexError, Term, Transaction, TransactionFragmentCursor,
    TransactionReadBatch, error_chain,
};
use tokio::sync::watch;

use super::plan::ArchiveFileRange;
use crate::store::archive::current_path;
use crate::store::scan::{
    BinlogTransactionRange, ForwardReader, read_format_description, scan_past_corruption,
};

/// Number of low bits of a `LogIndex` that hold the byte offset. The high bits hold the file
/// number, starting at 1.
const OFFSET_BITS: u32 = 40;
/// Chunk size for reading a large transaction.
const CHUNK_BYTES: usize = 1 << 20;
/// Merged transactions are applied one at a time. A larger transaction gains more from running in parallel than from
/// saving its commit.
const MERGED_MEMBER_BYTES_MAX: u64 = 8 << 10;
/// Shorter runs save less than the gaps in their GTIDs cost.
const MERGED_MEMBERS_MIN: usize = 8;
const MERGED_BYTES_MAX: u64 = 512 << 10;

/// A `CommittedLog` over the planned ranges of the archive files. It serves nothing after the
/// restore target.
#[derive(Clone)]
pub(crate) struct ArchiveTransactionSource {
    files: Arc<Vec<ArchiveFileRange>>,
    accepted: Arc<GtidSet>,
    applied: Arc<watch::Sender<LogIndex>>,
    current: Arc<Mutex<Option<Arc<OpenArchivedBinlog>>>>,
    /// The first read error. The restore checks it, because the replica would otherwise retry
    /// forever.
    failure: Arc<OnceLock<String>>,
    merging: Option<Arc<TransactionMerging>>,
}

/// The state of a source that merges small transactions. The result depends only on the files and on `executed`, so a
/// server that reconnects gets the same runs again, and the feed skips those that it has.
struct TransactionMerging {
    /// The transactions that the server had when the source was created.
    executed: GtidSet,
    /// The file number and the members of each run that was read, by the GTID that stands for it.
    runs: Mutex<BTreeMap<Gtid, (u64, GtidSet)>>,
    /// The number of the latest file with an applied run. A run waits for all earlier transactions.
    reached_file: AtomicU64,
}

/// The archive file that is currently being read, with the positions of its planned transactions.
struct OpenArchivedBinlog {
    number: u64,
    file: File,
    source: BinlogSource,
    spans: Vec<BinlogTransactionRange>,
}

impl ArchiveFileRange {
    /// Opens the file and locates the transactions within the planned byte range.
    fn open_and_scan(&self) -> std::io::Result<(File, Vec<BinlogTransactionRange>)> {
        let path = current_path(&self.path);
        let mut spans = Vec::new();
        let scan = scan_past_corruption(&path, |span| {
            if span.start >= self.start && span.end <= self.end {
                spans.push(*span);
            }
        });
        scan.map_err(std::io::Error::other)?;
        Ok((File::open(&path)?, spans))
    }
}

/// Applies the transactions in `files` to the status of the scheduled events, apart from those in `known`.
pub(super) fn replay_event_statuses(
    history: &mut EventHistory,
    files: &[ArchiveFileRange],
    known: &GtidSet,
) -> std::io::Result<()> {
    for planned in files {
        let (file, spans) = planned
            .open_and_scan()
            .or_else(|_| planned.open_and_scan())?;
        let mut reader = ForwardReader::new(&file);
        for span in spans.iter().filter(|span| !known.contains(span.gtid)) {
            history.apply(&reader.read(span.start, span.len().min(CHUNK_BYTES))?);
        }
    }
    Ok(())
}

fn encode_index(number: u64, offset: u64) -> LogIndex {
    LogIndex(number << OFFSET_BITS | offset)
}

fn decode_index(index: LogIndex) -> (u64, u64) {
    (index.0 >> OFFSET_BITS, index.0 & ((1 << OFFSET_BITS) - 1))
}

impl ArchiveTransactionSource {
    pub(crate) fn new(files: Vec<ArchiveFileRange>, accepted: GtidSet) -> Self {
        let last = files.last().map_or(0, |file| file.end);
        // The log ends at the last planned byte, so a transaction that starts after it is not
        // served.
        let end = encode_index(files.len() as u64, last.saturating_sub(1));
        Self {
            files: Arc::new(files),
            accepted: Arc::new(accepted),
            applied: Arc::new(watch::Sender::new(end)),
            current: Arc::default(),
            failure: Arc::default(),
            merging: None,
        }
    }

    /// Merges runs of small transactions that are not in `executed`. The server then gets only one GTID of each run,
    /// so the caller must give it those that [`Self::take_merged`] returns.
    pub(crate) fn with_merging(self, executed: GtidSet) -> Self {
        let (runs, reached_file) = Default::default();
        let merging = Some(Arc::new(TransactionMerging {
            executed,
            runs,
            reached_file,
        }));
        Self { merging, ..self }
    }

    /// Returns the GTIDs that are missing from `executed`, although the server has applied their rows.
    pub(crate) fn take_merged(&self, executed: &GtidSet) -> GtidSet {
        let mut applied = GtidSet::new();
        if let Some(merging) = &self.merging {
            merging.runs.lock().retain(|gtid, (file, members)| {
                let is_applied = executed.contains(*gtid);
                if is_applied {
                    applied.union(members);
                    merging.reached_file.fetch_max(*file, Ordering::Relaxed);
                }
                !is_applied
            });
        }
        applied.difference(executed)
    }

    /// Returns the files without those that [`Self::take_merged`] has shown to be applied completely.
    pub(crate) fn remaining_files(&self) -> Vec<ArchiveFileRange> {
        let reached = self
            .merging
            .as_ref()
            .map_or(0, |merging| merging.reached_file.load(Ordering::Relaxed));
        self.files[reached.saturating_sub(1) as usize..].to_vec()
    }

    /// Returns the first error that occurred while reading the archive, if any.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    fn record_failure<T>(&self, read: std::io::Result<T>) -> Result<T, LogReadError> {
        read.map_err(|error| {
            let _ = self.failure.set(error_chain(&error));
            error.into()
        })
    }

    /// Opens the planned file `number` (starting at 1), or returns `None` past the last file.
    fn open(&self, number: u64) -> std::io::Result<Option<Arc<OpenArchivedBinlog>>> {
        let mut current = self.current.lock();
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
        let (file, spans) = planned
            .open_and_scan()
            .or_else(|_| planned.open_and_scan())?;
        let open = Arc::new(OpenArchivedBinlog {
            number,
            source: BinlogSource {
                file: format!("archive.{number:06}").into(),
                format: read_format_description(&file).map_err(std::io::Error::other)?,
            },
            file,
            spans,
        });
        *current = Some(open.clone());
        Ok(Some(open))
    }

    fn read_batch(
        &self,
        from: LogIndex,
        bytes_max: usize,
    ) -> std::io::Result<TransactionReadBatch> {
        let (number, offset) = decode_index(from);
        let number = number.max(1);
        let Some(open) = self.open(number)? else {
            return Ok(TransactionReadBatch {
                entries: Vec::new(),
                next: from,
            });
        };
        let mut batch = TransactionReadBatch::default();
        let (mut bytes, mut reader) = (0, ForwardReader::new(&open.file));
        let mut spans = &open.spans[open.spans.partition_point(|span| span.start < offset)..];
        while let Some(span) = spans.first() {
            if bytes > 0 && bytes >= bytes_max {
                batch.next = encode_index(number, span.start);
                return Ok(batch);
            }
            let merged = self
                .merging
                .as_ref()
                .map(|merging| merging.merge(number, &mut reader, spans));
            let (transaction, count) = match merged.transpose()?.flatten() {
                Some(merged) => merged,
                None => (open.transaction(&mut reader, span, bytes_max)?, 1),
            };
            let entry = AcceptedEntry {
                settings: quorate_types::TransactionSettings::new(),
                index: encode_index(number, span.start),
                epoch: open.epoch(),
                source: open.source.clone(),
                transactions: vec![transaction],
            };
            bytes += entry.bytes();
            batch.entries.push(entry);
            spans = &spans[count..];
        }
        batch.next = encode_index(number + 1, 0);
        Ok(batch)
    }
}

impl TransactionMerging {
    /// Returns the run at the start of `spans` and its length, or `None` if the first transaction stays alone.
    fn merge(
        &self,
        file: u64,
        reader: &mut ForwardReader<'_>,
        spans: &[BinlogTransactionRange],
    ) -> std::io::Result<Option<(AcceptedTransaction, usize)>> {
        let (mut run, mut count) = (None::<MergedTransaction>, 0);
        for span in spans.iter().take_while(|span| {
            span.algorithm == ChecksumAlgorithm::Crc32
                && span.end - span.start <= MERGED_MEMBER_BYTES_MAX
                && span.end - spans[0].start <= MERGED_BYTES_MAX
                && !self.executed.contains(span.gtid)
        }) {
            let events = reader.read(span.start, span.len())?;
            let has_joined = match &mut run {
                Some(run) => run.push(&events),
                None => {
                    run = MergedTransaction::start(&events);
                    run.is_some()
                }
            };
            if !has_joined {
                break;
            }
            count += 1;
        }
        let (Some(run), [.., last]) =
            (run.filter(|_| count >= MERGED_MEMBERS_MIN), &spans[..count])
        else {
            return Ok(None);
        };
        let mut members = GtidSet::new();
        for span in &spans[..count] {
            members.insert(span.gtid);
        }
        self.runs.lock().insert(last.gtid, (file, members));
        Ok(Some((complete(last.gtid, run.into_events()), count)))
    }
}

fn complete(gtid: Gtid, events: Bytes) -> AcceptedTransaction {
    AcceptedTransaction::Complete(Transaction {
        gtid,
        checksum: 0,
        events,
    })
}

impl OpenArchivedBinlog {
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

    fn transaction(
        &self,
        reader: &mut ForwardReader<'_>,
        span: &BinlogTransactionRange,
        bytes_max: usize,
    ) -> std::io::Result<AcceptedTransaction> {
        if span.len() <= bytes_max {
            return Ok(complete(span.gtid, reader.read(span.start, span.len())?));
        }
        let range = encode_index(self.number, span.start)..=encode_index(self.number, span.end - 1);
        Ok(AcceptedTransaction::Fragmented(
            TransactionFragmentCursor::new(span.gtid, self.epoch(), range),
        ))
    }
}

impl CommittedLog for ArchiveTransactionSource {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.accepted.clone()
    }

    async fn barrier(&self) -> Result<(), ReadIndexError> {
        Ok(())
    }

    async fn seek(&self, _: &GtidSet) -> Result<LogIndex, LogReadError> {
        Ok(encode_index(1, 0))
    }

    async fn read(
        &self,
        from: LogIndex,
        bytes_max: usize,
    ) -> Result<TransactionReadBatch, LogReadError> {
        self.record_failure(self.read_batch(from, bytes_max))
    }

    async fn read_fragments(
        &self,
        unread: &mut TransactionFragmentCursor,
    ) -> Result<Vec<Bytes>, LogReadError> {
        let (number, start) = decode_index(unread.next);
        let (_, last) = decode_index(unread.last);
        let Some(open) = self.record_failure(self.open(number))? else {
            return Ok(Vec::new());
        };
        let remaining = usize::try_from(last + 1 - start).unwrap_or(usize::MAX);
        let part = self.record_failure(
            ForwardReader::new(&open.file).read(start, remaining.min(CHUNK_BYTES)),
        )?;
        unread.next = encode_index(number, start + part.len() as u64);
        Ok(vec![part])
    }
}
