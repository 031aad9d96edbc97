//! Polls every other node for its status report, and keeps the latest report of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{NodeId, NodeView};
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::NodeStatusRequest;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::context::NodeContext;
use crate::peers::clients::AdminConnection;
use crate::shared_state::reported_state::ReportedState;
use crate::shared_state::status_refresh::REPORT_OVERDUE;
use crate::tasks::BackgroundTasks;

/// The interval between two status requests to a peer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a status request to a peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of consecutive failed status requests after which the peer's next address is tried.
const FAILURES_PER_ADDRESS: u32 = 10;
/// The interval between checks for nodes that were added or removed.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(200);
/// The age from which a peer's report no longer counts as its current state.
pub(crate) const REPORT_AGE_MAX: Duration = Duration::from_secs(2);

/// The latest status report of each peer.
pub(crate) type PeerReports = BTreeMap<NodeId, LastPeerStatusReport>;

/// A peer's last report, and what is known about its age.
#[derive(Clone, Debug)]
pub(crate) struct LastPeerStatusReport {
    pub(crate) report: NodeStatusReport,
    pub(crate) state: Arc<ReportedState>,
    /// The report reflects everything that happened on the peer before this time.
    pub(crate) requested_at: Instant,
    pub(crate) received_at: Instant,
    /// A later request failed, even on a new connection. Unlike a timeout, this is not caused by load.
    pub(crate) is_unreachable: bool,
}

impl LastPeerStatusReport {
    /// Returns whether the report can be taken as the peer's current state.
    pub(crate) fn is_current(&self) -> bool {
        !self.is_unreachable && self.received_at.elapsed() < REPORT_AGE_MAX
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.received_at.elapsed() >= REPORT_OVERDUE
    }
}

/// Starts polling all other nodes, including those that join later. Returns a receiver of their
/// latest reports.
pub(crate) fn start(
    context: &Arc<NodeContext>,
    tasks: &mut BackgroundTasks,
) -> watch::Receiver<PeerReports> {
    let reports: Arc<watch::Sender<PeerReports>> = Arc::default();
    tasks.spawn(poll_peers(context.clone(), reports.clone()));
    reports.subscribe()
}

async fn poll_peers(context: Arc<NodeContext>, reports: Arc<watch::Sender<PeerReports>>) {
    // Dropping a `JoinSet` aborts its task, so the pollers stop when this future is dropped.
    let mut pollers: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    let mut ticker = tokio::time::interval(DISCOVERY_INTERVAL);
    loop {
        ticker.tick().await;
        let nodes = context.address_book.nodes();
        pollers.retain(|node, _| nodes.contains(node));
        if reports.borrow().keys().any(|node| !nodes.contains(node)) {
            reports.send_modify(|reports| reports.retain(|node, _| nodes.contains(node)));
        }
        for node in nodes {
            if pollers.contains_key(&node) {
                continue;
            }
            if let Some(client) = context.clients.admin(node) {
                let mut task = JoinSet::new();
                task.spawn(poll_peer(node, client, context.clone(), reports.clone()));
                pollers.insert(node, task);
            }
        }
    }
}

/// Polls one peer for its status until the task is aborted.
async fn poll_peer(
    node: NodeId,
    mut client: AdminConnection,
    context: Arc<NodeContext>,
    reports: Arc<watch::Sender<PeerReports>>,
) {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut failures = 0;
    let mut status_requests = context.shared.status_refresh.requests();
    loop {
        tokio::select! {
            biased;
            Ok(()) = status_requests.changed() => {}
            _ = ticker.tick() => {}
        }
        let requested_at = Instant::now();
        let mut response =
            timeout(RESPONSE_TIMEOUT, client.node_status(NodeStatusRequest {})).await;
        if matches!(response, Ok(Err(_))) {
            // Only the connection may have failed. This request opens a new one.
            response = timeout(RESPONSE_TIMEOUT, client.node_status(NodeStatusRequest {})).await;
        }
        if matches!(response, Ok(Err(_))) {
            reports.send_if_modified(|reports| {
                let last = reports.get_mut(&node);
                last.is_some_and(|last| !std::mem::replace(&mut last.is_unreachable, true))
            });
        }
        failures += 1;
        if failures % FAILURES_PER_ADDRESS == 0 {
            context.address_book.rotate_address(node);
        }
        let Ok(Ok(response)) = response else { continue };
        let mut reply = response.into_inner();
        let state = Arc::new(ReportedState::take_from(&mut reply));
        match NodeStatusReport::try_from(reply) {
            Ok(mut report) if report.node == node => {
                failures = 0;
                if report.view.program_version.is_empty() {
                    report.view.program_version = NodeView::OLDEST_PROGRAM.to_owned();
                }
                let report = LastPeerStatusReport {
                    report,
                    state,
                    requested_at,
                    received_at: Instant::now(),
                    is_unreachable: false,
                };
                reports.send_modify(|reports| {
                    reports.insert(node, report);
                });
            }
            Ok(report) => {
                tracing::warn!(
                    peer = %node,
                    responding_node = %report.node,
                    "a different node responds at the peer's address"
                );
            }
            Err(error) => {
                tracing::debug!(
                    peer = %node,
                    %error,
                    "failed to decode the status report of a peer"
                )
            }
        }
    }
}
