//! A sled tree of records keyed by log index, which supports range reads and removal at both ends.

use std::ops::Range;

use bytes::Bytes;
use quorate_types::LogIndex;
use sled::{Batch, Tree};

use super::data_file::DataFile;
use super::failure::SledStoreError;
use super::frame::{
    self, ChecksumVerifiedValue, Corruption, StoredValueKind, decode_value, parse_record_key,
    record_key,
};
use super::large_values::{apply_in_order, insert_large_values, remove_placeholders};
use crate::EncodedLogRecord;

/// The size at which a write is split into several sled batches, which are applied in order.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The most values in one batch. It blocks all readers, and the pages that it relocates must fit into the headroom.
const BATCH_VALUES_MAX: usize = 256;
/// The same for deletions from a packed tree, whose leaves are larger.
const SWEPT_PACKED_VALUES_MAX: usize = 64;
/// The number of bytes read or written per extra sled lookup that is made only to trigger cache
/// eviction.
///
/// Each of the 256 shards of sled's cache checks its size only once in 64 accesses, and a read or
/// write counts as one or two accesses regardless of its size. Without the extra lookups, the cache
/// grows by a gigabyte before it evicts anything.
const BYTES_PER_CACHE_TOUCH: usize = 2 << 10;

#[derive(Clone, Debug)]
pub(super) struct LogRecordTree {
    tree: Tree,
    /// Whether records with consecutive indexes may share one value.
    packed: bool,
}

/// Reassembles records from stored values, which must be supplied in key order.
struct RecordReassembler {
    range: Range<LogIndex>,
    bytes_max: usize,
    total_bytes: usize,
    records: Vec<EncodedLogRecord>,
    /// The large record being reassembled: its index, total piece count, next piece number, and the
    /// bytes so far.
    partial: Option<(LogIndex, u32, u32, Vec<u8>)>,
}

impl LogRecordTree {
    pub(super) fn new(tree: Tree, packed: bool) -> Self {
        Self { tree, packed }
    }

    /// Returns the number of values in which the records were stored.
    pub(super) fn insert(
        &self,
        records: &[EncodedLogRecord],
        file: &mut DataFile,
    ) -> Result<usize, SledStoreError> {
        let values = frame::encode_records(records, self.packed);
        let written: Vec<_> = values
            .iter()
            .map(|(key, value)| (*key, value.len()))
            .collect();
        if self.packed {
            insert_large_values(&self.tree, values, file)?;
        } else {
            apply_in_batches(&self.tree, values, file)?;
        }
        for (key, bytes) in &written {
            self.touch_cache(key, *bytes)?;
        }
        Ok(written.len())
    }

    /// Repeats lookups of a value that was just read or written, so that sled accounts for the
    /// memory of its page.
    fn touch_cache(&self, key: &[u8], value_bytes: usize) -> Result<(), SledStoreError> {
        for _ in 0..value_bytes / BYTES_PER_CACHE_TOUCH {
            self.tree.contains_key(key)?;
        }
        Ok(())
    }

    /// Returns the first and last index of the records at or above `floor`.
    pub(super) fn bounds(
        &self,
        floor: LogIndex,
    ) -> Result<Option<(LogIndex, LogIndex)>, SledStoreError> {
        let Some((key, value)) = self.tree.last()? else {
            return Ok(None);
        };
        let last = last_index(&key, &value)?;
        if last < floor {
            return Ok(None);
        }
        let from = self.first_key_of(floor)?;
        for entry in self.tree.range(from..) {
            let (key, value) = entry?;
            if last_index(&key, &value)? >= floor {
                let (first, _) = parse_record_key(&key)?;
                return Ok(Some((first.max(floor), last)));
            }
        }
        Err(SledStoreError::Corrupt(
            "the last record was not found by a range scan",
        ))
    }

    pub(super) fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, SledStoreError> {
        let from = self.first_key_of(range.start)?;
        let to = record_key(range.end, 0);
        let records = Vec::new();
        let mut collector = RecordReassembler {
            range,
            bytes_max,
            total_bytes: 0,
            records,
            partial: None,
        };
        if from >= to {
            return Ok(collector.records);
        }
        for entry in self.tree.range(from..to) {
            let (key, value) = entry?;
            let (index, piece) = parse_record_key(&key)?;
            self.touch_cache(&key, value.len())?;
            if !collector.add_value(index, piece, &decode_value(&key, &value)?)? {
                return Ok(collector.records);
            }
        }
        match collector.partial {
            None => Ok(collector.records),
            Some(_) => Err(SledStoreError::Corrupt(
                "a large record is missing its last pieces",
            )),
        }
    }

    /// Atomically removes the records at and after `index`.
    pub(super) fn truncate_from(&self, index: LogIndex) -> Result<(), SledStoreError> {
        let mut batch = Batch::default();
        for key in self.tree.range(record_key(index, 0)..).keys() {
            batch.remove(key?);
        }
        if let Some((key, value)) = self.tree.get_lt(record_key(index, 0))? {
            let frame = decode_value(&key, &value)?;
            if frame.kind == StoredValueKind::Records && last_index(&key, &value)? >= index {
                let (first, _) = parse_record_key(&key)?;
                let mut kept = frame::decode_records(first, frame.count, frame.payload)?;
                kept.retain(|record| record.index < index);
                for (key, value) in frame::encode_records(&kept, true) {
                    batch.insert(&key, value);
                }
            }
        }
        self.tree.apply_batch(batch)?;
        Ok(())
    }

    /// Deletes about `values_max` values whose records are all below `floor`. Returns whether more
    /// may remain.
    pub(super) fn sweep(
        &self,
        floor: LogIndex,
        values_max: usize,
        file: &mut DataFile,
    ) -> Result<bool, SledStoreError> {
        let batch_values = values_max.min(match self.packed {
            true => SWEPT_PACKED_VALUES_MAX,
            false => BATCH_VALUES_MAX,
        });
        for _ in 0..values_max.div_ceil(batch_values) {
            if !file.run_batch(|| self.sweep_batch(floor, batch_values))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn sweep_batch(&self, floor: LogIndex, values_max: usize) -> Result<bool, SledStoreError> {
        let mut removals = Vec::new();
        for entry in self.tree.range(..record_key(floor, 0)).take(values_max) {
            let (key, value) = entry?;
            if last_index(&key, &value)? >= floor {
                break;
            }
            removals.push((key, None));
        }
        // In random order, sled would rewrite and merge more leaves.
        apply_in_order(&self.tree, &removals)?;
        Ok(removals.len() == values_max)
    }

    /// Removes the last record if a crash preserved only its first pieces. Such a record was never
    /// synced.
    pub(super) fn drop_partial_tail(&self, file: &mut DataFile) -> Result<(), SledStoreError> {
        file.run_batch(|| remove_placeholders(&self.tree))?;
        let Some((key, value)) = self.tree.last()? else {
            return Ok(());
        };
        let (index, piece) = parse_record_key(&key)?;
        let frame = decode_value(&key, &value)?;
        if frame.kind == StoredValueKind::Piece && piece.checked_add(1) != Some(frame.count) {
            file.run_batch(|| self.truncate_from(index))?;
        }
        Ok(())
    }

    /// Returns the key at which to start reading for `index`. The value that contains it may start
    /// at an earlier index.
    fn first_key_of(&self, index: LogIndex) -> Result<[u8; 12], SledStoreError> {
        if !self.packed {
            return Ok(record_key(index, 0));
        }
        let before = self
            .tree
            .get_lt(record_key(LogIndex(index.0.saturating_add(1)), 0))?;
        let Some((key, _)) = before else {
            return Ok(record_key(index, 0));
        };
        Ok(record_key(parse_record_key(&key)?.0, 0))
    }
}

impl RecordReassembler {
    /// Processes one stored value, and returns whether more are needed.
    fn add_value(
        &mut self,
        index: LogIndex,
        piece: u32,
        frame: &ChecksumVerifiedValue<'_>,
    ) -> Result<bool, SledStoreError> {
        match frame.kind {
            StoredValueKind::Records if piece == 0 && self.partial.is_none() => {
                let records = frame::decode_records(index, frame.count, frame.payload)?;
                Ok(records.into_iter().all(|record| self.push(record)))
            }
            StoredValueKind::Piece => self.add_piece(index, piece, frame),
            StoredValueKind::Records | StoredValueKind::Inline | StoredValueKind::Pointer => Err(
                SledStoreError::Corrupt("a record tree contains a value of an unexpected type"),
            ),
        }
    }

    fn add_piece(
        &mut self,
        index: LogIndex,
        piece: u32,
        frame: &ChecksumVerifiedValue<'_>,
    ) -> Result<bool, SledStoreError> {
        let (partial_index, count, next, mut bytes) =
            self.partial
                .take()
                .unwrap_or((index, frame.count, 0, Vec::new()));
        if (partial_index, count, next) != (index, frame.count, piece) {
            return Err(SledStoreError::Corrupt(
                "the pieces of a large record are inconsistent",
            ));
        }
        bytes.extend_from_slice(frame.payload);
        if piece + 1 < count {
            self.partial = Some((index, count, piece + 1, bytes));
            return Ok(true);
        }
        Ok(self.push(EncodedLogRecord {
            index,
            bytes: Bytes::from(bytes),
        }))
    }

    /// Adds a record if it is within the range and the byte limit, and returns whether more are
    /// needed.
    fn push(&mut self, record: EncodedLogRecord) -> bool {
        if record.index < self.range.start {
            return true;
        }
        self.total_bytes = self.total_bytes.saturating_add(record.bytes.len());
        let is_over_limit = self.total_bytes > self.bytes_max && !self.records.is_empty();
        if is_over_limit || record.index >= self.range.end {
            return false;
        }
        self.records.push(record);
        true
    }
}

/// Returns the last log index of which a stored value contains data.
fn last_index(key: &[u8], value: &[u8]) -> Result<LogIndex, SledStoreError> {
    let (first, _) = parse_record_key(key)?;
    let frame = decode_value(key, value)?;
    match frame.kind {
        StoredValueKind::Records => {
            let after = u64::from(frame.count).checked_sub(1);
            let last = after.and_then(|after| first.0.checked_add(after));
            Ok(LogIndex(last.ok_or(Corruption(
                "a stored value has an invalid record count",
            ))?))
        }
        StoredValueKind::Piece => Ok(first),
        StoredValueKind::Inline | StoredValueKind::Pointer => Err(SledStoreError::Corrupt(
            "a record tree contains a metadata value",
        )),
    }
}

/// Inserts the values in batches of limited size. sled applies each batch atomically, and preserves
/// their order in a crash.
pub(super) fn apply_in_batches<K: AsRef<[u8]>>(
    tree: &Tree,
    values: Vec<(K, Vec<u8>)>,
    file: &mut DataFile,
) -> Result<(), SledStoreError> {
    let mut batch = Batch::default();
    let (mut count, mut total_bytes) = (0, 0);
    for (key, value) in values {
        count += 1;
        total_bytes += value.len();
        batch.insert(key.as_ref(), value);
        if count == BATCH_VALUES_MAX || total_bytes >= BATCH_BYTES_MAX {
            file.run_batch(|| tree.apply_batch(std::mem::take(&mut batch)))?;
            (count, total_bytes) = (0, 0);
        }
    }
    if count > 0 {
        file.run_batch(|| tree.apply_batch(batch))?;
    }
    Ok(())
}
