//! Keeps applications waiting during a switchover, on all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proxy::{GateHandle, ProxyHandle};
use quorate_types::{Epoch, NodeId};
use quorate_wire::v1::HoldRequest;
use tokio::time::timeout;

use crate::context::Context;

/// A node that does not take the order within this is cut off, or too slow to matter: the gate
/// keeps its connections waiting as well.
const TELL_MAX: Duration = Duration::from_millis(500);
/// No order holds connections for longer, whoever gives it.
const LONGEST: Duration = Duration::from_secs(30);

/// What a transfer and a promotion need at most when nothing is wrong.
const PROMOTION_USUAL: Duration = Duration::from_secs(3);

/// How long applications wait at a time for the commands and transactions that run.
const QUIET_WAIT: Duration = Duration::from_millis(50);
/// An answer that takes so much longer comes from a node that is cut off, or too slow.
const ANSWER_MAX: Duration = Duration::from_millis(25);

/// Gives the order to this node's gate and proxy, and to the proxies of all others.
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

    /// It holds them only here; [`Self::are_quiet`] tells the others.
    pub(crate) fn hold(&self, epoch: Epoch) {
        let longest = self.longest();
        self.context.recent.on_hold(epoch, millis(longest));
        self.gate.hold(Some(epoch));
        self.proxy.hold(epoch, longest);
    }

    pub(crate) fn release(&self, epoch: Epoch) {
        self.go_on(epoch, &BTreeSet::new());
    }

    /// Holds new connections and commands at all nodes, and waits a moment for those that run; the last time
    /// longer, but not for those that have run since the first. Whether none does any more, as far as the nodes
    /// can tell; those that cannot are added to `blind`, and not asked again.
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
            "whether no session runs a command or transaction, by node"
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

    /// Lets the applications go on, but for new connections to the ports that are `blind`: these would be cut
    /// off with the primary.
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

    /// What a switchover takes at most: a proxy that hears no more of it holds nobody for longer.
    fn longest(&self) -> Duration {
        let timing = &self.context.config.timing;
        timing.switchover_drain + timing.demote_bound + PROMOTION_USUAL
    }

    /// Gives the node's answer, for which nobody has to wait: none if there is none, or it cannot tell.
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
                tracing::info!(%peer, "a node was not told to hold its new connections");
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

/// Carries out what another node ordered. Gives whether the sessions here rest, if that was asked.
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
