//! Receives the status reports of all other nodes, and keeps the latest report of each.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use quorate_consensus::Consensus;
use quorate_proxy::{LastPeerContact, PeerContacts};
use quorate_types::release::{is_supported_peer, unsupported_peer_reason};
use quorate_types::{ClusterView, NodeId, NodeView, Role, TakeoverPurpose};
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::NodeStatusReply;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::core::context::NodeContext;
use crate::core::handles::RaftReader;
use crate::core::peers::clients::AdminConnection;
use crate::core::shared_state::status_refresh::REPORT_OVERDUE;
use crate::feature_state::FeatureState;
use crate::feature_state::connected_proxies::ProxyContacts;
use crate::feature_state::reported_state::ReportedState;
use crate::tasks::BackgroundTasks;
use crate::view::status_stream::{
    self, REPEAT_INTERVAL, REPORT_INTERVAL, STREAM_DURATION, StatusStream,
};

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
    pub(crate) report: Arc<NodeStatusReport>,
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

/// The status reports and Raft heartbeats from which the gate concludes that a peer is alive.
pub(crate) struct PeerMessages {
    reports: watch::Receiver<PeerReports>,
    raft: RaftReader,
    proxies: Arc<ProxyContacts>,
}

impl PeerMessages {
    pub(crate) fn new(context: &NodeContext, reports: &watch::Receiver<PeerReports>) -> Arc<Self> {
        Arc::new(Self {
            reports: reports.clone(),
            raft: context.raft.clone(),
            proxies: FeatureState::of(context).proxies.contacts.clone(),
        })
    }
}

impl PeerContacts for PeerMessages {
    fn last_contact(&self, node: NodeId) -> LastPeerContact {
        let heartbeats = self.raft.acked_heartbeats();
        LastPeerContact {
            status_report: self
                .reports
                .borrow()
                .get(&node)
                .map(|last| last.received_at)
                .or_else(|| self.proxies.lock().get(&node).copied()),
            heartbeat: heartbeats.get(&node).copied(),
        }
    }

    fn is_down(&self, node: NodeId) -> bool {
        let reports = self.reports.borrow();
        reports.get(&node).is_some_and(|last| last.is_unreachable)
    }
}

/// Returns how many voters should stand before `own` when `leader` has exited. The order omits the backlog, which
/// changes too quickly for all nodes to agree on it.
fn campaign_rank(view: &ClusterView, leader: NodeId, own: NodeId) -> u32 {
    let order = |(id, node): (&NodeId, &NodeView)| {
        let is_unfit = node.takeover_obstacle(TakeoverPurpose::Failover).is_some();
        let placement = node.placement;
        (
            is_unfit,
            node.release_series(),
            placement.is_drained,
            Reverse(placement.priority),
            *id,
        )
    };
    let own_order = view.nodes.get_key_value(&own).map(order);
    let voters = view
        .nodes
        .iter()
        .filter(|(id, node)| **id != leader && !node.learner);
    voters
        .filter(|voter| Some(order(*voter)) < own_order)
        .count() as u32
}

/// Starts watching all other nodes, including those that join later. Returns a receiver of their
/// latest reports.
pub(crate) fn start(
    context: &Arc<NodeContext>,
    consensus: &Consensus,
    tasks: &mut BackgroundTasks,
) -> watch::Receiver<PeerReports> {
    let reports: Arc<watch::Sender<PeerReports>> = Arc::default();
    tasks.spawn(watch_peers(
        context.clone(),
        consensus.clone(),
        reports.clone(),
    ));
    reports.subscribe()
}

async fn watch_peers(
    context: Arc<NodeContext>,
    consensus: Consensus,
    reports: Arc<watch::Sender<PeerReports>>,
) {
    // Dropping a `JoinSet` aborts its task, so the watchers stop when this future is dropped.
    let mut watchers: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    loop {
        let nodes = context.address_book.nodes();
        watchers.retain(|node, _| nodes.contains(node));
        if reports.borrow().keys().any(|node| !nodes.contains(node)) {
            reports.send_modify(|reports| reports.retain(|node, _| nodes.contains(node)));
        }
        for node in nodes {
            if watchers.contains_key(&node) {
                continue;
            }
            if let Some(client) = context.clients.admin(node) {
                let watcher = PeerWatcher {
                    node,
                    client,
                    context: context.clone(),
                    consensus: consensus.clone(),
                    reports: reports.clone(),
                    failures: 0,
                };
                watchers.entry(node).or_default().spawn(watcher.run());
            }
        }
        context.clock.sleep_aligned(DISCOVERY_INTERVAL).await;
    }
}

/// The task that receives the reports of one peer.
struct PeerWatcher {
    node: NodeId,
    client: AdminConnection,
    context: Arc<NodeContext>,
    /// Starts an election at once when the leader has exited.
    consensus: Consensus,
    reports: Arc<watch::Sender<PeerReports>>,
    /// The number of requests since the last valid report.
    failures: u32,
}

impl PeerWatcher {
    async fn run(mut self) {
        let mut refreshes = self.context.shared.status_refresh.requests();
        loop {
            refreshes.mark_unchanged();
            let requested_at = Instant::now();
            let rest = self.open(requested_at).await;
            let receive = async {
                if let Some(mut stream) = rest {
                    let limit = REPEAT_INTERVAL + RESPONSE_TIMEOUT;
                    while let Ok(Some(Ok(reply))) = timeout(limit, stream.next()).await
                        && requested_at.elapsed() < STREAM_DURATION + RESPONSE_TIMEOUT
                        && self.store(reply, requested_at)
                    {}
                }
                sleep_until(requested_at + REPORT_INTERVAL).await;
            };
            // A refresh needs a new stream, because the reports in transit may be older than it.
            tokio::select! {
                biased;
                Ok(()) = refreshes.changed() => {}
                () = receive => {}
            }
        }
    }

    /// Opens a stream and stores its first report. Returns the rest of the stream.
    async fn open(&mut self, requested_at: Instant) -> Option<StatusStream> {
        let request = || {
            let stream = status_stream::request(self.client.clone());
            timeout(RESPONSE_TIMEOUT, StreamExt::into_future(stream))
        };
        let mut response = request().await;
        if matches!(response, Ok((Some(Err(_)), _))) {
            // Only the connection may have failed. This request opens a new one.
            response = request().await;
        }
        self.failures += 1;
        if self.failures.is_multiple_of(FAILURES_PER_ADDRESS) {
            self.context.address_book.rotate_address(self.node);
        }
        let (Some(Ok(reply)), rest) = response.ok()? else {
            let leader = self.context.raft_view().leader;
            if leader.is_some_and(|leader| leader.node == self.node) {
                let view = self.context.cluster_view();
                self.consensus.on_leader_exited(campaign_rank(
                    &view,
                    self.node,
                    self.context.node(),
                ));
            }
            self.reports.send_if_modified(|reports| {
                let last = reports.get_mut(&self.node);
                last.is_some_and(|last| !std::mem::replace(&mut last.is_unreachable, true))
            });
            return None;
        };
        self.store(reply, requested_at).then_some(rest)
    }

    /// Stores a report if it is valid, and returns whether it is.
    fn store(&mut self, mut reply: NodeStatusReply, requested_at: Instant) -> bool {
        let peer = self.node;
        let mut state = Arc::new(ReportedState::take_from(&mut reply));
        let mut report = match NodeStatusReport::try_from(reply) {
            Ok(report) if report.node == peer => report,
            Ok(report) => {
                tracing::warn!(
                    %peer,
                    responding_node = %report.node,
                    "a different node responds at the peer's address"
                );
                return false;
            }
            Err(error) => {
                tracing::debug!(%peer, %error, "failed to decode the status report of a peer");
                return false;
            }
        };
        // Release 0.1.0 reports no version.
        let version = &mut report.view.program_version;
        if version.is_empty() {
            "0.1.0".clone_into(version);
        }
        let too_old = (!is_supported_peer(version)).then(unsupported_peer_reason);
        let refusal = too_old
            .as_ref()
            .map(|reason| format!("node {peer} {reason}"));
        self.consensus.set_peer_refusal(peer, refusal);
        match too_old.or_else(|| self.describe_other_cluster(&report)) {
            None => {
                self.failures = 0;
                self.context.address_book.set_responding(peer, true);
            }
            // Its roles, settings and backups must not count.
            Some(message) => {
                let view = NodeView {
                    message,
                    host: report.view.host,
                    program_version: report.view.program_version,
                    ..NodeView::default()
                };
                (report, state) = (
                    NodeStatusReport {
                        node: peer,
                        view,
                        ..NodeStatusReport::default()
                    },
                    Arc::default(),
                );
            }
        }
        let report = LastPeerStatusReport {
            report: Arc::new(report),
            state,
            requested_at,
            received_at: Instant::now(),
            is_unreachable: false,
        };
        let mut previous = None;
        self.reports
            .send_modify(|reports| previous = reports.insert(peer, report));
        if let Some(previous) = previous.filter(|previous| !previous.is_unreachable)
            && previous.received_at.elapsed() > REPEAT_INTERVAL + REPORT_INTERVAL
        {
            self.consensus.on_peer_resumed(peer, previous.received_at);
        }
        true
    }

    fn describe_other_cluster(&self, report: &NodeStatusReport) -> Option<String> {
        let other = report
            .cluster
            .filter(|cluster| *cluster != self.context.cluster)?;
        let writes = match report.view.role {
            Role::Primary => ", and accepts writes as its primary",
            _ => "",
        };
        Some(format!(
            "belongs to another cluster, {other}{writes}. Clusters cannot be merged: keep one, and replace the nodes of the other"
        ))
    }
}
