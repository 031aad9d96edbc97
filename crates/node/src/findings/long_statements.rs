//! Statements that took the primary long: each server needs about as long again, and cannot take over until then.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use quorate_binlog::seconds_of_statement;
use quorate_types::{Gtid, GtidSet};
use tokio::time::Instant;

use crate::lock::lock;

/// The binlog counts whole seconds, so a statement of a moment may have one.
const LONG_S: u32 = 2;
/// A session can set its clock, and a statement's time is counted from that.
const PLAUSIBLE_S: u32 = 7 * 86_400;

#[derive(Debug, Default)]
pub(crate) struct LongStatements(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Those that this node's server may lack.
    coming: BTreeMap<Gtid, Duration>,
    /// How many transactions it has executed, and since when it has lacked one of these with that number.
    stands: Option<(u64, Instant)>,
}

impl LongStatements {
    /// To be called with what a server will execute.
    pub(crate) fn note(&self, gtid: Gtid, events: &[u8]) {
        self.note_seconds(gtid, seconds_of_statement(events));
    }

    fn note_seconds(&self, gtid: Gtid, took_s: u32) {
        if (LONG_S..PLAUSIBLE_S).contains(&took_s) {
            let took = Duration::from_secs(took_s.into());
            lock(&self.0).coming.insert(gtid, took);
        }
    }

    /// Estimate of the time that the server needs for them. Servers commit in the order of the log, so one that has
    /// executed nothing for a while has spent that on the first.
    pub(crate) fn left(&self, executed: &GtidSet, now: Instant) -> Duration {
        let mut known = lock(&self.0);
        known.coming.retain(|gtid, _| !executed.contains(*gtid));
        if known.coming.is_empty() {
            known.stands = None;
            return Duration::ZERO;
        }
        let count = executed.count();
        known.stands.take_if(|(before, _)| *before != count);
        let spent = now.duration_since(known.stands.get_or_insert((count, now)).1);
        let all: Duration = known.coming.values().sum();
        // One that takes longer than on the primary is not about to end.
        all.saturating_sub(spent).max(spent / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    #[test]
    fn a_server_needs_what_the_primary_needed_less_what_it_has_spent() {
        let (statements, start) = (LongStatements::default(), Instant::now());
        let note = |number, took_s| statements.note_seconds(gtid(number), took_s);
        let left = |last, second| {
            let now = start + Duration::from_secs(second);
            statements.left(&up_to(last), now).as_secs()
        };
        note(4, 1);
        note(5, u32::MAX);
        assert_eq!(left(3, 0), 0);
        note(6, 90);
        note(7, 10);
        assert_eq!([left(3, 1), left(5, 5), left(5, 35)], [100, 100, 70]);
        assert_eq!([left(6, 95), left(6, 100), left(6, 135)], [10, 5, 10]);
        assert_eq!(left(7, 140), 0);
    }
}
