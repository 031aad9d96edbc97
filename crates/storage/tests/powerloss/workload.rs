//! The writer's workload. It is derived from a seed, so that the checker can reproduce it.

use bytes::Bytes;
use quorate_storage::{EncodedLogRecord, RaftMetadataKey, Write};
use quorate_types::{LogIndex, SplitMix64};

fn bytes(random: &mut SplitMix64) -> Bytes {
    let length = match random.below(20) {
        0 => 60_000 + random.below(100_000),
        1..8 => 300 + random.below(60_000),
        _ => 300 + random.below(2_000),
    };
    let mut bytes = Vec::with_capacity(length as usize + 8);
    while bytes.len() < length as usize {
        bytes.extend_from_slice(&random.below(u64::MAX).to_be_bytes());
    }
    Bytes::from(bytes)
}

/// Phases of this many groups alternate between removing data and only adding it. A removal flushes
/// everything, so only the others fill the journal and reuse it under load.
const PHASE_GROUPS: u64 = 80;

/// An endless sequence of write groups. The writer syncs after each group.
pub(crate) struct Workload {
    random: SplitMix64,
    first: u64,
    next: u64,
    next_accepted: u64,
    number: u64,
    first_phase: u64,
}

impl Workload {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: SplitMix64::new(seed),
            first: 1,
            next: 1,
            next_accepted: 1,
            number: 0,
            first_phase: seed % 2,
        }
    }

    fn records(&mut self, indexes: impl Iterator<Item = u64>) -> Vec<EncodedLogRecord> {
        let record = |index| EncodedLogRecord {
            index: LogIndex(index),
            bytes: bytes(&mut self.random),
        };
        indexes.map(record).collect()
    }

    fn append(&mut self) -> Write {
        let count = 1 + self.random.below(7);
        let indexes = self.next..self.next + count;
        self.next += count;
        Write::Append(self.records(indexes))
    }

    fn put_accepted(&mut self) -> Write {
        let from = self.next_accepted;
        self.next_accepted = self.next.max(from);
        Write::PutAccepted(self.records((from..self.next_accepted).step_by(3)))
    }

    fn purge(&mut self, writes: &mut Vec<Write>) {
        // Purge a large random part of the log, so that sled frees and reuses segments.
        let purged = self.random.below(self.next - self.first + 1);
        let index = LogIndex(self.first + purged);
        self.first = (index.0 + 1).min(self.next);
        writes.push(Write::PurgeTo(index));
        writes.push(Write::PurgeAcceptedTo(index));
    }
}

impl Iterator for Workload {
    type Item = Vec<Write>;

    fn next(&mut self) -> Option<Vec<Write>> {
        self.number += 1;
        let mut writes = Vec::new();
        let removes = (self.first_phase + self.number / PHASE_GROUPS).is_multiple_of(2);
        if removes && self.random.below(12) == 0 {
            self.next -= self.random.below(self.next - self.first + 1).min(5);
            writes.push(Write::TruncateFrom(LogIndex(self.next)));
        }
        for _ in 0..=self.random.below(3) {
            writes.push(self.append());
        }
        let number = Bytes::copy_from_slice(&self.number.to_be_bytes());
        match self.random.below(5) {
            0 => writes.push(Write::SetMeta(RaftMetadataKey::Vote, number)),
            1 => writes.push(Write::SetMeta(RaftMetadataKey::Committed, number)),
            2 => writes.push(self.put_accepted()),
            3 if removes && self.random.below(6) == 0 => self.purge(&mut writes),
            4 if removes && self.random.below(10) == 0 => {
                writes.push(Write::SetMeta(
                    RaftMetadataKey::Snapshot,
                    bytes(&mut self.random),
                ));
            }
            4 if removes && self.random.below(60) == 0 => writes.push(Write::ClearAccepted),
            _ => {}
        }
        Some(writes)
    }
}

/// Splits a write into single-record writes, between any two of which a crash may happen.
pub(crate) fn split_write(write: Write) -> Vec<Write> {
    let singletons =
        |records: Vec<EncodedLogRecord>| records.into_iter().map(|record| vec![record]);
    match write {
        Write::Append(records) => singletons(records).map(Write::Append).collect(),
        Write::PutAccepted(records) => singletons(records).map(Write::PutAccepted).collect(),
        write => vec![write],
    }
}
