//! Decides whether a statement can have caused the loss of its server.
//!
//! Such a statement would take the next server down too, so it is not retried. This protects only
//! availability: the Raft log decides whether a retry is correct.

use std::time::Duration;

use futures_util::FutureExt;
use quorate_net::BoxIo;
use quorate_types::{ClusterView, NodeId, Role};
use quorate_wire::v1::LastExitReply;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout};

use crate::backend::proxy::Proxy;

/// The time without a status report after which a node is silent. It has then missed two.
const SILENCE: Duration = Duration::from_millis(700);
/// How long after the loss of a server a report may arrive that its node had sent before.
const LATE_REPORT: Duration = Duration::from_millis(100);
/// The time in which this process tries to reconnect to a node whose connections have closed.
const RECONNECT_TIME: Duration = Duration::from_millis(200);
/// A statement that had run for this long at its server's last sign of life may have exhausted the machine.
const HARMLESS_RUN_TIME: Duration = Duration::from_secs(1);
/// How long a node may take to report why its server has exited.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A retry may crash one more server, and another one must remain.
const HEALTHY_SERVERS_MIN: usize = 2;

/// The way in which a server was lost.
#[derive(Debug)]
enum LossKind {
    /// The server still responds, or is being shut down on request.
    Survived,
    /// The server's node fell silent too, and so did the connection.
    Machine,
    /// The node fell silent, but the connection was closed, as when a container is killed.
    Node,
    /// mysqld alone has exited.
    Process(LastExitReply),
    Unknown,
}

#[derive(Debug)]
pub(super) struct ServerLoss {
    node: NodeId,
    kind: LossKind,
    /// The server's last sign of life.
    heard_at: Instant,
}

impl ServerLoss {
    /// Call this as soon as the server is lost, because one that has been restarted looks as if it had survived.
    /// The connection to it cannot be used afterwards.
    pub(super) async fn examine(proxy: &Proxy, node: NodeId, connection: &mut BoxIo) -> Self {
        let lost_at = Instant::now();
        let mut is_closed = || connection.read_u8().now_or_never().is_some();
        let (was_closed, contacts) = (is_closed(), &proxy.parts.peer_contacts);
        let reported = async {
            if proxy.parts.accounts.server_survived(node).await {
                return Some((LossKind::Survived, lost_at));
            }
            match last_exit(proxy, node, lost_at).await {
                Some(exit) => Some((LossKind::Process(exit), lost_at)),
                None if was_closed => {
                    // No further report will come from a node that refuses a new connection.
                    sleep_until(lost_at + RECONNECT_TIME).await;
                    let heard_at = contacts.last_contact(node).status_report?;
                    contacts.is_down(node).then_some((LossKind::Node, heard_at))
                }
                None => None,
            }
        };
        let silent = async {
            let silence = timeout(SILENCE + LATE_REPORT, wait_for_silence(proxy, node));
            silence.await.ok()?;
            contacts.last_contact(node).status_report
        };
        let (kind, heard_at) = tokio::select! {
            biased;
            Some(loss) = reported => loss,
            Some(heard_at) = silent => match was_closed || is_closed() {
                false => (LossKind::Machine, heard_at),
                true => (LossKind::Node, heard_at),
            },
            else => (LossKind::Unknown, lost_at),
        };
        Self {
            node,
            kind,
            heard_at,
        }
    }

    /// Returns whether the statement that was sent on a connection of the lost server may go to another server now.
    pub(super) fn allows_retry(&self, proxy: &Proxy, connection_id: u32, sent_at: Instant) -> bool {
        let has_spare = || {
            other_healthy_servers(&proxy.parts.role.view().borrow(), self.node)
                >= HEALTHY_SERVERS_MIN
        };
        let is_bystander = match &self.kind {
            LossKind::Survived => return true,
            LossKind::Unknown => false,
            LossKind::Machine => true,
            LossKind::Node => has_spare(),
            LossKind::Process(exit) => {
                let crashed = &exit.crashed_connections;
                (exit.was_killed || !crashed.is_empty() && !crashed.contains(&connection_id))
                    && has_spare()
            }
        };
        is_bystander
            && self.heard_at <= sent_at + HARMLESS_RUN_TIME
            && proxy.server_losses.lock().is_only_loss(self.node)
    }
}

/// A new primary counts although its last report may still be that of its promotion.
fn other_healthy_servers(view: &ClusterView, lost: NodeId) -> usize {
    let others = view.nodes.iter().filter(|(id, _)| **id != lost);
    others
        .filter(|(id, node)| {
            view.primary == Some(**id) || node.healthy && node.role != Role::Witness
        })
        .count()
}

/// Asks a node why its server has exited. The sessions that have lost the server share one request.
async fn last_exit(proxy: &Proxy, node: NodeId, lost_at: Instant) -> Option<LastExitReply> {
    let mut last = proxy.migration.last_exit.lock().await;
    if let Some((_, _, reply)) = last
        .as_ref()
        .filter(|(asked, at, _)| *asked == node && *at >= lost_at)
    {
        return reply.clone();
    }
    let reply = timeout(
        EXIT_REPORT_TIMEOUT,
        proxy.parts.interruptions.last_exit(node),
    );
    let reply = reply.await.ok().flatten();
    *last = Some((node, Instant::now(), reply.clone()));
    reply
}

/// Resolves once a node has stopped sending status reports.
pub(super) async fn wait_for_silence(proxy: &Proxy, node: NodeId) {
    if node == proxy.parts.node {
        return std::future::pending().await;
    }
    while let Some(heard_at) = proxy.parts.peer_contacts.last_contact(node).status_report
        && heard_at + SILENCE > Instant::now()
    {
        sleep_until(heard_at + SILENCE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::proxy::ProxySettings;
    use crate::testing::{FakePeerContacts, TestCluster, proxy_parts};

    #[tokio::test(start_paused = true)]
    async fn closed_connection_of_a_silent_node_is_no_power_loss() {
        for is_closed in [false, true] {
            let cluster = TestCluster::start(2, ProxySettings::default()).await;
            let mut parts = proxy_parts(&cluster.net, &cluster.node(1).role, NodeId(1));
            parts.peer_contacts = std::sync::Arc::new(FakePeerContacts {
                lost_at: Some(Instant::now()).into(),
                ..FakePeerContacts::default()
            });
            let (connection, server_end) = tokio::io::duplex(1);
            let _open = (!is_closed).then_some(server_end);
            let (proxy, mut connection) = (Proxy::new(parts).0, BoxIo::new(connection));
            let loss = ServerLoss::examine(&proxy, NodeId(2), &mut connection).await;
            assert!(
                matches!(
                    (is_closed, &loss.kind),
                    (false, LossKind::Machine) | (true, LossKind::Node)
                ),
                "{loss:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_refuses_connections_is_not_awaited() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        let mut parts = proxy_parts(&cluster.net, &cluster.node(1).role, NodeId(1));
        let started = Instant::now();
        parts.peer_contacts = std::sync::Arc::new(FakePeerContacts {
            lost_at: Some(started).into(),
            is_down: true.into(),
        });
        let (proxy, mut connection) = (Proxy::new(parts).0, BoxIo::new(tokio::io::duplex(1).0));
        let loss = ServerLoss::examine(&proxy, NodeId(2), &mut connection).await;
        assert!(
            matches!(loss.kind, LossKind::Node) && started.elapsed() < SILENCE / 2,
            "{loss:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_young_bystander_is_retried_after_an_unplanned_loss() {
        const OWN_ID: u32 = 7;
        let exit = |was_killed, crashed: &[u32]| {
            LossKind::Process(LastExitReply {
                was_killed,
                crashed_connections: crashed.to_vec(),
            })
        };
        for (kind, run_ms, other_servers, has_other_loss, expected) in [
            (LossKind::Survived, 5000, 1, true, true),
            (LossKind::Unknown, 0, 2, false, false),
            (LossKind::Machine, 900, 1, false, true),
            (LossKind::Machine, 1100, 2, false, false),
            (LossKind::Machine, 0, 2, true, false),
            (LossKind::Node, 0, 2, false, true),
            (LossKind::Node, 0, 1, false, false),
            (exit(true, &[]), 900, 2, false, true),
            (exit(true, &[]), 1100, 2, false, false),
            (exit(true, &[]), 0, 1, false, false),
            (exit(true, &[]), 0, 2, true, false),
            (exit(false, &[]), 0, 2, false, false),
            (exit(false, &[8]), 0, 2, false, true),
            (exit(false, &[8, OWN_ID]), 0, 2, false, false),
        ] {
            let cluster = TestCluster::start(5, ProxySettings::default()).await;
            (2..2 + other_servers).for_each(|id| cluster.make_replica(id, 0, 0));
            cluster.make_replica(5, 0, 0);
            let proxy = &cluster.node(1).proxy;
            let observe = || {
                proxy
                    .server_losses
                    .lock()
                    .on_view(&proxy.parts.role.view().borrow())
            };
            observe();
            cluster.change_view(|view| {
                let node = view.nodes.entry(NodeId(5)).or_default();
                node.role = if has_other_loss {
                    Role::Down
                } else {
                    Role::Witness
                };
                node.healthy = !has_other_loss;
            });
            observe();
            let (node, sent_at) = (NodeId(1), Instant::now());
            let heard_at = sent_at + Duration::from_millis(run_ms);
            let loss = ServerLoss {
                node,
                kind,
                heard_at,
            };
            let is_retried = loss.allows_retry(proxy, OWN_ID, sent_at);
            assert_eq!(
                is_retried, expected,
                "{loss:?} {other_servers} {has_other_loss}"
            );
        }
    }
}
