//! Pauses client connections and commands on all nodes during a switchover (protocol 4.8).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proxy::{GateHandle, ProxyHandle};
use quorate_types::{Epoch, NodeId};
use quorate_wire::v1::HoldRequest;
use tokio::time::timeout;

use crate::context::Context;

/// A node that does not respond to a hold request within this time is partitioned, or too slow to
/// matter. The gate pauses its connections anyway.
const TELL_MAX: Duration = Duration::from_millis(500);
/// The upper limit for a hold, whatever duration another node requests.
const LONGEST: Duration = Duration::from_secs(30);

/// The longest that a leadership transfer and a promotion take when nothing goes wrong.
const PROMOTION_USUAL: Duration = Duration::from_secs(3);

/// How long each drain attempt pauses clients while it waits for running commands and transactions.
const QUIET_WAIT: Duration = Duration::from_millis(50);
/// A peer that takes this much longer than the requested wait is treated as partitioned or too
/// slow.
const ANSWER_MAX: Duration = Duration::from_millis(25);

/// Pauses and resumes client connections at this node's gate and proxy, and at the proxies of all
/// other nodes.
pub(crate) struct NewConnections {
    context: Arc<Context>,
    pub(crate) gate: GateHandle,
    proxy: ProxyHandle,
}

impl NewConnections {
    pub(crate) fn new(context: &Arc<Context>, gate: &GateHandle, proxy: &ProxyHandle) -> Self {
        Self {
            context: context.clone(),
            gate: gate.clone(),
            proxy: proxy.clone(),
        }
    }

    /// Pauses connections on this node only. [`Self::are_quiet`] also pauses them on the other
    /// nodes.
    pub(crate) fn hold(&self, epoch: Epoch) {
        let longest = self.longest();
        self.context.recent.on_hold(epoch, millis(longest));
        self.gate.hold(Some(epoch));
        self.proxy.hold(epoch, longest);
    }

    pub(crate) fn release(&self, epoch: Epoch) {
        self.go_on(epoch, &BTreeSet::new());
    }

    /// Pauses new connections and commands on all nodes, and waits briefly for running ones. The
    /// last attempt waits longer, but not for those that have been running since the first attempt.
    ///
    /// Returns whether all sessions are idle on the nodes that can determine that. The other nodes
    /// are added to `blind` and are not asked again.
    pub(crate) async fn are_quiet(
        &self,
        epoch: Epoch,
        is_last: bool,
        blind: &mut BTreeSet<NodeId>,
    ) -> bool {
        self.hold(epoch);
        let wait = match is_last {
            true => self.context.config.timing.switchover_drain,
            false => QUIET_WAIT,
        };
        let own = self.context.node();
        let peers = self.context.book.nodes();
        let peers = peers.into_iter().filter(|peer| !blind.contains(peer));
        let peers = join_all(peers.map(|peer| async move {
            let answer = self.tell(peer, epoch, (self.longest(), wait, is_last));
            let answer = timeout(wait + ANSWER_MAX, answer).await;
            (peer, answer.ok().flatten())
        }));
        let here = async { (own, self.proxy.is_quiet(wait, is_last).await) };
        let (mut answers, here) = tokio::join!(peers, here);
        answers.push(here);
        tracing::debug!(
            ?answers,
            "checked on each node whether client sessions are idle"
        );
        let mut are_quiet = true;
        for (node, is_quiet) in answers {
            match is_quiet {
                Some(is_quiet) => are_quiet &= is_quiet,
                None => drop(blind.insert(node)),
            }
        }
        are_quiet
    }

    /// Resumes clients, except for new connections on the nodes in `blind`, which would be cut off
    /// when the primary is demoted.
    pub(crate) fn go_on(&self, epoch: Epoch, blind: &BTreeSet<NodeId>) {
        if blind.is_empty() {
            self.context.recent.on_hold(epoch, 0);
            self.gate.hold(None);
        }
        if !blind.contains(&self.context.node()) {
            self.proxy.release(epoch);
        }
        for peer in self.context.book.nodes().difference(blind) {
            drop(self.tell(*peer, epoch, (Duration::ZERO, Duration::ZERO, false)));
        }
    }

    /// Returns the longest expected duration of a switchover. A proxy that receives no further
    /// request resumes its clients after this time.
    fn longest(&self) -> Duration {
        let timing = &self.context.config.timing;
        timing.switchover_drain + timing.demote_bound + PROMOTION_USUAL
    }

    /// Sends a hold request to `peer` in the background, so the result may be dropped. It resolves
    /// to whether the peer's sessions are idle, or to `None` if the peer did not respond or cannot
    /// determine that.
    fn tell(
        &self,
        peer: NodeId,
        epoch: Epoch,
        (longest, quiet, leaves_long_out): (Duration, Duration, bool),
    ) -> impl Future<Output = Option<bool>> + use<> {
        let request = HoldRequest {
            epoch: Some(epoch.into()),
            longest_ms: millis(longest),
            quiet_ms: millis(quiet),
            leaves_long_out,
        };
        let client = self.context.clients.of(peer);
        let told = tokio::spawn(async move {
            let answer = timeout(quiet + TELL_MAX, client?.hold(request)).await;
            let Ok(Ok(answer)) = answer else {
                tracing::info!(%peer, "failed to send a connection hold request to peer");
                return None;
            };
            answer.into_inner().quiet
        });
        async { told.await.ok().flatten() }
    }
}

fn millis(duration: Duration) -> u32 {
    duration.as_millis().try_into().unwrap_or(u32::MAX)
}

/// Executes a hold request from another node. Returns whether this node's sessions are idle, if the
/// request asks for that.
pub(crate) async fn obey(proxy: &ProxyHandle, epoch: Epoch, request: HoldRequest) -> Option<bool> {
    match Duration::from_millis(request.longest_ms.into()) {
        Duration::ZERO => proxy.release(epoch),
        longest => proxy.hold(epoch, longest.min(LONGEST)),
    }
    let quiet = Duration::from_millis(request.quiet_ms.into()).min(LONGEST);
    match quiet.is_zero() {
        true => None,
        false => proxy.is_quiet(quiet, request.leaves_long_out).await,
    }
}
