//! Tests of the gate's admission, lease checks, fencing and throttling.

mod silent_peers;

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use quorate_net::{Endpoint, Net};
use quorate_types::{ClusterId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

use super::orphans::{LEASE_GRACE_PERIOD, ORPHAN_EXIT_TIMEOUT};
use super::service::HANDSHAKE_TIMEOUT;
use super::throttle::WriteThrottle;
use super::*;
use crate::ProxySettings;
use crate::gate::protocol::{
    ConnectionRejectionReason, GateHandshakeError, GateHandshakeReply, GateHandshakeRequest,
    RequestedSessionKind,
};
use crate::testing::{
    CLUSTER, FakeRole, FakeSessions, MemoryNet, TestClient, TestCluster, epoch, gate_parts,
    gate_port, new_view, packet, start_gate,
};

/// Returns the address of a test-specific server that replaces the node's echo server.
fn server() -> Endpoint {
    Endpoint::Tcp("server:1".to_owned())
}

/// Replaces the gate of node 1 with one that connects to [`server`].
async fn new_gate(cluster: &TestCluster, sessions: Arc<FakeSessions>) -> GateHandle {
    let mut parts = gate_parts(&cluster.net, &cluster.node(1).role, NodeId(1), server());
    parts.server_sessions = sessions;
    start_gate(&cluster.net, parts).await
}

fn hello(purpose: RequestedSessionKind) -> GateHandshakeRequest {
    GateHandshakeRequest {
        cluster: CLUSTER,
        from: NodeId(2),
        to: NodeId(1),
        purpose,
        wait_ms: 0,
        client: None,
        enforces_hosts: false,
    }
}

async fn one_node() -> TestCluster {
    TestCluster::start(1, ProxySettings::default()).await
}

/// Starts a single node as the primary of epoch 5.
async fn one_primary() -> TestCluster {
    let cluster = one_node().await;
    cluster.make_primary(1, 5);
    cluster
}

/// Builds a read-write request that lets the gate wait for `wait_ms`.
fn waiting_hello(wait_ms: u32) -> GateHandshakeRequest {
    GateHandshakeRequest {
        wait_ms,
        ..hello(RequestedSessionKind::ReadWrite)
    }
}

async fn handshake(
    cluster: &TestCluster,
    hello: GateHandshakeRequest,
) -> (TestClient, Result<GateHandshakeReply, GateHandshakeError>) {
    let mut io = cluster.net.connect(&gate_port(NodeId(1))).await.unwrap();
    hello.write(&mut io).await.unwrap();
    let reply = GateHandshakeReply::read(&mut io).await;
    (TestClient(io), reply)
}

async fn admitted(cluster: &TestCluster, hello: GateHandshakeRequest) -> TestClient {
    let (client, reply) = handshake(cluster, hello).await;
    assert!(
        matches!(reply, Ok(GateHandshakeReply::Open { .. })),
        "{reply:?}"
    );
    client
}

async fn open(cluster: &TestCluster, purpose: RequestedSessionKind) -> TestClient {
    let mut client = admitted(cluster, hello(purpose)).await;
    client.read_greeting_node().await;
    client
}

async fn refusal(cluster: &TestCluster, hello: GateHandshakeRequest) -> ConnectionRejectionReason {
    match handshake(cluster, hello).await.1 {
        Ok(GateHandshakeReply::Refused(refusal)) => refusal.reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

/// Covers threat A19.
#[tokio::test(start_paused = true)]
async fn chunk_after_lease_expiry_never_reaches_server() {
    let cluster = one_primary().await;
    let node = cluster.node(1);
    let mut client = open(&cluster, RequestedSessionKind::ReadWrite).await;
    client.round_trip(b"before").await;

    // Nothing announces the expiry: only a check of the clock reveals it.
    *node.role.lease_until.lock() = cluster.net.boot_time() + Duration::from_millis(100);
    sleep(Duration::from_millis(99)).await;
    client.round_trip(b", in time").await;
    sleep(Duration::from_millis(1)).await;
    client.send(b", too late").await;

    assert_eq!(client.read_to_end().await, b"");
    assert_eq!(*node.received.lock(), b"before, in time");
}

/// Requests sent without the lease are delayed, and idle sessions are unaffected.
#[tokio::test(start_paused = true)]
async fn brief_lease_loss_delays_requests_and_keeps_sessions() {
    let cluster = one_primary().await;
    let node = cluster.node(1);
    let mut busy = open(&cluster, RequestedSessionKind::ReadWrite).await;
    let mut idle = open(&cluster, RequestedSessionKind::ReadWrite).await;

    *node.role.lease_until.lock() = Duration::ZERO;
    busy.send(b"held").await;
    sleep(LEASE_GRACE_PERIOD - Duration::from_millis(20)).await;
    assert_eq!(*node.received.lock(), b"");
    node.role.renew_lease();
    assert_eq!(busy.read(4).await, b"held");
    idle.round_trip(b", idle").await;
    assert_eq!(*node.received.lock(), b"held, idle");

    // Closing the gate explicitly skips the grace period.
    node.role.expire_lease();
    busy.send(b"never").await;
    sleep(Duration::from_millis(20)).await;
    let closed_at = Instant::now();
    node.role.set_open_epoch(None);
    node.gate.wait_until_closed().await;
    assert_eq!(closed_at.elapsed(), Duration::ZERO);
    assert_eq!(busy.read_to_end().await, b"");
    assert_eq!(*node.received.lock(), b"held, idle");
}

#[tokio::test(start_paused = true)]
async fn closes_idle_session_after_lease_grace_period() {
    let cluster = one_primary().await;
    let role = &cluster.node(1).role;
    let mut client = open(&cluster, RequestedSessionKind::ReadWrite).await;
    for _ in 0..3 {
        role.expire_lease();
        sleep(LEASE_GRACE_PERIOD - Duration::from_millis(1)).await;
        role.renew_lease();
        sleep(Duration::from_millis(1)).await;
    }
    role.expire_lease();
    let expired_at = Instant::now();
    assert_eq!(client.read_to_end().await, b"");
    assert_eq!(expired_at.elapsed(), LEASE_GRACE_PERIOD);
}

/// Builds the part of a server greeting that the gate reads, with this connection ID.
fn greeting(id: u8) -> [u8; 11] {
    [7, 0, 0, 0, 10, b'9', 0, id, 0, 0, 0]
}

/// Starts a server whose sessions keep running for the given time after their client disconnects.
async fn start_slow_server(net: &MemoryNet, exit_delay: Duration, sessions: Arc<FakeSessions>) {
    let mut id = 0;
    let session = move |mut io: BoxIo| {
        id += 1;
        let (greeting, sessions) = (greeting(id), sessions.clone());
        async move {
            sessions.open.fetch_add(1, Ordering::SeqCst);
            io.write_all(&greeting).await.unwrap();
            let _ = io.read_to_end(&mut Vec::new()).await;
            sleep(exit_delay).await;
            sessions.open.fetch_sub(1, Ordering::SeqCst);
        }
    };
    net.serve(&server(), session).await;
}

#[tokio::test(start_paused = true)]
async fn closing_gate_disconnects_clients_at_once_and_most_server_sessions_later() {
    let cluster = one_primary().await;
    // The time for killing statements counts towards the delay.
    let sessions = Arc::new(FakeSessions {
        stop_duration: Some(Duration::from_millis(100)),
        ..FakeSessions::default()
    });
    start_slow_server(&cluster.net, Duration::ZERO, sessions.clone()).await;
    let gate = new_gate(&cluster, sessions.clone()).await;
    let mut clients = Vec::new();
    for id in 1..=100 {
        let mut client = admitted(&cluster, hello(RequestedSessionKind::ReadWrite)).await;
        assert_eq!(client.read(11).await, greeting(id));
        clients.push(client);
    }

    let closed_at = Instant::now();
    cluster.node(1).role.set_open_epoch(None);
    gate.wait_until_closed().await;
    for client in &mut clients {
        assert_eq!(client.read_to_end().await, b"");
    }
    assert_eq!(closed_at.elapsed(), Duration::ZERO);
    sleep(Duration::from_millis(150)).await;
    assert_eq!(sessions.open.load(Ordering::SeqCst), 84);
    sleep(Duration::from_millis(150)).await;
    assert_eq!(sessions.open.load(Ordering::SeqCst), 0);
}

/// Opens a session to an echo server, and sends a request that the throttle pauses.
async fn paused_request(cluster: &TestCluster) -> (TestClient, WriteThrottle, GateHandle) {
    let echo = |mut io: BoxIo| async move {
        io.write_all(&greeting(1)).await.unwrap();
        let (mut from, mut to) = tokio::io::split(io);
        let _ = tokio::io::copy(&mut from, &mut to).await;
    };
    cluster.net.serve(&server(), echo).await;
    let parts = gate_parts(&cluster.net, &cluster.node(1).role, NodeId(1), server());
    let throttle = parts.throttle.clone();
    let handle = start_gate(&cluster.net, parts).await;
    let mut client = admitted(cluster, hello(RequestedSessionKind::ReadWrite)).await;
    assert_eq!(client.read(11).await, greeting(1));
    throttle.refill(Some(Duration::ZERO));
    throttle.record_cost(1, Duration::from_secs(1), true);
    client.round_trip(b"within a transaction").await;
    throttle.record_commit(1);
    client.send(b"next").await;
    let response = tokio::time::timeout(Duration::from_millis(50), client.read(4)).await;
    assert!(response.is_err(), "the request was not paused");
    (client, throttle, handle)
}

#[tokio::test(start_paused = true)]
async fn throttled_request_continues_with_credit_or_for_a_switchover() {
    let cluster = one_primary().await;
    let (mut client, throttle, handle) = paused_request(&cluster).await;
    throttle.refill(Some(Duration::from_secs(1)));
    assert_eq!(client.read(4).await, b"next");
    throttle.record_commit(1);
    handle.pause_new_sessions(Some(epoch(5)));
    client.round_trip(b"during the switchover").await;
}

#[tokio::test(start_paused = true)]
async fn throttled_request_does_not_pass_after_the_lease_expired() {
    let cluster = one_primary().await;
    let (mut client, throttle, _handle) = paused_request(&cluster).await;
    *cluster.node(1).role.lease_until.lock() = cluster.net.boot_time();
    throttle.refill(None);
    assert_eq!(client.read_to_end().await, b"");
}

/// How long the lease stays expired in [`measure_admission_delay`] after the clients were
/// disconnected.
const LEASE_OUTAGE: Duration = Duration::from_millis(1800);

/// Orphans two sessions by letting the lease expire, then regains the lease and opens a third
/// session.
///
/// The orphans take `exit_delay` to exit, and can commit for `commit_window` after the lease is
/// regained. Returns how long the third session had to wait, and the IDs of the killed sessions.
async fn measure_admission_delay(
    exit_delay: Duration,
    commit_window: Duration,
) -> (Duration, Vec<u32>) {
    let cluster = one_primary().await;
    let role = cluster.node(1).role.clone();
    let sessions = Arc::new(FakeSessions::default());
    start_slow_server(&cluster.net, exit_delay, sessions.clone()).await;
    let handle = new_gate(&cluster, sessions.clone()).await;
    let request = waiting_hello(10_000);
    let mut orphans = Vec::new();
    for id in [1, 2] {
        let mut client = admitted(&cluster, request).await;
        assert_eq!(client.read(11).await, greeting(id));
        orphans.push(client);
    }

    role.expire_lease();
    for mut orphans in orphans {
        assert_eq!(orphans.read_to_end().await, b"");
    }
    handle.wait_until_closed().await;
    assert_eq!(
        handle.primary_sessions(),
        0,
        "the clients must be disconnected"
    );
    sleep(LEASE_OUTAGE).await;
    role.renew_lease();
    let regained_at = Instant::now();
    *sessions.commit_until.lock() = Some(regained_at + commit_window);
    admitted(&cluster, request).await;
    let killed = sessions.killed.lock().iter().copied().collect();
    (regained_at.elapsed(), killed)
}

#[tokio::test(start_paused = true)]
async fn new_sessions_wait_until_orphans_cannot_commit() {
    let zero = Duration::ZERO;
    let result = measure_admission_delay(zero, zero).await;
    assert_eq!(
        result,
        (zero, vec![]),
        "idle orphans exit without being killed"
    );
    let result = measure_admission_delay(LEASE_OUTAGE, zero).await;
    assert_eq!(
        result,
        (zero, vec![1, 2]),
        "the orphans exited before the lease returned"
    );
    let extra_delay = Duration::from_millis(700);
    let result = measure_admission_delay(LEASE_OUTAGE + extra_delay, zero).await;
    assert_eq!(result, (extra_delay, vec![1, 2]));
    let forever = Duration::from_secs(3600);
    let result = measure_admission_delay(forever, zero).await;
    assert_eq!(
        result,
        (ORPHAN_EXIT_TIMEOUT, vec![1, 2]),
        "a long rollback does not block admission"
    );
    let commit_window = Duration::from_secs(4);
    let result = measure_admission_delay(forever, commit_window).await;
    assert_eq!(
        result,
        (commit_window, vec![1, 2]),
        "a pending commit blocks admission"
    );
}

#[tokio::test(start_paused = true)]
async fn checks_lease_for_every_chunk() {
    let cluster = one_primary().await;
    let lease_checks = Arc::clone(&cluster.node(1).role.lease_checks);
    let mut client = open(&cluster, RequestedSessionKind::ReadWrite).await;
    for _ in 0..10 {
        let before = lease_checks.load(Ordering::SeqCst);
        client.round_trip(b"chunk").await;
        assert!(lease_checks.load(Ordering::SeqCst) > before);
    }
}

#[tokio::test(start_paused = true)]
async fn pause_blocks_new_sessions_and_keeps_open_ones() {
    let cluster = one_primary().await;
    let mut old = open(&cluster, RequestedSessionKind::ReadWrite).await;
    cluster.node(1).gate.pause_new_sessions(Some(epoch(5)));
    let not_serving = ConnectionRejectionReason::NotServing;
    let refused = refusal(&cluster, hello(RequestedSessionKind::ReadWrite)).await;
    assert_eq!(refused, not_serving);
    old.round_trip(b"goes on").await;

    let request = waiting_hello(1000);
    let release = async {
        sleep(Duration::from_millis(300)).await;
        cluster.node(1).gate.pause_new_sessions(None);
    };
    tokio::join!(admitted(&cluster, request), release);
}

#[tokio::test(start_paused = true)]
async fn closes_idle_session_immediately_when_epoch_ends() {
    let cluster = one_primary().await;
    let role = &cluster.node(1).role;
    for next_epoch in [None, Some(epoch(9))] {
        role.set_open_epoch(Some(epoch(5)));
        let mut client = open(&cluster, RequestedSessionKind::ReadWrite).await;
        let start = Instant::now();
        role.set_open_epoch(next_epoch);
        assert_eq!(client.read_to_end().await, b"");
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}

/// Acts as a server that endlessly writes the current value of `mark`.
async fn flood(mut io: BoxIo, mark: Arc<AtomicU8>) {
    let chunk = || [mark.load(Ordering::SeqCst); 64];
    while io.write_all(&chunk()).await.is_ok() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_server_bytes_reach_clients_after_close() {
    let (net, role) = (MemoryNet::new(), FakeRole::new(&new_view()));
    let mark = Arc::new(AtomicU8::new(0));
    let marks = Arc::clone(&mark);
    let session = move |io| flood(io, Arc::clone(&marks));
    net.serve(&server(), session).await;
    let handle = start_gate(&net, gate_parts(&net, &role, NodeId(1), server())).await;

    let mut delivered = 0;
    for round in 0..50 {
        mark.store(0, Ordering::SeqCst);
        role.set_open_epoch(Some(epoch(round)));
        let mut readers = Vec::new();
        for _ in 0..4 {
            let mut io = net.connect(&gate_port(NodeId(1))).await.unwrap();
            hello(RequestedSessionKind::ReadWrite)
                .write(&mut io)
                .await
                .unwrap();
            let reply = GateHandshakeReply::read(&mut io).await.unwrap();
            let epoch = Some(epoch(round));
            assert_eq!(reply, GateHandshakeReply::Open { epoch });
            readers.push(tokio::spawn(async move {
                let (mut chunk, mut total) = ([0; 4096], 0);
                while let Ok(count @ 1..) = io.read(&mut chunk).await {
                    assert!(chunk[..count].iter().all(|byte| *byte == 0));
                    total += count;
                }
                total
            }));
        }
        assert!(handle.primary_sessions() > 0);
        sleep(Duration::from_millis(2)).await;
        role.set_open_epoch(None);
        handle.wait_until_closed().await;
        assert_eq!(handle.primary_sessions(), 0);
        mark.store(1, Ordering::SeqCst);
        for reader in readers {
            delivered += reader.await.unwrap();
        }
    }
    assert!(delivered > 0);
}

#[tokio::test(start_paused = true)]
async fn rejects_wrong_cluster_node_member_and_permit() {
    let cluster = one_primary().await;
    let valid = hello(RequestedSessionKind::ReadWrite);
    let (to, from) = (NodeId(3), NodeId(9));
    let other_cluster = GateHandshakeRequest {
        cluster: ClusterId(1),
        ..valid
    };
    let cases = [
        (other_cluster, ConnectionRejectionReason::WrongCluster),
        (
            GateHandshakeRequest { to, ..valid },
            ConnectionRejectionReason::WrongNode,
        ),
        (
            GateHandshakeRequest { from, ..valid },
            ConnectionRejectionReason::NotAMember,
        ),
        (
            hello(RequestedSessionKind::Clone),
            ConnectionRejectionReason::NotServing,
        ),
    ];
    for (hello, reason) in cases {
        assert_eq!(refusal(&cluster, hello).await, reason);
    }
    assert_eq!(*cluster.node(1).received.lock(), b"");
}

#[tokio::test(start_paused = true)]
async fn sends_no_reply_to_malformed_handshake() {
    let cluster = one_primary().await;
    for bytes in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"QRGT\x01\xff\xff",
        b"QRGT\x01\x01\x00x",
    ] {
        let mut io = cluster.net.connect(&gate_port(NodeId(1))).await.unwrap();
        io.write_all(bytes).await.unwrap();
        assert_eq!(TestClient(io).read_to_end().await, b"");
    }
    // A peer that sends nothing is disconnected after the handshake timeout.
    let start = Instant::now();
    let io = cluster.net.connect(&gate_port(NodeId(1))).await.unwrap();
    assert_eq!(TestClient(io).read_to_end().await, b"");
    assert!(start.elapsed() <= HANDSHAKE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn waits_for_grant_as_long_as_requested() {
    let cluster = one_node().await;
    let request = waiting_hello(1000);
    let start = Instant::now();
    let reason = refusal(&cluster, request).await;
    assert_eq!(reason, ConnectionRejectionReason::NotServing);
    assert_eq!(start.elapsed(), Duration::from_secs(1));

    let role = cluster.node(1).role.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(300)).await;
        role.set_open_epoch(Some(epoch(7)));
    });
    let (_, reply) = handshake(&cluster, request).await;
    let open = GateHandshakeReply::Open {
        epoch: Some(epoch(7)),
    };
    assert_eq!(reply.unwrap(), open);
}

#[tokio::test(start_paused = true)]
async fn closes_read_only_session_on_unhealthy_replica() {
    let cluster = one_node().await;
    let role = &cluster.node(1).role;
    role.set_serves_reads(true);
    let mut client = open(&cluster, RequestedSessionKind::ReadOnly).await;
    client.round_trip(b"select").await;
    assert_eq!(cluster.node(1).gate.read_only_sessions(), 1);
    role.set_serves_reads(false);
    assert_eq!(client.read_to_end().await, b"");
    let reason = refusal(&cluster, hello(RequestedSessionKind::ReadOnly)).await;
    assert_eq!(reason, ConnectionRejectionReason::NotServing);
    assert_eq!(cluster.node(1).gate.read_only_sessions(), 0);
}

#[tokio::test(start_paused = true)]
async fn read_only_session_on_primary_closes_with_epoch() {
    let cluster = one_primary().await;
    let mut client = open(&cluster, RequestedSessionKind::ReadOnly).await;
    // The session is waiting for the rest of its login.
    client.send(&packet(1, &[0; 36])[..20]).await;
    cluster.node(1).role.set_open_epoch(None);
    assert_eq!(client.read_to_end().await, b"");
}

#[tokio::test(start_paused = true)]
async fn reports_unreachable_mysqld() {
    let cluster = one_node().await;
    cluster.node(1).role.set_open_epoch(Some(epoch(5)));
    let handle = new_gate(&cluster, Arc::default()).await;
    let reason = refusal(&cluster, hello(RequestedSessionKind::ReadWrite)).await;
    assert_eq!(reason, ConnectionRejectionReason::ServerDown);
    assert_eq!(handle.primary_sessions(), 0);
}

/// Starts a gate with TLS in front of an echo server. Returns the network and a function that
/// creates a node's TLS configuration.
async fn start_with_tls() -> (MemoryNet, impl Fn(u64) -> ClusterTls) {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    let dir = tempfile::tempdir().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.path().join("ca.pem"), ca.pem()).unwrap();
    let load = move |node: u64| {
        let path = |name: &str| dir.path().join(name);
        let key = KeyPair::generate().unwrap();
        let name = quorate_net::node_server_name(NodeId(node));
        let params = CertificateParams::new(vec![name]).unwrap();
        let certificate = params.signed_by(&key, &ca).unwrap();
        std::fs::write(path("node.pem"), certificate.pem()).unwrap();
        std::fs::write(path("node.key"), key.serialize_pem()).unwrap();
        ClusterTls::load(&path("ca.pem"), &path("node.pem"), &path("node.key")).unwrap()
    };
    let cluster = one_primary().await;
    let server = Endpoint::Tcp("node-1:5".to_owned());
    let mut parts = gate_parts(&cluster.net, &cluster.node(1).role, NodeId(1), server);
    parts.tls = Some(load(1));
    start_gate(&cluster.net, parts).await;
    (cluster.net, load)
}

#[tokio::test]
async fn tls_prevents_impersonating_another_member() {
    let (net, load) = start_with_tls().await;
    for (certificate_of, served) in [(2, true), (3, false)] {
        let io = net.connect(&gate_port(NodeId(1))).await.unwrap();
        let tls = load(certificate_of);
        let name = quorate_net::node_server_name(NodeId(1));
        let mut io = tls.connect(io, &name).await.unwrap();
        // The request claims to come from node 2.
        hello(RequestedSessionKind::ReadWrite)
            .write(&mut io)
            .await
            .unwrap();
        let reply = GateHandshakeReply::read(&mut io).await;
        assert_eq!(matches!(reply, Ok(GateHandshakeReply::Open { .. })), served);
        if served {
            let mut client = TestClient(io);
            client.read_greeting_node().await;
            client.0.write_all(b"question").await.unwrap();
            client.0.flush().await.unwrap();
            assert_eq!(client.read(8).await, b"question");
        }
    }
}

/// Clone traffic depends only on the permit, not on the lease or the node's role.
#[tokio::test(start_paused = true)]
async fn forwards_clone_traffic_only_while_permit_is_open() {
    let cluster = one_node().await;
    let node = cluster.node(1);
    *node.permit.lock() = Some(NodeId(3));
    let reason = refusal(&cluster, hello(RequestedSessionKind::Clone)).await;
    assert_eq!(reason, ConnectionRejectionReason::NotServing);

    *node.permit.lock() = Some(NodeId(2));
    let mut client = open(&cluster, RequestedSessionKind::Clone).await;
    client.round_trip(b"a page").await;
    assert_eq!(
        node.gate.primary_sessions(),
        0,
        "a clone is not a session of any epoch"
    );

    *node.permit.lock() = None;
    client.send(b"another").await;
    assert_eq!(client.read_to_end().await, b"");
    assert_eq!(*node.received.lock(), b"a page");
}

#[tokio::test(start_paused = true)]
async fn clone_tunnel_waits_until_donor_sees_permit() {
    let cluster = one_node().await;
    let listener = cluster.net.listen(&Endpoint::Tcp("way".to_owned())).await;
    let received = Arc::default();
    let tunnel = crate::CloneTunnel {
        net: cluster.net.clone(),
        tls: None,
        cluster: CLUSTER,
        recipient: NodeId(2),
        donor: NodeId(1),
        gate: Some(gate_port(NodeId(1))),
        received: Arc::clone(&received),
        failure: Arc::default(),
    };
    tokio::spawn(tunnel.run(listener.unwrap()));
    let connected = cluster.net.connect(&Endpoint::Tcp("way".to_owned())).await;
    let mut client = TestClient(connected.unwrap());
    sleep(Duration::from_secs(1)).await;
    *cluster.node(1).permit.lock() = Some(NodeId(2));
    client.read_greeting_node().await;
    client.round_trip(b"a page").await;
    assert!(received.load(Ordering::Relaxed) > 0);
}

/// Otherwise a statement waiting for a lock would acquire it from a session that was closed first.
#[tokio::test(start_paused = true)]
async fn stops_all_statements_before_closing_mysqld_sessions() {
    let cluster = one_primary().await;
    let role = cluster.node(1).role.clone();
    let sessions = Arc::new(FakeSessions {
        stop_duration: Some(Duration::from_millis(500)),
        ..FakeSessions::default()
    });
    start_slow_server(&cluster.net, Duration::ZERO, sessions.clone()).await;
    let handle = new_gate(&cluster, sessions.clone()).await;
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = admitted(&cluster, hello(RequestedSessionKind::ReadWrite)).await;
        client.read(11).await;
        clients.push(client);
    }
    let closed_at = Instant::now();
    role.set_open_epoch(None);
    handle.wait_until_closed().await;
    assert_eq!(
        closed_at.elapsed(),
        Duration::ZERO,
        "closing the gate does not wait for statements to be killed"
    );
    sleep(Duration::from_secs(1)).await;
    let open = sessions.open_when_stopped.lock();
    assert_eq!(*open, [3], "killed once, while all sessions were open");
    assert_eq!(sessions.open.load(Ordering::SeqCst), 0);
}
