//! A primary without a majority acknowledges no writes and serves no reads. After the partition heals, all servers
//! agree on the outcome of the pending commits.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, SqlError, TimingChecks, TimingFailure, TrafficMode,
    assert_servers_equal, messages, retry_on_cpu_steal, wait_for,
};
use quorate_types::NodeId;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(15);
const PARTITION_DURATION: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which the gate must close its connections. The lease is a quarter of this, and
/// the rest allows for a machine that is busy with three servers.
const MAX_FENCE_DELAY: Duration = Duration::from_secs(1);
/// Messages that a primary logs when it discovers that it was replaced while it has pending
/// commits.
const DEPOSED_PRIMARY_MESSAGES: &[&str] = &[
    messages::CAPTURE_PROPOSAL_UNKNOWN,
    messages::DEMOTION_BLOCKED,
    messages::BINLOG_TRUNCATED,
    // The node killed mysqld itself, but may notice the exit twice.
    messages::MYSQLD_EXITED,
];
const COUNT_ROWS: &str = "SELECT COUNT(*) FROM app.written WHERE id > 0";
const COUNT_TABLES: &str = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'app' AND table_name = 'made'";

/// Covers threat A30 in `docs/develop/threats.md`: the watchdog must not kill a primary whose
/// commits are waiting.
#[test]
fn isolated_primary_serves_nothing() {
    retry_on_cpu_steal(isolate_primary);
}

async fn isolate_primary() -> Result<(), TimingFailure> {
    // Session migration would hide the moment at which the gate closes.
    let options = ClusterOptions::with_production_timing().pass_through();
    let cluster = Cluster::start("cut_off", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let socket = cluster.node(primary).socket();
    let mut gate = create_table(&cluster, primary).await;
    let mut observers = Vec::new();
    for path in cluster.sockets() {
        observers.push(
            SqlClient::connect_root(&path)
                .await
                .expect("failed to connect as root"),
        );
    }
    let insert = connect_root(&socket).await;
    let create = connect_root(&socket).await;

    for follower in cluster.others(primary) {
        cluster.links.isolate(follower, true);
    }
    let start = Instant::now();
    let through_gate = tokio::spawn(async move {
        let result = gate.run("INSERT INTO app.written VALUES (1)").await;
        (result, start.elapsed())
    });
    let insert = spawn_statement(insert, "INSERT INTO app.written VALUES (2)");
    let create = spawn_statement(create, "CREATE TABLE app.made (id INT PRIMARY KEY)");
    while start.elapsed() < PARTITION_DURATION {
        for observer in &mut observers {
            assert_eq!(
                count(observer, COUNT_ROWS).await,
                0,
                "an uncommitted row is visible"
            );
            assert_eq!(
                count(observer, COUNT_TABLES).await,
                0,
                "an uncommitted table is visible"
            );
        }
        assert!(!insert.is_finished(), "the INSERT ended without a quorum");
        assert!(!create.is_finished(), "the DDL ended without a quorum");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let (result, elapsed) = through_gate.await.expect("the client task panicked");
    assert!(matches!(result, Err(SqlError::Unknown(_))), "{result:?}");
    let report = format!("partition: the gate closed the connection after {elapsed:?}");
    println!("{report}");
    let mut timing = TimingChecks::default();
    timing.check(elapsed < MAX_FENCE_DELAY, report);

    cluster.links.heal();
    let outcomes = [
        (was_acknowledged(insert, "INSERT").await, COUNT_ROWS),
        (was_acknowledged(create, "CREATE TABLE").await, COUNT_TABLES),
    ];
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut sql = connect_root(&socket).await;
    for (acknowledged, query) in outcomes {
        assert!(!acknowledged || count(&mut sql, query).await > 0, "{query}");
    }
    check_logs(&cluster);
    timing.finish(cluster)
}

/// Uses long election timeouts, so that the lease expires long before any election and the epoch
/// survives the partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn new_session_sees_the_final_outcome_of_lost_sessions() {
    let timing = "election_min_ms = 6000\nelection_max_ms = 12000\nquorum_loss_probe_ms = 40000\n"
        .to_owned();
    let options = ClusterOptions {
        timing,
        // Session migration would hide the moment at which the gate closes.
        port_certificate: false,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("lease_back", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let port = cluster.node(primary).ports.read_write;
    let blocked = create_table(&cluster, primary).await;
    let sleeping = SqlClient::connect(port).await.expect("failed to connect");
    let committing = SqlClient::connect(port).await.expect("failed to connect");
    let mut lock_holder = connect_root(&cluster.node(primary).socket()).await;
    let insert = "INSERT INTO app.written VALUES (1)";
    lock_holder.run("BEGIN").await.expect("BEGIN");
    lock_holder.run(insert).await.expect(insert);
    let start = Instant::now();
    let blocked = spawn_statement(blocked, insert);
    let sleeping = spawn_statement(
        sleeping,
        "INSERT INTO app.written SELECT 2 FROM (SELECT SLEEP(15)) AS slept",
    );
    let count_inserts = "SELECT COUNT(*) FROM performance_schema.processlist WHERE INFO LIKE \
                   'INSERT INTO app.written%' AND STATE IN ('update', 'User sleep')";
    let both_running = wait_for(TIMEOUT, async || {
        count(&mut lock_holder, count_inserts).await == 2
    })
    .await;
    assert!(both_running, "expected one blocked and one sleeping INSERT");
    for follower in cluster.others(primary) {
        cluster.links.isolate(follower, true);
    }
    let committing = spawn_statement(committing, "INSERT INTO app.written VALUES (3)");
    for lost in [blocked, sleeping, committing] {
        let result = lost.await.expect("the client task panicked");
        assert!(matches!(result, Err(SqlError::Unknown(_))), "{result:?}");
    }
    println!(
        "lease expiry: the sessions were closed after {:?}",
        start.elapsed()
    );

    cluster.links.heal();
    let healed_at = Instant::now();
    let mut next = SqlClient::connect(port).await.expect("failed to reconnect");
    println!(
        "lease expiry: a new session opened {:?} after the partition healed",
        healed_at.elapsed()
    );
    // Only the third INSERT can commit, because it is already in the binlog.
    assert_eq!(row_ids(&mut next).await, "3");
    lock_holder.run("ROLLBACK").await.expect("ROLLBACK");
    // Wait for longer than the sleeping INSERT would have needed to finish.
    tokio::time::sleep_until(start + Duration::from_secs(17)).await;
    assert_eq!(
        row_ids(&mut next).await,
        "3",
        "a lost session committed late"
    );
    let unexpected = cluster.unexpected_log_lines(&[]);
    assert_eq!(unexpected, Vec::<String>::new());
    cluster.stop();
}

async fn row_ids(sql: &mut SqlClient) -> String {
    let query = "SELECT IFNULL(GROUP_CONCAT(id ORDER BY id), '') FROM app.written WHERE id > 0";
    sql.value(query).await.expect(query)
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_commits_of_a_deposed_primary_are_discarded() {
    let cluster = Cluster::start("left_behind", BINARY, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(TIMEOUT).await;
    let socket = cluster.node(old).socket();
    create_table(&cluster, old).await;
    let insert = connect_root(&socket).await;
    let create = connect_root(&socket).await;

    cluster.links.isolate(old, true);
    let start = Instant::now();
    let insert = spawn_statement(insert, "INSERT INTO app.written VALUES (1)");
    let create = spawn_statement(create, "CREATE TABLE app.made (id INT PRIMARY KEY)");
    write_via_other_node(&cluster, old, 0).await;
    println!(
        "deposed primary: first commit on the new primary after {:?}",
        start.elapsed()
    );
    assert!(!insert.is_finished(), "the INSERT ended without a quorum");
    assert!(!create.is_finished(), "the DDL ended without a quorum");

    cluster.links.heal();
    assert!(
        !was_acknowledged(insert, "INSERT").await,
        "the deposed primary acknowledged the INSERT"
    );
    assert!(
        !was_acknowledged(create, "CREATE TABLE").await,
        "the deposed primary acknowledged the CREATE TABLE"
    );
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    println!("deposed primary: healthy again after {:?}", start.elapsed());
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut sql = connect_root(&socket).await;
    assert_eq!(count(&mut sql, COUNT_ROWS).await, 0);
    assert_eq!(count(&mut sql, COUNT_TABLES).await, 0);
    assert_eq!(count(&mut sql, "SELECT COUNT(*) FROM app.written").await, 1);
    check_logs(&cluster);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn leader_that_cannot_receive_is_replaced() {
    let cluster = Cluster::start("one_way", BINARY, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(TIMEOUT).await;
    create_table(&cluster, old).await;
    let start = Instant::now();
    for follower in cluster.others(old) {
        cluster.links.set_traffic(follower, old, TrafficMode::Hold);
    }
    write_via_other_node(&cluster, old, 1).await;
    println!(
        "one-way partition: first commit on the new primary after {:?}",
        start.elapsed()
    );
    let new = cluster.wait_for_primary(TIMEOUT).await;
    assert_ne!(
        new, old,
        "the node that cannot receive is still the primary"
    );
    cluster.links.heal();
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    check_logs(&cluster);
    cluster.stop();
}

/// Creates the test table, waits until every server has it, and returns a session on the primary's
/// read-write port.
async fn create_table(cluster: &Cluster, primary: NodeId) -> SqlClient {
    let mut gate = cluster.connect(primary).await;
    gate.run("CREATE TABLE app.written (id BIGINT PRIMARY KEY)")
        .await
        .expect("failed to create the table");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    gate
}

async fn connect_root(socket: &Path) -> SqlClient {
    SqlClient::connect_root(socket)
        .await
        .expect("failed to connect as root")
}

fn spawn_statement(
    mut session: SqlClient,
    statement: &'static str,
) -> JoinHandle<Result<(), SqlError>> {
    tokio::spawn(async move { session.run(statement).await })
}

/// Waits for a pending statement and returns true if it was acknowledged. A server error fails the
/// test, because it would claim an outcome that the server cannot know.
async fn was_acknowledged(client: JoinHandle<Result<(), SqlError>>, label: &str) -> bool {
    let result = tokio::time::timeout(Duration::from_secs(60), client)
        .await
        .unwrap_or_else(|_| panic!("{label} is still blocked after the partition healed"))
        .expect("the client task panicked");
    println!("partition: {label} returned {result:?} after the partition healed");
    match result {
        Ok(()) => true,
        Err(SqlError::Unknown(_)) => false,
        Err(error) => panic!("{label} returned a server error: {error}"),
    }
}

async fn count(sql: &mut SqlClient, query: &str) -> u64 {
    let value = tokio::time::timeout(TIMEOUT, sql.value(query)).await;
    let value = value.expect("the query timed out").expect(query);
    value.parse().expect("the count is not a number")
}

/// Retries an INSERT through another node's port until it is acknowledged. The row ID is `-id`,
/// because the pending commits use positive IDs.
async fn write_via_other_node(cluster: &Cluster, old: NodeId, id: i64) {
    let port = cluster.node(cluster.others(old)[0]).ports.read_write;
    let insert = format!("INSERT IGNORE INTO app.written VALUES ({})", -id);
    let written = wait_for(TIMEOUT, async || match SqlClient::connect(port).await {
        Ok(mut sql) => sql.run_within(&insert, TIMEOUT).await.is_ok(),
        Err(_) => false,
    })
    .await;
    assert!(written, "no commit through another node within {TIMEOUT:?}");
}

fn check_logs(cluster: &Cluster) {
    let unexpected = cluster.unexpected_log_lines(DEPOSED_PRIMARY_MESSAGES);
    assert_eq!(unexpected, Vec::<String>::new());
}
