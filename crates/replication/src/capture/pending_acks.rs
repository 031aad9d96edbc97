//! Tracks which captured transactions the primary expects a semi-sync ACK for.

use std::collections::VecDeque;

use quorate_types::BinlogPosition;
use tokio::time::Instant;

use super::assemble::CapturedTransaction;

/// A semi-sync ACK to send: the highest binlog position that may be acknowledged, and the capture
/// time of the oldest transaction that it releases.
pub(super) struct SemiSyncAck {
    pub(super) position: BinlogPosition,
    pub(super) captured_at: Instant,
}

/// The queue of semi-sync ACKs that the primary is waiting for.
pub(super) struct PendingAcks {
    /// The sequence number of the last complete transaction that was read from the dump.
    last_number: u64,
    /// The pending ACKs, oldest first, each with the sequence number of its transaction.
    queue: VecDeque<(u64, SemiSyncAck)>,
}

impl PendingAcks {
    /// Creates an empty queue for a dump whose first transaction has the sequence number
    /// `first_number`.
    pub(super) fn new(first_number: u64) -> Self {
        Self {
            last_number: first_number - 1,
            queue: VecDeque::new(),
        }
    }

    pub(super) fn record(&mut self, captured: &CapturedTransaction) {
        let Some(end) = &captured.end else { return };
        self.last_number += 1;
        if captured.ack_wanted {
            let ack = SemiSyncAck {
                position: end.clone(),
                captured_at: captured.captured_at,
            };
            self.queue.push_back((self.last_number, ack));
        }
    }

    /// Removes the pending ACKs of all transactions up to the sequence number `accepted`, and
    /// returns one cumulative ACK for them.
    pub(super) fn take_due(&mut self, accepted: u64) -> Option<SemiSyncAck> {
        let is_due = |(number, _): &(u64, SemiSyncAck)| *number <= accepted;
        let mut due: Option<SemiSyncAck> = None;
        while self.queue.front().is_some_and(is_due) {
            let (_, mut next) = self.queue.pop_front()?;
            next.captured_at = due.map_or(next.captured_at, |due| due.captured_at);
            due = Some(next);
        }
        due
    }
}
