//! Tracks a program's sessions in the balancer, so that a fault can be timed by their state.

mod commits;
mod server_wide;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::ApplicationPortTls;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(super) use session::ObservedSession;

/// A node counts as used by the program for this long after a request.
const RECENT_USE: Duration = Duration::from_secs(1);
const SERVER_WIDE_STATEMENTS_MAX: usize = 8;

/// A point in a session at which a fault is hard on an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CriticalPoint {
    /// A write has been committed, and its client does not have the response yet.
    AfterCommit,
    /// The client has sent the `COMMIT` of a transaction that has changed rows.
    BeforeCommit,
    /// The client has sent a further statement of such a transaction.
    InTransaction,
    /// The client has sent any statement.
    Statement,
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

/// The program's work since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrafficCounts {
    /// Logins and commands of any kind.
    pub(super) requests: u64,
    pub(super) statements: u64,
    pub(super) commits: u64,
    /// The `COMMIT`s of transactions that have changed rows.
    pub(super) transactions: u64,
}

/// A request or a response that a session holds back. Dropping this lets it pass.
pub(super) struct HeldPacket(oneshot::Sender<()>);

impl HeldPacket {
    /// Closes the session instead of delivering the response to its commit.
    pub(super) fn lose(self) {
        // The session may have ended with its node.
        let _ = self.0.send(());
    }
}

struct Trap {
    point: CriticalPoint,
    /// The node to which the session must be connected.
    node: Option<u16>,
    caught: oneshot::Sender<HeldPacket>,
}

#[derive(Default)]
struct TrafficState {
    summary: TrafficSummary,
    counts: TrafficCounts,
    running_statements: u64,
    reached: BTreeSet<CriticalPoint>,
    last_use: BTreeMap<u16, Instant>,
    trap: Option<Trap>,
    server_wide_statements: BTreeSet<String>,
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

    /// Keeps the work of the setup commands from counting as the program's.
    pub(super) fn forget_setup(&self) {
        let state = &mut *self.state.lock();
        (state.summary, state.counts, state.reached) = Default::default();
    }

    pub(super) fn counts(&self) -> TrafficCounts {
        self.state.lock().counts
    }

    pub(super) fn has_reached(&self, point: CriticalPoint) -> bool {
        self.state.lock().reached.contains(&point)
    }

    pub(super) fn is_running_statement(&self) -> bool {
        self.state.lock().running_statements > 0
    }

    /// Returns the first words of some statements with which the program may have disturbed the servers.
    pub(super) fn server_wide_statements(&self) -> BTreeSet<String> {
        self.state.lock().server_wide_statements.clone()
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
    ) -> oneshot::Receiver<HeldPacket> {
        let (caught, receiver) = oneshot::channel();
        self.state.lock().trap = Some(Trap {
            point,
            node,
            caught,
        });
        receiver
    }

    /// Returns the signal for which a session must wait, if the trap catches it. A value means that the packet is lost.
    fn enter_trap(&self, point: CriticalPoint, node: u16) -> Option<oneshot::Receiver<()>> {
        let state = &mut *self.state.lock();
        let is_request = point != CriticalPoint::AfterCommit;
        state.counts.statements += u64::from(is_request);
        state.counts.commits += u64::from(!is_request);
        state.counts.transactions += u64::from(point == CriticalPoint::BeforeCommit);
        state.reached.insert(point);
        let trap = state.trap.take_if(|trap| {
            (trap.point == point || is_request && trap.point == CriticalPoint::Statement)
                && trap.node.is_none_or(|wanted| wanted == node)
        })?;
        let (release, released) = oneshot::channel();
        trap.caught.send(HeldPacket(release)).ok()?;
        Some(released)
    }

    fn record_query(&self, text: &[u8]) {
        if let Some(words) = server_wide::find(text) {
            let known = &mut self.state.lock().server_wide_statements;
            if known.len() < SERVER_WIDE_STATEMENTS_MAX {
                known.insert(words);
            }
        }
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
