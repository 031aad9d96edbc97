//! Tracks a program's sessions in the balancer, so that a fault can be timed by their state.

mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::ApplicationPortTls;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(super) use session::ObservedSession;

/// A node counts as used by the program for this long after a request.
const RECENT_USE: Duration = Duration::from_secs(1);

/// A point in a session at which a fault is hard on an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CriticalPoint {
    /// A write has been committed, and its client does not have the response yet.
    Commit,
    /// A transaction has changed rows, and is still open.
    Transaction,
}

/// A failure that a client of the program saw.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClientFailure {
    /// `is_from_port` separates the errors of a failover from MySQL's own with the same code.
    Error {
        code: u16,
        sqlstate: String,
        is_from_port: bool,
    },
    LostAfterCommit,
    LostDuringRequest,
    LostWhileIdle,
}

/// The program's experience during a part of the run.
#[derive(Clone, Debug, Default)]
pub(super) struct TrafficSummary {
    pub(super) longest_wait: Duration,
    /// The count and the first message of each kind of failure.
    pub(super) failures: BTreeMap<ClientFailure, (u64, String)>,
}

/// A response that a session withholds from its client until this is dropped.
pub(super) struct HeldResponse {
    pub(super) node: u16,
    _release: oneshot::Sender<()>,
}

struct Trap {
    point: CriticalPoint,
    /// The node to which the session must be connected.
    node: Option<u16>,
    caught: oneshot::Sender<HeldResponse>,
}

#[derive(Default)]
struct TrafficState {
    summary: TrafficSummary,
    /// The number of requests that have begun, and that have ended. A login counts as one.
    begun: u64,
    ended: u64,
    last_use: BTreeMap<u16, Instant>,
    trap: Option<Trap>,
    has_committed: bool,
}

pub(super) struct Traffic {
    /// The balancer terminates TLS with the nodes' certificate, because most drivers use TLS by default.
    tls: ApplicationPortTls,
    state: Mutex<TrafficState>,
}

impl Traffic {
    pub(super) fn new(tls: ApplicationPortTls) -> Self {
        Self {
            tls,
            state: Mutex::default(),
        }
    }

    pub(super) fn requests_begun(&self) -> u64 {
        self.state.lock().begun
    }

    pub(super) fn requests_ended(&self) -> u64 {
        self.state.lock().ended
    }

    pub(super) fn has_committed(&self) -> bool {
        self.state.lock().has_committed
    }

    pub(super) fn take_summary(&self) -> TrafficSummary {
        std::mem::take(&mut self.state.lock().summary)
    }

    /// Returns the nodes through which the program has just sent requests.
    pub(super) fn used_nodes(&self) -> Vec<u16> {
        let state = self.state.lock();
        let recent = state
            .last_use
            .iter()
            .filter(|(_, at)| at.elapsed() < RECENT_USE);
        recent.map(|(node, _)| *node).collect()
    }

    /// Stops the next session that reaches `point`. Dropping the result cancels that.
    pub(super) fn set_trap(
        &self,
        point: CriticalPoint,
        node: Option<u16>,
    ) -> oneshot::Receiver<HeldResponse> {
        let (caught, receiver) = oneshot::channel();
        self.state.lock().trap = Some(Trap {
            point,
            node,
            caught,
        });
        receiver
    }

    /// Returns the signal for which a session must wait, if the trap catches it.
    fn enter_trap(&self, point: CriticalPoint, node: u16) -> Option<oneshot::Receiver<()>> {
        self.state.lock().has_committed |= point == CriticalPoint::Commit;
        let trap = self.state.lock().trap.take_if(|trap| {
            trap.point == point
                && trap
                    .node
                    .is_none_or(|wanted| wanted == node || node == super::proxy::PROXY)
        })?;
        let (release, released) = oneshot::channel();
        trap.caught
            .send(HeldResponse {
                node,
                _release: release,
            })
            .ok()?;
        Some(released)
    }

    fn record_failure(&self, failure: ClientFailure, message: String) {
        self.state
            .lock()
            .summary
            .failures
            .entry(failure)
            .or_insert((0, message))
            .0 += 1;
    }
}
