//! Notifies systemd when the node is ready (`sd_notify(3)`), so that `systemctl restart` waits
//! until then, and when it starts to shut down.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use quorate_config::Config;
use quorate_types::{ClusterView, NodeId, Role};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::machine::local_node::LocalNodeClient;

/// After this time the node reports readiness even if it is still waiting for its cluster, a clone
/// or a repair, so that it never blocks other units from starting.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// After this time a node that cannot reach a majority reports readiness: it can only wait, and its
/// peers may be started after it.
const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

type ViewReceiver = watch::Receiver<Arc<ClusterView>>;

/// Spawns the task that notifies systemd, if `NOTIFY_SOCKET` is set. The caller sends the node's
/// cluster view through the returned channel once the node has started.
pub(super) fn notify_when_ready(config: Config, bootstrap: bool) -> oneshot::Sender<ViewReceiver> {
    let (views_tx, views) = oneshot::channel();
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET") {
        tokio::spawn(async move {
            tokio::select! {
                biased;
                ready = timeout(READY_TIMEOUT, wait_until_ready(config.node, views)) => if ready == Ok(None) { return },
                message = wait_until_alone(&config), if !bootstrap => tracing::info!(status = message, "this node has found no cluster"),
            }
            if let Err(error) = send(&socket, b"READY=1") {
                tracing::warn!(%error, "failed to notify systemd that the node is ready");
            }
        });
    }
    views_tx
}

/// Keeps asking systemd for `extension` more time to stop. A long drain or the shutdown of a large mysqld would otherwise
/// outlast `TimeoutStopSec`, after which systemd kills the node.
pub(super) async fn report_stopping(extension: Duration) -> std::convert::Infallible {
    loop {
        notify_stopping(extension);
        tokio::time::sleep(extension / 3).await;
    }
}

fn notify_stopping(longest: Duration) {
    let state = format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={}", longest.as_micros());
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(&socket, state.as_bytes())
    {
        tracing::info!(%error, "failed to notify systemd that the node is shutting down");
    }
}

/// Waits until the node is healthy, or has run for `NO_QUORUM_TIMEOUT` and cannot reach a majority. Returns
/// `None` if the node stopped first.
async fn wait_until_ready(node: NodeId, views: oneshot::Receiver<ViewReceiver>) -> Option<()> {
    let mut views = views.await.ok()?;
    let started_at = Instant::now();
    let is_ready = |view: &Arc<ClusterView>| {
        let healthy = view.nodes.get(&node).is_some_and(|own| own.healthy);
        let reachable = view.nodes.values().filter(|peer| peer.role != Role::Down);
        let no_quorum = reachable.count() * 2 <= view.nodes.len();
        healthy || (no_quorum && started_at.elapsed() >= NO_QUORUM_TIMEOUT)
    };
    views.wait_for(is_ready).await.ok().map(drop)
}

/// Returns the node's status message once it has searched for a cluster for `NO_QUORUM_TIMEOUT`.
async fn wait_until_alone(config: &Config) -> String {
    let mut since = Instant::now();
    loop {
        tokio::time::sleep(NO_QUORUM_TIMEOUT / 10).await;
        let status = async { LocalNodeClient::new(config).ok()?.status().await.ok() }.await;
        match status
            .filter(|status| status.cluster.is_empty())
            .and_then(|mut status| status.nodes.pop())
        {
            Some(own) if since.elapsed() >= NO_QUORUM_TIMEOUT => return own.message,
            Some(_) => {}
            None => since = Instant::now(),
        }
    }
}

fn send(socket: &OsStr, state: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state, &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;

    use super::*;

    const NODE: NodeId = NodeId(2);

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("quorate-test-{}", std::process::id());
        let abstract_addr = SocketAddr::from_abstract_name(&name).unwrap();
        let sockets = [
            (UnixDatagram::bind(&path), path.into_os_string()),
            (
                UnixDatagram::bind_addr(&abstract_addr),
                format!("@{name}").into(),
            ),
        ];
        for (socket, address) in sockets {
            send(&address, b"READY=1").unwrap();
            let mut buffer = [0; 16];
            let len = socket.unwrap().recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..len], b"READY=1");
        }
        assert!(send(OsStr::new("/nowhere/notify"), b"READY=1").is_err());
    }

    /// Returns how long a node with an unchanging cluster view takes to become ready. `others` are
    /// the roles of its two peers.
    async fn time_until_ready(others: [Role; 2], healthy: bool) -> Option<Duration> {
        let node = |role, healthy| NodeView {
            role,
            healthy,
            ..NodeView::default()
        };
        let [one, other] = others.map(|role| node(role, true));
        let own = node(Role::Repairing, healthy);
        let view = ClusterView {
            nodes: [(NodeId(1), one), (NODE, own), (NodeId(3), other)].into(),
            ..ClusterView::default()
        };
        let publish = watch::Sender::new(Arc::new(view));
        let (views_tx, views) = oneshot::channel();
        views_tx.send(publish.subscribe()).unwrap();
        let republish = async {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                publish.send_modify(|_| {});
            }
        };
        let started_at = Instant::now();
        tokio::select! {
            biased;
            Some(()) = wait_until_ready(NODE, views) => Some(started_at.elapsed()),
            _ = timeout(READY_TIMEOUT, republish) => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ready_when_healthy_or_without_quorum() {
        let (up, down) = (Role::Primary, Role::Down);
        assert_eq!(
            time_until_ready([down, down], true).await,
            Some(Duration::ZERO)
        );
        assert_eq!(
            time_until_ready([down, down], false).await,
            Some(NO_QUORUM_TIMEOUT)
        );
        assert_eq!(time_until_ready([up, down], false).await, None);
        let (start_failed, views) = oneshot::channel();
        drop(start_failed);
        assert_eq!(wait_until_ready(NODE, views).await, None);
    }
}
