//! openraft's `RaftLogStorage`: appending, truncating and purging entries, and persisting the vote.

use std::io;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use parking_lot::Mutex;
use quorate_storage::{EncodedLogRecord, LogDisk, LogRead, RaftMetadataKey, Write};
use quorate_types::{LogId, LogIndex};
use tokio::time::Instant;

use crate::codec::{self, invalid_data};
use crate::log::DiskReader;
use crate::log::reader::{LogReader, SharedLogState, decode_entry};
use crate::log::size_history::LogSizeHistory;
use crate::log::tail::TailCache;
use crate::log::writer::{
    IndexWrittenCallback, LogWriteCompletionMode, LogWriter, LogWriterExecutionMode,
    WriteProgressCallbacks,
};
use crate::metrics::ConsensusMetrics;
use crate::types::{OpenraftTypeConfig, RaftEntry, RaftLogId, RaftVote, leader_id, log_id};

/// Maximum bytes per read when measuring the size of the log at startup.
const SIZE_SCAN_BYTES: usize = 1 << 20;

/// The Raft log store of one node.
///
/// An append returns as soon as its entries are readable. Appends are reported to openraft as
/// flushed in order, and only after they are synced. A vote is synced before it is granted.
pub(crate) struct LogStore {
    reader: LogReader,
    writer: LogWriter,
    last: Option<RaftLogId>,
    committed: Option<RaftLogId>,
}

impl LogStore {
    /// Loads the log's state from `disk` and starts the log writer.
    pub(crate) fn open<D: LogDisk>(
        mut disk: D,
        writer_mode: LogWriterExecutionMode,
        on_indexed: IndexWrittenCallback,
        metrics: ConsensusMetrics,
    ) -> io::Result<Self> {
        let reader: DiskReader = Arc::new(disk.reader());
        let meta = |key| reader.meta(key).map_err(io::Error::other);
        let id = |key| {
            let id = meta(key)?.map(codec::log_id_from_bytes);
            id.transpose().map_err(invalid_data)
        };
        let vote = meta(RaftMetadataKey::Vote)?.map(codec::vote_from_bytes);
        let vote = vote.transpose().map_err(invalid_data)?;
        let (committed, purged) = (
            id(RaftMetadataKey::Committed)?,
            id(RaftMetadataKey::Purged)?,
        );
        let last_entry = last_entry(&*reader)?;
        if let (Some(last), Some(purged)) = (last_entry, purged)
            && last.index < purged.index
        {
            // A crash may persist the purge point but not the purge itself. If the purge followed
            // another node's snapshot, new entries would not be contiguous with the leftover ones,
            // so finish it now.
            let write = Write::PurgeTo(LogIndex(purged.index));
            disk.write(vec![write]).map_err(io::Error::other)?;
        }
        let last = last_entry.max(purged);
        let next = last.map_or(0, |last| last.index + 1);
        let first = purged.map_or(0, |purged| purged.index + 1);
        let state = Arc::new(Mutex::new(SharedLogState {
            tail: TailCache::new(next),
            vote,
            purged,
            size_history: load_size_history(&*reader, LogIndex(first), LogIndex(next))?,
            size_waiter: None,
        }));
        let synced = state.clone();
        let on_synced = Box::new(move |append| {
            let mut state = synced.lock();
            state.tail.on_synced(append);
        });
        let hooks = WriteProgressCallbacks {
            on_synced,
            on_indexed,
        };
        Ok(Self {
            writer: LogWriter::start(disk, writer_mode, hooks, metrics)?,
            reader: LogReader::new(reader, writer_mode, state),
            last,
            committed: match last {
                Some(last) => recover_commit_position(last, committed).map_err(invalid_data)?,
                None => None,
            },
        })
    }

    pub(crate) fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    pub(crate) fn writer(&self) -> LogWriter {
        self.writer.clone()
    }
}

/// Error for a Raft log that is missing entries which this node had recorded as committed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the Raft log ends at entry {last} but was committed up to {committed}, so committed entries \
     were truncated. Remove the Raft directory, and the node will rejoin the cluster"
)]
struct CommittedEntriesLostError {
    last: LogId,
    committed: LogId,
}

/// Returns the commit position of a log that ends at `last`, given the `recorded` commit position.
///
/// A crash may persist the commit position but lose the end of the log, which the leader then sends
/// again. However, every later leader has all committed entries. So if a log that is too short ends
/// with an entry of a later leader, that entry belongs to a divergent history, which is an error.
fn recover_commit_position(
    last: RaftLogId,
    recorded: Option<RaftLogId>,
) -> Result<Option<RaftLogId>, CommittedEntriesLostError> {
    match recorded {
        Some(recorded) if recorded.index <= last.index => Ok(Some(recorded)),
        Some(recorded) if recorded.leader_id < last.leader_id => Err(CommittedEntriesLostError {
            last: log_id(last),
            committed: log_id(recorded),
        }),
        Some(_) => Ok(Some(last)),
        None => Ok(None),
    }
}

fn last_entry(reader: &dyn LogRead) -> io::Result<Option<RaftLogId>> {
    let Some((_, last)) = reader.bounds().map_err(io::Error::other)? else {
        return Ok(None);
    };
    let records = reader.read(last..last.next(), 1);
    let record = records.map_err(io::Error::other)?.pop();
    let missing = || {
        invalid_data(format!(
            "failed to read the last entry of the Raft log, at index {last}"
        ))
    };
    let record = record.ok_or_else(missing)?;
    Ok(Some(decode_entry(record.index, record.bytes)?.log_id))
}

/// Loads the saved size history, and reads the entries after its last sample to count their size,
/// which is not stored anywhere else.
fn load_size_history(
    reader: &dyn LogRead,
    first: LogIndex,
    next: LogIndex,
) -> io::Result<LogSizeHistory> {
    let saved = reader
        .meta(RaftMetadataKey::Marks)
        .map_err(io::Error::other)?;
    let saved = saved.and_then(|saved| LogSizeHistory::decode(&saved, first, next));
    let mut history = saved.unwrap_or_else(|| LogSizeHistory::new(first));
    while history.next() < next {
        let range = history.next().max(first)..next;
        let records = reader
            .read(range, SIZE_SCAN_BYTES)
            .map_err(io::Error::other)?;
        if records.is_empty() {
            break;
        }
        for record in records {
            history.append(record.index, record.bytes.len());
        }
    }
    Ok(history)
}

impl RaftLogStorage<OpenraftTypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<OpenraftTypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.reader.state().purged,
            last_log_id: self.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let write = Write::SetMeta(RaftMetadataKey::Vote, codec::vote_to_bytes(vote));
        self.writer.write_synced(vec![write]).await?;
        self.reader.state().vote = Some(*vote);
        Ok(())
    }

    /// Saves the commit position without forcing a sync. After a crash, an older value only delays
    /// applying entries until the leader reports them as committed again.
    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        self.committed = committed;
        if let Some(id) = committed {
            let write = Write::SetMeta(RaftMetadataKey::Committed, codec::log_id_to_bytes(id));
            self.writer.write_lazily(vec![write]).await?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: IOFlushed<OpenraftTypeConfig>,
    ) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<RaftEntry> = entries.into_iter().collect();
        let records: Vec<EncodedLogRecord> = entries
            .iter()
            .map(|entry| EncodedLogRecord {
                index: LogIndex(entry.log_id.index),
                bytes: codec::entry_to_bytes(entry),
            })
            .collect();
        // Make the entries readable before they are written, so that replication runs in parallel
        // with the local sync.
        let append = {
            let mut state = self.reader.state();
            for record in &records {
                state.size_history.append(record.index, record.bytes.len());
            }
            state.notify_size_waiter();
            state.tail.append(&entries)
        };
        self.last = entries.last().map(|entry| entry.log_id).or(self.last);
        let writes = match records.is_empty() {
            true => Vec::new(),
            false => vec![Write::Append(records)],
        };
        let completion = LogWriteCompletionMode::Append {
            flushed,
            append_seq: append,
            appended_at: Instant::now(),
        };
        Ok(self.writer.send(writes, completion).await?)
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        if let Some(committed) = self.committed.filter(|id| id.index >= from) {
            let leader = self.reader.state().vote.map(|vote| vote.leader_id);
            let message = format!(
                "the Raft leader ({}) has a divergent history: it would truncate the log from \
                 entry {from}, but the log is committed up to {}. This node refuses to follow it \
                 and is stopping",
                leader
                    .map(leader_id)
                    .map_or_else(String::new, |id| id.to_string()),
                log_id(committed)
            );
            tracing::error!(error = %message, "refusing to truncate committed Raft log entries");
            return Err(invalid_data(message));
        }
        {
            let mut state = self.reader.state();
            let bytes = state.tail.truncate(from);
            state.size_history.truncate(LogIndex(from), bytes);
        }
        self.last = self.last.min(last).max(self.reader.state().purged);
        let write = Write::TruncateFrom(LogIndex(from));
        Ok(self.writer.write_synced(vec![write]).await?)
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        self.last = self.last.max(Some(upto));
        {
            let mut state = self.reader.state();
            state.purged = state.purged.max(Some(upto));
            state.tail.purge(upto.index);
            state.size_history.purge(LogIndex(upto.index + 1));
        }
        // Write the purge point first. Leftover entries before it are ignored at the next start,
        // whereas missing entries without a purge point would look like corruption.
        let writes = vec![
            Write::SetMeta(RaftMetadataKey::Purged, codec::log_id_to_bytes(upto)),
            Write::PurgeTo(LogIndex(upto.index)),
        ];
        Ok(self.writer.write_unbuffered(writes).await?)
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftLogStorageExt;
    use openraft::vote::RaftLeaderId;
    use openraft::{EntryPayload, LogId, RaftLogReader};
    use quorate_storage::MemoryDisk;

    use super::*;

    fn open(disk: MemoryDisk) -> LogStore {
        let on_indexed: IndexWrittenCallback = Box::new(|_| {});
        LogStore::open(
            disk,
            LogWriterExecutionMode::Inline,
            on_indexed,
            ConsensusMetrics::default(),
        )
        .expect("open")
    }

    fn blank(index: u64) -> RaftEntry {
        RaftEntry {
            log_id: id_in_term(1, index),
            payload: EntryPayload::Blank,
        }
    }

    fn id_in_term(term: u64, index: u64) -> RaftLogId {
        LogId::new(crate::types::RaftLeaderId::new(term, 1), index)
    }

    #[tokio::test]
    async fn refuses_to_truncate_committed_entries() {
        let disk = MemoryDisk::new();
        let mut store = open(disk.clone());
        store.blocking_append((0..=9).map(blank)).await.unwrap();
        store.save_committed(Some(blank(6).log_id)).await.unwrap();
        store.truncate_after(Some(blank(6).log_id)).await.unwrap();
        for last in [Some(blank(5).log_id), None] {
            let error = store.truncate_after(last).await.unwrap_err();
            assert!(error.to_string().contains("divergent history"), "{error}");
        }
        // The truncation is also refused after a restart.
        drop(store);
        let mut store = open(disk.reopen());
        assert!(store.truncate_after(Some(blank(5).log_id)).await.is_err());
        let state = store.get_log_state().await.unwrap();
        assert_eq!(state.last_log_id, Some(blank(6).log_id));
    }

    #[test]
    fn distinguishes_lost_tail_from_divergent_history() {
        let recover = |last, recorded| recover_commit_position(last, recorded).ok();
        let (last, before) = (id_in_term(2, 25), id_in_term(1, 12));
        assert_eq!(recover(last, None), Some(None));
        assert_eq!(recover(last, Some(before)), Some(Some(before)));
        assert_eq!(recover(last, Some(last)), Some(Some(last)));
        assert_eq!(recover(last, Some(id_in_term(2, 64))), Some(Some(last)));
        assert_eq!(recover(last, Some(id_in_term(3, 64))), Some(Some(last)));
        let error = recover_commit_position(last, Some(id_in_term(1, 64))).unwrap_err();
        assert!(
            error.to_string().contains("Remove the Raft directory"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn appends_after_crash_during_snapshot_purge() {
        let mut torn = 0;
        for seed in 0..64 {
            let disk = MemoryDisk::new();
            let mut store = open(disk.clone());
            store.blocking_append((1..=10).map(blank)).await.unwrap();
            // Purge past the end of the log, as after installing another node's snapshot.
            store.purge(blank(20).log_id).await.unwrap();
            drop(store);
            disk.crash(seed);
            let disk = disk.reopen();
            let reader = disk.reader();
            let has_purge_point = reader.meta(RaftMetadataKey::Purged).unwrap().is_some();
            torn += u32::from(has_purge_point && reader.bounds().unwrap().is_some());

            let mut store = open(disk);
            let state = store.get_log_state().await.unwrap();
            let last = state.last_log_id.unwrap().index;
            assert_eq!(last, if has_purge_point { 20 } else { 10 });
            let next = last + 1..last + 4;
            store
                .blocking_append(next.clone().map(blank))
                .await
                .unwrap();
            let mut reader = store.reader();
            let read = reader.try_get_log_entries(next.clone()).await.unwrap();
            assert!(read.iter().map(|entry| entry.log_id.index).eq(next));
        }
        assert!(
            torn > 0,
            "no crash persisted the purge point without the purge"
        );
    }
}
