use std::collections::VecDeque;

use quorate_types::BinlogPosition;
use tokio::time::Instant;

use super::assemble::Captured;

/// An ACK to write: the highest position that the primary may be told of, and when the oldest
/// transaction that it releases was captured.
pub(super) struct Ack {
    pub(super) position: BinlogPosition,
    pub(super) captured_at: Instant,
}

/// What the dump delivered, and the primary waits to be told of.
pub(super) struct Deliveries {
    /// The number of the last transaction.
    delivered: u64,
    /// Each has the number of its transaction.
    waiting: VecDeque<(u64, Ack)>,
}

impl Deliveries {
    /// The dump's first transaction has this number.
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

    /// The ACK that is due when all transactions up to this number are accepted.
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
