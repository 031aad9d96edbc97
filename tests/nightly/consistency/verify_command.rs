//! Tests `quorate verify` under write load.
//!
//! A replica whose rows were changed without binary logging is reported in the command's output, in
//! the status and in the log. A process that is killed during a consistency check leaves no
//! sessions behind and blocks no other client.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Cluster, NodeProcess, Options, Sql, SqlError, Writer, assert_servers_equal,
    change_without_logging, eventually, messages, wait_for,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(60);
const NO_BACKGROUND: &str = "[verify]\nevery_s = 0\n";
const ALERT_ONLY: &str = "[verify]\nevery_s = 2\nduty_percent = 50\nrepair = false\n";
/// The number of rows in `app.slow`, a table that takes much longer to read than to write. All rows
/// have the same 60 kB value, which is stored only once, in the table definition.
const SLOW_ROWS: u32 = 120_000;
/// The time limit for operations that must not wait for the scan of `app.slow`, which takes far
/// longer.
const AT_ONCE: Duration = Duration::from_secs(5);
/// The longest that a write may be delayed. A consistency check blocks writes for at most 0.9 s;
/// the rest is a margin for a loaded machine.
const HELD_UP: Duration = Duration::from_millis(1800);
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
const PARTIAL: [&str; 4] = [
    "SET SESSION binlog_row_value_options = 'PARTIAL_JSON'",
    "UPDATE app.documents SET d = JSON_SET(d, '$.b', 'short') WHERE id = 1",
    "UPDATE app.documents SET d = JSON_REPLACE(d, '$.a', 77) WHERE id = 1",
    "ALTER TABLE app.documents ENGINE = InnoDB, ALGORITHM = COPY",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_changed_replica_under_writes() {
    let options = Options {
        config: NO_BACKGROUND.to_owned(),
        ..Options::default()
    };
    let mut cluster = Cluster::start("verify", PROGRAM, options).await;
    let began = Instant::now();
    let mut primary = cluster.wait_for_primary(SOON).await;
    run(&cluster, Writer::TABLE).await;
    for statement in TABLES {
        run(&cluster, statement).await;
    }
    let mut sql = cluster.node(primary).root().await;
    for statement in PARTIAL {
        sql.run(statement).await.expect(statement);
    }
    let writer = Writer::start(cluster.read_write_ports(), 2);
    // Under load, all tables are checked and found equal, including the one that is being written.
    let all_equal =
        |summary: Summary| (summary.equal, summary.different, summary.skipped) == (10, 0, 0);
    let (equal, text) = verify(&cluster, primary, all_equal).await;
    println!("{text}after {:?}", began.elapsed());
    assert!(equal && text.lines().count() == 1);
    assert!(Summary::parse(&text).is_some_and(all_equal));

    let others = cluster.others(primary);
    let (node, other) = (others[0], others[1]);
    differences_are_named(&cluster, node, other).await;
    a_transaction_that_lasts_holds_no_other_up(&cluster).await;

    a_replica_that_lags_holds_no_write_up_for_long(&cluster, primary, node).await;

    make_slow(&cluster).await;
    who_is_killed_leaves_nothing(&cluster, primary, node).await;
    nothing_waits_until_a_table_is_read(&cluster, primary, node).await;
    a_node_that_is_killed_ends_it_when_it_returns(&mut cluster, primary, node).await;
    run(&cluster, "DROP TABLE app.slow").await;
    // The killed node was restarted with the background check enabled.
    cluster.wait_until_whole(SOON).await;
    primary = a_switchover_does_not_wait(&cluster, primary, node).await;
    the_background_finds_it_too(&cluster, primary, other).await;

    let outcomes = writer.finish().await;
    println!(
        "longest gap between commits: {:?}",
        outcomes.longest_gap()
    );
    assert_servers_equal(&cluster.sockets(), SOON).await;
    // Only the tables that this test changed may have been reported as different.
    let made = ["app.quiet", "app.odd 'name"];
    let loud = cluster.unexpected_log_lines(&made);
    let mut differs = loud.iter().filter(|line| line.contains(messages::DIFFERS));
    assert_eq!(differs.next(), None);
    println!("total time: {:?}", began.elapsed());
    cluster.stop();
}

async fn make_slow(cluster: &Cluster) {
    let began = Instant::now();
    run(cluster, "CREATE TABLE app.slow (id INT PRIMARY KEY)").await;
    // Use a hint instead of a session variable, because `run` opens a new session for each
    // statement.
    let rows = format!(
        "INSERT /*+ SET_VAR(cte_max_recursion_depth=1000000) */ INTO app.slow \
         WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < {SLOW_ROWS}) \
         SELECT i FROM n"
    );
    run(cluster, &rows).await;
    let wide = format!(
        "ALTER TABLE app.slow ADD COLUMN w VARCHAR(60000) CHARACTER SET latin1 NOT NULL \
         DEFAULT '{}', ALGORITHM = INSTANT",
        "x".repeat(60_000)
    );
    run(cluster, &wide).await;
    println!("created the slow table in {:?}", began.elapsed());
}

/// Runs a statement in a new session on the primary's read-write port, and returns the duration of
/// the last attempt. Retries if the connection is lost before the response, which happens when the
/// primary changes or its lease briefly expires.
async fn run(cluster: &Cluster, statement: &str) -> Duration {
    let deadline = Instant::now() + SOON;
    loop {
        let primary = cluster.wait_for_primary(SOON).await;
        let port = cluster.node(primary).ports.read_write;
        let began = Instant::now();
        let ran = async { Sql::port(port).await?.run(statement).await };
        match ran.await {
            Ok(()) => return began.elapsed(),
            // An earlier attempt may have taken effect, so the object already exists or is already
            // gone.
            Err(SqlError::Server {
                code: 1050 | 1051 | 1060 | 1062,
                ..
            }) => return began.elapsed(),
            Err(SqlError::Unknown(why)) if Instant::now() < deadline => {
                println!("retrying after a lost connection: {why}");
            }
            Err(error) => panic!("{error}: {:.200}", statement),
        }
    }
}

/// Checks that changed rows and a missing table are reported, and that the reports are cleared
/// after the changes are undone.
async fn differences_are_named(cluster: &Cluster, node: NodeId, other: NodeId) {
    let began = Instant::now();
    let changed = "UPDATE app.quiet SET w = 'other' WHERE id = 2";
    change_without_logging(cluster.node(node), changed).await;
    change_without_logging(cluster.node(other), "DROP TABLE app.`odd 'name`").await;
    // The command works on any node, not only on the primary.
    let (equal, text) = verify(cluster, other, |summary| summary.different == 2).await;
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
    status_names(cluster, node, &["app.quiet"]).await;
    status_names(cluster, other, &["app.odd 'name"]).await;

    let back = "UPDATE app.quiet SET w = 'two' WHERE id = 2";
    change_without_logging(cluster.node(node), back).await;
    let back = "CREATE TABLE app.`odd 'name` (id INT PRIMARY KEY)";
    change_without_logging(cluster.node(other), back).await;
    let (equal, text) = verify(cluster, node, |summary| {
        summary.different + summary.skipped == 0
    })
    .await;
    assert!(equal, "{text}");
    status_names(cluster, node, &[]).await;
    status_names(cluster, other, &[]).await;
    println!("checked mismatch reports in {:?}", began.elapsed());
}

/// Checks that a lagging replica delays writes only briefly. Writes to a table wait until the
/// replicas have taken their snapshot of it, but that wait is limited.
async fn a_replica_that_lags_holds_no_write_up_for_long(
    cluster: &Cluster,
    primary: NodeId,
    node: NodeId,
) {
    let began = Instant::now();
    let mut lags = cluster.node(node).root().await;
    let lag = "FLUSH TABLES WITH READ LOCK";
    lags.run(lag).await.expect(lag);
    let mut asked = Asked::new(cluster, primary);
    // `app.documents` is the first table to be checked.
    let write = "REPLACE INTO app.documents (id, d) VALUES (9, '{}')";
    let mut longest = Duration::ZERO;
    while longest < Duration::from_millis(300) && began.elapsed() < SOON {
        asked.again_if_ended();
        longest = longest.max(run(cluster, write).await);
    }
    asked.kill();
    lags.run("UNLOCK TABLES").await.expect("unlock the tables");
    println!("with a lagging replica, the slowest write took {longest:?}");
    assert!(longest >= Duration::from_millis(300), "no write was delayed");
    assert!(longest < HELD_UP, "a write took {longest:?}");
}

/// Checks that the consistency check skips a table that a long transaction has locked, and that
/// other clients can write meanwhile.
async fn a_transaction_that_lasts_holds_no_other_up(cluster: &Cluster) {
    let began = Instant::now();
    for _ in 0..3 {
        let primary = cluster.wait_for_primary(SOON).await;
        let port = cluster.node(primary).ports.read_write;
        let mut holds = Sql::port(port).await.expect("connect");
        for statement in ["BEGIN", "UPDATE quiet SET w = 'held' WHERE id = 1"] {
            holds.run(statement).await.expect(statement);
        }
        let mut asked = tool(cluster, primary)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("run quorate");
        let (mut longest, mut written) = (Duration::ZERO, 0);
        while asked.try_wait().expect("poll the command").is_none() {
            let write = format!("REPLACE INTO app.quiet VALUES (3, '{written}')");
            longest = longest.max(run(cluster, &write).await);
            written += 1;
        }
        let output = asked.wait_with_output().expect("read the output");
        let text = String::from_utf8_lossy(&output.stdout);
        if let Err(error) = holds.run("ROLLBACK").await {
            println!("retrying, because the session was closed: {error}");
            continue;
        }
        let Some(summary) = Summary::parse(&text) else {
            println!("retrying, because the check did not finish: {text}");
            continue;
        };
        assert!(
            has_line(&text, &["app.quiet", messages::VERIFY_TABLE_LOCKED]),
            "{text}"
        );
        assert_eq!(summary.different, 0, "{text}");
        assert!(longest < HELD_UP, "a write took {longest:?}");
        let took = began.elapsed();
        println!("{written} concurrent writes took at most {longest:?} each, {took:?} in total");
        run(cluster, "DELETE FROM app.quiet WHERE id = 3").await;
        return;
    }
    panic!("all three attempts were interrupted");
}

/// Checks that the primary's background check finds a mismatch without `quorate verify` being run.
async fn the_background_finds_it_too(cluster: &Cluster, primary: NodeId, other: NodeId) {
    let began = Instant::now();
    assert_ne!(primary, other);
    change_without_logging(cluster.node(other), "DELETE FROM app.quiet WHERE id = 1").await;
    status_names(cluster, other, &["app.quiet"]).await;
    let named = std::fs::read_to_string(cluster.node(other).log()).expect("read the log");
    assert!(named.contains(messages::OWN_TABLE_DIFFERS));
    let back = "INSERT INTO app.quiet VALUES (1, 'one')";
    change_without_logging(cluster.node(other), back).await;
    status_names(cluster, other, &[]).await;
    println!("checked background detection in {:?}", began.elapsed());
}

/// Kills `quorate verify` while both servers scan the slow table, and checks that the scans stop.
async fn who_is_killed_leaves_nothing(cluster: &Cluster, primary: NodeId, node: NodeId) {
    let began = Instant::now();
    let mut asked = Asked::new(cluster, node);
    let both = [cluster.node(primary), cluster.node(node)];
    let reading = asked.reads(&both).await;
    asked.kill();
    for (server, ids) in both.into_iter().zip(&reading) {
        gone(server, ids).await;
    }
    println!("checked a killed command in {:?}", began.elapsed());
}

/// Checks that a table scan blocks neither writes nor DDL. A write lets the scans on both servers
/// continue. DDL aborts a scan, whether it runs directly on a replica, on the primary, or in the
/// replica's applier.
async fn nothing_waits_until_a_table_is_read(cluster: &Cluster, primary: NodeId, node: NodeId) {
    let began = Instant::now();
    let both = [cluster.node(primary), cluster.node(node)];
    let mut asked = Asked::new(cluster, primary);
    let reading = asked.reads(&both).await;
    let took = run(cluster, "INSERT INTO app.slow (id) VALUES (0)").await;
    assert!(took < HELD_UP, "a write took {took:?}");
    for (server, reading) in both.into_iter().zip(&reading) {
        let mut replica = server.root().await;
        let applied = wait_for(AT_ONCE, async || {
            let row = replica
                .value("SELECT COUNT(*) FROM app.slow WHERE id = 0")
                .await;
            row.is_ok_and(|count| count == "1")
        });
        assert!(applied.await, "the write is blocked on node {}", server.id);
        let now = sessions(&mut replica).await;
        assert_eq!(&now, reading, "the scan on node {} was interrupted", server.id);
    }
    println!("a write took {took:?}, after {:?}", began.elapsed());

    // Run the DDL directly on the replica, so that only the replica's own monitoring can notice
    // that it waits.
    let changing = Instant::now();
    let alter = "ALTER TABLE app.slow COMMENT = 'by hand'";
    let altered = tokio::time::timeout(AT_ONCE, change_without_logging(both[1], alter)).await;
    altered.expect("the scan does not block DDL on a replica");
    println!("DDL on a replica took {:?}", changing.elapsed());
    asked.reads(&both[..1]).await;
    let changing = Instant::now();
    let took = run(cluster, "ALTER TABLE app.slow ADD COLUMN more INT").await;
    assert!(took < AT_ONCE, "DDL on the primary took {took:?}");
    let column = "SELECT COUNT(*) FROM information_schema.COLUMNS \
                  WHERE TABLE_NAME = 'slow' AND COLUMN_NAME = 'more'";
    let mut replica = both[1].root().await;
    let applied = wait_for(AT_ONCE, async || {
        replica.value(column).await.is_ok_and(|count| count == "1")
    });
    assert!(applied.await, "the scan blocks the applier");
    println!(
        "DDL took {took:?} on the primary, and was replicated after {:?}",
        changing.elapsed()
    );
    asked.kill();
    println!("checked writes and DDL in {:?}", began.elapsed());
}

/// Checks that writers that are queued behind a consistency check do not delay the demotion of the
/// primary so much that its mysqld is killed. Returns the new primary.
async fn a_switchover_does_not_wait(cluster: &Cluster, primary: NodeId, to: NodeId) -> NodeId {
    let began = Instant::now();
    let server = cluster.node(primary).mysqld_pid();
    let asked = Asked::new(cluster, primary);
    let switched = cluster
        .ask(primary, &["switchover", "--to", &to.to_string()])
        .await;
    println!("{}", switched.expect("switch over"));
    assert_eq!(
        cluster.node(primary).mysqld_pid(),
        server,
        "the old primary's mysqld was killed"
    );
    asked.kill();
    println!("checked a switchover in {:?}", began.elapsed());
    to
}

/// Kills a node during a scan. Its mysqld keeps running, and the restarted node must adopt that
/// process and abort the scan.
async fn a_node_that_is_killed_ends_it_when_it_returns(
    cluster: &mut Cluster,
    primary: NodeId,
    node: NodeId,
) {
    let began = Instant::now();
    let mut asked = Asked::new(cluster, primary);
    let reading = asked.reads(&[cluster.node(node)]).await.swap_remove(0);
    let server = cluster.node(node).mysqld_pid();
    cluster.node_mut(node).kill();
    let config = cluster.node(node).config();
    let text = std::fs::read_to_string(&config).expect("read the config");
    std::fs::write(&config, text.replace(NO_BACKGROUND, ALERT_ONLY)).expect("write the config");
    cluster.node_mut(node).start(false);
    gone(cluster.node(node), &reading).await;
    assert_eq!(cluster.node(node).mysqld_pid(), server, "mysqld was restarted instead of adopted");
    asked.kill();
    println!("checked a killed node in {:?}", began.elapsed());
}

fn tool(cluster: &Cluster, node: NodeId) -> Command {
    let mut command = Command::new(PROGRAM);
    let addr = format!("127.0.0.1:{}", cluster.node(node).ports.grpc);
    command.args(["verify", "--addr", &addr]);
    command
}

/// A running `quorate verify` command that the test kills instead of waiting for it.
struct Asked {
    command: Command,
    tool: Child,
}

impl Asked {
    fn new(cluster: &Cluster, node: NodeId) -> Self {
        let mut command = tool(cluster, node);
        let tool = command.spawn().expect("run quorate");
        Self { command, tool }
    }

    /// Waits until each of `servers` is scanning the slow table, and returns the IDs of the
    /// scanning sessions per server.
    ///
    /// Restarts the command if it has exited: it is refused while the previous check is still
    /// running, and it skips a replica that has just been changed manually.
    async fn reads(&mut self, servers: &[&NodeProcess]) -> Vec<Vec<String>> {
        let mut found = Vec::new();
        let reads = eventually(SOON, async || {
            self.again_if_ended();
            found.clear();
            for server in servers {
                let mut sql = server.root().await;
                found.push(sessions(&mut sql).await);
            }
            found.iter().all(|sessions| !sessions.is_empty())
        });
        assert!(reads.await, "not all servers scan the slow table: {found:?}");
        found
    }

    fn again_if_ended(&mut self) {
        if let Some(status) = self.tool.try_wait().expect("poll the command") {
            println!("restarting `quorate verify`, which exited with {status}");
            self.tool = self.command.spawn().expect("run quorate");
        }
    }

    fn kill(mut self) {
        self.tool.kill().expect("kill the command");
        self.tool.wait().expect("wait for the command");
    }
}

/// Runs `quorate verify` until its summary satisfies `is_expected`, and returns whether the last
/// run succeeded, and its output. Retries are needed because a replica that has just been changed
/// manually is skipped.
async fn verify(
    cluster: &Cluster,
    node: NodeId,
    is_expected: fn(Summary) -> bool,
) -> (bool, String) {
    let mut said = (false, String::new());
    eventually(Duration::from_secs(30), async || {
        let output = tool(cluster, node).output().expect("run quorate");
        let words = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        said = (output.status.success(), format!("{words}{errors}"));
        Summary::parse(&words).is_some_and(is_expected)
    })
    .await;
    said
}

/// The last line of the output of `quorate verify`, which counts equal, different and skipped tables.
struct Summary {
    equal: u64,
    different: u64,
    skipped: u64,
}

impl Summary {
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
async fn sessions(sql: &mut Sql) -> Vec<String> {
    let rows = sql.rows("SHOW FULL PROCESSLIST").await;
    let rows = rows.expect("list the sessions");
    let reads = |row: &&Vec<String>| {
        row[7].starts_with("SELECT /* compares") && row[7].ends_with("FROM `app`.`slow`")
    };
    let reading = rows.iter().filter(reads);
    reading.map(|row| row[0].clone()).collect()
}

/// Asserts that the sessions `ids` end promptly, and that no session is left waiting for a table
/// lock.
async fn gone(node: &NodeProcess, ids: &[String]) {
    let mut sql = node.root().await;
    let mut left = Vec::new();
    let gone = wait_for(AT_ONCE, async || {
        let rows = sql.rows("SHOW PROCESSLIST").await.expect("list the sessions");
        let in_the_way =
            |row: &Vec<String>| ids.contains(&row[0]) || row[6].starts_with("Waiting for table");
        left = rows.into_iter().filter(in_the_way).collect();
        left.is_empty()
    });
    assert!(gone.await, "node {}: {left:?} remain (scan sessions: {ids:?})", node.id);
}

/// Waits until the status lists exactly `tables` as differing on `node`.
async fn status_names(cluster: &Cluster, node: NodeId, tables: &[&str]) {
    let mut last = Vec::new();
    let named = eventually(SOON, async || {
        let statuses = cluster.statuses().await;
        let Some(status) = statuses.values().next() else {
            return false;
        };
        let differs = status.node(node)["differs"].as_array();
        last = differs.cloned().unwrap_or_default();
        last == tables
    });
    assert!(named.await, "node {node}: the differing tables are {last:?}, expected {tables:?}");
}
