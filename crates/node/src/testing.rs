//! Fixtures shared by the unit tests of this crate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_binlog::build::EventBuilder;
use quorate_replication::CommittedLog;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BinlogSource, ClusterView, Epoch, Gtid, GtidSet, LeaderId,
    LogId, LogIndex, LogReadError, NodeId, NodeView, ReadIndexError, Role, Term, Transaction,
    TransactionFragmentCursor, TransactionReadBatch,
};
use tokio::sync::watch;

pub(crate) const VALID_CONFIG: &str = include_str!("../../config/src/valid_config.toml");

/// The server UUID of all GTIDs in these fixtures.
const SERVER_UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

pub(crate) fn gtid(sequence: u64) -> Gtid {
    format!("{SERVER_UUID}:{sequence}").parse().unwrap()
}

/// Returns a GTID set from `intervals` in MySQL's notation, such as `1-5:7`.
pub(crate) fn set(intervals: &str) -> GtidSet {
    format!("{SERVER_UUID}:{intervals}").parse().unwrap()
}

pub(crate) fn up_to(last: u64) -> GtidSet {
    set(&format!("1-{last}"))
}

pub(crate) fn epoch(term: u64, node: u64, index: u64) -> Epoch {
    let (term, node, index) = (Term(term), NodeId(node), LogIndex(index));
    let leader = LeaderId { term, node };
    Epoch(LogId { leader, index })
}

pub(crate) fn node(role: Role, healthy: bool) -> NodeView {
    NodeView {
        role,
        healthy,
        ..NodeView::default()
    }
}

/// Returns a cluster view with `nodes`, numbered from 1.
pub(crate) fn cluster(nodes: impl IntoIterator<Item = NodeView>) -> ClusterView {
    ClusterView {
        nodes: (1..).map(NodeId).zip(nodes).collect(),
        ..ClusterView::default()
    }
}

/// An in-memory log of accepted transactions, for tests.
#[derive(Clone, Default)]
pub(crate) struct MemoryLog {
    entries: Arc<Mutex<BTreeMap<LogIndex, AcceptedEntry>>>,
    parts: Arc<Mutex<BTreeMap<Gtid, Bytes>>>,
    /// The first entry that has not been purged.
    pub(crate) first: Arc<Mutex<LogIndex>>,
    applied: watch::Sender<LogIndex>,
}

impl MemoryLog {
    /// Adds a transaction at log position `index`, which is also its GTID sequence number. It is
    /// fragmented if `large` is set.
    pub(crate) fn add(&self, epoch: Epoch, index: u64, events: Bytes, large: bool) {
        let gtid = gtid(index);
        let transaction = match large {
            true => {
                self.parts.lock().unwrap().insert(gtid, events);
                let entries = LogIndex(index - 1)..=LogIndex(index);
                AcceptedTransaction::Fragmented(TransactionFragmentCursor::new(
                    gtid, epoch, entries,
                ))
            }
            false => AcceptedTransaction::Complete(Transaction {
                gtid,
                checksum: 0,
                events,
            }),
        };
        let entry = AcceptedEntry {
            index: LogIndex(index),
            epoch,
            source: BinlogSource {
                file: "binlog.000001".into(),
                format: EventBuilder::new(1).format_description("9.7.4", 0),
            },
            transactions: vec![transaction],
        };
        self.entries.lock().unwrap().insert(entry.index, entry);
        self.applied.send_replace(LogIndex(index));
    }

    fn check(&self, from: LogIndex) -> Result<(), LogReadError> {
        let first = *self.first.lock().unwrap();
        match from < first {
            true => Err(LogReadError::Purged { first }),
            false => Ok(()),
        }
    }
}

impl CommittedLog for MemoryLog {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        Arc::default()
    }

    async fn barrier(&self) -> Result<(), ReadIndexError> {
        Ok(())
    }

    async fn seek(&self, _: &GtidSet) -> Result<LogIndex, LogReadError> {
        self.check(LogIndex(1)).map(|()| LogIndex(1))
    }

    /// Returns one entry per call, so that callers must handle multiple batches.
    async fn read(&self, from: LogIndex, _: usize) -> Result<TransactionReadBatch, LogReadError> {
        self.check(from)?;
        let entries = self.entries.lock().unwrap();
        let entry = entries.range(from..).next().map(|(_, entry)| entry.clone());
        let next = entry
            .as_ref()
            .map_or(self.applied.borrow().next(), |entry| entry.index.next());
        Ok(TransactionReadBatch {
            entries: entry.into_iter().collect(),
            next,
        })
    }

    async fn read_fragments(
        &self,
        unread: &mut TransactionFragmentCursor,
    ) -> Result<Vec<Bytes>, LogReadError> {
        self.check(unread.next)?;
        unread.next = unread.last.next();
        Ok(vec![self.parts.lock().unwrap()[&unread.gtid].clone()])
    }
}
