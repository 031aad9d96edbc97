//! Tests of how a session that can migrate leaves for a shutdown. The test plays both its client
//! and its server.

use quorate_types::NodeView;
use tokio::io::duplex;

use super::*;
use crate::backend::BackendConnection;
use crate::backend::proxy::ProxySettings;
use crate::packets::protocol::COM_QUERY;
use crate::pump::PumpHooks;
use crate::session::ClientSession;
use crate::testing::{TestClient, TestCluster, account, epoch, packet};

const SECOND: Duration = Duration::from_secs(1);
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const OK_IN_TRANSACTION: &[u8] = &[0, 0, 0, 3, 0, 0, 0];

/// The far ends of a session's two connections.
struct SessionPeers {
    client: TestClient,
    server: TestClient,
}

impl SessionPeers {
    async fn send(&mut self, text: &str) -> Vec<u8> {
        let command = packet(0, &[&[COM_QUERY], text.as_bytes()].concat());
        self.client.send(&command).await;
        command
    }

    /// Executes a statement that takes a second.
    async fn execute(&mut self, text: &str, response: &[u8]) {
        let (command, response) = (self.send(text).await, packet(1, response));
        assert_eq!(self.server.read(command.len()).await, command);
        sleep(SECOND).await;
        self.server.send(&response).await;
        assert_eq!(self.client.read(response.len()).await, response);
    }
}

/// Runs a session of node 1 until it closes, together with `script`. Asserts that the script's last
/// step is the last thing that reaches the server. A read-only session uses the replica of node 2.
async fn run_session(
    cluster: &TestCluster,
    port: PortKind,
    script: impl AsyncFnOnce(&mut SessionPeers),
) -> CloseReason {
    let ((client, client_end), (server, server_end)) = (duplex(1024), duplex(1024));
    let backend = match port.is_writable() {
        true => BackendConnection::primary(BoxIo::new(server_end), epoch(5)),
        false => BackendConnection::replica(BoxIo::new(server_end), NodeId(2), None),
    };
    let mut peers = SessionPeers {
        client: TestClient(BoxIo::new(client)),
        server: TestClient(BoxIo::new(server)),
    };
    let (proxy, account) = (&cluster.node(1).proxy, account(0, 20));
    let mut relay = SessionRelay::new(proxy, &port, BoxIo::new(client_end), backend);
    relay.tracker.on_sent_to_client(&packet(0, &[10, 0]));
    relay.tracker.on_sent_to_server(&packet(1, &[0; 36]));
    relay.tracker.on_sent_to_client(&packet(2, OK));
    let session = async { Box::pin(ClientSession::new(&mut relay, &account).run()).await };
    let (reason, ()) = tokio::join!(session, script(&mut peers));
    drop(relay);
    assert_eq!(peers.server.read_to_end().await, b"");
    reason
}

async fn start_cluster() -> TestCluster {
    let cluster = TestCluster::start(2, ProxySettings::default()).await;
    cluster.make_replica(2, 0, 0);
    // The proxies update their routes in tasks of their own.
    sleep(SECOND).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn transaction_commits_and_the_next_one_does_not_start() {
    let cluster = start_cluster().await;
    let script = async |peers: &mut SessionPeers| {
        peers.execute("BEGIN", OK_IN_TRANSACTION).await;
        cluster.node(1).handle.drain().advance(DrainStage::Notice);
        sleep(5 * SECOND).await;
        peers.execute("COMMIT", OK).await;
        peers.send("BEGIN").await;
    };
    let reason = run_session(&cluster, PortKind::ReadWrite, script).await;
    assert!(matches!(reason, CloseReason::NotExecuted(_)));
}

#[tokio::test(start_paused = true)]
async fn timeout_rolls_back_an_open_transaction() {
    let cluster = start_cluster().await;
    let script = async |peers: &mut SessionPeers| {
        peers.execute("BEGIN", OK_IN_TRANSACTION).await;
        cluster.node(1).handle.drain().advance(DrainStage::Expired);
        peers.send("COMMIT").await;
    };
    let reason = run_session(&cluster, PortKind::ReadWrite, script).await;
    assert!(matches!(reason, CloseReason::WithError(SHUTDOWN_LABEL, _)));
}

#[tokio::test(start_paused = true)]
async fn idle_session_does_not_wait_for_a_primary() {
    let cluster = start_cluster().await;
    let start = Instant::now();
    let script = async |_: &mut SessionPeers| {
        // The session's epoch ends, and there is no next primary.
        cluster.change_view(|view| view.epoch = Some(epoch(6)));
        sleep(SECOND * 3 / 4).await;
        cluster.node(1).handle.drain().advance(DrainStage::Notice);
    };
    let reason = run_session(&cluster, PortKind::ReadWrite, script).await;
    assert!(matches!(reason, CloseReason::NotExecuted(_)));
    assert!(start.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn read_only_session_leaves_a_stopping_replica_after_its_transaction() {
    let cluster = start_cluster().await;
    let script = async |peers: &mut SessionPeers| {
        peers.execute("BEGIN", OK_IN_TRANSACTION).await;
        cluster.change_view(|view| {
            let replica: &mut NodeView = view.nodes.get_mut(&NodeId(2)).unwrap();
            replica.is_stopping = true;
        });
        sleep(5 * SECOND).await;
        peers.execute("COMMIT", OK).await;
        assert_eq!(peers.server.read_to_end().await, b"");
    };
    // The migration fails, because the proxy has not cached the password.
    let reason = run_session(&cluster, PortKind::ReadOnly(None), script).await;
    assert!(matches!(reason, CloseReason::NotExecuted(_)));
}
