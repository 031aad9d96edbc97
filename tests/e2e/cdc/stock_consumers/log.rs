//! An in-memory replacement for the Raft log, which connects capture to the feed without a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_replication::{CommittedLog, Propose};
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BarrierError, Command, Fragment, GtidSet, LogIndex,
    Outcome, ProposalFate, ReadBatch, ReadError, UnreadParts,
};
use tokio::sync::{oneshot, watch};

/// A single-node, in-memory log that accepts every proposal immediately.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Mutex<Shared>>,
    applied: watch::Sender<LogIndex>,
}

#[derive(Default)]
struct Shared {
    entries: BTreeMap<LogIndex, AcceptedEntry>,
    parts: BTreeMap<LogIndex, Fragment>,
    first_part: Option<LogIndex>,
    accepted: Arc<GtidSet>,
}

impl Log {
    pub fn new() -> Self {
        Self {
            shared: Arc::default(),
            applied: watch::channel(LogIndex(0)).0,
        }
    }

    /// Returns the number of log entries that hold a fragment of a large transaction.
    pub fn parts(&self) -> usize {
        self.shared.lock().expect("the log's mutex is poisoned").parts.len()
    }
}

impl Propose for Log {
    async fn propose(&self, command: Command) -> oneshot::Receiver<ProposalFate> {
        let (tx, rx) = oneshot::channel();
        let index = self.applied.borrow().next();
        let mut shared = self.shared.lock().expect("the log's mutex is poisoned");
        let mut transactions = Vec::new();
        let (epoch, source) = match command {
            Command::Transactions(batch) => {
                let whole = batch.transactions.into_iter();
                transactions.extend(whole.map(AcceptedTransaction::Whole));
                (batch.epoch, batch.source)
            }
            Command::Fragment(part) => {
                let first = *shared.first_part.get_or_insert(index);
                if part.end.is_some() {
                    shared.first_part = None;
                    let parts = UnreadParts::new(part.gtid, part.epoch, first..=index);
                    transactions.push(AcceptedTransaction::Parts(parts));
                }
                shared.parts.insert(index, part.clone());
                (part.epoch, part.source)
            }
            other => panic!("capture proposed an unexpected command: {other:?}"),
        };
        let mut accepted = GtidSet::clone(&shared.accepted);
        for transaction in &transactions {
            assert!(accepted.insert(transaction.gtid()), "a GTID was captured twice");
        }
        shared.accepted = Arc::new(accepted);
        let count = transactions.len() as u32;
        let entry = AcceptedEntry {
            index,
            epoch,
            source,
            transactions,
        };
        shared.entries.insert(index, entry);
        drop(shared);
        self.applied.send_replace(index);
        let outcome = Outcome::Transactions {
            accepted: count,
            rejected: None,
        };
        tx.send(ProposalFate::Applied { index, outcome })
            .expect("the receiver is still in scope");
        rx
    }
}

impl CommittedLog for Log {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.shared.lock().expect("the log's mutex is poisoned").accepted.clone()
    }

    async fn barrier(&self) -> Result<(), BarrierError> {
        Ok(())
    }

    async fn seek(&self, _executed: &GtidSet) -> Result<LogIndex, ReadError> {
        Ok(LogIndex(1))
    }

    async fn read(&self, from: LogIndex, bytes_max: usize) -> Result<ReadBatch, ReadError> {
        let shared = self.shared.lock().expect("the log's mutex is poisoned");
        let mut batch = ReadBatch {
            entries: Vec::new(),
            next: self.applied.borrow().next(),
        };
        let mut bytes = 0;
        for (index, entry) in shared.entries.range(from..) {
            bytes += entry.bytes();
            if bytes > bytes_max && !batch.entries.is_empty() {
                batch.next = *index;
                break;
            }
            batch.entries.push(entry.clone());
        }
        Ok(batch)
    }

    async fn read_parts(&self, unread: &mut UnreadParts) -> Result<Vec<Bytes>, ReadError> {
        let shared = self.shared.lock().expect("the log's mutex is poisoned");
        let mut parts = shared.parts.range(unread.next..=unread.last);
        let next = parts.find(|(_, part)| unread.is_next(part));
        unread.next = next.map_or(unread.last, |(index, _)| *index).next();
        unread.part += 1;
        Ok(next
            .map(|(_, part)| part.bytes.clone())
            .into_iter()
            .collect())
    }
}
