//! Tests of routing, switchover pauses and client errors on the application ports.

use std::time::Duration;

use quorate_types::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};

use crate::backend::proxy::ProxySettings;
use crate::packets::protocol::{CLIENT_PROTOCOL_41, CLIENT_SSL};
use crate::testing::{APP, OK, TestClient, TestCluster, login_packet, packet};

mod shutdown;

/// The start of an ERR payload with code 1053. The next constant has code 2013.
const REJECTED_PREFIX: [u8; 3] = [0xff, 0x1d, 0x04];
const SERVER_GONE: u16 = 2006;
const SERVER_LOST: u16 = 2013;

async fn cluster() -> TestCluster {
    TestCluster::start(3, ProxySettings::default()).await
}

/// Starts a cluster in which node 2 is the primary of epoch 5.
async fn with_primary() -> TestCluster {
    let cluster = cluster().await;
    cluster.make_primary(2, 5);
    cluster
}

/// Starts a cluster in which node 1 is the primary, and nodes 2 and 3 are replicas with no lag and
/// the given session counts.
async fn with_replicas(node2_sessions: u64, node3_sessions: u64) -> TestCluster {
    let cluster = cluster().await;
    cluster.make_primary(1, 5);
    cluster.make_replica(2, 0, node2_sessions);
    cluster.make_replica(3, 0, node3_sessions);
    cluster
}

/// Checks that the bytes are a "lost connection" ERR packet with this code, and returns its message.
fn lost_connection_message(bytes: &[u8], code: u16) -> String {
    assert_eq!(bytes[3..5], [1, 0xff], "{bytes:?}");
    assert_eq!(bytes[5..7], code.to_le_bytes());
    assert_eq!(&bytes[7..10], b"#08");
    assert_eq!(
        usize::from(bytes[0]) | usize::from(bytes[1]) << 8,
        bytes.len() - 4
    );
    String::from_utf8(bytes[13..].to_vec()).unwrap()
}

fn rejection_message(bytes: &[u8]) -> String {
    assert_eq!(bytes[3], 0);
    assert_eq!(bytes[4..7], REJECTED_PREFIX);
    assert_ne!(bytes[7], b'#');
    String::from_utf8(bytes[7..].to_vec()).unwrap()
}

async fn log_in(client: &mut TestClient) {
    log_in_as(client, "libmysql").await;
}

async fn log_in_as(client: &mut TestClient, library: &str) {
    const CONNECT_ATTRS: u32 = 1 << 20;
    client.read_greeting_node().await;
    let length = library.len() as u8;
    let rest = [
        APP,
        &[length + 14],
        b"\x0c_client_name",
        &[length],
        library.as_bytes(),
    ];
    let capabilities = CLIENT_PROTOCOL_41 | CONNECT_ATTRS;
    client
        .send(&login_packet(1, capabilities, &rest.concat()))
        .await;
    assert_eq!(client.read(4 + OK.len()).await, packet(2, OK));
    // The proxy reads the session's settings.
    sleep(Duration::from_millis(1)).await;
}

/// Starts a session that the proxy cannot read, and returns the node of its server.
async fn start_tls(client: &mut TestClient) -> u64 {
    let node = client.read_greeting_node().await;
    client.round_trip(&login_packet(1, CLIENT_SSL, b"")).await;
    node
}

#[tokio::test(start_paused = true)]
async fn routes_writes_from_any_node_to_primary() {
    let cluster = with_primary().await;
    for id in 1..=3 {
        let mut client = cluster.read_write(id).await;
        assert_eq!(start_tls(&mut client).await, 2);
        client.round_trip(b"anything").await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejects_connection_after_waiting_for_primary() {
    let cluster = cluster().await;
    let start = Instant::now();
    let text = rejection_message(&cluster.read_write(1).await.read_to_end().await);
    assert_eq!(start.elapsed(), Duration::from_secs(10));
    assert!(
        text.contains("no primary") && text.contains("within 10 s"),
        "{text}"
    );
    assert!(text.contains("quorate status"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn waiting_connection_reaches_new_primary() {
    let cluster = cluster().await;
    let mut client = cluster.read_write(1).await;
    sleep(Duration::from_secs(4)).await;
    // The view first names a node whose gate stays closed, then another node takes over.
    cluster.change_view(|view| view.primary = Some(NodeId(3)));
    sleep(Duration::from_secs(3)).await;
    let start = Instant::now();
    cluster.make_primary(2, 5);
    assert_eq!(client.read_greeting_node().await, 2);
    assert!(start.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn error_names_unavailable_primary() {
    let cluster = cluster().await;
    cluster.change_view(|view| view.primary = Some(NodeId(3)));
    let text = rejection_message(&cluster.read_write(1).await.read_to_end().await);
    assert!(
        text.contains("node 3 is not the primary or does not hold the lease"),
        "{text}"
    );
    cluster.change_view(|view| view.primary = Some(NodeId(7)));
    let text = rejection_message(&cluster.read_write(1).await.read_to_end().await);
    assert!(text.contains("failed to connect to node 7"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn closes_session_with_error_on_primary_change() {
    let cluster = with_primary().await;
    let mut client = cluster.read_write(1).await;
    log_in(&mut client).await;
    client.round_trip(&packet(0, b"\x03SELECT 1")).await;

    // The old primary is partitioned away: its gate stays open, and only the view changes.
    let start = Instant::now();
    cluster.make_primary(3, 6);
    let text = lost_connection_message(&client.read_to_end().await, SERVER_LOST);
    assert!(text.contains("may or may not have happened"), "{text}");
    assert_eq!(start.elapsed(), Duration::ZERO);
    let proxy = &cluster.node(1).proxy;
    assert_eq!(proxy.read_write.closes("primary_changed"), 1);
}

#[tokio::test(start_paused = true)]
async fn closes_session_with_error_when_gate_closes() {
    let cluster = with_primary().await;
    let mut client = cluster.read_write(1).await;
    log_in(&mut client).await;
    let pinned = [("session migration is off".to_owned(), 1)];
    assert_eq!(cluster.node(1).handle.pinned_sessions(), pinned.into());
    cluster.node(2).role.set_open_epoch(None);
    let text = lost_connection_message(&client.read_to_end().await, SERVER_GONE);
    assert!(text.contains("session migration is off"), "{text}");
}

/// That library would report a malformed packet, which no pool treats as a lost connection.
#[tokio::test(start_paused = true)]
async fn closes_without_error_for_mariadb_client() {
    let cluster = with_primary().await;
    let mut clients = Vec::new();
    for name in ["libmariadb", "libmysql"] {
        let mut client = cluster.read_write(1).await;
        log_in_as(&mut client, name).await;
        clients.push(client);
    }
    cluster.make_primary(3, 6);
    assert_eq!(clients[0].read_to_end().await, b"");
    lost_connection_message(&clients[1].read_to_end().await, SERVER_GONE);
}

/// Covers threat A33.
#[tokio::test(start_paused = true)]
async fn closes_without_error_under_tls_passthrough() {
    let cluster = with_primary().await;
    let mut client = cluster.read_write(1).await;
    start_tls(&mut client).await;
    cluster.make_primary(3, 6);
    assert_eq!(client.read_to_end().await, b"");
}

#[tokio::test(start_paused = true)]
async fn opaque_session_is_relayed_until_its_replica_lags() {
    const CLIENT_COMPRESS: u32 = 1 << 5;
    for capabilities in [CLIENT_SSL, CLIENT_COMPRESS, CLIENT_SSL | CLIENT_COMPRESS] {
        let cluster = with_replicas(7, 0).await;
        let mut client = cluster.read_only(2).await;
        assert_eq!(client.read_greeting_node().await, 2);
        client.round_trip(&login_packet(1, capabilities, b"")).await;
        client.round_trip(b"no packet").await;
        cluster.make_replica(2, 1_000_000, 7);
        let closed = timeout(Duration::from_millis(1), client.read_to_end()).await;
        assert_eq!(closed.unwrap(), b"");
    }
}

#[tokio::test(start_paused = true)]
async fn pause_delays_new_connections_only() {
    let cluster = with_primary().await;
    let mut old = cluster.read_write(1).await;
    start_tls(&mut old).await;
    let epoch = cluster.node(2).role.serving.borrow().unwrap();
    let long = Duration::from_secs(60);
    cluster.node(1).handle.pause_writes(epoch, long);
    let mut new = cluster.read_write(1).await;
    tokio::select! {
        _ = new.read_greeting_node() => panic!("a paused connection was served"),
        () = sleep(Duration::from_secs(3)) => {}
    }
    old.round_trip(b"still here").await;
    assert_eq!(cluster.node(1).proxy.read_write.open_sessions(), 1);
    cluster.node(1).handle.resume_writes(epoch);
    assert_eq!(new.read_greeting_node().await, 2);

    cluster.node(1).handle.pause_writes(epoch, long);
    let text = rejection_message(&cluster.read_write(1).await.read_to_end().await);
    assert!(text.contains("switchover"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn pause_expires_on_timeout_or_next_epoch() {
    let cluster = with_primary().await;
    let epoch = cluster.node(2).role.serving.borrow().unwrap();
    let start = Instant::now();
    cluster
        .node(1)
        .handle
        .pause_writes(epoch, Duration::from_secs(2));
    let mut client = cluster.read_write(1).await;
    assert_eq!(
        client.read_greeting_node().await,
        2,
        "the pause expired without a switchover"
    );
    assert_eq!(start.elapsed(), Duration::from_secs(2));

    cluster
        .node(1)
        .handle
        .pause_writes(epoch, Duration::from_secs(60));
    let mut client = cluster.read_write(1).await;
    sleep(Duration::from_secs(1)).await;
    let start = Instant::now();
    cluster.make_primary(3, 6);
    assert_eq!(client.read_greeting_node().await, 3);
    assert_eq!(start.elapsed(), Duration::ZERO);

    // A late pause request for an epoch that has ended has no effect.
    cluster
        .node(1)
        .handle
        .pause_writes(epoch, Duration::from_secs(60));
    assert_eq!(cluster.read_write(1).await.read_greeting_node().await, 3);
}

#[tokio::test(start_paused = true)]
async fn prefers_local_replica_until_it_lags() {
    let cluster = with_replicas(7, 0).await;
    let mut client = cluster.read_only(2).await;
    log_in(&mut client).await;
    assert_eq!(cluster.node(2).gate.read_only_sessions(), 1);

    let start = Instant::now();
    cluster.make_replica(2, 1_000_000, 7);
    lost_connection_message(&client.read_to_end().await, SERVER_GONE);
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(cluster.read_only(2).await.read_greeting_node().await, 3);
}

#[tokio::test(start_paused = true)]
async fn balances_reads_across_remote_replicas() {
    let cluster = with_replicas(0, 0).await;
    let mut open = Vec::new();
    let mut served = Vec::new();
    for _ in 0..4 {
        let mut client = cluster.read_only(1).await;
        served.push(client.read_greeting_node().await);
        open.push(client);
    }
    assert_eq!(served, [2, 3, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn routes_connections_of_one_client_to_same_replica() {
    let cluster = with_replicas(0, 0).await;
    let mut open = Vec::new();
    let mut served = Vec::new();
    for from in [7, 8, 7, 8, 8, 7] {
        let mut client = cluster.read_only_from(1, from).await;
        served.push(client.read_greeting_node().await);
        open.push(client);
    }
    assert_eq!(served, [2, 3, 2, 3, 3, 2]);

    // This also holds for concurrent connections, and when the preferred replica rejects them.
    cluster.node(2).role.set_serves_reads(false);
    let mut pool = Vec::new();
    for _ in 0..4 {
        pool.push(cluster.read_only_from(1, 9).await);
    }
    for client in &mut pool {
        assert_eq!(client.read_greeting_node().await, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn skips_replica_whose_gate_rejects() {
    let cluster = with_replicas(0, 9).await;
    cluster.node(2).role.set_serves_reads(false);
    assert_eq!(cluster.read_only(2).await.read_greeting_node().await, 3);
}

#[tokio::test(start_paused = true)]
async fn reads_fall_back_to_primary_only_if_allowed() {
    let allowed = cluster().await;
    allowed.make_primary(1, 5);
    assert_eq!(allowed.read_only(3).await.read_greeting_node().await, 1);

    let settings = ProxySettings {
        read_only_falls_back: false,
        ..ProxySettings::default()
    };
    let strict = TestCluster::start(3, settings).await;
    strict.make_primary(1, 5);
    let start = Instant::now();
    let text = rejection_message(&strict.read_only(3).await.read_to_end().await);
    assert!(text.contains("no healthy replica"), "{text}");
    assert_eq!(start.elapsed(), Duration::from_secs(10));
}

/// `nc` does this, as do clients that pipe a script into a connection.
#[tokio::test(start_paused = true)]
async fn half_closed_client_still_gets_response() {
    let cluster = with_primary().await;
    for id in [1, 2] {
        let mut client = cluster.read_write(id).await;
        start_tls(&mut client).await;
        client.send(b"INSERT").await;
        client.0.shutdown().await.unwrap();
        assert_eq!(client.read_to_end().await, b"INSERT", "through node {id}");
        sleep(Duration::from_millis(1)).await;
        assert_eq!(cluster.node(2).gate.primary_sessions(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn client_disconnect_closes_backend_connection() {
    let cluster = with_primary().await;
    let mut client = cluster.read_write(1).await;
    client.read_greeting_node().await;
    assert_eq!(cluster.node(2).gate.primary_sessions(), 1);
    drop(client);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(cluster.node(2).gate.primary_sessions(), 0);
    assert_eq!(cluster.node(1).proxy.read_write.open_sessions(), 0);
    assert_eq!(cluster.node(1).proxy.read_write.closes("client"), 1);
}

#[tokio::test(start_paused = true)]
async fn stops_retrying_unreachable_gate_at_deadline() {
    let cluster = cluster().await;
    // Nothing listens there, so each attempt fails immediately and none is in progress at the
    // deadline.
    cluster.change_view(|view| view.primary = Some(NodeId(7)));
    let wait_max = ProxySettings::default().connection_wait;
    let mut client = cluster.read_write(1).await;
    let response = timeout(wait_max + Duration::from_secs(1), client.read_to_end()).await;
    let text = rejection_message(&response.expect("the client gets an error in time"));
    assert!(text.contains("failed to connect to node 7"), "{text}");
}
