//! A primary without a majority acknowledges no writes and serves no reads. After the partition heals, all servers
//! agree on the outcome of the pending commits.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    Cluster, Flow, Options, Sql, SqlError, assert_servers_equal, messages, undisturbed, wait_for,
};
use quorate_types::NodeId;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(15);
const CUT_OFF: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);
/// The time within which the gate must close its connections. The lease is a quarter of this, and
/// the rest allows for a machine that is busy with three servers.
const AT_ONCE: Duration = Duration::from_secs(1);
/// Messages that a primary logs when it discovers that it was replaced while it has pending
/// commits.
const HELD_COMMITS: &[&str] = &[
    messages::CAPTURE_PROPOSAL_UNKNOWN,
    messages::DEMOTION_BLOCKED,
    messages::BINLOG_TRUNCATED,
    // The node killed mysqld itself, but may notice the exit twice.
    messages::MYSQLD_EXITED,
];
const ROW: &str = "SELECT COUNT(*) FROM app.written WHERE id > 0";
const TABLE: &str = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'app' AND table_name = 'made'";

/// Covers threat A30 in `docs/develop/threats.md`: the watchdog must not kill a primary whose
/// commits are waiting.
#[test]
fn isolated_primary_serves_nothing() {
    undisturbed(answers_nothing);
}

async fn answers_nothing() {
    let cluster = Cluster::start("cut_off", PROGRAM, Options::with_shipped_timing()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let socket = cluster.node(primary).socket();
    let mut gate = prepare(&cluster, primary).await;
    let mut lookers = Vec::new();
    for place in cluster.sockets() {
        lookers.push(Sql::socket(&place).await.expect("failed to connect as root"));
    }
    let insert = session_on(&socket).await;
    let create = session_on(&socket).await;

    for follower in cluster.others(primary) {
        cluster.links.isolate(follower, true);
    }
    let began = Instant::now();
    let through_gate = tokio::spawn(async move {
        let answer = gate.run("INSERT INTO app.written VALUES (1)").await;
        (answer, began.elapsed())
    });
    let insert = run(insert, "INSERT INTO app.written VALUES (2)");
    let create = run(create, "CREATE TABLE app.made (id INT PRIMARY KEY)");
    while began.elapsed() < CUT_OFF {
        for looker in &mut lookers {
            assert_eq!(count(looker, ROW).await, 0, "an uncommitted row is visible");
            assert_eq!(
                count(looker, TABLE).await,
                0,
                "an uncommitted table is visible"
            );
        }
        assert!(!insert.is_finished(), "the INSERT ended without a quorum");
        assert!(!create.is_finished(), "the DDL ended without a quorum");
        tokio::time::sleep(LOOK).await;
    }
    let (answer, ended) = through_gate.await.expect("the client task panicked");
    assert!(matches!(answer, Err(SqlError::Unknown(_))), "{answer:?}");
    assert!(ended < AT_ONCE, "the gate closed the session after {ended:?}");
    println!("partition: the gate closed the connection after {ended:?}");

    cluster.links.heal();
    let outcomes = [
        (told(insert, "INSERT").await, ROW),
        (told(create, "CREATE TABLE").await, TABLE),
    ];
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    let mut sql = session_on(&socket).await;
    for (acknowledged, query) in outcomes {
        assert!(!acknowledged || count(&mut sql, query).await > 0, "{query}");
    }
    finish(cluster).await;
}

#[test]
fn new_session_sees_the_final_outcome_of_lost_sessions() {
    undisturbed(finds_what_lost_sessions_ever_do);
}

/// Uses long election timeouts, so that the lease expires long before any election and the epoch
/// survives the partition.
async fn finds_what_lost_sessions_ever_do() {
    let timing = "election_min_ms = 6000\nelection_max_ms = 12000\nquorum_loss_probe_ms = 40000\n"
        .to_owned();
    let options = Options {
        timing,
        ..Options::default()
    };
    let cluster = Cluster::start("lease_back", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let port = cluster.node(primary).ports.read_write;
    let waits = prepare(&cluster, primary).await;
    let sleeps = Sql::port(port).await.expect("failed to connect");
    let commits = Sql::port(port).await.expect("failed to connect");
    let mut holder = session_on(&cluster.node(primary).socket()).await;
    let insert = "INSERT INTO app.written VALUES (1)";
    holder.run("BEGIN").await.expect("BEGIN");
    holder.run(insert).await.expect(insert);
    let began = Instant::now();
    let waits = run(waits, insert);
    let sleeps = run(
        sleeps,
        "INSERT INTO app.written SELECT 2 FROM (SELECT SLEEP(15)) AS slept",
    );
    let of_both = "SELECT COUNT(*) FROM performance_schema.processlist WHERE INFO LIKE \
                   'INSERT INTO app.written%' AND STATE IN ('update', 'User sleep')";
    let both = wait_for(SOON, async || count(&mut holder, of_both).await == 2).await;
    assert!(both, "expected one blocked and one sleeping INSERT");
    for follower in cluster.others(primary) {
        cluster.links.isolate(follower, true);
    }
    let commits = run(commits, "INSERT INTO app.written VALUES (3)");
    for lost in [waits, sleeps, commits] {
        let answer = lost.await.expect("the client task panicked");
        assert!(matches!(answer, Err(SqlError::Unknown(_))), "{answer:?}");
    }
    println!(
        "lease expiry: the sessions were closed after {:?}",
        began.elapsed()
    );

    cluster.links.heal();
    let back = Instant::now();
    let mut next = Sql::port(port).await.expect("failed to reconnect");
    println!(
        "lease expiry: a new session opened {:?} after the partition healed",
        back.elapsed()
    );
    // Only the third INSERT can commit, because it is already in the binlog.
    assert_eq!(ids(&mut next).await, "3");
    holder.run("ROLLBACK").await.expect("ROLLBACK");
    // Wait for longer than the sleeping INSERT would have needed to finish.
    tokio::time::sleep_until(began + Duration::from_secs(17)).await;
    assert_eq!(ids(&mut next).await, "3", "a lost session committed late");
    let unexpected = cluster.unexpected_log_lines(&[]);
    assert_eq!(unexpected, Vec::<String>::new());
    cluster.stop();
}

async fn ids(sql: &mut Sql) -> String {
    let query = "SELECT IFNULL(GROUP_CONCAT(id ORDER BY id), '') FROM app.written WHERE id > 0";
    sql.value(query).await.expect(query)
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_commits_of_a_deposed_primary_are_discarded() {
    let cluster = Cluster::start("left_behind", PROGRAM, Options::default()).await;
    let old = cluster.wait_for_primary(SOON).await;
    let socket = cluster.node(old).socket();
    prepare(&cluster, old).await;
    let insert = session_on(&socket).await;
    let create = session_on(&socket).await;

    cluster.links.isolate(old, true);
    let began = Instant::now();
    let insert = run(insert, "INSERT INTO app.written VALUES (1)");
    let create = run(create, "CREATE TABLE app.made (id INT PRIMARY KEY)");
    write_elsewhere(&cluster, old, 0).await;
    println!(
        "deposed primary: first commit on the new primary after {:?}",
        began.elapsed()
    );
    assert!(!insert.is_finished(), "the INSERT ended without a quorum");
    assert!(!create.is_finished(), "the DDL ended without a quorum");

    cluster.links.heal();
    assert!(
        !told(insert, "INSERT").await,
        "the deposed primary acknowledged the INSERT"
    );
    assert!(
        !told(create, "CREATE TABLE").await,
        "the deposed primary acknowledged the CREATE TABLE"
    );
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    println!("deposed primary: healthy again after {:?}", began.elapsed());
    assert_servers_equal(&cluster.sockets(), SOON).await;
    let mut sql = session_on(&socket).await;
    assert_eq!(count(&mut sql, ROW).await, 0);
    assert_eq!(count(&mut sql, TABLE).await, 0);
    assert_eq!(count(&mut sql, "SELECT COUNT(*) FROM app.written").await, 1);
    finish(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_cannot_receive_is_replaced() {
    let cluster = Cluster::start("one_way", PROGRAM, Options::default()).await;
    let old = cluster.wait_for_primary(SOON).await;
    prepare(&cluster, old).await;
    let began = Instant::now();
    for follower in cluster.others(old) {
        cluster.links.flow(follower, old, Flow::Hold);
    }
    write_elsewhere(&cluster, old, 1).await;
    println!("one-way partition: first commit on the new primary after {:?}", began.elapsed());
    let new = cluster.wait_for_primary(SOON).await;
    assert_ne!(new, old, "the node that cannot receive is still the primary");
    cluster.links.heal();
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    finish(cluster).await;
}

/// Creates the test table, waits until every server has it, and returns a session on the primary's
/// read-write port.
async fn prepare(cluster: &Cluster, primary: NodeId) -> Sql {
    let mut gate = Sql::port(cluster.node(primary).ports.read_write)
        .await
        .expect("failed to connect to the read-write port");
    gate.run("CREATE TABLE app.written (id BIGINT PRIMARY KEY)")
        .await
        .expect("failed to create the table");
    assert_servers_equal(&cluster.sockets(), SOON).await;
    gate
}

async fn session_on(socket: &Path) -> Sql {
    Sql::socket(socket).await.expect("failed to connect as root")
}

fn run(mut session: Sql, statement: &'static str) -> JoinHandle<Result<(), SqlError>> {
    tokio::spawn(async move { session.run(statement).await })
}

/// Waits for a pending statement and returns true if it was acknowledged. A server error fails the
/// test, because it would claim an outcome that the server cannot know.
async fn told(client: JoinHandle<Result<(), SqlError>>, what: &str) -> bool {
    let answer = tokio::time::timeout(Duration::from_secs(60), client)
        .await
        .unwrap_or_else(|_| panic!("{what} is still blocked after the partition healed"))
        .expect("the client task panicked");
    println!("partition: {what} returned {answer:?} after the partition healed");
    match answer {
        Ok(()) => true,
        Err(SqlError::Unknown(_)) => false,
        Err(error) => panic!("{what} returned a server error: {error}"),
    }
}

async fn count(sql: &mut Sql, query: &str) -> u64 {
    let value = tokio::time::timeout(SOON, sql.value(query)).await;
    let value = value.expect("the query timed out").expect(query);
    value.parse().expect("the count is not a number")
}

/// Retries an INSERT through another node's port until it is acknowledged. The row ID is `-id`,
/// because the pending commits use positive IDs.
async fn write_elsewhere(cluster: &Cluster, old: NodeId, id: i64) {
    let port = cluster.node(cluster.others(old)[0]).ports.read_write;
    let insert = format!("INSERT IGNORE INTO app.written VALUES ({})", -id);
    let written = wait_for(SOON, async || match Sql::port(port).await {
        Ok(mut sql) => sql.run_within(&insert, SOON).await.is_ok(),
        Err(_) => false,
    })
    .await;
    assert!(written, "no commit through another node within {SOON:?}");
}

async fn finish(cluster: Cluster) {
    let unexpected = cluster.unexpected_log_lines(HELD_COMMITS);
    assert_eq!(unexpected, Vec::<String>::new());
    cluster.stop();
}
