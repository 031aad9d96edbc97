//! openraft's `RaftStateMachine`. It runs committed entries through the rules in `apply`, publishes
//! the resulting state, maintains the index of accepted transactions, and builds and installs
//! snapshots.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, alias};
use quorate_storage::{EncodedLogRecord, RaftMetadataKey, Write};
use quorate_types::{
    ApplyOutcome, ClusterSettings, Command, Epoch, GtidSet, LogId, LogIndex, Members, NodeId,
};
use tokio::sync::watch;

use crate::accepted::AcceptedTransactionIndex;
use crate::apply::{
    ClonePermits, EventLocationInRaftLog, ReplicatedState, SnapshotDecoder, SnapshotEncoder,
    SnapshotGtidRecord, TransactionIndexEntry, TransactionIndexRecord,
};
use crate::codec::invalid_data;
use crate::log::{LogReader, LogWriteCompletionMode, LogWriter};
use crate::snapshot::{self, SnapshotData};
use crate::types::{
    ApplyResponse, OpenraftTypeConfig, RaftEntry, RaftLogId, RaftSnapshotMeta,
    RaftStoredMembership, log_id,
};

/// Maximum number of entries that are applied before the state is published. Their proposers get
/// their outcomes only after that.
const PUBLISH_BATCH_MAX: usize = 256;

/// Maximum bytes of index records per write when installing another node's snapshot. sled cannot
/// reuse freed space within a single write.
const INSTALL_CHUNK_BYTES: usize = 1 << 20;

type RaftSnapshot = alias::SnapshotOf<OpenraftTypeConfig, SnapshotData>;

/// A read-only copy of the state machine's state after the last entry that this node applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry, or `None` if nothing has been applied yet.
    pub last: Option<LogId>,
    pub accepted: Arc<GtidSet>,
    pub epoch: Option<Epoch>,
    /// The node that is primary in the current epoch.
    pub primary: Option<NodeId>,
    /// Log id of the last `SetPrimary` that took effect, whether it started an epoch or only ended
    /// one.
    pub last_set_primary: Option<LogId>,
    /// The number that the epoch's next transaction must have to be accepted.
    pub next_number: u64,
    pub members: Arc<Members>,
    pub settings: ClusterSettings,
    /// Checksum of the baseline, if the cluster was bootstrapped from existing data.
    pub baseline_checksum: Option<u64>,
    /// A cursor over the first fragment of the incomplete fragmented transaction, if there is one.
    pub open_transaction_start: Option<quorate_types::TransactionFragmentCursor>,
    /// The committed purge point: entries up to and including this index may be removed.
    pub last_purged: LogIndex,
    pub permits: ClonePermits,
}

impl AppliedState {
    /// Returns the index of the last applied entry, or zero if there is none.
    #[must_use]
    pub fn index(&self) -> LogIndex {
        self.last.map_or(LogIndex::ZERO, |last| last.index)
    }
}

pub(crate) type Raft = openraft::Raft<OpenraftTypeConfig, StateMachine>;

/// Watch channels on which the state machine publishes its state.
#[derive(Clone)]
pub(crate) struct StateMachineWatchChannels {
    pub(crate) state: watch::Receiver<Arc<AppliedState>>,
    pub(crate) index: watch::Receiver<LogIndex>,
    pub(crate) last_set_primary: watch::Receiver<Option<LogId>>,
}

/// The state machine that openraft applies committed entries to.
pub(crate) struct StateMachine {
    state: ReplicatedState,
    last: Option<RaftLogId>,
    membership: RaftStoredMembership,
    log: LogReader,
    writer: LogWriter,
    accepted: AcceptedTransactionIndex,
    published_gtids: Arc<GtidSet>,
    members: Arc<Members>,
    state_tx: watch::Sender<Arc<AppliedState>>,
    index_tx: watch::Sender<LogIndex>,
    set_primary_tx: watch::Sender<Option<LogId>>,
}

/// Index records and responses of the entries that were applied but not published yet.
#[derive(Default)]
struct AppliedEntryBatch {
    records: Vec<EncodedLogRecord>,
    responses: Vec<(ApplyResponder<OpenraftTypeConfig>, ApplyResponse)>,
    entries: usize,
}

impl StateMachine {
    /// Restores the state from the newest snapshot on disk. openraft then applies the later log
    /// entries again.
    pub(crate) fn open(
        log: LogReader,
        writer: LogWriter,
        accepted: AcceptedTransactionIndex,
    ) -> io::Result<(Self, StateMachineWatchChannels)> {
        let (meta, state) = snapshot::load_stored(log.disk())?.unwrap_or_default();
        if let Some(last) = meta.last_log_id {
            let first = log.first().max(state.last_purged().next());
            accepted.load(log.disk(), first, LogIndex(last.index), state.accepted())?;
        }
        let (state_tx, state_changes) = watch::channel(Arc::default());
        let (index_tx, index_changes) = watch::channel(LogIndex::ZERO);
        let (set_primary_tx, set_primary_changes) = watch::channel(None);
        let members = Arc::new(state.members().clone());
        let mut machine = Self {
            state,
            last: meta.last_log_id,
            membership: meta.last_membership,
            log,
            writer,
            accepted,
            published_gtids: Arc::default(),
            members,
            state_tx,
            index_tx,
            set_primary_tx,
        };
        machine.publish();
        let published = StateMachineWatchChannels {
            state: state_changes,
            index: index_changes,
            last_set_primary: set_primary_changes,
        };
        Ok((machine, published))
    }

    async fn apply_entry(
        &mut self,
        entry: RaftEntry,
        responder: Option<ApplyResponder<OpenraftTypeConfig>>,
        batch: &mut AppliedEntryBatch,
    ) -> io::Result<()> {
        self.last = Some(entry.log_id);
        batch.entries += 1;
        let outcome = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                self.membership = RaftStoredMembership::new(Some(entry.log_id), membership);
                None
            }
            EntryPayload::Normal(command) => Some(
                self.apply_command(log_id(entry.log_id), &command.command, batch)
                    .await?,
            ),
        };
        if let Some(responder) = responder {
            batch.responses.push((responder, ApplyResponse(outcome)));
        }
        Ok(())
    }

    async fn apply_command(
        &mut self,
        id: LogId,
        command: &Command,
        batch: &mut AppliedEntryBatch,
    ) -> io::Result<ApplyOutcome> {
        if !ReplicatedState::is_supported(command) {
            return Err(invalid_data(format!(
                "failed to apply Raft log entry {id}: this binary does not support its apply \
                 level; upgrade Quorate on this node"
            )));
        }
        let purged = self.state.last_purged();
        let (outcome, record) = self.state.apply(id, command);
        if let Some(record) = record {
            batch.records.push(EncodedLogRecord {
                index: record.index,
                bytes: record.encode(),
            });
            self.accepted.push(Arc::new(record), self.state.accepted());
        }
        match command {
            // The transactions of the baseline are in no log entry.
            Command::Baseline { gtid_set, .. } if outcome == ApplyOutcome::Done => {
                self.accepted.mark_unreadable(gtid_set, None);
            }
            // Errant transactions are in no log entry either. A server that has them also has
            // everything that was accepted earlier.
            Command::AcceptErrant(_) if outcome == ApplyOutcome::Done => {
                self.accepted
                    .reset_baseline(self.state.accepted(), id.index);
            }
            Command::Members(_) => self.members = Arc::new(self.state.members().clone()),
            Command::Purge { .. } if self.state.last_purged() > purged => {
                self.purge_index(purged, batch).await?;
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Purges the index of accepted transactions from the previous purge point `from` up to the new
    /// one.
    async fn purge_index(
        &mut self,
        from: LogIndex,
        batch: &mut AppliedEntryBatch,
    ) -> io::Result<()> {
        let upto = self.state.last_purged();
        let last = LogIndex(self.last.map_or(0, |last| last.index));
        self.put_records(batch).await?;
        let index = self.accepted.clone();
        let gtids = self
            .log
            .with_disk(move |disk| index.gtids_lost_by_purge(disk, (from.next(), upto), last))
            .await??;
        // Update the in-memory index before deleting anything, so that readers get an error instead
        // of incomplete results.
        self.accepted.mark_unreadable(&gtids, Some(upto));
        let write = Write::PurgeAcceptedTo(upto);
        Ok(self.writer.write_unbuffered(vec![write]).await?)
    }

    /// Sends the batch's index records to the log writer. They need no sync: after a crash, the
    /// entries since the last snapshot are applied again, which rewrites the records.
    async fn put_records(&self, batch: &mut AppliedEntryBatch) -> io::Result<()> {
        let records = std::mem::take(&mut batch.records);
        let Some(last) = records.last().map(|record| record.index) else {
            return Ok(());
        };
        let writes = vec![Write::PutAccepted(records)];
        Ok(self
            .writer
            .send(writes, LogWriteCompletionMode::Indexed(last))
            .await?)
    }

    /// Publishes the applied state and then responds to the proposers, so that a proposer that
    /// receives an outcome always finds it in the published state.
    async fn finish_batch(&mut self, mut batch: AppliedEntryBatch) -> io::Result<()> {
        self.put_records(&mut batch).await?;
        self.publish();
        for (responder, applied) in batch.responses {
            responder.send(applied);
        }
        Ok(())
    }

    fn publish(&mut self) {
        if *self.published_gtids != *self.state.accepted() {
            self.published_gtids = Arc::new(self.state.accepted().clone());
        }
        let state = AppliedState {
            last: self.last.map(log_id),
            accepted: self.published_gtids.clone(),
            epoch: self.state.epoch(),
            primary: self.state.primary(),
            last_set_primary: self.state.last_set_primary(),
            next_number: self.state.next_number(),
            members: self.members.clone(),
            settings: self.state.settings().clone(),
            baseline_checksum: self.state.baseline_checksum(),
            open_transaction_start: self.state.open_transaction_start(),
            last_purged: self.state.last_purged(),
            permits: self.state.permits(),
        };
        let (index, last_set_primary) = (state.index(), state.last_set_primary);
        self.state_tx.send_replace(Arc::new(state));
        let replace =
            |current: &mut _| std::mem::replace(current, last_set_primary) != last_set_primary;
        self.set_primary_tx.send_if_modified(replace);
        self.index_tx.send_replace(index);
    }

    fn meta(&self) -> RaftSnapshotMeta {
        RaftSnapshotMeta {
            last_log_id: self.last,
            last_membership: self.membership.clone(),
        }
    }
}

/// Builds a snapshot from a copy of the state that was taken when the builder was created.
pub(crate) struct StateSnapshotBuilder {
    meta: RaftSnapshotMeta,
    state: ReplicatedState,
    log: LogReader,
    writer: LogWriter,
}

impl RaftSnapshotBuilder<OpenraftTypeConfig> for StateSnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Syncs the state to disk as the newest snapshot.
    ///
    /// The stored snapshot omits the index of accepted transactions. The index records up to this
    /// point were sent to the same writer earlier, so the same sync makes them durable.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let write = snapshot_write(&self.meta, &self.state);
        self.writer.write_synced(vec![write]).await?;
        Ok(local_snapshot(
            self.meta.clone(),
            self.state.clone(),
            self.log.clone(),
        ))
    }
}

/// Returns the write that stores `state` on disk as the newest snapshot.
fn snapshot_write(meta: &RaftSnapshotMeta, state: &ReplicatedState) -> Write {
    let bytes = SnapshotEncoder::default().finish(state);
    Write::SetMeta(RaftMetadataKey::Snapshot, snapshot::to_disk(meta, &bytes))
}

fn local_snapshot(meta: RaftSnapshotMeta, state: ReplicatedState, log: LogReader) -> RaftSnapshot {
    let last = LogIndex(meta.last_log_id.map_or(0, |last| last.index));
    RaftSnapshot {
        meta,
        snapshot: SnapshotData::Local {
            state: Box::new(state),
            last,
            log,
        },
    }
}

impl RaftStateMachine<OpenraftTypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftStoredMembership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<OpenraftTypeConfig>, io::Error>>
            + Unpin
            + OptionalSend,
    {
        let mut batch = AppliedEntryBatch::default();
        while let Some((entry, responder)) = entries.try_next().await? {
            self.apply_entry(entry, responder, &mut batch).await?;
            if batch.entries >= PUBLISH_BATCH_MAX {
                self.finish_batch(std::mem::take(&mut batch)).await?;
            }
        }
        self.finish_batch(batch).await
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        StateSnapshotBuilder {
            meta: self.meta(),
            state: self.state.clone(),
            log: self.log.clone(),
            writer: self.writer.clone(),
        }
    }

    /// Installs a snapshot from the leader, writing the index in chunks and the state last.
    ///
    /// After a crash in between, the node has its old state with an incomplete index, and the
    /// leader sends the snapshot again.
    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<()> {
        let bytes = data.encode().await?;
        let (state, mut records) = SnapshotDecoder::open(&bytes).map_err(invalid_data)?;
        let last = meta.last_log_id.map_or(0, |last| last.index);
        // Update the in-memory index before deleting anything, so that readers get an error instead
        // of incomplete results.
        self.accepted
            .reset_to_snapshot(state.accepted(), LogIndex(last));
        let mut writes = vec![Write::ClearAccepted];
        loop {
            let chunk = next_chunk(&mut records)?;
            if chunk.is_empty() {
                break;
            }
            writes.push(Write::PutAccepted(chunk));
            let write = self.writer.write_synced(std::mem::take(&mut writes));
            write.await?;
        }
        writes.push(snapshot_write(meta, &state));
        self.writer.write_synced(writes).await?;
        self.members = Arc::new(state.members().clone());
        self.state = state;
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
        Ok(())
    }

    /// Returns the newest snapshot on disk, to be sent to a follower that needs it.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let stored = self.log.with_disk(snapshot::load_stored).await??;
        Ok(stored.map(|(meta, state)| local_snapshot(meta, state, self.log.clone())))
    }
}

/// Decodes the next chunk of index records from another node's snapshot into the on-disk format.
/// Returns an empty chunk at the end.
fn next_chunk(records: &mut SnapshotDecoder<'_>) -> io::Result<Vec<EncodedLogRecord>> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while bytes < INSTALL_CHUNK_BYTES
        && let Some(record) = records.next()
    {
        let record = to_unavailable_record(record.map_err(invalid_data)?);
        bytes += record.bytes.len();
        chunk.push(record);
    }
    Ok(chunk)
}

/// Converts a snapshot record to an on-disk index record. Its checksums are valid, but its events
/// are marked as unavailable, because this node does not have the log entry.
fn to_unavailable_record(record: SnapshotGtidRecord) -> EncodedLogRecord {
    let transactions = record.transactions.into_iter();
    let transactions = transactions.map(|(gtid, checksum)| TransactionIndexEntry {
        gtid,
        checksum,
        location: EventLocationInRaftLog::Unavailable,
    });
    let record = TransactionIndexRecord {
        index: record.index,
        transactions: transactions.collect(),
    };
    EncodedLogRecord {
        index: record.index,
        bytes: record.encode(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::{LogDisk, MemoryDisk};
    use quorate_types::{Gtid, GtidSource, Uuid};

    use super::*;

    /// A node may crash after it has written a snapshot, or part of its index, but before it has
    /// purged the log that the snapshot replaces.
    #[test]
    fn installed_snapshot_records_are_unreadable() {
        let gtid = |sequence| Gtid {
            source: GtidSource::from(Uuid([1; 16])),
            sequence,
        };
        let record = SnapshotGtidRecord {
            index: LogIndex(7),
            transactions: vec![(gtid(3), 1)],
        };
        let mut disk = MemoryDisk::new();
        disk.write(vec![Write::PutAccepted(vec![to_unavailable_record(
            record,
        )])])
        .unwrap();
        let reader: crate::log::DiskReader = Arc::new(disk.reader());
        let accepted: GtidSet = [gtid(3), gtid(4)].into_iter().collect();
        let index = AcceptedTransactionIndex::default();
        index
            .load(&reader, LogIndex(1), LogIndex(9), &accepted)
            .unwrap();
        assert_eq!(*index.unreadable(), accepted);
    }
}
