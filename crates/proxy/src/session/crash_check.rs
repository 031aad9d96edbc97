//! Decides whether a statement can have caused the loss of its server.
//!
//! Such a statement would take the next server down too, so it is not retried. This protects only
//! availability: the Raft log decides whether a retry is correct.

use std::time::Duration;

use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until};

use crate::backend::proxy::Proxy;

/// The time without a status report after which a node is silent. It has then missed two.
const SILENCE: Duration = Duration::from_millis(700);
/// A statement that had run for this long at its node's last message may have exhausted the machine.
const HARMLESS_RUN_TIME: Duration = Duration::from_secs(1);

/// Returns whether the server outlived the statement that was sent on `connection`, or its whole
/// machine fell silent before the statement could do harm. A crash of mysqld is neither, because
/// its node then closes the connection.
///
/// Call this as soon as the server is lost. The connection cannot be used afterwards.
pub(super) async fn is_statement_harmless(
    proxy: &Proxy,
    node: NodeId,
    connection: &mut BoxIo,
    sent_at: Instant,
) -> bool {
    tokio::select! {
        biased;
        true = proxy.parts.accounts.server_survived(node) => true,
        Some(heard_at) = silent_since(proxy, node, connection) => {
            heard_at < sent_at + HARMLESS_RUN_TIME
                && proxy.server_losses.lock().is_only_loss(node, heard_at)
        }
        else => false,
    }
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

/// Returns the time of a node's last report, unless it sends another one, or sends anything on the
/// connection, or closes it.
async fn silent_since(proxy: &Proxy, node: NodeId, connection: &mut BoxIo) -> Option<Instant> {
    let last_report = || proxy.parts.peer_contacts.last_contact(node).status_report;
    let heard_at = last_report()?;
    tokio::select! {
        biased;
        _ = connection.read_u8() => None,
        () = sleep_until(heard_at + SILENCE) => last_report().filter(|last| *last == heard_at),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::backend::proxy::{ProxyDependencies, ProxySettings};
    use crate::testing::{FakePeerContacts, TestCluster, proxy_parts};

    #[tokio::test(start_paused = true)]
    async fn only_a_young_statement_on_a_silent_machine_is_harmless() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let contacts = Arc::new(FakePeerContacts::default());
        let (proxy, _handle) = Proxy::new(ProxyDependencies {
            peer_contacts: contacts.clone(),
            ..proxy_parts(&cluster.net, &cluster.node(1).role, NodeId(1))
        });
        for (run_ms, is_silent, is_open, expected) in [
            (900, true, true, true),
            (1100, true, true, false),
            (0, true, false, false),
            (0, false, true, false),
        ] {
            let (sent_at, (near, far)) = (Instant::now(), tokio::io::duplex(1));
            let (mut connection, _far) = (BoxIo::new(near), is_open.then_some(far));
            tokio::time::sleep(Duration::from_millis(run_ms)).await;
            *contacts.lost_at.lock() = is_silent.then(Instant::now);
            let is_harmless = is_statement_harmless(&proxy, NodeId(2), &mut connection, sent_at);
            assert_eq!(
                is_harmless.await,
                expected,
                "{run_ms} {is_silent} {is_open}"
            );
        }
    }
}
