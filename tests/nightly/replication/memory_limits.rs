//! Clients on the primary's Unix socket commit 256 MiB at once. The sidecars' memory stays bounded,
//! whether or not the Raft followers are reachable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, SqlClient, SqlError, assert_servers_equal, eventually,
};
use quorate_types::NodeId;
use tokio::sync::Barrier;
use tokio::task::JoinHandle;

use crate::BINARY;

const SESSIONS: usize = 64;
/// The size of the single row in each session's transaction.
const ROW_BYTES: usize = 4 << 20;
/// The allowed memory growth of a sidecar while nothing can commit: the capture buffer, and the
/// entries in flight to two followers.
const MAX_BLOCKED_GROWTH_KIB: u64 = 128 << 10;
/// The allowed memory growth of a sidecar while the data is replicated: the capture buffer, the
/// in-memory tail of the Raft log, sled's cache, and I/O buffers.
const MAX_REPLICATING_GROWTH_KIB: u64 = 256 << 10;
const MIB: u64 = 1 << 20;
/// The number of captured bytes from which the test considers the capture buffer nearly full.
const MIN_CAPTURED_BYTES: u64 = 16 * MIB;
/// The time allowed to reach `MIN_CAPTURED_BYTES`. Capture receives nothing until the primary has
/// written the whole commit group to its binlog.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(30);
/// A longer watchdog timeout. A server that writes 256 MiB at once may respond slowly without being
/// hung.
const LONG_PROBE_TIMEOUT: &str = "probe_timeout_ms = 20000\n";

/// The nodes that are cut off from their peers while the sessions commit.
#[derive(Clone, Copy, Debug, PartialEq)]
enum IsolatedNodes {
    None,
    Primary,
    All,
}

/// A cluster with many sessions that have each inserted a large row but not yet committed.
struct LargeCommitFixture {
    cluster: Cluster,
    primary: NodeId,
    start: Arc<Barrier>,
    sessions: Vec<JoinHandle<Result<(), SqlError>>>,
    /// The number of commits that have been acknowledged so far.
    accepted: Arc<AtomicUsize>,
    captured_before: u64,
    /// The resident memory of each sidecar before the commits, in KiB.
    initial_memory_kib: BTreeMap<NodeId, u64>,
}

impl LargeCommitFixture {
    async fn begin(name: &str, options: ClusterOptions) -> Self {
        let cluster = Cluster::start(name, BINARY, options).await;
        let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
        let node = cluster.node(primary);
        let mut sql = node.root().await;
        sql.run_all(&[
            "CREATE TABLE app.big (id INT PRIMARY KEY, v LONGTEXT)",
            // Collect all commits in one group. Otherwise the server would write only a few before
            // waiting for an ACK.
            "SET GLOBAL binlog_group_commit_sync_delay = 1000000",
        ])
        .await;
        let start = Arc::new(Barrier::new(SESSIONS + 1));
        let accepted = Arc::new(AtomicUsize::new(0));
        let sessions = open_sessions(node, &start, &accepted).await;
        let captured_before = captured_bytes(node).await;
        let nodes = cluster.nodes.values();
        let before = nodes
            .map(|node| (node.id, node.memory_kib("VmRSS")))
            .collect();
        Self {
            cluster,
            primary,
            start,
            sessions,
            accepted,
            captured_before,
            initial_memory_kib: before,
        }
    }

    /// Partitions the network, then lets all sessions commit at once.
    async fn commit(&self, isolated: IsolatedNodes) {
        for id in self.cluster.nodes.keys() {
            if isolated == IsolatedNodes::All
                || isolated == IsolatedNodes::Primary && *id == self.primary
            {
                self.cluster.links.isolate(*id, true);
            }
        }
        self.start.wait().await;
    }

    /// Returns the peak memory growth of the primary's sidecar. Samples it for at least `duration`,
    /// and until the capture buffer is nearly full. Asserts that no commit is acknowledged
    /// meanwhile.
    async fn peak_growth_kib(&self, duration: Duration) -> u64 {
        let node = self.cluster.node(self.primary);
        let started = tokio::time::Instant::now();
        let (mut peak, mut captured) = (0, 0);
        while started.elapsed() < duration
            || captured < MIN_CAPTURED_BYTES && started.elapsed() < CAPTURE_TIMEOUT
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
            peak = peak.max(node.memory_kib("VmRSS"));
            if started.elapsed() >= duration {
                captured = captured_bytes(node).await - self.captured_before;
            }
        }
        println!(
            "captured {} MiB of {} MiB",
            captured / MIB,
            (SESSIONS * ROW_BYTES) as u64 / MIB,
        );
        assert!(
            captured >= MIN_CAPTURED_BYTES,
            "the capture buffer never came close to its limit"
        );
        let accepted = self.accepted.load(Ordering::Relaxed);
        assert_eq!(
            accepted, 0,
            "a commit was acknowledged without a reachable follower"
        );
        peak.saturating_sub(self.initial_memory_kib[&self.primary])
    }

    /// Waits until all commits have finished and all servers are equal, and asserts that no sidecar
    /// grew by `growth_max_kib` or more. Returns the number of acknowledged commits.
    async fn finish(self, growth_max_kib: u64) -> usize {
        let cluster = self.cluster;
        let started = tokio::time::Instant::now();
        let (accepted, disconnected) = collect_outcomes(self.sessions).await;
        let elapsed = started.elapsed();
        println!(
            "{} commits were acknowledged and {disconnected} lost their connection, after {elapsed:?}",
            accepted.len()
        );
        cluster.wait_until_healthy(Duration::from_secs(90)).await;
        assert_servers_equal(&cluster.sockets(), Duration::from_secs(60)).await;
        let socket = cluster.node(self.primary).socket();
        let mut sql = SqlClient::connect_root(&socket)
            .await
            .expect("failed to connect as root on the Unix socket");
        let rows = sql.rows("SELECT id FROM app.big").await;
        let rows = rows.expect("failed to read the row IDs");
        for id in &accepted {
            assert!(
                rows.contains(&vec![id.to_string()]),
                "acknowledged row {id} is missing"
            );
        }
        for node in cluster.nodes.values() {
            let (before, peak) = (self.initial_memory_kib[&node.id], node.memory_kib("VmHWM"));
            println!(
                "node {}: memory {} MiB before the commits, peak {} MiB",
                node.id,
                before >> 10,
                peak >> 10
            );
            assert!(
                peak - before < growth_max_kib,
                "node {}'s sidecar grew from {before} KiB to {peak} KiB",
                node.id
            );
        }
        cluster.stop();
        accepted.len()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_bounded_without_followers() {
    let fixture = LargeCommitFixture::begin("full_capture", slow_server_options()).await;
    fixture.commit(IsolatedNodes::All).await;
    let growth = fixture.peak_growth_kib(Duration::from_secs(10)).await;
    assert!(
        growth < MAX_BLOCKED_GROWTH_KIB,
        "the sidecar grew by {growth} KiB"
    );
    fixture.cluster.links.heal();
    // Whether the transactions are now replicated or discarded depends on which node wins the
    // election.
    fixture.finish(MAX_REPLICATING_GROWTH_KIB).await;
}

/// The other nodes elect a new primary, so the old primary's mysqld is killed with its waiting
/// commits and repaired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_bounded_on_an_isolated_primary() {
    let fixture = LargeCommitFixture::begin("full_capture_alone", slow_server_options()).await;
    fixture.commit(IsolatedNodes::Primary).await;
    let growth = fixture.peak_growth_kib(Duration::from_secs(6)).await;
    assert!(
        growth < MAX_BLOCKED_GROWTH_KIB,
        "the sidecar grew by {growth} KiB"
    );
    let others = fixture.cluster.others(fixture.primary);
    let failed_over = eventually(Duration::from_secs(10), async || {
        let primary = fixture.cluster.primary_among(&others).await;
        primary.is_some()
    });
    assert!(
        failed_over.await,
        "the other nodes did not elect a new primary"
    );
    fixture.cluster.links.heal();
    fixture.finish(MAX_BLOCKED_GROWTH_KIB).await;
}

/// Without a partition, the same data passes through to the followers, disks and feeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_bounded_while_commits_succeed() {
    // Use long timeouts: a leader change on a busy machine would abort the commits.
    let long_timeouts =
        "election_min_ms = 2000\nelection_max_ms = 4000\nquorum_loss_probe_ms = 8000\n";
    let options = ClusterOptions {
        timing: format!("{long_timeouts}{LONG_PROBE_TIMEOUT}"),
        ..ClusterOptions::default()
    };
    let fixture = LargeCommitFixture::begin("full_capture_passes", options).await;
    fixture.commit(IsolatedNodes::None).await;
    let accepted = fixture.finish(MAX_REPLICATING_GROWTH_KIB).await;
    assert_eq!(accepted, SESSIONS, "not all commits were acknowledged");
}

fn slow_server_options() -> ClusterOptions {
    let mut options = ClusterOptions::default();
    options.timing += LONG_PROBE_TIMEOUT;
    options
}

/// Waits for all sessions. Returns the IDs of those whose commit was acknowledged, and the number
/// that lost their connection.
async fn collect_outcomes(sessions: Vec<JoinHandle<Result<(), SqlError>>>) -> (Vec<usize>, usize) {
    let (mut accepted, mut disconnected) = (Vec::new(), 0);
    for (id, session) in sessions.into_iter().enumerate() {
        match session.await.expect("a session's task panicked") {
            Ok(()) => accepted.push(id),
            Err(SqlError::Unknown(_)) => disconnected += 1,
            Err(error @ SqlError::Server { .. }) => panic!("session {id}: {error}"),
        }
    }
    (accepted, disconnected)
}

/// Opens the sessions and inserts a row in each. The returned tasks commit when the `start` barrier
/// is released.
async fn open_sessions(
    node: &NodeProcess,
    start: &Arc<Barrier>,
    accepted: &Arc<AtomicUsize>,
) -> Vec<JoinHandle<Result<(), SqlError>>> {
    let mut sessions = Vec::new();
    for id in 0..SESSIONS {
        let mut sql = node.root().await;
        sql.run("BEGIN")
            .await
            .expect("failed to begin a transaction");
        let insert = format!(
            "INSERT INTO app.big VALUES ({id}, REPEAT(UUID(), {}))",
            ROW_BYTES / 36
        );
        sql.run(&insert).await.expect("failed to insert the row");
        let (start, accepted) = (start.clone(), accepted.clone());
        sessions.push(tokio::spawn(async move {
            start.wait().await;
            let result = sql.run_within("COMMIT", Duration::from_secs(120)).await;
            accepted.fetch_add(usize::from(result.is_ok()), Ordering::Relaxed);
            result
        }));
    }
    sessions
}

async fn captured_bytes(node: &NodeProcess) -> u64 {
    let mut bytes = None;
    eventually(Duration::from_secs(5), async || {
        bytes = node.metric("quorate_captured_bytes_total").await;
        bytes.is_some()
    })
    .await;
    bytes.expect("the metric quorate_captured_bytes_total is missing") as u64
}
