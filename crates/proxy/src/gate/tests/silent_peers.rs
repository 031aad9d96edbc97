//! Tests of the closing of sessions whose clients' node has stopped responding.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use super::*;
use crate::gate::silent_peers::POLL_INTERVAL;
use crate::testing::{FakePeerContacts, PEER_SILENCE_TIMEOUT};

const LONG_TIME: Duration = Duration::from_secs(60);

/// A reader that always fails.
struct ResetReader;

impl AsyncRead for ResetReader {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Poll::Ready(Err(std::io::ErrorKind::UnexpectedEof.into()))
    }
}

/// Turns the end of a stream into an error, as TLS does when the peer just closes its socket.
fn fail_at_end(io: BoxIo) -> BoxIo {
    let (reader, writer) = tokio::io::split(io);
    BoxIo::new(tokio::io::join(reader.chain(ResetReader), writer))
}

/// A primary whose sessions keep executing a statement after their client has left.
struct BusyPrimary {
    cluster: TestCluster,
    sessions: Arc<FakeSessions>,
    contacts: Arc<FakePeerContacts>,
    gate: GateHandle,
}

impl BusyPrimary {
    async fn start() -> Self {
        let cluster = one_primary().await;
        let (sessions, contacts) = (Arc::<FakeSessions>::default(), Arc::default());
        start_slow_server(&cluster.net, 10 * LONG_TIME, sessions.clone()).await;
        let mut parts = gate_parts(&cluster.net, &cluster.node(1).role, NodeId(1), server());
        parts.server_sessions = sessions.clone();
        parts.peer_contacts = Arc::<FakePeerContacts>::clone(&contacts);
        let mut listener = cluster.net.listen(&gate_port(NodeId(1))).await.unwrap();
        listener.incoming = Box::pin(listener.incoming.map(|io| io.map(fail_at_end)));
        let (gate, handle) = Gate::new(parts);
        tokio::spawn(gate.run(listener));
        Self {
            cluster,
            sessions,
            contacts,
            gate: handle,
        }
    }

    async fn open_from(&self, node: u64) -> TestClient {
        let from = NodeId(node);
        let request = GateHandshakeRequest {
            from,
            ..waiting_hello(0)
        };
        let mut client = admitted(&self.cluster, request).await;
        client.read(11).await;
        client
    }

    fn lose_contact(&self) {
        *self.contacts.lost_at.lock() = Some(Instant::now());
    }

    fn killed(&self) -> Vec<u32> {
        self.sessions.killed.lock().iter().copied().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn only_sessions_of_the_silent_node_are_closed() {
    let primary = BusyPrimary::start().await;
    let _local = primary.open_from(1).await;
    let mut silent = primary.open_from(2).await;
    let (_idle, mut active) = (primary.open_from(3).await, primary.open_from(3).await);
    sleep(LONG_TIME).await;
    assert_eq!(primary.gate.primary_sessions(), 4);

    primary.lose_contact();
    let lost_at = Instant::now();
    let closed = async {
        assert_eq!(silent.read_to_end().await, b"");
        lost_at.elapsed()
    };
    let send_requests = async {
        while lost_at.elapsed() < LONG_TIME {
            active.send(b"request").await;
            sleep(PEER_SILENCE_TIMEOUT / 2).await;
        }
    };
    let (closed_after, ()) = tokio::join!(tokio::time::timeout(LONG_TIME, closed), send_requests);
    let expected = PEER_SILENCE_TIMEOUT..=PEER_SILENCE_TIMEOUT + POLL_INTERVAL;
    assert!(expected.contains(&closed_after.unwrap()));
    assert_eq!(primary.gate.primary_sessions(), 3);
    assert_eq!(primary.killed(), [2]);

    let _returned = primary.open_from(2).await;
    sleep(PEER_SILENCE_TIMEOUT / 4).await;
    assert_eq!(primary.gate.primary_sessions(), 4);
}

#[tokio::test(start_paused = true)]
async fn statement_on_a_closed_connection_is_killed_only_if_the_node_is_gone() {
    for (fault, killed) in [
        ("none", vec![]),
        ("restart", vec![1]),
        ("silence", vec![1, 2]),
    ] {
        let primary = BusyPrimary::start().await;
        let (closed, _open) = (primary.open_from(2).await, primary.open_from(2).await);
        drop(closed);
        if fault == "silence" {
            primary.lose_contact();
        }
        primary
            .contacts
            .is_down
            .store(fault == "restart", Ordering::SeqCst);
        sleep(2 * POLL_INTERVAL).await;
        primary.contacts.is_down.store(false, Ordering::SeqCst);
        sleep(LONG_TIME).await;
        assert_eq!(primary.killed(), killed, "{fault}");
    }
}
