//! Tracks which captured transactions the primary expects a semi-sync ACK for.

use std::collections::VecDeque;

use quorate_types::BinlogPosition;
use tokio::time::Instant;

use super::assemble::Captured;

/// A semi-sync ACK to send: the highest binlog position that may be acknowledged, and the capture
/// time of the oldest transaction that it releases.
pub(super) struct Ack {
    pub(super) position: BinlogPosition,
    pub(super) captured_at: Instant,
}

/// The queue of semi-sync ACKs that the primary is waiting for.
pub(super) struct Deliveries {
    /// The sequence number of the last complete transaction that was read from the dump.
    delivered: u64,
    /// The pending ACKs, oldest first, each with the sequence number of its transaction.
    waiting: VecDeque<(u64, Ack)>,
}

impl Deliveries {
    /// Creates an empty queue for a dump whose first transaction has the sequence number
    /// `first_number`.
    pub(super) fn new(first_number: u64) -> Self {
        Self {
            delivered: first_number - 1,
            waiting: VecDeque::new(),
        }
    }

    pub(super) fn note(&mut self, captured: &Captured) {
        let Some(end) = &captured.end else { return };
        self.delivered += 1;
        if captured.ack_wanted {
            let ack = Ack {
                position: end.clone(),
                captured_at: captured.captured_at,
            };
            self.waiting.push_back((self.delivered, ack));
        }
    }

    /// Removes the pending ACKs of all transactions up to the sequence number `accepted`, and
    /// returns one cumulative ACK for them.
    pub(super) fn due(&mut self, accepted: u64) -> Option<Ack> {
        let is_due = |(number, _): &(u64, Ack)| *number <= accepted;
        let mut due: Option<Ack> = None;
        while self.waiting.front().is_some_and(is_due) {
            let (_, mut next) = self.waiting.pop_front()?;
            next.captured_at = due.map_or(next.captured_at, |due| due.captured_at);
            due = Some(next);
        }
        due
    }
}
