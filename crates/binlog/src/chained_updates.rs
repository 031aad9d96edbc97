//! Protects replicas from a MySQL bug that silently loses changes to BLOB, TEXT, JSON and spatial columns.
//!
//! In a table without a primary key, the applier updates a row and then looks for another change in the same event
//! whose before image equals the row's new values. If it finds one, it applies that change to the same row, but leaves
//! the BLOB columns as they were. `UPDATE t SET n = n + 1, doc = CONCAT('n', n) ORDER BY n DESC` is enough. No error
//! results, so this cannot wait for a failure: every such event is split into one event per row before it is sent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};

use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, Event, EventError, EventHeader, EventType};
use crate::frame::frame;
use crate::row_image::{RowsHead, TableMap};
use crate::split_rows::{decompress_payload, take_event, write_single_rows};

/// A larger row event holds a single row, so it is forwarded without being buffered.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// Splits the affected row events of one transaction, which may arrive in pieces that end anywhere.
#[derive(Debug, Default)]
pub struct ChainedUpdateSplitter {
    tables_with_blobs: BTreeMap<u64, TableMap>,
    /// The beginning of an incomplete event.
    pending: BytesMut,
    /// The number of bytes of the current event that remain to be forwarded unchanged.
    forward_bytes: usize,
}

impl ChainedUpdateSplitter {
    /// Takes the next bytes of the transaction, and returns the bytes that are ready to be sent.
    ///
    /// # Errors
    /// If an event header is malformed. An event with a body that cannot be parsed is forwarded unchanged.
    pub fn push(&mut self, mut bytes: Bytes) -> Result<Vec<Bytes>, EventError> {
        let mut output = Vec::new();
        while !bytes.is_empty() {
            if self.forward_bytes > 0 {
                let forwarded = bytes.split_to(self.forward_bytes.min(bytes.len()));
                self.forward_bytes -= forwarded.len();
                output.push(forwarded);
                continue;
            }
            let complete = match self.pending.is_empty() {
                true => take_event(&mut bytes.clone(), ChecksumAlgorithm::Crc32).ok(),
                false => None,
            };
            let event = match complete {
                Some(event) => {
                    bytes = bytes.slice(event.bytes().len()..);
                    Some(event)
                }
                None => self.buffer(&mut bytes, &mut output)?,
            };
            if let Some(event) = event {
                let split = self.split(&event).ok().flatten();
                output.push(split.unwrap_or_else(|| event.bytes().clone()));
            }
        }
        Ok(output)
    }

    /// Whether the bytes so far end inside an event.
    #[must_use]
    pub fn is_inside_event(&self) -> bool {
        !self.pending.is_empty() || self.forward_bytes > 0
    }

    /// Moves bytes of an incomplete event to `pending`, and returns the event once it is complete.
    fn buffer(
        &mut self,
        bytes: &mut Bytes,
        output: &mut Vec<Bytes>,
    ) -> Result<Option<Event>, EventError> {
        let mut fill_to = |pending: &mut BytesMut, len: usize| {
            let missing = len.saturating_sub(pending.len());
            pending.extend_from_slice(&bytes.split_to(missing.min(bytes.len())));
            pending.len() >= len
        };
        if !fill_to(&mut self.pending, EventHeader::LEN) {
            return Ok(None);
        }
        let header = EventHeader::parse(&self.pending)?;
        let size = header.event_size as usize;
        let is_inspected = match header.event_type {
            EventType::TABLE_MAP | EventType::TRANSACTION_PAYLOAD => true,
            EventType::UPDATE_ROWS | EventType::PARTIAL_UPDATE_ROWS => size <= BUFFERED_BYTES_MAX,
            _ => false,
        };
        if !is_inspected {
            self.forward_bytes = size - self.pending.len();
            output.push(self.pending.split().freeze());
            return Ok(None);
        }
        if !fill_to(&mut self.pending, size) {
            return Ok(None);
        }
        Event::parse(self.pending.split().freeze(), ChecksumAlgorithm::Crc32).map(Some)
    }

    /// Returns the events that replace `event`, if any do.
    fn split(&mut self, event: &Event) -> Result<Option<Bytes>, EventError> {
        match event.event_type() {
            EventType::TABLE_MAP => {
                let map = TableMap::parse(event.body())?;
                match map.has_blobs() {
                    true => self.tables_with_blobs.insert(map.id, map),
                    false => self.tables_with_blobs.remove(&map.id),
                };
                Ok(None)
            }
            EventType::UPDATE_ROWS | EventType::PARTIAL_UPDATE_ROWS => {
                let map = self
                    .tables_with_blobs
                    .get(&Cursor::new(event.body()).uint(6)?);
                let Some(map) = map else { return Ok(None) };
                // A partial after image does not contain the new values, so a chain cannot be ruled out.
                if event.event_type() == EventType::UPDATE_ROWS
                    && !has_chained_blob_change(event, map)?
                {
                    return Ok(None);
                }
                let mut output = Vec::new();
                let rows = write_single_rows(event, map, &mut output)?;
                Ok((rows > 1).then(|| output.into()))
            }
            EventType::TRANSACTION_PAYLOAD => self.split_compressed(event),
            _ => Ok(None),
        }
    }

    /// A compressed transaction that needs a split is sent uncompressed.
    fn split_compressed(&mut self, payload: &Event) -> Result<Option<Bytes>, EventError> {
        let mut inner = decompress_payload(payload)?;
        let (mut output, mut changed) = (Vec::new(), false);
        while !inner.is_empty() {
            let event = take_event(&mut inner, ChecksumAlgorithm::Off)?;
            if event.event_type() == EventType::TRANSACTION_PAYLOAD {
                return Err(EventError::Malformed("compressed transaction"));
            }
            let split = self.split(&event)?;
            changed |= split.is_some();
            let unchanged = || frame(*event.header(), event.body(), ChecksumAlgorithm::Crc32);
            output.extend_from_slice(&split.unwrap_or_else(unchanged));
        }
        Ok(changed.then(|| output.into()))
    }
}

/// Whether a row whose BLOBs change has a before image that equals the after image of another row. Images are compared
/// by checksum: a collision only causes a needless split.
fn has_chained_blob_change(event: &Event, map: &TableMap) -> Result<bool, EventError> {
    let mut cursor = Cursor::new(event.body());
    let head = RowsHead::parse(event.event_type(), &mut cursor)?;
    let present_after = head.present_after.ok_or(EventError::Short)?;
    let (mut before_blob_change, mut after) = (BTreeSet::new(), BTreeSet::new());
    while !cursor.is_empty() {
        let (before_checksum, old_blobs) = read_image(map, &mut cursor, head.present)?;
        let (after_checksum, new_blobs) = read_image(map, &mut cursor, present_after)?;
        if old_blobs != new_blobs {
            before_blob_change.insert(before_checksum);
        }
        after.insert(after_checksum);
    }
    Ok(!before_blob_change.is_disjoint(&after))
}

/// The values of a row's BLOB columns; `None` is NULL.
type Blobs<'a> = Vec<Option<&'a [u8]>>;

/// Returns the checksum of one row image, and its BLOBs.
fn read_image<'a>(
    map: &TableMap,
    cursor: &mut Cursor<'a>,
    present: &[u8],
) -> Result<(u32, Blobs<'a>), EventError> {
    let (mut hasher, mut blobs) = (crc32fast::Hasher::new(), Vec::new());
    map.each_value(cursor, present, |_, column, value| {
        hasher.update(value.unwrap_or(&[0xff]));
        if column.is_blob() {
            blobs.push(value);
        }
    })?;
    Ok((hasher.finalize(), blobs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::{Column, EventBuilder};

    /// An update of a row `(number, one-byte blob)`: the values before and after.
    type Update = [(i32, u8); 2];

    const CHAIN: &[Update] = &[[(2, 2), (3, 3)], [(1, 1), (2, 2)]];

    fn statement(builder: &EventBuilder, events: &[&[Update]]) -> Bytes {
        let mut bytes = builder
            .table_map(1, "app", "t", &[Column::Int, Column::TinyBlob])
            .to_vec();
        for (number, updates) in (1..).zip(events) {
            let image = |(n, blob): &(i32, u8)| [&[0][..], &n.to_le_bytes(), &[1, *blob]].concat();
            let images: Vec<u8> = updates.iter().flatten().flat_map(image).collect();
            bytes.extend(builder.rows(
                EventType::UPDATE_ROWS,
                1,
                2,
                &images,
                number == events.len(),
            ));
        }
        bytes.extend(builder.xid(5));
        bytes.into()
    }

    fn plain(events: &[&[Update]]) -> Bytes {
        statement(&EventBuilder::new(1), events)
    }

    fn split_in_pieces(bytes: &Bytes, piece_len: usize) -> Bytes {
        let mut splitter = ChainedUpdateSplitter::default();
        let pieces = bytes.chunks(piece_len).map(Bytes::copy_from_slice);
        let output: Vec<Bytes> = pieces
            .flat_map(|piece| splitter.push(piece).unwrap())
            .collect();
        assert!(!splitter.is_inside_event());
        output.concat().into()
    }

    #[test]
    fn chained_blob_change_is_split_wherever_the_pieces_end() {
        let (logged, expected) = (plain(&[CHAIN]), plain(&[&CHAIN[..1], &CHAIN[1..]]));
        for piece_len in 1..=logged.len() {
            assert_eq!(split_in_pieces(&logged, piece_len), expected, "{piece_len}");
        }
    }

    #[test]
    fn harmless_updates_stay_in_one_event() {
        let no_chain: &[Update] = &[[(2, 2), (3, 3)], [(1, 1), (2, 9)]];
        let same_blob: &[Update] = &[[(2, 7), (3, 7)], [(1, 7), (2, 7)]];
        for logged in [no_chain, same_blob].map(|updates| plain(&[updates])) {
            assert_eq!(split_in_pieces(&logged, logged.len()), logged);
        }
    }

    #[test]
    fn compressed_transaction_is_decompressed_only_for_a_split() {
        let builder = EventBuilder::new(1);
        let inner = EventBuilder {
            algorithm: ChecksumAlgorithm::Off,
            ..builder
        };
        let compressed =
            |events: &[&[Update]]| builder.compressed(&statement(&inner, events)).unwrap();
        assert_eq!(
            split_in_pieces(&compressed(&[CHAIN]), 7),
            plain(&[&CHAIN[..1], &CHAIN[1..]])
        );
        let harmless = compressed(&[&CHAIN[..1]]);
        assert_eq!(split_in_pieces(&harmless, 7), harmless);
    }
}
