//! Rewrites a transaction so that a replica changes rows in the same order as the source did.
//!
//! For a table without a primary key, MySQL's applier puts all rows of one row event into a hash table and applies
//! them in the order in which a scan finds them (`Rows_log_event::do_scan_and_update`). That order can violate a unique
//! key or a foreign key, or lose track of a row that the statement changed twice. Events are applied in order, so one
//! event per row restores the source's order.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;

use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, Event, EventError, EventHeader, EventType};
use crate::frame::encode_event;
use crate::payload::TransactionPayload;
use crate::row_image::{RowEventHeader, TableMap};

/// Offset of the flags in the body of a row event.
const FLAGS_OFFSET: usize = 6;
/// Flag on the last row event of a statement.
const STATEMENT_END: u8 = 1;
/// Maximum decompressed size of a transaction. No server in a cluster commits a larger one.
const DECOMPRESSED_BYTES_MAX: u64 = 2 << 30;

/// Returns the transaction with one event per updated or deleted row of the selected tables, or `None` if there is
/// nothing to split.
///
/// `events` is a complete, uncompressed transaction with checksums. `is_selected` receives `SCHEMA.TABLE`.
///
/// # Errors
/// If an event is malformed or damaged.
pub fn split_row_events(
    events: &Bytes,
    is_selected: impl Fn(&[u8]) -> bool,
) -> Result<Option<Bytes>, EventError> {
    split_few_row_events(events, |name| is_selected(name).then_some(usize::MAX))
}

/// Like [`split_row_events`], but returns `None` if that would add more events than `added_max` returns for a table. It
/// returns `None` for a table that is not selected.
///
/// # Errors
/// If an event is malformed or damaged.
pub fn split_few_row_events(
    events: &Bytes,
    added_max: impl Fn(&[u8]) -> Option<usize>,
) -> Result<Option<Bytes>, EventError> {
    let mut selected: BTreeMap<u64, (TableMap, usize)> = BTreeMap::new();
    let (mut output, mut added) = (Vec::new(), 0);
    let mut rest = events.clone();
    while !rest.is_empty() {
        let event = take_event(&mut rest, ChecksumAlgorithm::Crc32)?;
        match event.event_type() {
            EventType::TABLE_MAP => {
                let map = TableMap::parse(event.body())?;
                if let Some(limit) = added_max(&[&map.schema[..], b".", &map.name].concat()) {
                    selected.insert(map.id, (map, limit));
                } else {
                    selected.remove(&map.id);
                }
            }
            EventType::UPDATE_ROWS | EventType::PARTIAL_UPDATE_ROWS | EventType::DELETE_ROWS => {
                let table_id = Cursor::new(event.body()).uint(FLAGS_OFFSET)?;
                if let Some((map, limit)) = selected.get(&table_id) {
                    added +=
                        write_row_groups(&event, map, |_| true, &mut output)?.saturating_sub(1);
                    if added > *limit {
                        return Ok(None);
                    }
                    continue;
                }
            }
            _ => {}
        }
        output.extend_from_slice(event.bytes());
    }
    Ok((added > 0).then(|| output.into()))
}

/// Returns the transaction with its compressed payload replaced by the events in it. Any other transaction is returned
/// unchanged.
///
/// # Errors
/// If an event is malformed or damaged, or the payload cannot be decompressed.
pub fn decompress_transaction(events: &Bytes) -> Result<Bytes, EventError> {
    let mut rest = events.clone();
    let gtid = take_event(&mut rest, ChecksumAlgorithm::Crc32)?;
    let payload = take_event(&mut rest, ChecksumAlgorithm::Crc32)?;
    if payload.event_type() != EventType::TRANSACTION_PAYLOAD {
        return Ok(events.clone());
    }
    let mut output = gtid.bytes().to_vec();
    for_each_compressed_event(&payload, |event| {
        output.extend_from_slice(&with_checksum(event));
        Ok(())
    })?;
    Ok(output.into())
}

/// Decompresses the events in a payload one at a time. They have no checksums.
pub(crate) fn for_each_compressed_event(
    payload: &Event,
    mut visit: impl FnMut(&Event) -> Result<(), EventError>,
) -> Result<(), EventError> {
    const MALFORMED: EventError = EventError::Malformed("compressed transaction");
    payload.verify_checksum()?;
    let reader = TransactionPayload::parse(payload.body())?.decompress();
    let mut reader = reader.map_err(|_| MALFORMED)?;
    let mut fill_to = |bytes: &mut Vec<u8>, len: usize| {
        let missing = len.saturating_sub(bytes.len()) as u64;
        let read = reader.by_ref().take(missing).read_to_end(bytes);
        read.map_err(|_| MALFORMED)
    };
    let mut total_bytes = 0;
    loop {
        let mut bytes = Vec::new();
        if fill_to(&mut bytes, EventHeader::LEN)? == 0 {
            return Ok(());
        }
        let header = EventHeader::parse(&bytes)?;
        total_bytes += u64::from(header.event_size);
        if total_bytes > DECOMPRESSED_BYTES_MAX {
            return Err(EventError::Malformed("decompressed size (too large)"));
        }
        if header.event_type == EventType::TRANSACTION_PAYLOAD {
            return Err(MALFORMED);
        }
        fill_to(&mut bytes, header.event_size as usize)?;
        visit(&Event::parse(bytes.into(), ChecksumAlgorithm::Off)?)?;
    }
}

pub(crate) fn with_checksum(event: &Event) -> Bytes {
    encode_event(*event.header(), event.body(), ChecksumAlgorithm::Crc32)
}

/// Removes the first event from `rest` and returns it.
pub(crate) fn take_event(
    rest: &mut Bytes,
    algorithm: ChecksumAlgorithm,
) -> Result<Event, EventError> {
    let (len, size) = (rest.len(), EventHeader::parse(rest)?.event_size);
    if size as usize > len {
        return Err(EventError::SizeMismatch { len, size });
    }
    Event::parse(rest.split_to(size as usize), algorithm)
}

/// Appends the rows of `event` to `output`, beginning a new event at each row for whose index `starts_event` is true.
/// Returns the number of events.
pub(crate) fn write_row_groups(
    event: &Event,
    map: &TableMap,
    starts_event: impl Fn(usize) -> bool,
    output: &mut Vec<u8>,
) -> Result<usize, EventError> {
    // Verify first, because the new checksums would hide any corruption.
    event.verify_checksum()?;
    let mut cursor = Cursor::new(event.body());
    let head = RowEventHeader::parse(event.event_type(), &mut cursor)?;
    if cursor.is_empty() {
        output.extend_from_slice(event.bytes());
        return Ok(1);
    }
    let head_len = event.body().len() - cursor.rest().len();
    let mut body = event.body()[..head_len].to_vec();
    let flags = body[FLAGS_OFFSET];
    let (mut rows, mut events) = (0, 0);
    while !cursor.is_empty() {
        let row = cursor.rest();
        map.skip_row(&mut cursor, head.present, None)?;
        if let Some(present) = head.present_after {
            map.skip_partial_json_bits(event.event_type(), &mut cursor)?;
            map.skip_row(&mut cursor, present, None)?;
        }
        body.extend_from_slice(&row[..row.len() - cursor.rest().len()]);
        rows += 1;
        if cursor.is_empty() || starts_event(rows) {
            body[FLAGS_OFFSET] = match cursor.is_empty() {
                true => flags,
                false => flags & !STATEMENT_END,
            };
            output.extend_from_slice(&encode_event(
                *event.header(),
                &body,
                ChecksumAlgorithm::Crc32,
            ));
            body.truncate(head_len);
            events += 1;
        }
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::build::{ColumnType, EventBuilder};

    /// A row event: type, table id, row images, and whether it ends the statement.
    type RowEventSpec = (EventType, u64, &'static [i32], bool);

    fn statement(builder: &EventBuilder, events: &[RowEventSpec]) -> Vec<u8> {
        let mut bytes = builder.begin("app").to_vec();
        for table in 1..=2 {
            bytes.extend(builder.table_map(table, "app", &format!("t{table}"), &[ColumnType::Int]));
        }
        for (kind, table, images, last) in events {
            let image = |value: &i32| [&[0][..], &value.to_le_bytes()].concat();
            let images: Vec<u8> = images.iter().flat_map(image).collect();
            bytes.extend(builder.rows(*kind, *table, 1, &images, *last));
        }
        bytes.extend(builder.xid(5));
        bytes
    }

    fn gtid_event() -> Bytes {
        let gtid = "30b06607-e52b-11f1-b1db-02fc00000001:1".parse().unwrap();
        EventBuilder::new(1).gtid(gtid, 0, 1)
    }

    fn transaction(events: &[RowEventSpec]) -> Bytes {
        [
            gtid_event().to_vec(),
            statement(&EventBuilder::new(1), events),
        ]
        .concat()
        .into()
    }

    const MIXED: &[RowEventSpec] = &[
        (EventType::WRITE_ROWS, 1, &[1, 2], true),
        (EventType::UPDATE_ROWS, 2, &[1, 2, 3, 4], false),
        (EventType::UPDATE_ROWS, 1, &[2, 3, 1, 2], true),
        (EventType::DELETE_ROWS, 1, &[3, 2], false),
    ];

    #[test]
    fn transaction_with_too_many_rows_is_not_split() {
        let split = |added_max| {
            split_few_row_events(&transaction(MIXED), |name| {
                (name == b"app.t1").then_some(added_max)
            })
        };
        assert!(split(2).unwrap().is_some());
        assert_eq!(split(1), Ok(None));
    }

    #[test]
    fn only_updates_and_deletes_of_selected_tables_are_split() {
        let split = split_row_events(&transaction(MIXED), |name| name == b"app.t1");
        let expected = transaction(&[
            MIXED[0],
            MIXED[1],
            (EventType::UPDATE_ROWS, 1, &[2, 3], false),
            (EventType::UPDATE_ROWS, 1, &[1, 2], true),
            (EventType::DELETE_ROWS, 1, &[3], false),
            (EventType::DELETE_ROWS, 1, &[2], false),
        ]);
        assert_eq!(split, Ok(Some(expected.clone())));
        assert_eq!(
            split_row_events(&expected, |name| name == b"app.t1"),
            Ok(None)
        );
    }

    #[test]
    fn decompression_restores_plain_transaction() {
        let builder = EventBuilder::new(1);
        let inner = EventBuilder {
            algorithm: ChecksumAlgorithm::Off,
            ..builder
        };
        let payload = builder.compressed(&statement(&inner, MIXED)).unwrap();
        let compressed: Bytes = [gtid_event(), payload].concat().into();
        let plain = transaction(MIXED);
        assert_eq!(decompress_transaction(&compressed), Ok(plain.clone()));
        assert_eq!(decompress_transaction(&plain), Ok(plain));
    }

    #[test]
    fn rejects_rows_with_bad_checksum() {
        let mut bytes = transaction(&MIXED[2..3]).to_vec();
        let in_last_row = bytes.len() - EventBuilder::new(1).xid(5).len() - 6;
        bytes[in_last_row] ^= 1;
        let split = split_row_events(&bytes.into(), |_| true);
        assert!(
            matches!(split, Err(EventError::ChecksumMismatch { .. })),
            "{split:?}"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(57),
            ..ProptestConfig::default()
        })]

        #[test]
        fn truncated_transaction_yields_error_or_prefix(len in 0..transaction(MIXED).len()) {
            let complete = split_row_events(&transaction(MIXED), |_| true).unwrap().unwrap();
            if let Ok(Some(split)) = split_row_events(&transaction(MIXED).slice(..len), |_| true) {
                prop_assert!(complete.starts_with(&split));
            }
        }
    }
}
