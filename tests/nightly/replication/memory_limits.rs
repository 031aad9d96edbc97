//! Clients on the primary's Unix socket commit 256 MiB at once. The sidecars' memory stays bounded,
//! whether or not the Raft followers are reachable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_tests::{
    Cluster, NodeProcess, Options, Sql, SqlError, assert_servers_equal, eventually,
};
use quorate_types::NodeId;
use tokio::sync::Barrier;
use tokio::task::JoinHandle;

use crate::PROGRAM;

const SESSIONS: usize = 64;
/// The size of the single row in each session's transaction.
const ROW_BYTES: usize = 4 << 20;
/// The allowed memory growth of a sidecar while nothing can commit: the capture buffer, and the
/// entries in flight to two followers.
const GROWTH_MAX_KIB: u64 = 128 << 10;
/// The allowed memory growth of a sidecar while the data is replicated: the capture buffer, the
/// in-memory tail of the Raft log, sled's cache, and I/O buffers.
const PASSING_MAX_KIB: u64 = 256 << 10;
const MIB: u64 = 1 << 20;
/// The number of captured bytes from which the test considers the capture buffer nearly full.
const CAPTURED_MIN: u64 = 16 * MIB;
/// The time allowed to reach `MIN_CAPTURED_BYTES`. Capture receives nothing until the primary has
/// written the whole commit group to its binlog.
const CAPTURED_WITHIN: Duration = Duration::from_secs(30);
/// A longer watchdog timeout. A server that writes 256 MiB at once may respond slowly without being
/// hung.
const SLOW_SERVER: &str = "probe_timeout_ms = 20000\n";

/// The nodes that are cut off from their peers while the sessions commit.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cut {
    Nobody,
    Primary,
    Everybody,
}

/// A cluster with many sessions that have each inserted a large row but not yet committed.
struct Story {
    cluster: Cluster,
    primary: NodeId,
    start: Arc<Barrier>,
    sessions: Vec<JoinHandle<Result<(), SqlError>>>,
    /// The number of commits that have been acknowledged so far.
    accepted: Arc<AtomicUsize>,
    captured_before: u64,
    /// The resident memory of each sidecar before the commits, in KiB.
    before: BTreeMap<NodeId, u64>,
}

impl Story {
    async fn begin(name: &str, options: Options) -> Self {
        let cluster = Cluster::start(name, PROGRAM, options).await;
        let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
        let node = cluster.node(primary);
        let mut sql = node.root().await;
        for statement in [
            "CREATE TABLE app.big (id INT PRIMARY KEY, v LONGTEXT)",
            // Collect all commits in one group. Otherwise the server would write only a few before
            // waiting for an ACK.
            "SET GLOBAL binlog_group_commit_sync_delay = 1000000",
        ] {
            sql.run(statement).await.expect(statement);
        }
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
            before,
        }
    }

    /// Partitions the network, then lets all sessions commit at once.
    async fn commit(&self, cut: Cut) {
        for id in self.cluster.nodes.keys() {
            if cut == Cut::Everybody || cut == Cut::Primary && *id == self.primary {
                self.cluster.links.isolate(*id, true);
            }
        }
        self.start.wait().await;
    }

    /// Returns the peak memory growth of the primary's sidecar. Samples it for at least `duration`,
    /// and until the capture buffer is nearly full. Asserts that no commit is acknowledged
    /// meanwhile.
    async fn peak_growth_kib(&self, watched: Duration) -> u64 {
        let node = self.cluster.node(self.primary);
        let began = tokio::time::Instant::now();
        let (mut peak, mut captured) = (0, 0);
        while began.elapsed() < watched
            || captured < CAPTURED_MIN && began.elapsed() < CAPTURED_WITHIN
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
            peak = peak.max(node.memory_kib("VmRSS"));
            if began.elapsed() >= watched {
                captured = captured_bytes(node).await - self.captured_before;
            }
        }
        println!(
            "captured {} MiB of {} MiB",
            captured / MIB,
            (SESSIONS * ROW_BYTES) as u64 / MIB,
        );
        assert!(captured >= CAPTURED_MIN, "the capture buffer never came close to its limit");
        let accepted = self.accepted.load(Ordering::Relaxed);
        assert_eq!(accepted, 0, "a commit was acknowledged without a reachable follower");
        peak.saturating_sub(self.before[&self.primary])
    }

    /// Waits until all commits have finished and all servers are equal, and asserts that no sidecar
    /// grew by `growth_max_kib` or more. Returns the number of acknowledged commits.
    async fn end(self, growth_max_kib: u64) -> usize {
        let cluster = self.cluster;
        let from = tokio::time::Instant::now();
        let (accepted, ended) = outcomes(self.sessions).await;
        let took = from.elapsed();
        println!("{} commits were acknowledged and {ended} lost their connection, after {took:?}", accepted.len());
        cluster.wait_until_whole(Duration::from_secs(90)).await;
        assert_servers_equal(&cluster.sockets(), Duration::from_secs(60)).await;
        let socket = cluster.node(self.primary).socket();
        let mut sql = Sql::socket(&socket).await.expect("failed to connect as root on the Unix socket");
        let rows = sql.rows("SELECT id FROM app.big").await;
        let rows = rows.expect("failed to read the row IDs");
        for id in &accepted {
            assert!(
                rows.contains(&vec![id.to_string()]),
                "acknowledged row {id} is missing"
            );
        }
        for node in cluster.nodes.values() {
            let (before, peak) = (self.before[&node.id], node.memory_kib("VmHWM"));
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
    let story = Story::begin("full_capture", with_a_slow_server()).await;
    story.commit(Cut::Everybody).await;
    let grown = story.peak_growth_kib(Duration::from_secs(10)).await;
    assert!(grown < GROWTH_MAX_KIB, "the sidecar grew by {grown} KiB");
    story.cluster.links.heal();
    // Whether the transactions are now replicated or discarded depends on which node wins the
    // election.
    story.end(PASSING_MAX_KIB).await;
}

/// The other nodes elect a new primary, so the old primary's mysqld is killed with its waiting
/// commits and repaired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_bounded_on_an_isolated_primary() {
    let story = Story::begin("full_capture_alone", with_a_slow_server()).await;
    story.commit(Cut::Primary).await;
    let grown = story.peak_growth_kib(Duration::from_secs(6)).await;
    assert!(grown < GROWTH_MAX_KIB, "the sidecar grew by {grown} KiB");
    let others = story.cluster.others(story.primary);
    let moved = eventually(Duration::from_secs(10), async || {
        let primary = story.cluster.primary_among(&others).await;
        primary.is_some()
    });
    assert!(moved.await, "the other nodes did not elect a new primary");
    story.cluster.links.heal();
    story.end(GROWTH_MAX_KIB).await;
}

/// Without a partition, the same data passes through to the followers, disks and feeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_bounded_while_commits_succeed() {
    // Use long timeouts: a leader change on a busy machine would abort the commits.
    let patient = "election_min_ms = 2000\nelection_max_ms = 4000\nquorum_loss_probe_ms = 8000\n";
    let options = Options {
        timing: format!("{patient}{SLOW_SERVER}"),
        ..Options::default()
    };
    let story = Story::begin("full_capture_passes", options).await;
    story.commit(Cut::Nobody).await;
    let accepted = story.end(PASSING_MAX_KIB).await;
    assert_eq!(accepted, SESSIONS, "not all commits were acknowledged");
}

fn with_a_slow_server() -> Options {
    let mut options = Options::default();
    options.timing += SLOW_SERVER;
    options
}

/// Waits for all sessions. Returns the IDs of those whose commit was acknowledged, and the number
/// that lost their connection.
async fn outcomes(sessions: Vec<JoinHandle<Result<(), SqlError>>>) -> (Vec<usize>, usize) {
    let (mut accepted, mut ended) = (Vec::new(), 0);
    for (id, session) in sessions.into_iter().enumerate() {
        match session.await.expect("a session's task panicked") {
            Ok(()) => accepted.push(id),
            Err(SqlError::Unknown(_)) => ended += 1,
            Err(error @ SqlError::Server { .. }) => panic!("session {id}: {error}"),
        }
    }
    (accepted, ended)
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
        sql.run("BEGIN").await.expect("failed to begin a transaction");
        let insert = format!(
            "INSERT INTO app.big VALUES ({id}, REPEAT(UUID(), {}))",
            ROW_BYTES / 36
        );
        sql.run(&insert).await.expect("failed to insert the row");
        let (start, accepted) = (start.clone(), accepted.clone());
        sessions.push(tokio::spawn(async move {
            start.wait().await;
            let answer = sql.run_within("COMMIT", Duration::from_secs(120)).await;
            accepted.fetch_add(usize::from(answer.is_ok()), Ordering::Relaxed);
            answer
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
