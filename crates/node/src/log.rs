//! Read access to the accepted transactions in the Raft log, for the feed, for binlog repair, and
//! for scans that search for particular statements.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{AcceptedLog, Consensus};
use quorate_mysqld::{AcceptedIndex, Judged};
use quorate_replication::CommittedLog;
use quorate_types::{
    AcceptedTransaction, BarrierError, Checksums, FRAGMENT_FIRST, Gtid, GtidSet, LogIndex,
    ReadBatch, ReadError, UnreadParts,
};
use tokio::sync::watch;

use crate::findings::views::ServerViews;

const READ_BYTES: usize = 4 << 20;

/// The accepted transactions in the Raft log, exposed to the feed through `CommittedLog`.
#[derive(Clone)]
pub(crate) struct Log {
    consensus: Consensus,
    accepted: AcceptedLog,
    applies: Option<Applies>,
}

/// Inspects transactions as they are read from the log. Only readers that feed this node's mysqld
/// have one.
#[derive(Clone)]
pub(crate) struct Applies {
    /// Receives the definitions of views before mysqld creates them.
    pub(crate) views: Arc<ServerViews>,
}

impl Log {
    pub(crate) fn new(consensus: Consensus) -> Self {
        Self {
            accepted: consensus.accepted_log(),
            consensus,
            applies: None,
        }
    }

    pub(crate) fn for_server(mut self, applies: Applies) -> Self {
        self.applies = Some(applies);
        self
    }
}

impl Applies {
    fn note(&self, batch: &ReadBatch) {
        let entries = batch.entries.iter();
        for transaction in entries.flat_map(|entry| &entry.transactions) {
            if let AcceptedTransaction::Whole(whole) = transaction {
                self.views.note(whole.gtid, &whole.events);
            }
        }
    }
}

impl CommittedLog for Log {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.consensus.applied()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.consensus.applied_state().borrow().accepted.clone()
    }

    async fn barrier(&self) -> Result<(), BarrierError> {
        self.consensus.barrier().await.map(drop)
    }

    async fn seek(&self, executed: &GtidSet) -> Result<LogIndex, ReadError> {
        self.accepted.seek(executed).await
    }

    async fn read(&self, from: LogIndex, bytes_max: usize) -> Result<ReadBatch, ReadError> {
        let batch = self.accepted.read(from, bytes_max).await?;
        if let Some(applies) = &self.applies {
            applies.note(&batch);
        }
        Ok(batch)
    }

    async fn read_parts(&self, unread: &mut UnreadParts) -> Result<Vec<Bytes>, ReadError> {
        let (gtid, is_first) = (unread.gtid, unread.part == FRAGMENT_FIRST);
        let parts = self.accepted.read_parts(unread).await?;
        if let (true, Some(applies), Some(first)) = (is_first, &self.applies, parts.first()) {
            applies.views.note(gtid, first);
        }
        Ok(parts)
    }
}

/// Calls `on_transaction` with the events of each accepted transaction in the entries
/// `next..=last`. For a fragmented transaction it passes only the first fragment, which contains
/// any DDL statement and the start of the transaction.
pub(crate) async fn first_events(
    consensus: &Consensus,
    mut next: LogIndex,
    last: LogIndex,
    mut on_transaction: impl FnMut(Gtid, &[u8]),
) -> Result<(), ReadError> {
    let log = consensus.accepted_log();
    while next <= last {
        let batch = log.read(next, READ_BYTES).await?;
        let entries = batch.entries.into_iter();
        for transaction in entries.flat_map(|entry| entry.transactions) {
            let gtid = transaction.gtid();
            match transaction {
                AcceptedTransaction::Whole(whole) => on_transaction(gtid, &whole.events),
                AcceptedTransaction::Parts(mut parts) => {
                    if let Some(first) = log.read_parts(&mut parts).await?.first() {
                        on_transaction(gtid, first);
                    }
                }
            }
        }
        if batch.next <= next {
            break;
        }
        next = batch.next;
    }
    Ok(())
}

/// A snapshot of the accepted set and its checksums, against which a repair validates the binlog.
#[derive(Clone)]
pub(crate) struct Index {
    pub(crate) allows_irreversible: bool,
    accepted: Arc<GtidSet>,
    checksums: Arc<Checksums>,
    as_of: LogIndex,
}

impl Index {
    pub(crate) fn accepted(&self) -> &GtidSet {
        &self.accepted
    }

    /// Takes a snapshot now. It contains only the checksums of transactions that `known` has not
    /// verified yet.
    pub(crate) async fn beyond(known: &Judged, consensus: &Consensus) -> Result<Self, ReadError> {
        let state = consensus.applied_state().borrow().clone();
        let log = consensus.accepted_log();
        Ok(Self {
            accepted: state.accepted.clone(),
            allows_irreversible: false,
            checksums: Arc::new(log.checksums(known.gtids(), known.from()).await?),
            as_of: state.index(),
        })
    }
}

impl AcceptedIndex for Index {
    fn is_accepted(&self, gtid: &Gtid) -> bool {
        self.accepted.contains(*gtid)
    }

    fn checksum(&self, gtid: &Gtid) -> Option<u32> {
        self.checksums.get(gtid)
    }

    fn as_of(&self) -> LogIndex {
        self.as_of
    }

    fn allows_irreversible(&self) -> bool {
        self.allows_irreversible
    }
}
