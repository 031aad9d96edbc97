//! A [`CommittedLog`] in memory, for the tests of its readers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_binlog::build::EventBuilder;
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BinlogSource, Epoch, Gtid, GtidSet, LogIndex, LogReadError,
    ReadIndexError, Transaction, TransactionFragmentCursor, TransactionReadBatch,
};
use tokio::sync::watch;

use crate::contract::CommittedLog;

/// An in-memory log of accepted transactions, for tests.
#[derive(Clone, Default)]
pub struct MemoryLog {
    entries: Arc<Mutex<BTreeMap<LogIndex, AcceptedEntry>>>,
    parts: Arc<Mutex<BTreeMap<Gtid, Bytes>>>,
    /// The first entry that has not been purged.
    pub first: Arc<Mutex<LogIndex>>,
    applied: watch::Sender<LogIndex>,
}

impl MemoryLog {
    /// Returns the GTID of the transaction at log position `index`.
    #[must_use]
    pub fn gtid(index: u64) -> Gtid {
        let gtid = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{index}");
        gtid.parse().expect("the index is a valid sequence number")
    }

    /// Adds a transaction at log position `index`, which is also its GTID sequence number. It is
    /// fragmented if `large` is set.
    pub fn add(&self, epoch: Epoch, index: u64, events: Bytes, large: bool) {
        let gtid = Self::gtid(index);
        let transaction = match large {
            true => {
                self.parts.lock().insert(gtid, events);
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
            settings: quorate_types::TransactionSettings::new(),
            index: LogIndex(index),
            epoch,
            source: BinlogSource {
                file: "binlog.000001".into(),
                format: EventBuilder::new(1).format_description("9.7.4", 0),
            },
            transactions: vec![transaction],
        };
        self.entries.lock().insert(entry.index, entry);
        self.applied.send_replace(LogIndex(index));
    }

    fn check(&self, from: LogIndex) -> Result<(), LogReadError> {
        let first = *self.first.lock();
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
        let entries = self.entries.lock();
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
        Ok(vec![self.parts.lock()[&unread.gtid].clone()])
    }
}
