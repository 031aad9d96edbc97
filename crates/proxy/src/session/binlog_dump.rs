//! Finds the transactions in the binlog that a client requests from the primary, as gh-ost does.
//!
//! A transaction is in that binlog before the Raft log has accepted it, and some transactions are
//! never accepted. The proxy therefore delays each transaction until it is accepted.

use quorate_binlog::{EventHeader, GtidEvent};
use quorate_types::Gtid;

use crate::packets::protocol::HEADER_OK;

const CHECKSUM_BYTES: usize = 4;

/// Returns the transaction's GTID if the packet holds the GTID event that starts a transaction.
pub(super) fn parse_gtid(payload: &[u8]) -> Option<Gtid> {
    let event = payload.strip_prefix(&[HEADER_OK])?;
    let header = EventHeader::parse(event).ok()?;
    let body = event.get(EventHeader::LEN..)?;
    let without_checksum = &body[..body.len().saturating_sub(CHECKSUM_BYTES)];
    let read = |body| GtidEvent::parse_body(header.event_type, body).ok();
    Some(read(without_checksum).or_else(|| read(body))?.gtid)
}

#[cfg(test)]
mod tests {
    use quorate_binlog::build::EventBuilder;
    use quorate_binlog::{ChecksumAlgorithm, EventType};

    use super::*;

    #[test]
    fn parses_gtid_from_first_packet_of_transaction() {
        for algorithm in [ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Off] {
            let builder = EventBuilder {
                algorithm,
                ..EventBuilder::new(1)
            };
            let parse = |event: &[u8]| parse_gtid(&[&[HEADER_OK], event].concat());
            for number in ["7", "batch:7"] {
                let gtid = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{number}")
                    .parse()
                    .unwrap();
                assert_eq!(parse(&builder.gtid(gtid, 0, 1)), Some(gtid));
            }
            assert_eq!(parse(&builder.event(EventType::QUERY, 0, &[1; 80])), None);
        }
    }
}
