//! Tests of the gate's admission, lease checks, fencing and throttling.

use std::sync::atomic::{AtomicU8, Ordering};

use quorate_net::Net;
use quorate_types::ClusterId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

use super::lost::{LEASE_BACK_MAX, LOST_MAX};
use super::service::HANDSHAKE_MAX;
use super::*;
use crate::ProxySettings;
use crate::gate::protocol::{HandshakeError, Hello, Purpose, RefusalReason, Reply};
use crate::testing::{
    CLUSTER, Client, FakeRole, FakeSessions, MemoryNet, TestCluster, epoch, gate_parts, gate_port,
    new_view, packet, start_gate,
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

fn hello(purpose: Purpose) -> Hello {
    Hello {
        cluster: CLUSTER,
        from: NodeId(2),
        to: NodeId(1),
        purpose,
        wait_ms: 0,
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
fn patient(wait_ms: u32) -> Hello {
    Hello {
        wait_ms,
        ..hello(Purpose::ReadWrite)
    }
}

async fn ask(cluster: &TestCluster, hello: Hello) -> (Client, Result<Reply, HandshakeError>) {
    let mut io = cluster.net.connect(&gate_port(NodeId(1))).await.unwrap();
    hello.write(&mut io).await.unwrap();
    let answer = Reply::read(&mut io).await;
    (Client(io), answer)
}

async fn admitted(cluster: &TestCluster, hello: Hello) -> Client {
    let (client, answer) = ask(cluster, hello).await;
    assert!(matches!(answer, Ok(Reply::Open { .. })), "{answer:?}");
    client
}

async fn open(cluster: &TestCluster, purpose: Purpose) -> Client {
    let mut client = admitted(cluster, hello(purpose)).await;
    client.greeted_by().await;
    client
}

async fn refusal(cluster: &TestCluster, hello: Hello) -> RefusalReason {
    match ask(cluster, hello).await.1 {
        Ok(Reply::Refused(refusal)) => refusal.reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

/// Covers threat A19.
#[tokio::test(start_paused = true)]
async fn a_chunk_that_arrives_after_the_lease_ended_never_reaches_the_server() {
    let cluster = one_primary().await;
    let node = cluster.node(1);
    let mut client = open(&cluster, Purpose::ReadWrite).await;
    client.round_trip(b"before").await;

    // Nothing announces the expiry: only a check of the clock reveals it.
    *node.role.lease_until.lock().unwrap() = cluster.net.boot_time() + Duration::from_millis(100);
    sleep(Duration::from_millis(99)).await;
    client.round_trip(b", in time").await;
    sleep(Duration::from_millis(1)).await;
    client.send(b", too late").await;

    assert_eq!(client.rest().await, b"");
    assert_eq!(*node.received.lock().unwrap(), b"before, in time");
}

/// Requests sent without the lease are delayed, and idle sessions are unaffected.
#[tokio::test(start_paused = true)]
async fn a_lease_that_comes_back_soon_ends_no_session_and_lets_nothing_pass_meanwhile() {
    let cluster = one_primary().await;
    let node = cluster.node(1);
    let mut busy = open(&cluster, Purpose::ReadWrite).await;
    let mut idle = open(&cluster, Purpose::ReadWrite).await;

    *node.role.lease_until.lock().unwrap() = Duration::ZERO;
    busy.send(b"held").await;
    sleep(LEASE_BACK_MAX - Duration::from_millis(20)).await;
    assert_eq!(*node.received.lock().unwrap(), b"");
    node.role.renew_lease();
    assert_eq!(busy.read(4).await, b"held");
    idle.round_trip(b", idle").await;
    assert_eq!(*node.received.lock().unwrap(), b"held, idle");

    // Closing the gate explicitly skips the grace period.
    node.role.end_lease();
    busy.send(b"never").await;
    sleep(Duration::from_millis(20)).await;
    let ordered = Instant::now();
    node.role.order(None);
    node.gate.closed().await;
    assert_eq!(ordered.elapsed(), Duration::ZERO);
    assert_eq!(busy.rest().await, b"");
    assert_eq!(*node.received.lock().unwrap(), b"held, idle");
}

#[tokio::test(start_paused = true)]
async fn an_idle_session_ends_when_the_lease_stays_away() {
    let cluster = one_primary().await;
    let role = &cluster.node(1).role;
    let mut client = open(&cluster, Purpose::ReadWrite).await;
    for _ in 0..3 {
        role.end_lease();
        sleep(LEASE_BACK_MAX - Duration::from_millis(1)).await;
        role.renew_lease();
        sleep(Duration::from_millis(1)).await;
    }
    role.end_lease();
    let ended = Instant::now();
    assert_eq!(client.rest().await, b"");
    assert_eq!(ended.elapsed(), LEASE_BACK_MAX);
}

/// Builds the part of a server greeting that the gate reads, with this connection ID.
fn greeting(id: u8) -> [u8; 11] {
    [7, 0, 0, 0, 10, b'9', 0, id, 0, 0, 0]
}

/// Starts a server whose sessions keep running for the given time after their client disconnects.
async fn start_slow(net: &MemoryNet, needs: Duration, sessions: Arc<FakeSessions>) {
    let mut id = 0;
    let session = move |mut io: BoxIo| {
        id += 1;
        let (greeting, sessions) = (greeting(id), sessions.clone());
        async move {
            sessions.open.fetch_add(1, Ordering::SeqCst);
            io.write_all(&greeting).await.unwrap();
            let _ = io.read_to_end(&mut Vec::new()).await;
            sleep(needs).await;
            sessions.open.fetch_sub(1, Ordering::SeqCst);
        }
    };
    net.serve(&server(), session).await;
}

/// Opens a session to an echo server, and sends a request that the throttle pauses.
async fn paused_request(cluster: &TestCluster) -> (Client, Throttle, GateHandle) {
    let echo = |mut io: BoxIo| async move {
        io.write_all(&greeting(1)).await.unwrap();
        let (mut from, mut to) = tokio::io::split(io);
        let _ = tokio::io::copy(&mut from, &mut to).await;
    };
    cluster.net.serve(&server(), echo).await;
    let parts = gate_parts(&cluster.net, &cluster.node(1).role, NodeId(1), server());
    let throttle = parts.throttle.clone();
    let handle = start_gate(&cluster.net, parts).await;
    let mut client = admitted(cluster, hello(Purpose::ReadWrite)).await;
    assert_eq!(client.read(11).await, greeting(1));
    throttle.refill(Some(Duration::ZERO));
    throttle.note_cost(1, Duration::from_secs(1), true);
    client.round_trip(b"within a transaction").await;
    throttle.note_commit(1);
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
    throttle.note_commit(1);
    handle.hold(Some(epoch(5)));
    client.round_trip(b"during the switchover").await;
}

#[tokio::test(start_paused = true)]
async fn throttled_request_does_not_pass_after_the_lease_expired() {
    let cluster = one_primary().await;
    let (mut client, throttle, _handle) = paused_request(&cluster).await;
    *cluster.node(1).role.lease_until.lock().unwrap() = cluster.net.boot_time();
    throttle.refill(None);
    assert_eq!(client.rest().await, b"");
}

/// How long the lease stays expired in [`begins_after_lease_came_back`] after the clients were
/// disconnected.
const AWAY: Duration = Duration::from_millis(1800);

/// Orphans two sessions by letting the lease expire, then regains the lease and opens a third
/// session.
///
/// The orphans take `exit_delay` to exit, and can commit for `commit_window` after the lease is
/// regained. Returns how long the third session had to wait, and the IDs of the sessions whose
/// statements were killed.
async fn begins_after_lease_came_back(needs: Duration, commits: Duration) -> (Duration, Vec<u32>) {
    let cluster = one_primary().await;
    let role = cluster.node(1).role.clone();
    let sessions = Arc::new(FakeSessions::default());
    start_slow(&cluster.net, needs, sessions.clone()).await;
    let handle = new_gate(&cluster, sessions.clone()).await;
    let patient = patient(10_000);
    let mut lost = Vec::new();
    for id in [1, 2] {
        let mut client = admitted(&cluster, patient).await;
        assert_eq!(client.read(11).await, greeting(id));
        lost.push(client);
    }

    role.end_lease();
    for mut lost in lost {
        assert_eq!(lost.rest().await, b"");
    }
    handle.closed().await;
    assert_eq!(
        handle.primary_sessions(),
        0,
        "the clients must be disconnected"
    );
    sleep(AWAY).await;
    role.renew_lease();
    let back = Instant::now();
    *sessions.commit_until.lock().unwrap() = Some(back + commits);
    admitted(&cluster, patient).await;
    let stopped = sessions.stopped.lock().unwrap().iter().copied().collect();
    (back.elapsed(), stopped)
}

#[tokio::test(start_paused = true)]
async fn after_a_lease_came_back_sessions_begin_when_those_that_ended_can_commit_nothing() {
    let zero = Duration::ZERO;
    let begun = begins_after_lease_came_back(zero, zero).await;
    assert_eq!(begun, (zero, vec![]), "idle orphans exit without being killed");
    let begun = begins_after_lease_came_back(AWAY, zero).await;
    assert_eq!(begun, (zero, vec![1, 2]), "the orphans exited before the lease returned");
    let waits = Duration::from_millis(700);
    let begun = begins_after_lease_came_back(AWAY + waits, zero).await;
    assert_eq!(begun, (waits, vec![1, 2]));
    let for_ever = Duration::from_secs(3600);
    let begun = begins_after_lease_came_back(for_ever, zero).await;
    assert_eq!(begun, (LOST_MAX, vec![1, 2]), "a long rollback does not block admission");
    let commits = Duration::from_secs(4);
    let begun = begins_after_lease_came_back(for_ever, commits).await;
    assert_eq!(begun, (commits, vec![1, 2]), "a pending commit blocks admission");
}

#[tokio::test(start_paused = true)]
async fn every_chunk_is_asked_for() {
    let cluster = one_primary().await;
    let asked = Arc::clone(&cluster.node(1).role.asked);
    let mut client = open(&cluster, Purpose::ReadWrite).await;
    for _ in 0..10 {
        let before = asked.load(Ordering::SeqCst);
        client.round_trip(b"chunk").await;
        assert!(asked.load(Ordering::SeqCst) > before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_gate_on_hold_takes_no_session_and_keeps_those_that_it_has() {
    let cluster = one_primary().await;
    let mut old = open(&cluster, Purpose::ReadWrite).await;
    cluster.node(1).gate.hold(Some(epoch(5)));
    let not_serving = RefusalReason::NotServing;
    let refused = refusal(&cluster, hello(Purpose::ReadWrite)).await;
    assert_eq!(refused, not_serving);
    old.round_trip(b"goes on").await;

    let patient = patient(1000);
    let release = async {
        sleep(Duration::from_millis(300)).await;
        cluster.node(1).gate.hold(None);
    };
    tokio::join!(admitted(&cluster, patient), release);
}

#[tokio::test(start_paused = true)]
async fn an_idle_session_ends_at_once_with_its_epoch() {
    let cluster = one_primary().await;
    let role = &cluster.node(1).role;
    for over in [None, Some(epoch(9))] {
        role.order(Some(epoch(5)));
        let mut client = open(&cluster, Purpose::ReadWrite).await;
        let start = Instant::now();
        role.order(over);
        assert_eq!(client.rest().await, b"");
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}

/// Acts as a server that endlessly writes the current value of `mark`.
async fn flood(mut io: BoxIo, mark: Arc<AtomicU8>) {
    let chunk = || [mark.load(Ordering::SeqCst); 64];
    while io.write_all(&chunk()).await.is_ok() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_byte_that_the_server_writes_after_the_gate_closed_reaches_a_client() {
    let (net, role) = (MemoryNet::new(), FakeRole::new(&new_view()));
    let mark = Arc::new(AtomicU8::new(0));
    let marks = Arc::clone(&mark);
    let session = move |io| flood(io, Arc::clone(&marks));
    net.serve(&server(), session).await;
    let handle = start_gate(&net, gate_parts(&net, &role, NodeId(1), server())).await;

    let mut delivered = 0;
    for round in 0..50 {
        mark.store(0, Ordering::SeqCst);
        role.order(Some(epoch(round)));
        let mut readers = Vec::new();
        for _ in 0..4 {
            let mut io = net.connect(&gate_port(NodeId(1))).await.unwrap();
            hello(Purpose::ReadWrite).write(&mut io).await.unwrap();
            let answer = Reply::read(&mut io).await.unwrap();
            let epoch = Some(epoch(round));
            assert_eq!(answer, Reply::Open { epoch });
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
        role.order(None);
        handle.closed().await;
        assert_eq!(handle.primary_sessions(), 0);
        mark.store(1, Ordering::SeqCst);
        for reader in readers {
            delivered += reader.await.unwrap();
        }
    }
    assert!(delivered > 0);
}

#[tokio::test(start_paused = true)]
async fn strangers_and_strays_are_refused_with_the_reason() {
    let cluster = one_primary().await;
    let ours = hello(Purpose::ReadWrite);
    let (to, from) = (NodeId(3), NodeId(9));
    let stray = Hello {
        cluster: ClusterId(1),
        ..ours
    };
    let cases = [
        (stray, RefusalReason::WrongCluster),
        (Hello { to, ..ours }, RefusalReason::WrongNode),
        (Hello { from, ..ours }, RefusalReason::NotAMember),
        (hello(Purpose::Clone), RefusalReason::NotServing),
    ];
    for (hello, reason) in cases {
        assert_eq!(refusal(&cluster, hello).await, reason);
    }
    assert_eq!(*cluster.node(1).received.lock().unwrap(), b"");
}

#[tokio::test(start_paused = true)]
async fn a_stranger_who_does_not_speak_the_protocol_gets_nothing() {
    let cluster = one_primary().await;
    for bytes in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"QRGT\x01\xff\xff",
        b"QRGT\x01\x01\x00x",
    ] {
        let mut io = cluster.net.connect(&gate_port(NodeId(1))).await.unwrap();
        io.write_all(bytes).await.unwrap();
        assert_eq!(Client(io).rest().await, b"");
    }
    // A peer that sends nothing is disconnected after the handshake timeout.
    let start = Instant::now();
    let io = cluster.net.connect(&gate_port(NodeId(1))).await.unwrap();
    assert_eq!(Client(io).rest().await, b"");
    assert!(start.elapsed() <= HANDSHAKE_MAX);
}

#[tokio::test(start_paused = true)]
async fn a_gate_waits_for_its_node_as_long_as_it_is_asked_to() {
    let cluster = one_node().await;
    let patient = patient(1000);
    let start = Instant::now();
    let reason = refusal(&cluster, patient).await;
    assert_eq!(reason, RefusalReason::NotServing);
    assert_eq!(start.elapsed(), Duration::from_secs(1));

    let role = cluster.node(1).role.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(300)).await;
        role.order(Some(epoch(7)));
    });
    let (_, answer) = ask(&cluster, patient).await;
    let open = Reply::Open {
        epoch: Some(epoch(7)),
    };
    assert_eq!(answer.unwrap(), open);
}

#[tokio::test(start_paused = true)]
async fn a_read_only_session_ends_when_the_replica_is_no_longer_fit() {
    let cluster = one_node().await;
    let role = &cluster.node(1).role;
    role.set_reads(true);
    let mut client = open(&cluster, Purpose::ReadOnly).await;
    client.round_trip(b"select").await;
    assert_eq!(cluster.node(1).gate.read_only_sessions(), 1);
    role.set_reads(false);
    assert_eq!(client.rest().await, b"");
    let reason = refusal(&cluster, hello(Purpose::ReadOnly)).await;
    assert_eq!(reason, RefusalReason::NotServing);
    assert_eq!(cluster.node(1).gate.read_only_sessions(), 0);
}

#[tokio::test(start_paused = true)]
async fn reads_on_a_primary_live_with_its_epoch() {
    let cluster = one_primary().await;
    let mut client = open(&cluster, Purpose::ReadOnly).await;
    client.round_trip(&packet(1, &[0; 36])).await;
    cluster.node(1).role.order(None);
    assert_eq!(client.rest().await, b"");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_down_is_said_to_be_down() {
    let cluster = one_node().await;
    cluster.node(1).role.order(Some(epoch(5)));
    let handle = new_gate(&cluster, Arc::default()).await;
    let reason = refusal(&cluster, hello(Purpose::ReadWrite)).await;
    assert_eq!(reason, RefusalReason::ServerDown);
    assert_eq!(handle.primary_sessions(), 0);
}

/// Starts a gate with TLS in front of an echo server. Returns the network and a function that
/// creates a node's TLS configuration.
async fn start_with_tls() -> (MemoryNet, impl Fn(u64) -> Tls) {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    let folder = tempfile::tempdir().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(folder.path().join("ca.pem"), ca.pem()).unwrap();
    let load = move |node: u64| {
        let path = |name: &str| folder.path().join(name);
        let key = KeyPair::generate().unwrap();
        let name = quorate_net::node_server_name(NodeId(node));
        let params = CertificateParams::new(vec![name]).unwrap();
        let certificate = params.signed_by(&key, &ca).unwrap();
        std::fs::write(path("node.pem"), certificate.pem()).unwrap();
        std::fs::write(path("node.key"), key.serialize_pem()).unwrap();
        Tls::load(&path("ca.pem"), &path("node.pem"), &path("node.key")).unwrap()
    };
    let cluster = one_primary().await;
    let server = Endpoint::Tcp("node-1:5".to_owned());
    let mut parts = gate_parts(&cluster.net, &cluster.node(1).role, NodeId(1), server);
    parts.tls = Some(load(1));
    start_gate(&cluster.net, parts).await;
    (cluster.net, load)
}

#[tokio::test]
async fn with_tls_a_member_cannot_speak_for_another() {
    let (net, load) = start_with_tls().await;
    for (certificate_of, served) in [(2, true), (3, false)] {
        let io = net.connect(&gate_port(NodeId(1))).await.unwrap();
        let tls = load(certificate_of);
        let name = quorate_net::node_server_name(NodeId(1));
        let mut io = tls.connect(io, &name).await.unwrap();
        // The request claims to come from node 2.
        hello(Purpose::ReadWrite).write(&mut io).await.unwrap();
        let answer = Reply::read(&mut io).await;
        assert_eq!(matches!(answer, Ok(Reply::Open { .. })), served);
        if served {
            let mut client = Client(io);
            client.greeted_by().await;
            client.0.write_all(b"question").await.unwrap();
            client.0.flush().await.unwrap();
            assert_eq!(client.read(8).await, b"question");
        }
    }
}

/// Clone traffic depends only on the permit, not on the lease or the node's role.
#[tokio::test(start_paused = true)]
async fn clone_traffic_passes_while_the_permit_is_open_and_no_longer() {
    let cluster = one_node().await;
    let node = cluster.node(1);
    *node.permit.lock().unwrap() = Some(NodeId(3));
    let not_its_permit = refusal(&cluster, hello(Purpose::Clone)).await;
    assert_eq!(not_its_permit, RefusalReason::NotServing);

    *node.permit.lock().unwrap() = Some(NodeId(2));
    let mut client = open(&cluster, Purpose::Clone).await;
    client.round_trip(b"a page").await;
    assert_eq!(node.gate.primary_sessions(), 0, "a clone is not a session of any epoch");

    *node.permit.lock().unwrap() = None;
    client.send(b"another").await;
    assert_eq!(client.rest().await, b"");
    assert_eq!(*node.received.lock().unwrap(), b"a page");
}

#[tokio::test(start_paused = true)]
async fn a_recipient_waits_for_the_donor_to_learn_of_the_permit() {
    let cluster = one_node().await;
    let listener = cluster.net.listen(&Endpoint::Tcp("way".to_owned())).await;
    let received = Arc::default();
    let way = crate::CloneWay {
        net: cluster.net.clone(),
        tls: None,
        cluster: CLUSTER,
        recipient: NodeId(2),
        donor: NodeId(1),
        gate: Some(gate_port(NodeId(1))),
        received: Arc::clone(&received),
        failure: Arc::default(),
    };
    tokio::spawn(way.run(listener.unwrap()));
    let connected = cluster.net.connect(&Endpoint::Tcp("way".to_owned())).await;
    let mut client = Client(connected.unwrap());
    sleep(Duration::from_secs(1)).await;
    *cluster.node(1).permit.lock().unwrap() = Some(NodeId(2));
    client.greeted_by().await;
    client.round_trip(b"a page").await;
    assert!(received.load(Ordering::Relaxed) > 0);
}

/// Otherwise a statement waiting for a lock would acquire it from a session that was closed first.
#[tokio::test(start_paused = true)]
async fn no_session_ends_by_order_before_all_statements_are_stopped() {
    let cluster = one_primary().await;
    let role = cluster.node(1).role.clone();
    let sessions = Arc::new(FakeSessions {
        stop_takes: Some(Duration::from_millis(500)),
        ..FakeSessions::default()
    });
    start_slow(&cluster.net, Duration::ZERO, sessions.clone()).await;
    let handle = new_gate(&cluster, sessions.clone()).await;
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = admitted(&cluster, hello(Purpose::ReadWrite)).await;
        client.read(11).await;
        clients.push(client);
    }
    let ordered = Instant::now();
    role.order(None);
    handle.closed().await;
    assert_eq!(
        ordered.elapsed(),
        Duration::ZERO,
        "closing the gate does not wait for statements to be killed"
    );
    sleep(Duration::from_secs(1)).await;
    let open = sessions.open_when_stopped.lock().unwrap();
    assert_eq!(*open, [3], "killed once, while all sessions were open");
    assert_eq!(sessions.open.load(Ordering::SeqCst), 0);
}
