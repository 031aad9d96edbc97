//! Polls every other node for its status report, and keeps the latest report of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{NodeId, NodeView};
use quorate_wire::NodeReport;
use quorate_wire::v1::NodeStatusRequest;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::findings::status_refresh::REPORT_OVERDUE;
use crate::peers::clients::AdminConnection;
use crate::tasks::Tasks;

/// The interval between two status requests to a peer.
const ASK: Duration = Duration::from_millis(100);
/// The timeout of a status request to a peer.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// The number of consecutive failed status requests after which the peer's next address is tried.
const UNANSWERED_MAX: u32 = 10;
/// The interval between checks for nodes that were added or removed.
const LOOK: Duration = Duration::from_millis(200);
/// The age from which a peer's report no longer counts as its current state.
pub(crate) const REPORT_MAX: Duration = Duration::from_secs(2);

/// The latest status report of each peer.
pub(crate) type Reports = BTreeMap<NodeId, PeerReport>;

/// A peer's last report, and what is known about its age.
#[derive(Clone, Debug)]
pub(crate) struct PeerReport {
    pub(crate) report: NodeReport,
    /// The report reflects everything that happened on the peer before this time.
    pub(crate) requested_at: Instant,
    pub(crate) received_at: Instant,
    /// A later request failed, even on a new connection. Unlike a timeout, this is not caused by load.
    pub(crate) is_unreachable: bool,
}

impl PeerReport {
    /// Returns whether the report can be taken as the peer's current state.
    pub(crate) fn is_current(&self) -> bool {
        !self.is_unreachable && self.received_at.elapsed() < REPORT_MAX
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.received_at.elapsed() >= REPORT_OVERDUE
    }
}

/// Starts polling all other nodes, including those that join later. Returns a receiver of their
/// latest reports.
pub(crate) fn start(context: &Arc<Context>, tasks: &mut Tasks) -> watch::Receiver<Reports> {
    let reports: Arc<watch::Sender<Reports>> = Arc::default();
    tasks.spawn(ask_peers(context.clone(), reports.clone()));
    reports.subscribe()
}

async fn ask_peers(context: Arc<Context>, reports: Arc<watch::Sender<Reports>>) {
    // Dropping a `JoinSet` aborts its task, so the pollers stop when this future is dropped.
    let mut asking: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    let mut look = tokio::time::interval(LOOK);
    loop {
        look.tick().await;
        let nodes = context.book.nodes();
        asking.retain(|node, _| nodes.contains(node));
        if reports.borrow().keys().any(|node| !nodes.contains(node)) {
            reports.send_modify(|reports| reports.retain(|node, _| nodes.contains(node)));
        }
        for node in nodes {
            if asking.contains_key(&node) {
                continue;
            }
            if let Some(client) = context.clients.of(node) {
                let mut task = JoinSet::new();
                task.spawn(ask_peer(node, client, context.clone(), reports.clone()));
                asking.insert(node, task);
            }
        }
    }
}

/// Polls one peer for its status until the task is aborted.
async fn ask_peer(
    node: NodeId,
    mut client: AdminConnection,
    context: Arc<Context>,
    reports: Arc<watch::Sender<Reports>>,
) {
    let mut ask = tokio::time::interval(ASK);
    ask.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut unanswered = 0;
    let mut status_requests = context.latest.status_refresh.requests();
    loop {
        tokio::select! {
            biased;
            Ok(()) = status_requests.changed() => {}
            _ = ask.tick() => {}
        }
        let requested_at = Instant::now();
        let mut answer = timeout(ANSWER_MAX, client.node_status(NodeStatusRequest {})).await;
        if matches!(answer, Ok(Err(_))) {
            // Only the connection may have failed. This request opens a new one.
            answer = timeout(ANSWER_MAX, client.node_status(NodeStatusRequest {})).await;
        }
        if matches!(answer, Ok(Err(_))) {
            reports.send_if_modified(|reports| {
                let last = reports.get_mut(&node);
                last.is_some_and(|last| !std::mem::replace(&mut last.is_unreachable, true))
            });
        }
        unanswered += 1;
        if unanswered % UNANSWERED_MAX == 0 {
            context.book.turn(node);
        }
        let Ok(Ok(answer)) = answer else { continue };
        match NodeReport::try_from(answer.into_inner()) {
            Ok(mut report) if report.node == node => {
                unanswered = 0;
                if report.view.program_version.is_empty() {
                    report.view.program_version = NodeView::OLDEST_PROGRAM.to_owned();
                }
                let report = PeerReport {
                    report,
                    requested_at,
                    received_at: Instant::now(),
                    is_unreachable: false,
                };
                reports.send_modify(|reports| {
                    reports.insert(node, report);
                });
            }
            Ok(report) => {
                tracing::warn!(peer = %node, says = %report.node, "a different node responds at the peer's address");
            }
            Err(error) => {
                tracing::debug!(peer = %node, %error, "failed to decode the status report of a peer")
            }
        }
    }
}
