//! The record of client requests and their outcomes, against which the invariants are checked.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::mysqld::Change;

/// A request of a simulated client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// A transaction with a single change.
    Write(Change),
    /// A transaction that inserts `rows` consecutive keys starting at `key`. Each row's value
    /// equals its key.
    Load { key: u64, rows: u64 },
    /// A read of a register through a read-write port.
    Read { key: u64 },
}

/// The outcome of a request, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The write was acknowledged.
    Done,
    /// The read returned this value.
    Value(u64),
    /// The request failed, and is guaranteed never to take effect.
    Refused,
    /// The connection failed, so the request may have taken effect, or may do so later.
    Unknown,
    /// The client timed out, so the request may have taken effect, or may do so later.
    GaveUp,
}

/// A client request with its start time, end time and outcome.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    pub client: u64,
    pub request: Request,
    pub begun: Duration,
    /// End time and outcome of the request, or `None` while it is in progress.
    pub ended: Option<(Duration, Reply)>,
}

/// A row that a client queried through a read-write port and did not find, with the time of the
/// query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingRow {
    pub key: u64,
    pub at: Duration,
}

/// All requests that the simulated clients sent during a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    /// Rows whose insert was interrupted by the loss of an epoch or lease, and that a later session
    /// did not find. They must never appear.
    pub missing: Vec<MissingRow>,
    /// Number of writes with an unknown outcome, by reason, for clients that rely on session
    /// migration.
    pub unknown_why: BTreeMap<String, u64>,
}

/// The number of client requests with each outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub committed: u64,
    pub read: u64,
    pub refused: u64,
    pub unknown: u64,
}

impl History {
    /// Records the start of a request, and returns its index in `operations`.
    pub(crate) fn begin(&mut self, client: u64, request: Request, at: Duration) -> usize {
        self.operations.push(Operation {
            client,
            request,
            begun: at,
            ended: None,
        });
        self.operations.len() - 1
    }

    pub(crate) fn end(&mut self, index: usize, at: Duration, reply: Reply) {
        self.operations[index].ended = Some((at, reply));
    }

    /// Returns the keys and values of all rows whose insert was acknowledged.
    #[must_use]
    pub fn acknowledged_rows(&self) -> BTreeMap<u64, u64> {
        let done = self
            .operations
            .iter()
            .filter(|operation| matches!(operation.ended, Some((_, Reply::Done))));
        let rows = done.flat_map(|operation| match operation.request {
            Request::Write(Change::Insert { key, value }) => vec![(key, value)],
            Request::Load { key, rows } => (key..key + rows).map(|key| (key, key)).collect(),
            Request::Write(Change::Set { .. } | Change::Alter { .. }) | Request::Read { .. } => {
                vec![]
            }
        });
        rows.collect()
    }

    /// Counts the requests by outcome. Requests in progress count as unknown.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for operation in &self.operations {
            match operation.ended {
                Some((_, Reply::Done)) => counts.committed += 1,
                Some((_, Reply::Value(_))) => counts.read += 1,
                Some((_, Reply::Refused)) => counts.refused += 1,
                Some((_, Reply::Unknown | Reply::GaveUp)) | None => counts.unknown += 1,
            }
        }
        counts
    }
}
