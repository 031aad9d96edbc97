//! Forwards the primary's binlog to a client that requests it, as gh-ost does.
//!
//! A transaction is in that binlog before the Raft log has accepted it, and some transactions are
//! never accepted. The proxy therefore delays each transaction until it is accepted.

use quorate_binlog::{EventHeader, GtidEvent};
use quorate_types::Gtid;

use super::{Carried, Over, Passed, ended};
use crate::packets::answer::LENGTH_MAX;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::{COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID, HEADER_OK};
use crate::way::ServedBy;

const CHECKSUM_BYTES: usize = 4;

pub(super) fn is_dump(payload: &[u8]) -> bool {
    matches!(
        payload.first(),
        Some(&(COM_BINLOG_DUMP | COM_BINLOG_DUMP_GTID))
    )
}

/// Returns the transaction's GTID if the packet holds the GTID event that starts a transaction.
fn gtid_of(payload: &[u8]) -> Option<Gtid> {
    let event = payload.strip_prefix(&[HEADER_OK])?;
    let header = EventHeader::parse(event).ok()?;
    let body = event.get(EventHeader::LEN..)?;
    let without_checksum = &body[..body.len().saturating_sub(CHECKSUM_BYTES)];
    let read = |body| GtidEvent::parse_body(header.event_type, body).ok();
    Some(read(without_checksum).or_else(|| read(body))?.gtid)
}

impl Carried<'_> {
    /// Forwards the response to a binlog dump command, delaying each transaction until it is
    /// accepted.
    pub(super) async fn pass_dump(&mut self) -> Result<Passed, Over> {
        // A replica receives only accepted transactions, and its clients are disconnected before it
        // is promoted.
        if matches!(self.server.served_by, ServedBy::Replica(_)) {
            return Ok(Passed::On);
        }
        let mut is_continued = false;
        while !self.followed.framing.is_between_commands() {
            let next = async {
                let packet = self.down.packet(&mut self.server.io).await.ok()??;
                let payload = &packet[HEADER_BYTES..];
                if let Some(gtid) = gtid_of(payload).filter(|_| !is_continued) {
                    tokio::select! {
                        biased;
                        () = self.proxy.parts.outcomes.until_accepted(gtid) => {}
                        () = ended(&mut self.down, &mut self.server.io) => return None,
                    }
                }
                is_continued = payload.len() == LENGTH_MAX as usize;
                Some(packet)
            };
            let packet = tokio::select! {
                biased;
                () = self.proxy.served_no_more(self.server.served_by) => None,
                () = ended(&mut self.up, &mut self.client) => return Err(Over::Quietly("client")),
                packet = next => packet,
            };
            match packet {
                Some(packet) => self.tell(&packet).await?,
                None => return Ok(Passed::Lost),
            }
        }
        Ok(Passed::On)
    }
}

#[cfg(test)]
mod tests {
    use quorate_binlog::build::EventBuilder;
    use quorate_binlog::{ChecksumAlgorithm, EventType};

    use super::*;

    #[test]
    fn a_transaction_is_known_by_its_first_packet() {
        for algorithm in [ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Off] {
            let builder = EventBuilder {
                algorithm,
                ..EventBuilder::new(1)
            };
            let of = |event: &[u8]| gtid_of(&[&[HEADER_OK], event].concat());
            for number in ["7", "batch:7"] {
                let gtid = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{number}")
                    .parse()
                    .unwrap();
                assert_eq!(of(&builder.gtid(gtid, 0, 1)), Some(gtid));
            }
            assert_eq!(of(&builder.event(EventType::QUERY, 0, &[1; 80])), None);
        }
    }
}
