//! An in-memory replacement for the Raft log, which connects capture to the feed without a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_replication::{CommittedLog, Propose};
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, ApplyOutcome, Command, Fragment, GtidSet, LogIndex,
    LogReadError, ProposalOutcome, ReadIndexError, TransactionFragmentCursor, TransactionReadBatch,
};
use tokio::sync::{oneshot, watch};

/// A single-node, in-memory log that accepts every proposal immediately.
#[derive(Clone)]
pub struct InMemoryLog {
    shared: Arc<Mutex<LogContents>>,
    applied: watch::Sender<LogIndex>,
}

#[derive(Default)]
struct LogContents {
    entries: BTreeMap<LogIndex, AcceptedEntry>,
    fragments: BTreeMap<LogIndex, Fragment>,
    first_fragment: Option<LogIndex>,
    accepted: Arc<GtidSet>,
}

impl InMemoryLog {
    pub fn new() -> Self {
        Self {
            shared: Arc::default(),
            applied: watch::channel(LogIndex(0)).0,
        }
    }

    /// Returns the number of log entries that hold a fragment of a large transaction.
    pub fn fragment_count(&self) -> usize {
        self.shared
            .lock()
            .expect("the log's mutex is poisoned")
            .fragments
            .len()
    }
}

impl Propose for InMemoryLog {
    async fn propose(&self, command: Command) -> oneshot::Receiver<ProposalOutcome> {
        let (tx, rx) = oneshot::channel();
        let index = self.applied.borrow().next();
        let mut shared = self.shared.lock().expect("the log's mutex is poisoned");
        let mut transactions = Vec::new();
        let (epoch, source) = match command {
            Command::Transactions(batch) => {
                let unfragmented = batch.transactions.into_iter();
                transactions.extend(unfragmented.map(AcceptedTransaction::Complete));
                (batch.epoch, batch.source)
            }
            Command::Fragment(part) => {
                let first = *shared.first_fragment.get_or_insert(index);
                if part.end.is_some() {
                    shared.first_fragment = None;
                    let parts =
                        TransactionFragmentCursor::new(part.gtid, part.epoch, first..=index);
                    transactions.push(AcceptedTransaction::Fragmented(parts));
                }
                shared.fragments.insert(index, part.clone());
                (part.epoch, part.source)
            }
            other => panic!("capture proposed an unexpected command: {other:?}"),
        };
        let mut accepted = GtidSet::clone(&shared.accepted);
        for transaction in &transactions {
            assert!(
                accepted.insert(transaction.gtid()),
                "a GTID was captured twice"
            );
        }
        shared.accepted = Arc::new(accepted);
        let count = transactions.len() as u32;
        let entry = AcceptedEntry {
            settings: quorate_types::TransactionSettings::new(),
            index,
            epoch,
            source,
            transactions,
        };
        shared.entries.insert(index, entry);
        drop(shared);
        self.applied.send_replace(index);
        let outcome = ApplyOutcome::Transactions {
            accepted: count,
            rejected: None,
        };
        tx.send(ProposalOutcome::Applied { index, outcome })
            .expect("the receiver is still in scope");
        rx
    }
}

impl CommittedLog for InMemoryLog {
    fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    fn accepted(&self) -> Arc<GtidSet> {
        self.shared
            .lock()
            .expect("the log's mutex is poisoned")
            .accepted
            .clone()
    }

    async fn barrier(&self) -> Result<(), ReadIndexError> {
        Ok(())
    }

    async fn seek(&self, _executed: &GtidSet) -> Result<LogIndex, LogReadError> {
        Ok(LogIndex(1))
    }

    async fn read(
        &self,
        from: LogIndex,
        bytes_max: usize,
    ) -> Result<TransactionReadBatch, LogReadError> {
        let shared = self.shared.lock().expect("the log's mutex is poisoned");
        let mut batch = TransactionReadBatch {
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

    async fn read_fragments(
        &self,
        unread: &mut TransactionFragmentCursor,
    ) -> Result<Vec<Bytes>, LogReadError> {
        let shared = self.shared.lock().expect("the log's mutex is poisoned");
        let mut parts = shared.fragments.range(unread.next..=unread.last);
        let next = parts.find(|(_, part)| unread.is_next(part));
        unread.next = next.map_or(unread.last, |(index, _)| *index).next();
        unread.part += 1;
        Ok(next
            .map(|(_, part)| part.bytes.clone())
            .into_iter()
            .collect())
    }
}
