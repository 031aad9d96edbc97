//! Merges consecutive transactions into one, for a server that nobody reads while it applies them.
//!
//! The result has the GTID of its last member. Its sequence number follows a gap, so a parallel applier first finishes all
//! earlier transactions. A later one that depends on any member waits for the whole result.

use bytes::Bytes;

use crate::body::QueryEvent;
use crate::event::{CHECKSUM_LEN, EventHeader, EventType};
use crate::recomputed::EventBodyIter;

/// A run of transactions that only change rows of transactional tables, all with the same logged session settings.
#[derive(Debug)]
pub struct MergedTransaction {
    /// The GTID event and the commit are those of the last member, and `BEGIN` is that of the first.
    gtid: Bytes,
    begin: Bytes,
    commit: Bytes,
    /// Empty if none was logged.
    time_zone: Vec<u8>,
    other_settings: Vec<u8>,
    row_events: Vec<u8>,
}

impl MergedTransaction {
    /// Starts a run with a complete transaction that has checksums. Returns `None` if it must be applied alone.
    #[must_use]
    pub fn start(events: &Bytes) -> Option<Self> {
        let mut rest = EventBodyIter(events);
        rest.next()
            .filter(|(kind, _)| matches!(*kind, EventType::GTID | EventType::GTID_TAGGED))?;
        let begin_start = events.len() - rest.0.len();
        let (_, begin) = rest.next().filter(|(kind, _)| *kind == EventType::QUERY)?;
        let begin = QueryEvent::parse_body(begin)
            .ok()
            .filter(|query| query.text == b"BEGIN")?;
        let rows_start = events.len() - rest.0.len();
        let is_row_event = |kind: EventType| {
            kind.is_rows() || matches!(kind, EventType::TABLE_MAP | EventType::ROWS_QUERY)
        };
        let (last, body) = rest.find(|(kind, _)| !is_row_event(*kind))?;
        let rows_end = events.len() - (EventHeader::LEN + body.len() + CHECKSUM_LEN);
        let [zone, tables] = [begin.time_zone_span, begin.updated_tables_span]
            .map(|span| span.map_or(0..0, |(start, end)| start..end));
        let settings = begin.status_variables.iter().enumerate();
        let settings = settings.filter(|(at, _)| !zone.contains(at) && !tables.contains(at));
        (last == EventType::XID && rest.0.is_empty()).then(|| Self {
            gtid: events.slice(..begin_start),
            begin: events.slice(begin_start..rows_start),
            commit: events.slice(rows_end..),
            time_zone: begin.status_variables[zone.clone()].to_vec(),
            other_settings: settings.map(|(_, byte)| *byte).collect(),
            row_events: events[rows_start..rows_end].to_vec(),
        })
    }

    /// Adds the next transaction. Returns false if that cannot join the run.
    pub fn push(&mut self, events: &Bytes) -> bool {
        // An applier keeps the last time zone for a transaction that has none.
        let fits = |next: &Self| {
            next.other_settings == self.other_settings
                && (next.time_zone.is_empty() || next.time_zone == self.time_zone)
        };
        let Some(next) = Self::start(events).filter(fits) else {
            return false;
        };
        self.row_events.extend(next.row_events);
        (self.gtid, self.commit) = (next.gtid, next.commit);
        true
    }

    #[must_use]
    pub fn into_events(self) -> Bytes {
        [&self.gtid[..], &self.begin, &self.row_events, &self.commit]
            .concat()
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::add_time_zone;
    use crate::build::{EventBuilder, any_gtid};

    fn insert(row: u8) -> Vec<Bytes> {
        EventBuilder::new(1).insert(any_gtid(), row.into(), row.into(), &[row])
    }

    #[test]
    fn result_has_all_rows_between_the_frame_of_the_last_member() {
        let (first, second) = (insert(1), insert(2));
        let mut run = MergedTransaction::start(&first.concat().into()).unwrap();
        assert!(run.push(&second.concat().into()));
        let expected = [&second[..1], &first[1..first.len() - 1], &second[2..]].concat();
        assert_eq!(run.into_events(), expected.concat());
    }

    #[test]
    fn run_keeps_its_time_zone() {
        let plain = Bytes::from(insert(1).concat());
        let [east, west] = ["+02:00", "-02:00"].map(|zone| add_time_zone(&plain, zone).unwrap());
        let mut run = MergedTransaction::start(&east).unwrap();
        assert_eq!(
            [&plain, &east, &west, &plain].map(|next| run.push(next)),
            [true, true, false, true]
        );
        let merged = run.into_events();
        assert_eq!(
            MergedTransaction::start(&merged).unwrap().time_zone,
            b"\x05\x06+02:00"
        );
    }

    #[test]
    fn statements_other_settings_and_truncated_transactions_end_a_run() {
        let (events, whole) = (EventBuilder::new(1), Bytes::from(insert(1).concat()));
        let replaced = |at: usize, text| {
            let mut all = insert(1);
            all[at] = events.query("app", text, None);
            Bytes::from(all.concat())
        };
        let mut others = vec![
            replaced(1, "XA START X'61',X'',1"),
            replaced(2, "SAVEPOINT a"),
            replaced(insert(1).len() - 1, "COMMIT"),
            add_time_zone(&whole, "+02:00").unwrap(),
            [&whole[..], &whole].concat().into(),
        ];
        others.extend((0..whole.len()).map(|len| whole.slice(..len)));
        let mut run = MergedTransaction::start(&whole).unwrap();
        assert!(!others.iter().any(|other| run.push(other)));
        assert_eq!(run.into_events(), whole);
    }
}
