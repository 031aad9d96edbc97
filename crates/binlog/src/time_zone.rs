//! Gives a transaction the time zone of its writer's session.
//!
//! MySQL logs the zone in `BEGIN` only if the transaction's first write has used it. Without it, a replica evaluates stored
//! columns, functional indexes and `CHECK` constraints in the zone that was logged last.

use bytes::Bytes;

use crate::body::{QueryEvent, TIME_ZONE};
use crate::event::{ChecksumAlgorithm, EventError, EventType};
use crate::frame::encode_event;
use crate::origin::{first_statement, next_event};
use crate::recomputed::EventBodyIter;
use crate::row_image::TableMap;
use crate::split_rows::{decompress_transaction, take_event};

/// The positions of the length of the status variables, and of the variables, in the body of a `QUERY` event.
const VARIABLES_LEN_OFFSET: usize = 11;
const VARIABLES_OFFSET: usize = 13;

/// Returns the schemas in which a transaction without a time zone writes rows to a table for whose name `needs_zone` holds.
/// An empty name stands for the unknown tables of a compressed transaction.
///
/// `events` is a complete transaction with checksums.
#[must_use]
pub fn schemas_missing_time_zone(events: &[u8], needs_zone: impl Fn(&[u8]) -> bool) -> Vec<String> {
    let schema = |(event_type, body)| match event_type {
        EventType::TABLE_MAP => {
            let map = TableMap::parse(body)
                .ok()
                .filter(|map| needs_zone(&map.name))?;
            Some(String::from_utf8_lossy(&map.schema).into_owned())
        }
        EventType::TRANSACTION_PAYLOAD => Some(String::new()),
        _ => None,
    };
    match has_time_zone(events) {
        true => Vec::new(),
        false => EventBodyIter(events).filter_map(schema).collect(),
    }
}

fn has_time_zone(mut events: &[u8]) -> bool {
    let algorithm = ChecksumAlgorithm::Crc32;
    let first = next_event(&mut events, algorithm).and_then(|_| first_statement(events, algorithm));
    let has_zone = |body: &[u8]| {
        QueryEvent::parse_body(body).is_ok_and(|query| query.time_zone_span.is_some())
    };
    first.ok().flatten().is_some_and(|body| has_zone(&body))
}

/// Adds `zone` to the first statement of a transaction, unless that has one. A compressed transaction is decompressed.
///
/// `events` has checksums. It may be only the start of a transaction that is not compressed.
///
/// # Errors
/// If the first statement is incomplete or damaged.
pub fn add_time_zone(events: &Bytes, zone: &str) -> Result<Bytes, EventError> {
    let algorithm = ChecksumAlgorithm::Crc32;
    let mut rest = events.clone();
    take_event(&mut rest, algorithm)?;
    let start = events.len() - rest.len();
    let event = take_event(&mut rest, algorithm)?;
    if has_time_zone(events) {
        return Ok(events.clone());
    }
    if event.event_type() == EventType::TRANSACTION_PAYLOAD {
        return add_time_zone(&decompress_transaction(events)?, zone);
    }
    // The new checksum would hide any corruption.
    event.verify_checksum()?;
    let too_long = |_| EventError::Malformed("time zone");
    let variable = [
        &[TIME_ZONE, u8::try_from(zone.len()).map_err(too_long)?],
        zone.as_bytes(),
    ]
    .concat();
    let len = QueryEvent::parse(&event)?.status_variables.len() + variable.len();
    let len = u16::try_from(len).map_err(too_long)?.to_le_bytes();
    let body = event.body();
    let body = [
        &body[..VARIABLES_LEN_OFFSET],
        &len,
        &variable,
        &body[VARIABLES_OFFSET..],
    ]
    .concat();
    let statement = encode_event(*event.header(), &body, algorithm);
    Ok([&events[..start], &statement, &rest].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::{EventBuilder, any_gtid};

    const TOKYO: &[u8] = b"\x05\x0aAsia/Tokyo";
    const FLAGS: &[u8] = &[0; 5];

    fn after_gtid(builder: &EventBuilder, variables: &[u8]) -> Vec<u8> {
        let map = [&[0; 8][..], b"\x03app\0\x06orders\0\x01\x03\0\0"].concat();
        let begin = builder.query_with_variables(variables, "app", b"BEGIN");
        [begin, builder.event(EventType::TABLE_MAP, 0, &map)].concat()
    }

    fn transaction(rest: &[u8]) -> Bytes {
        [&EventBuilder::new(1).gtid(any_gtid(), 0, 1), rest]
            .concat()
            .into()
    }

    #[test]
    fn zone_is_added_once_and_only_where_a_table_needs_it() {
        let builder = EventBuilder::new(1);
        let logged = transaction(&after_gtid(&builder, FLAGS));
        assert_eq!(
            schemas_missing_time_zone(&logged, |name| name == b"orders"),
            ["app"]
        );
        assert!(schemas_missing_time_zone(&logged, |name| name == b"other").is_empty());

        let expected = transaction(&after_gtid(&builder, &[TOKYO, FLAGS].concat()));
        assert_eq!(add_time_zone(&logged, "Asia/Tokyo"), Ok(expected.clone()));
        assert_eq!(add_time_zone(&expected, "+01:00"), Ok(expected.clone()));
        assert!(schemas_missing_time_zone(&expected, |_| true).is_empty());

        let inner = EventBuilder {
            algorithm: ChecksumAlgorithm::Off,
            ..builder
        };
        let compressed = transaction(&builder.compressed(&after_gtid(&inner, FLAGS)).unwrap());
        assert_eq!(schemas_missing_time_zone(&compressed, |_| false), [""]);
        assert_eq!(add_time_zone(&compressed, "Asia/Tokyo"), Ok(expected));
        for len in 0..compressed.len() {
            assert!(add_time_zone(&compressed.slice(..len), "UTC").is_err());
        }
    }
}
