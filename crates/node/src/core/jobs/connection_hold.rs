//! Pauses client connections and commands on all nodes during a switchover (protocol 4.8).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proxy::{DrainStage, GateHandle, ProxyHandle, RoleWatch, STANDALONE};
use quorate_types::{Epoch, NodeId, Role};
use quorate_wire::v1::HoldRequest;
use tokio::time::timeout;

use crate::core::context::NodeContext;

/// A node that does not respond to a hold request within this time is partitioned, or too slow to
/// matter. The gate pauses its connections anyway.
const HOLD_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest that a leadership transfer and a promotion take when nothing goes wrong.
const EXPECTED_PROMOTION_TIME: Duration = Duration::from_secs(3);

/// How long each drain attempt pauses clients while it waits for running commands and transactions.
const IDLE_WAIT: Duration = Duration::from_millis(50);
/// An attempt gives up on a peer that takes this much longer than the requested wait.
const RESPONSE_GRACE: Duration = Duration::from_millis(25);
/// The same for a peer that has been late before, because it is busy or far away. If that is not enough either, its
/// clients stay paused until the drain ends.
const SLOW_RESPONSE_GRACE: Duration = Duration::from_millis(250);

/// Pauses and resumes client connections at this node's gate and proxy, and at the proxies of all
/// other nodes.
pub(crate) struct ClientConnectionPauser {
    context: Arc<NodeContext>,
    pub(crate) gate: GateHandle,
    proxy: ProxyHandle,
}

impl ClientConnectionPauser {
    pub(crate) fn new(context: &Arc<NodeContext>, gate: &GateHandle, proxy: &ProxyHandle) -> Self {
        Self {
            context: context.clone(),
            gate: gate.clone(),
            proxy: proxy.clone(),
        }
    }

    /// Pauses connections on this node only. [`Self::hold_until_idle`] also pauses them on the other
    /// nodes.
    pub(crate) fn hold(&self, epoch: Epoch) {
        let max_hold = self.max_hold();
        self.context
            .recent
            .on_connections_paused(epoch, millis(max_hold));
        self.gate.pause_new_sessions(Some(epoch));
        let is_shutdown = self.context.serving.is_stopping();
        pause_writes(&self.proxy, epoch, max_hold, is_shutdown);
    }

    /// Returns whether this node shuts down, and its drain timeout has not expired.
    pub(crate) fn has_shutdown_time_left(&self) -> bool {
        self.context.serving.is_stopping() && self.proxy.drain().stage() < DrainStage::Expired
    }

    pub(crate) fn release(&self, epoch: Epoch) {
        self.resume(epoch, &BTreeSet::new());
    }

    /// Pauses new connections and commands on all nodes, and waits briefly for running ones. The
    /// last attempt waits longer, but not for those that have been running since the first attempt.
    ///
    /// Returns whether all sessions are idle on the nodes that can determine that. The other nodes
    /// are added to `opaque_nodes` and are not asked again.
    pub(crate) async fn hold_until_idle(
        &self,
        epoch: Epoch,
        is_last: bool,
        opaque_nodes: &mut BTreeSet<NodeId>,
        slow_nodes: &mut BTreeSet<NodeId>,
    ) -> bool {
        let mut are_idle = true;
        for (node, is_idle) in self
            .hold_and_ask(epoch, is_last, opaque_nodes, slow_nodes)
            .await
        {
            match is_idle {
                Some(is_idle) => are_idle &= is_idle,
                None => drop(opaque_nodes.insert(node)),
            }
        }
        are_idle
    }

    /// Makes one attempt of [`Self::hold_until_idle`] on this node and all peers that are not
    /// `skipped`. Returns for each whether its sessions are idle, or `None` if that is unknown. A peer
    /// that is late for the first time counts as busy, and is added to `slow_nodes`.
    pub(crate) async fn hold_and_ask(
        &self,
        epoch: Epoch,
        is_last: bool,
        skipped: &BTreeSet<NodeId>,
        slow_nodes: &mut BTreeSet<NodeId>,
    ) -> Vec<(NodeId, Option<bool>)> {
        self.hold(epoch);
        let wait = match is_last {
            true => self.context.config.timing.switchover_drain,
            false => IDLE_WAIT,
        };
        let local_node = self.context.node();
        let peers = self.context.address_book.nodes();
        let peers = peers.into_iter().filter(|peer| !skipped.contains(peer));
        let request = HoldRequest {
            epoch: Some(epoch.into()),
            longest_ms: millis(self.max_hold()),
            quiet_ms: millis(wait),
            leaves_long_out: is_last,
            is_shutdown: self.context.serving.is_stopping(),
        };
        let proxies = self
            .context
            .shared
            .proxy_holds
            .send(request, wait + RESPONSE_GRACE);
        let peers = join_all(peers.map(|peer| {
            let grace = match slow_nodes.contains(&peer) {
                true => SLOW_RESPONSE_GRACE,
                false => RESPONSE_GRACE,
            };
            let response = timeout(wait + grace, self.send_hold_request(peer, request));
            async move { (peer, response.await) }
        }));
        let local_result = async { (local_node, self.proxy.wait_until_idle(wait, is_last).await) };
        let (responses, local_result, are_proxies_idle) =
            tokio::join!(peers, local_result, proxies);
        let view = self.context.cluster_view();
        let is_up = |peer| {
            view.nodes
                .get(&peer)
                .is_some_and(|node| node.role != Role::Down)
        };
        let mut late = |peer| (is_up(peer) && slow_nodes.insert(peer)).then_some(false);
        let mut answers: Vec<_> = responses
            .into_iter()
            .map(|(peer, response)| (peer, response.unwrap_or_else(|_| late(peer))))
            .collect();
        answers.extend([local_result, (STANDALONE, Some(are_proxies_idle))]);
        tracing::debug!(
            ?answers,
            "checked on each node whether client sessions are idle"
        );
        answers
    }

    /// Resumes clients, except for new connections on the nodes in `opaque_nodes`, which would be cut off
    /// when the primary is demoted.
    pub(crate) fn resume(&self, epoch: Epoch, opaque_nodes: &BTreeSet<NodeId>) {
        if opaque_nodes.is_empty() {
            self.context.recent.on_connections_paused(epoch, 0);
            self.gate.pause_new_sessions(None);
        }
        if !opaque_nodes.contains(&self.context.node()) {
            self.proxy.resume_writes(epoch);
        }
        let request = HoldRequest {
            epoch: Some(epoch.into()),
            ..HoldRequest::default()
        };
        drop(
            self.context
                .shared
                .proxy_holds
                .send(request, RESPONSE_GRACE),
        );
        for peer in self.context.address_book.nodes().difference(opaque_nodes) {
            drop(self.send_hold_request(*peer, request));
        }
    }

    /// Returns the longest expected duration of a switchover. A proxy that receives no further
    /// request resumes its clients after this time.
    fn max_hold(&self) -> Duration {
        let timing = &self.context.config.timing;
        timing.switchover_drain + timing.demote_bound + EXPECTED_PROMOTION_TIME
    }

    /// Sends a hold request to `peer` in the background, so the result may be dropped. It resolves
    /// to whether the peer's sessions are idle, or to `None` if the peer did not respond or cannot
    /// determine that.
    fn send_hold_request(
        &self,
        peer: NodeId,
        request: HoldRequest,
    ) -> impl Future<Output = Option<bool>> + use<> {
        let idle_wait = Duration::from_millis(request.quiet_ms.into());
        let client = self.context.clients.admin(peer);
        let task = tokio::spawn(async move {
            let response = timeout(idle_wait + HOLD_REQUEST_TIMEOUT, client?.hold(request)).await;
            let Ok(Ok(response)) = response else {
                tracing::info!(%peer, "failed to send a connection hold request to peer");
                return None;
            };
            response.into_inner().quiet
        });
        async { task.await.ok().flatten() }
    }
}

fn pause_writes(proxy: &ProxyHandle, epoch: Epoch, max_hold: Duration, is_shutdown: bool) {
    match is_shutdown {
        true => proxy.pause_writes_for_shutdown(epoch, max_hold),
        false => proxy.pause_writes(epoch, max_hold),
    }
}

fn millis(duration: Duration) -> u32 {
    duration.as_millis().try_into().unwrap_or(u32::MAX)
}
