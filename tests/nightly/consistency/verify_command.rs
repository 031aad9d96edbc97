//! Tests `quorate verify` under write load.
//!
//! A replica whose rows were changed without binary logging is reported in the command's output, in
//! the status and in the log. A process that is killed during a consistency check leaves no
//! sessions behind and blocks no other client.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_net::{Endpoint, TokioNet};
use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, SqlClient, SqlError, assert_servers_equal,
    change_without_logging, eventually, messages, wait_for,
};
use quorate_types::NodeId;
use quorate_wire::v1::VerifyRequest;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_DISABLED: &str = "[verify]\nevery_s = 0\nrepair = false\n";
const ALERT_ONLY: &str = "[verify]\nevery_s = 2\nduty_percent = 50\nrepair = false\n";
/// The number of rows in `app.slow`, a table that takes much longer to read than to write. All rows
/// have the same 60 kB value, which is stored only once, in the table definition.
const SLOW_ROWS: u32 = 120_000;
/// The time limit for operations that must not wait for the scan of `app.slow`, which takes far
/// longer.
const UNBLOCKED_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest that a write may take. A consistency check delays commits by at most 0.2 s; the rest is a margin for a
/// loaded machine.
const MAX_WRITE_DELAY: Duration = Duration::from_millis(750);
/// The test tables. For some of them, MySQL's own table checksum differs between servers with equal
/// data.
const TABLES: [&str; 10] = [
    "CREATE TABLE IF NOT EXISTS app.quiet (id INT PRIMARY KEY, w VARCHAR(100))",
    "REPLACE INTO app.quiet VALUES (1, 'one'), (2, 'two')",
    "CREATE TABLE IF NOT EXISTS app.`odd 'name` (id INT PRIMARY KEY)",
    "CREATE TABLE IF NOT EXISTS app.documents (id INT PRIMARY KEY, d JSON, \
     v INT AS (d->'$.a') VIRTUAL, s VARCHAR(99) AS (d->>'$.b') STORED, \
     KEY m ((CAST(d->'$.m' AS UNSIGNED ARRAY))))",
    "REPLACE INTO app.documents (id, d) VALUES (1, '{\"a\": 1, \"b\": \"some long text here\"}'), \
     (2, '{\"a\": 2.50, \"b\": \"x\", \"m\": [3]}'), (3, NULL), \
     (4, JSON_OBJECT('a', 9, 't', NOW(6), 'f', 0.1e0, 'n', 18446744073709551615))",
    "UPDATE app.documents SET d = JSON_REMOVE(d, '$.b') WHERE id = 2",
    "UPDATE app.documents SET d = JSON_SET(d, '$.g', ST_GeomFromText('POINT(1 2)')) WHERE id = 4",
    "CREATE TABLE IF NOT EXISTS app.keyless (a INT, f FLOAT, g DOUBLE, b BIT(9), p POINT, \
     ts TIMESTAMP(6) DEFAULT NOW(6), tx TEXT CHARACTER SET utf16, i INT INVISIBLE, \
     v VARCHAR(60) AS (ts) VIRTUAL)",
    "INSERT INTO app.keyless (a, f, g, b, p, tx, i) VALUES \
     (1, 16777217, 0.1, b'101', POINT(1, 2), 'ha', 5), (1, 0.1, -0.0, NULL, NULL, NULL, NULL)",
    "INSERT INTO app.keyless (a) VALUES (2), (2)",
];
/// Updates that are logged as partial JSON changes. They run as root, because that binlog option
/// needs privileges.
const PARTIAL_JSON_UPDATES: [&str; 4] = [
    "SET SESSION binlog_row_value_options = 'PARTIAL_JSON'",
    "UPDATE app.documents SET d = JSON_SET(d, '$.b', 'short') WHERE id = 1",
    "UPDATE app.documents SET d = JSON_REPLACE(d, '$.a', 77) WHERE id = 1",
    "ALTER TABLE app.documents ENGINE = InnoDB, ALGORITHM = COPY",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_changed_replica_under_writes() {
    let options = ClusterOptions {
        config: CHECK_DISABLED.to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("verify", BINARY, options).await;
    let started_at = Instant::now();
    let mut primary = cluster.wait_for_primary(TIMEOUT).await;
    run_on_primary(&cluster, RowWriter::CREATE_TABLE).await;
    for statement in TABLES {
        run_on_primary(&cluster, statement).await;
    }
    let mut sql = cluster.node(primary).root().await;
    for statement in PARTIAL_JSON_UPDATES {
        sql.run(statement).await.expect(statement);
    }
    let writer = RowWriter::start(cluster.read_write_ports(), 2);
    // Under load, all tables are checked and found equal, including the one that is being written.
    let all_equal =
        |summary: VerifySummary| (summary.equal, summary.different, summary.skipped) == (10, 0, 0);
    let (equal, text) = verify_until(&cluster, primary, all_equal).await;
    println!("{text}after {:?}", started_at.elapsed());
    assert!(equal && text.lines().count() == 1);
    assert!(VerifySummary::parse(&text).is_some_and(all_equal));

    let others = cluster.others(primary);
    let (node, other) = (others[0], others[1]);
    check_reported_progress(&cluster, node).await;
    check_mismatch_reports(&cluster, node, other).await;
    check_long_transaction(&cluster).await;

    check_lagging_replica(&cluster, primary, node).await;

    create_slow_table(&cluster).await;
    check_killed_command(&cluster, primary, node).await;
    check_scan_blocks_nothing(&cluster, primary, node).await;
    check_killed_node(&mut cluster, primary, node).await;
    run_on_primary(&cluster, "DROP TABLE app.slow").await;
    // The killed node was restarted with the background check enabled.
    cluster.wait_until_healthy(TIMEOUT).await;
    primary = check_switchover(&cluster, primary, node).await;
    check_background_detection(&cluster, primary, other).await;

    let outcomes = writer.finish().await;
    println!("longest gap between commits: {:?}", outcomes.longest_gap());
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // Only the tables that this test changed may have been reported as different.
    let changed_tables = ["app.quiet", "app.odd 'name"];
    let warnings = cluster.unexpected_log_lines(&changed_tables);
    let mut differs = warnings
        .iter()
        .filter(|line| line.contains(messages::DIFFERS));
    assert_eq!(differs.next(), None);
    println!("total time: {:?}", started_at.elapsed());
    cluster.stop();
}

/// Checks that the results that a replica forwards count up to the size of all tables.
async fn check_reported_progress(cluster: &Cluster, replica: NodeId) {
    let address = Endpoint::Tcp(format!("127.0.0.1:{}", cluster.node(replica).ports.grpc));
    let mut client = quorate_node::admin_client(&TokioNet, None, replica, &address);
    let response = client.verify(VerifyRequest {}).await;
    let mut replies = response.expect("start the check").into_inner();
    let mut progress: Vec<(u64, u64)> = Vec::new();
    while let Some(reply) = replies.message().await.expect("read a result") {
        progress.push((reply.done_bytes, reply.total_bytes));
    }
    let (done, total) = *progress.last().expect("at least one result");
    assert!(
        total > 0 && done == total && progress.is_sorted(),
        "{progress:?}"
    );
}

async fn create_slow_table(cluster: &Cluster) {
    let started_at = Instant::now();
    run_on_primary(cluster, "CREATE TABLE app.slow (id INT PRIMARY KEY)").await;
    // Use a hint instead of a session variable, because `run_on_primary` opens a new session for each
    // statement.
    let rows = format!(
        "INSERT /*+ SET_VAR(cte_max_recursion_depth=1000000) */ INTO app.slow \
         WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < {SLOW_ROWS}) \
         SELECT i FROM n"
    );
    run_on_primary(cluster, &rows).await;
    let wide = format!(
        "ALTER TABLE app.slow ADD COLUMN w VARCHAR(60000) CHARACTER SET latin1 NOT NULL \
         DEFAULT '{}', ALGORITHM = INSTANT",
        "x".repeat(60_000)
    );
    run_on_primary(cluster, &wide).await;
    println!("created the slow table in {:?}", started_at.elapsed());
}

/// Runs a statement in a new session on the primary's read-write port, and returns the duration of
/// the last attempt. Retries if the connection is lost before the response, which happens when the
/// primary changes or its lease briefly expires.
async fn run_on_primary(cluster: &Cluster, statement: &str) -> Duration {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let port = cluster.node(primary).ports.read_write;
        let started_at = Instant::now();
        let attempt = async { SqlClient::connect(port).await?.run(statement).await };
        match attempt.await {
            Ok(()) => return started_at.elapsed(),
            // An earlier attempt may have taken effect, so the object already exists or is already
            // gone.
            Err(SqlError::Server {
                code: 1050 | 1051 | 1060 | 1062,
                ..
            }) => return started_at.elapsed(),
            Err(SqlError::Unknown(reason)) if Instant::now() < deadline => {
                println!("retrying after a lost connection: {reason}");
            }
            Err(error) => panic!("{error}: {:.200}", statement),
        }
    }
}

/// Checks that changed rows and a missing table are reported, and that the reports are cleared
/// after the changes are undone.
async fn check_mismatch_reports(cluster: &Cluster, node: NodeId, other: NodeId) {
    let started_at = Instant::now();
    let changed = "UPDATE app.quiet SET w = 'other' WHERE id = 2";
    change_without_logging(cluster.node(node), changed).await;
    change_without_logging(cluster.node(other), "DROP TABLE app.`odd 'name`").await;
    // The command works on any node, not only on the primary.
    let (equal, text) = verify_until(cluster, other, |summary| summary.different == 3).await;
    println!("{text}");
    assert!(!equal);
    let two_rows = format!("{}2 rows", messages::VERIFY_ROWS_FOUND);
    assert!(has_line(
        &text,
        &[&format!("node {node}"), "app.quiet", &two_rows]
    ));
    assert!(has_line(
        &text,
        &[
            &format!("node {other}"),
            "app.odd 'name",
            messages::VERIFY_TABLE_MISSING
        ]
    ));
    wait_for_mismatches(cluster, node, &["app.quiet"]).await;
    wait_for_mismatches(cluster, other, &["app.odd 'name", "table app.odd 'name"]).await;

    let undo = "UPDATE app.quiet SET w = 'two' WHERE id = 2";
    change_without_logging(cluster.node(node), undo).await;
    let undo = "CREATE TABLE app.`odd 'name` (id INT PRIMARY KEY)";
    change_without_logging(cluster.node(other), undo).await;
    let (equal, text) = verify_until(cluster, node, |summary| {
        summary.different + summary.skipped == 0
    })
    .await;
    assert!(equal, "{text}");
    wait_for_mismatches(cluster, node, &[]).await;
    wait_for_mismatches(cluster, other, &[]).await;
    println!("checked mismatch reports in {:?}", started_at.elapsed());
}

/// Checks that writes do not wait while a comparison waits for a lagging replica.
async fn check_lagging_replica(cluster: &Cluster, primary: NodeId, node: NodeId) {
    let started_at = Instant::now();
    let mut locker = cluster.node(node).root().await;
    let lock = "FLUSH TABLES WITH READ LOCK";
    locker.run(lock).await.expect(lock);
    let mut verifier = RunningVerify::new(cluster, primary);
    // `app.documents` is the first table to be checked.
    let write = "REPLACE INTO app.documents (id, d) VALUES (9, '{}')";
    let mut longest = Duration::ZERO;
    while started_at.elapsed() < Duration::from_secs(3) {
        verifier.restart_if_exited();
        longest = longest.max(run_on_primary(cluster, write).await);
    }
    verifier.kill();
    locker
        .run("UNLOCK TABLES")
        .await
        .expect("unlock the tables");
    println!("with a lagging replica, the slowest write took {longest:?}");
    assert!(longest < MAX_WRITE_DELAY, "a write took {longest:?}");
}

/// Checks that the consistency check compares a table in which a long transaction is open, and that
/// other clients can write meanwhile.
async fn check_long_transaction(cluster: &Cluster) {
    let started_at = Instant::now();
    for _ in 0..3 {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let port = cluster.node(primary).ports.read_write;
        let mut holder = SqlClient::connect(port).await.expect("connect");
        holder
            .run_all(&["BEGIN", "UPDATE quiet SET w = 'held' WHERE id = 1"])
            .await;
        let mut verifier = verify_command(cluster, primary)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("run quorate");
        let (mut longest, mut written) = (Duration::ZERO, 0);
        while verifier.try_wait().expect("poll the command").is_none() {
            let write = format!("REPLACE INTO app.quiet VALUES (3, '{written}')");
            longest = longest.max(run_on_primary(cluster, &write).await);
            written += 1;
        }
        let output = verifier.wait_with_output().expect("read the output");
        let text = String::from_utf8_lossy(&output.stdout);
        if let Err(error) = holder.run("ROLLBACK").await {
            println!("retrying, because the session was closed: {error}");
            continue;
        }
        let Some(summary) = VerifySummary::parse(&text) else {
            println!("retrying, because the check did not finish: {text}");
            continue;
        };
        assert_eq!((summary.different, summary.skipped), (0, 0), "{text}");
        assert!(longest < MAX_WRITE_DELAY, "a write took {longest:?}");
        let took = started_at.elapsed();
        println!("{written} concurrent writes took at most {longest:?} each, {took:?} in total");
        run_on_primary(cluster, "DELETE FROM app.quiet WHERE id = 3").await;
        return;
    }
    panic!("all three attempts were interrupted");
}

/// Checks that the primary's background check finds a mismatch without `quorate verify` being run.
async fn check_background_detection(cluster: &Cluster, primary: NodeId, other: NodeId) {
    let started_at = Instant::now();
    assert_ne!(primary, other);
    change_without_logging(cluster.node(other), "DELETE FROM app.quiet WHERE id = 1").await;
    wait_for_mismatches(cluster, other, &["app.quiet"]).await;
    let log = std::fs::read_to_string(cluster.node(other).log()).expect("read the log");
    assert!(log.contains(messages::OWN_TABLE_DIFFERS));
    let undo = "INSERT INTO app.quiet VALUES (1, 'one')";
    change_without_logging(cluster.node(other), undo).await;
    wait_for_mismatches(cluster, other, &[]).await;
    println!("checked background detection in {:?}", started_at.elapsed());
}

/// Kills `quorate verify` while both servers scan the slow table, and checks that the scans stop.
async fn check_killed_command(cluster: &Cluster, primary: NodeId, node: NodeId) {
    let started_at = Instant::now();
    let mut verifier = RunningVerify::new(cluster, node);
    let both = [cluster.node(primary), cluster.node(node)];
    let scans = verifier.wait_for_scans(&both).await;
    verifier.kill();
    for (server, ids) in both.into_iter().zip(&scans) {
        assert_sessions_end(server, ids).await;
    }
    println!("checked a killed command in {:?}", started_at.elapsed());
}

/// Checks that a table scan blocks neither writes nor DDL. A write lets the scans on both servers
/// continue. DDL aborts a scan, whether it runs directly on a replica, on the primary, or in the
/// replica's applier.
async fn check_scan_blocks_nothing(cluster: &Cluster, primary: NodeId, node: NodeId) {
    let started_at = Instant::now();
    let both = [cluster.node(primary), cluster.node(node)];
    let mut verifier = RunningVerify::new(cluster, primary);
    let scans = verifier.wait_for_scans(&both).await;
    let took = run_on_primary(cluster, "INSERT INTO app.slow (id) VALUES (0)").await;
    assert!(took < MAX_WRITE_DELAY, "a write took {took:?}");
    for (server, scans) in both.into_iter().zip(&scans) {
        let mut replica = server.root().await;
        let applied = wait_for(UNBLOCKED_TIMEOUT, async || {
            let row = replica
                .value("SELECT COUNT(*) FROM app.slow WHERE id = 0")
                .await;
            row.is_ok_and(|count| count == "1")
        });
        assert!(applied.await, "the write is blocked on node {}", server.id);
        let now = scan_sessions(&mut replica).await;
        assert_eq!(
            &now, scans,
            "the scan on node {} was interrupted",
            server.id
        );
    }
    println!("a write took {took:?}, after {:?}", started_at.elapsed());

    // Run the DDL directly on the replica, so that only the replica's own monitoring can notice
    // that it waits.
    let ddl_started_at = Instant::now();
    let alter = "ALTER TABLE app.slow COMMENT = 'by hand'";
    let altered =
        tokio::time::timeout(UNBLOCKED_TIMEOUT, change_without_logging(both[1], alter)).await;
    altered.expect("the scan does not block DDL on a replica");
    println!("DDL on a replica took {:?}", ddl_started_at.elapsed());
    verifier.wait_for_scans(&both[..1]).await;
    let ddl_started_at = Instant::now();
    let took = run_on_primary(cluster, "ALTER TABLE app.slow ADD COLUMN more INT").await;
    assert!(took < UNBLOCKED_TIMEOUT, "DDL on the primary took {took:?}");
    let column = "SELECT COUNT(*) FROM information_schema.COLUMNS \
                  WHERE TABLE_NAME = 'slow' AND COLUMN_NAME = 'more'";
    let mut replica = both[1].root().await;
    let applied = wait_for(UNBLOCKED_TIMEOUT, async || {
        replica.value(column).await.is_ok_and(|count| count == "1")
    });
    assert!(applied.await, "the scan blocks the applier");
    println!(
        "DDL took {took:?} on the primary, and was replicated after {:?}",
        ddl_started_at.elapsed()
    );
    verifier.kill();
    println!("checked writes and DDL in {:?}", started_at.elapsed());
}

/// Checks that writers that are queued behind a consistency check do not delay the demotion of the
/// primary so much that its mysqld is killed. Returns the new primary.
async fn check_switchover(cluster: &Cluster, primary: NodeId, to: NodeId) -> NodeId {
    let started_at = Instant::now();
    let pid = cluster.node(primary).mysqld_pid();
    let verifier = RunningVerify::new(cluster, primary);
    let switched = cluster
        .run_command(primary, &["switchover", "--to", &to.to_string()])
        .await;
    println!("{}", switched.expect("switch over"));
    assert_eq!(
        cluster.node(primary).mysqld_pid(),
        pid,
        "the old primary's mysqld was killed"
    );
    verifier.kill();
    println!("checked a switchover in {:?}", started_at.elapsed());
    to
}

/// Kills a node during a scan. Its mysqld keeps running, and the restarted node must adopt that
/// process and abort the scan.
async fn check_killed_node(cluster: &mut Cluster, primary: NodeId, node: NodeId) {
    let started_at = Instant::now();
    let mut verifier = RunningVerify::new(cluster, primary);
    let scans = verifier
        .wait_for_scans(&[cluster.node(node)])
        .await
        .swap_remove(0);
    let pid = cluster.node(node).mysqld_pid();
    cluster.node_mut(node).kill();
    let config = cluster.node(node).config();
    let text = std::fs::read_to_string(&config).expect("read the config");
    std::fs::write(&config, text.replace(CHECK_DISABLED, ALERT_ONLY)).expect("write the config");
    cluster.node_mut(node).start(false);
    assert_sessions_end(cluster.node(node), &scans).await;
    assert_eq!(
        cluster.node(node).mysqld_pid(),
        pid,
        "mysqld was restarted instead of adopted"
    );
    verifier.kill();
    println!("checked a killed node in {:?}", started_at.elapsed());
}

fn verify_command(cluster: &Cluster, node: NodeId) -> Command {
    let mut command = Command::new(BINARY);
    let addr = format!("127.0.0.1:{}", cluster.node(node).ports.grpc);
    command.args(["verify", "--addr", &addr]);
    command
}

/// A running `quorate verify` command that the test kills instead of waiting for it.
struct RunningVerify {
    command: Command,
    child: Child,
}

impl RunningVerify {
    fn new(cluster: &Cluster, node: NodeId) -> Self {
        let mut command = verify_command(cluster, node);
        let child = command.spawn().expect("run quorate");
        Self { command, child }
    }

    /// Waits until each of `servers` is scanning the slow table, and returns the IDs of the
    /// scanning sessions per server.
    ///
    /// Restarts the command if it has exited: it is refused while the previous check is still
    /// running, and it skips a replica that has just been changed manually.
    async fn wait_for_scans(&mut self, servers: &[&NodeProcess]) -> Vec<Vec<String>> {
        let mut found = Vec::new();
        let all_scanning = eventually(TIMEOUT, async || {
            self.restart_if_exited();
            found.clear();
            for server in servers {
                let mut sql = server.root().await;
                found.push(scan_sessions(&mut sql).await);
            }
            found.iter().all(|sessions| !sessions.is_empty())
        });
        assert!(
            all_scanning.await,
            "not all servers scan the slow table: {found:?}"
        );
        found
    }

    fn restart_if_exited(&mut self) {
        if let Some(status) = self.child.try_wait().expect("poll the command") {
            println!("restarting `quorate verify`, which exited with {status}");
            self.child = self.command.spawn().expect("run quorate");
        }
    }

    fn kill(mut self) {
        self.child.kill().expect("kill the command");
        self.child.wait().expect("wait for the command");
    }
}

/// Runs `quorate verify` until its summary satisfies `is_expected`, and returns whether the last
/// run succeeded, and its output. Retries are needed because a replica that has just been changed
/// manually is skipped.
async fn verify_until(
    cluster: &Cluster,
    node: NodeId,
    is_expected: fn(VerifySummary) -> bool,
) -> (bool, String) {
    let mut result = (false, String::new());
    eventually(Duration::from_secs(30), async || {
        let output = verify_command(cluster, node).output().expect("run quorate");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        result = (output.status.success(), format!("{stdout}{stderr}"));
        VerifySummary::parse(&stdout).is_some_and(is_expected)
    })
    .await;
    result
}

/// The last line of the output of `quorate verify`, which counts equal, different and skipped tables.
struct VerifySummary {
    equal: u64,
    different: u64,
    skipped: u64,
}

impl VerifySummary {
    fn parse(stdout: &str) -> Option<Self> {
        let words = stdout.lines().last()?.split([' ', ',']);
        let counts: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        match counts[..] {
            [equal, different, skipped] => Some(Self {
                equal,
                different,
                skipped,
            }),
            _ => None,
        }
    }
}

fn has_line(text: &str, parts: &[&str]) -> bool {
    text.lines()
        .any(|line| parts.iter().all(|part| line.contains(part)))
}

/// Returns the IDs of the sessions that are scanning `app.slow` for a consistency check.
async fn scan_sessions(sql: &mut SqlClient) -> Vec<String> {
    let rows = sql.rows("SHOW FULL PROCESSLIST").await;
    let rows = rows.expect("list the sessions");
    let is_scan = |row: &&Vec<String>| {
        row[7].starts_with("SELECT /* compares") && row[7].ends_with("FROM `app`.`slow`")
    };
    let scans = rows.iter().filter(is_scan);
    scans.map(|row| row[0].clone()).collect()
}

/// Asserts that the sessions `ids` end promptly, and that no session is left waiting for a table
/// lock.
async fn assert_sessions_end(node: &NodeProcess, ids: &[String]) {
    let mut sql = node.root().await;
    let mut remaining = Vec::new();
    let gone = wait_for(UNBLOCKED_TIMEOUT, async || {
        let rows = sql
            .rows("SHOW PROCESSLIST")
            .await
            .expect("list the sessions");
        let is_leftover =
            |row: &Vec<String>| ids.contains(&row[0]) || row[6].starts_with("Waiting for table");
        remaining = rows.into_iter().filter(is_leftover).collect();
        remaining.is_empty()
    });
    assert!(
        gone.await,
        "node {}: {remaining:?} remain (scan sessions: {ids:?})",
        node.id
    );
}

/// Waits until the status lists exactly `tables` as differing on `node`.
async fn wait_for_mismatches(cluster: &Cluster, node: NodeId, tables: &[&str]) {
    let mut last = Vec::new();
    let reported = eventually(TIMEOUT, async || {
        let statuses = cluster.statuses().await;
        let Some(status) = statuses.values().next() else {
            return false;
        };
        let differs = status.node(node)["differs"].as_array();
        last = differs.cloned().unwrap_or_default();
        last == tables
    });
    assert!(
        reported.await,
        "node {node}: the differing tables are {last:?}, expected {tables:?}"
    );
}
