//! Tests of a follower whose disk hangs while the leader's requests are interrupted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quorate_consensus::apply::Snapshot;
use quorate_types::{Epoch, LeaderId, LogId, LogIndex, NodeId, Term};
use quorate_wire::encode_command;
use quorate_wire::v1::{self, raft_client::RaftClient};
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::harness::{TestCluster, transactions};

/// The term of the fake leader, higher than any term that the test cluster reaches.
const TERM: u64 = 10;
const ENTRY_BYTES: usize = 1 << 20;
/// Number of entries to send. Together they exceed a follower's limit for unsynced bytes.
const ENTRIES: u64 = 32;

/// A fake leader that sends raw gRPC requests to a follower.
#[derive(Clone)]
struct FakeLeader {
    address: String,
    peer: v1::Peer,
}

impl FakeLeader {
    /// Starts `follower` as a new node, and returns a fake leader that it follows.
    async fn for_new_follower(cluster: &mut TestCluster, follower: NodeId) -> Self {
        cluster.launch(follower, None).await;
        let leader = Self {
            address: format!("http://{}", cluster.address(follower)),
            peer: cluster.peer_identity(NodeId(1), follower),
        };
        let heartbeat = v1::HeartbeatRequest {
            has_recent_lease: false,
            peer: Some(leader.peer.clone()),
            vote: Some(leader.vote()),
            previous: None,
            committed: None,
        };
        let mut client = leader.connect().await;
        client
            .heartbeat(heartbeat)
            .await
            .expect("the follower accepts the heartbeat");
        leader
    }

    async fn connect(&self) -> RaftClient<Channel> {
        let endpoint = Endpoint::from_shared(self.address.clone()).expect("the address is valid");
        RaftClient::new(endpoint.connect().await.expect("connect to the follower"))
    }

    fn vote(&self) -> v1::Vote {
        v1::Vote {
            term: TERM,
            node: self.peer.from,
            committed: true,
        }
    }

    fn log_id(&self, index: u64) -> v1::LogId {
        v1::LogId {
            term: TERM,
            node: self.peer.from,
            index,
        }
    }

    fn entry(&self, index: u64) -> v1::AppendRequest {
        let leader = LeaderId {
            term: Term(TERM),
            node: NodeId(self.peer.from),
        };
        let epoch = Epoch(LogId {
            leader,
            index: LogIndex(0),
        });
        let payload = encode_command(&transactions(epoch, index + 1, 1, ENTRY_BYTES));
        v1::AppendRequest {
            peer: (index == 0).then(|| self.peer.clone()),
            vote: Some(self.vote()),
            previous: index.checked_sub(1).map(|index| self.log_id(index)),
            committed: None,
            entries: vec![v1::Entry {
                log_id: Some(self.log_id(index)),
                body: Some(v1::entry::Body::Payload(payload)),
            }],
        }
    }

    /// Streams the log from its first entry, and counts the requests in `sent`.
    async fn append(self, sent: Arc<AtomicU64>) {
        let mut client = self.connect().await;
        let requests = stream::iter(0..ENTRIES).map(move |index| {
            sent.fetch_add(1, Ordering::Relaxed);
            self.entry(index)
        });
        let responses = client.append(requests).await;
        let mut responses = responses
            .expect("the follower accepts the append stream")
            .into_inner();
        while responses.next().await.is_some() {}
    }

    /// Sends a snapshot whose last entry is at `index`.
    async fn send_snapshot(self, index: u64) -> v1::SnapshotResponse {
        let data = Snapshot::default().encode();
        let voter = v1::RaftNode {
            id: self.peer.from,
            address: "127.0.0.1:1".into(),
            incarnation: self.peer.incarnation,
        };
        let head = v1::SnapshotHead {
            vote: Some(self.vote()),
            last: Some(self.log_id(index)),
            membership_log_id: Some(self.log_id(0)),
            membership: Some(v1::Membership {
                configs: vec![v1::NodeSet {
                    ids: vec![voter.id],
                }],
                nodes: vec![voter],
            }),
            length: data.len() as u64,
            peer: Some(self.peer.clone()),
        };
        let parts = [
            v1::snapshot_chunk::Part::Head(head),
            v1::snapshot_chunk::Part::Data(data),
        ];
        let chunks = parts.map(|part| v1::SnapshotChunk { part: Some(part) });
        let response = self.connect().await.snapshot(stream::iter(chunks)).await;
        response
            .expect("the follower accepts the snapshot")
            .into_inner()
    }
}

fn alive_tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// Waits until `count` is nonzero and has stopped growing, and returns its value.
async fn wait_until_stable(count: &AtomicU64) -> u64 {
    let mut before = 0;
    loop {
        sleep(Duration::from_millis(300)).await;
        let now = count.load(Ordering::Relaxed);
        if now == before && now > 0 {
            return now;
        }
        before = now;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_append_streams_leak_no_tasks() {
    let mut cluster = TestCluster::start(1).await;
    let follower = NodeId(2);
    let leader = FakeLeader::for_new_follower(&mut cluster, follower).await;
    cluster.stall(follower).set(true);
    let before = alive_tasks();
    for _ in 0..8 {
        // Use a separate runtime, because shutting it down closes the connection.
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("build a runtime");
        let sent = Arc::new(AtomicU64::new(0));
        runtime.spawn(leader.clone().append(sent.clone()));
        let sent = wait_until_stable(&sent).await;
        assert!(
            sent < ENTRIES,
            "the follower received all entries without syncing"
        );
        runtime.shutdown_background();
    }
    let deadline = Instant::now() + Duration::from_secs(10);
    while alive_tasks() > before {
        let leaked = alive_tasks() - before;
        assert!(Instant::now() < deadline, "{leaked} tasks leaked");
        sleep(Duration::from_millis(20)).await;
    }
    cluster.stall(follower).set(false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resent_snapshot_is_acknowledged_only_when_durable() {
    let mut cluster = TestCluster::start(1).await;
    let follower = NodeId(2);
    let leader = FakeLeader::for_new_follower(&mut cluster, follower).await;
    cluster.stall(follower).set(true);
    let send = || tokio::spawn(leader.clone().send_snapshot(50));
    let wait = Duration::from_millis(700);
    let mut first = send();
    assert!(
        timeout(wait, &mut first).await.is_err(),
        "responded before the snapshot was durable"
    );
    first.abort();
    let mut second = send();
    assert!(
        timeout(wait, &mut second).await.is_err(),
        "responded before the snapshot was durable"
    );
    cluster.stall(follower).set(false);
    let response = timeout(Duration::from_secs(10), second).await;
    let response = response
        .expect("the follower responds after the sync")
        .expect("the task does not panic");
    assert_eq!(response.vote, Some(leader.vote()));
    cluster.stop().await;
}
