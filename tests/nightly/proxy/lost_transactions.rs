//! A transaction that was lost with its server stays lost until the client ends it.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, Signal, can_log_in, client_port_tls_config, mysql,
};
use quorate_types::NodeId;

use super::raw_session::{RawSession, SESSION_TRACK, StatementResult};
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The port's refusal period.
const LATE: Duration = Duration::from_secs(2);
const LOST: &str = "INSERT INTO t (v) VALUES ('lost')";
const KEPT: &str = "INSERT INTO t (v) VALUES ('kept')";

/// The commands after the loss, and their responses. `open` is an OK that shows a transaction.
const SCRIPTS: &[(&[&str], &str)] = &[
    (&[LOST, LOST, "ROLLBACK"], "1213 1213 ok"),
    (
        &[LOST, "SET autocommit = 1", LOST, "reset"],
        "1213 1213 1213 ok",
    ),
    (&[LOST, "SELECT v FROM t", "BEGIN"], "1213 1213 open"),
    (&["BEGIN", LOST, "BEGIN"], "1213 1213 open"),
    (&["ping", "COMMIT", "ping", "COMMIT"], "open 1213 ok 1213"),
    (
        &[LOST, "ROLLBACK TO s", LOST, "COMMIT"],
        "1213 open 1213 1213",
    ),
    (&["RELEASE SAVEPOINT s", "COMMIT"], "open 1213"),
    (
        &["SAVEPOINT t", LOST, "SAVEPOINT t", "ROLLBACK"],
        "open 1213 open ok",
    ),
    (
        &["COMMIT AND CHAIN", LOST, "ROLLBACK AND CHAIN"],
        "1213 1213 open",
    ),
    (&["ROLLBACK"], "ok"),
];

#[tokio::test(flavor = "multi_thread")]
async fn no_statement_runs_outside_its_transaction() {
    let (cluster, split_ports, _certs) =
        Cluster::start_with_split_ports("lost-transactions", BINARY).await;
    let (primary, port) = create_table(&cluster).await;
    let mut sessions = Vec::new();
    for port in [port, split_ports[0]] {
        for start in ["BEGIN", "SET autocommit = 0"] {
            for is_prepared in [false, true] {
                for script in SCRIPTS {
                    let session = begin(port, &[start, LOST, "SAVEPOINT s"]).await;
                    sessions.push((session, is_prepared, script));
                }
            }
        }
    }
    let mut forgetful = begin(port, &["BEGIN", LOST]).await;
    let mut slow = begin(port, &["BEGIN", LOST]).await;
    let mut pinging = begin(port, &["SET autocommit = 0", "SELECT v FROM t"]).await;
    let mut pinned = RawSession::connect(port, SESSION_TRACK).await;
    run(&mut pinned, &["CREATE TEMPORARY TABLE u (a INT)"], false).await;
    let mut pinned_in_transaction =
        begin(port, &["CREATE TEMPORARY TABLE u (a INT)", "BEGIN"]).await;
    // A replica serves its own node's port, and its promotion ends its sessions.
    let replica = cluster.others(primary)[0];
    let (port, read) = (cluster.node(replica).ports.read_only, "SELECT v FROM t");
    let mut reader = begin(port, &["BEGIN", read]).await;
    cluster.switch_over(replica).await;

    for (session, is_prepared, (commands, expected)) in &mut sessions {
        let responses = run(session, commands, *is_prepared).await;
        assert_eq!(
            responses, *expected,
            "{commands:?}, prepared: {is_prepared}"
        );
        run(session, &[KEPT, "COMMIT"], *is_prepared).await;
    }
    let responses = run(&mut reader, &[read, read, "ROLLBACK", read], false).await;
    assert_eq!(responses, "1213 1213 ok ok");
    assert_eq!(
        run(&mut pinging, &["ping", LOST, "ping"], false).await,
        "open 1213 2013"
    );
    assert_eq!(run(&mut pinned, &[LOST], false).await, "2006");
    assert_eq!(
        run(&mut pinned_in_transaction, &[LOST], false).await,
        "2013"
    );
    for session in [&mut forgetful, &mut slow] {
        assert_eq!(run(session, &[LOST], false).await, "1213");
    }
    tokio::time::sleep(LATE).await;
    assert_eq!(run(&mut forgetful, &[LOST], false).await, "2013");
    assert_eq!(run(&mut slow, &["ROLLBACK", KEPT], false).await, "ok ok");
    assert_kept(cluster, sessions.len() + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_allows_a_retry_without_rollback() {
    let dir = tempfile::tempdir().expect("create a directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&dir.path().join("certs"), BINARY)
            + "require_rollback = false\n",
        entry: EntryPoint::for_test("optional-rollback"),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("optional-rollback", BINARY, options).await;
    let (primary, port) = create_table(&cluster).await;
    let mut session = begin(port, &["SET autocommit = 0", LOST]).await;
    cluster.switch_over(cluster.others(primary)[0]).await;
    let responses = run(&mut session, &[LOST, KEPT, "COMMIT"], false).await;
    assert_eq!(responses, "1213 open ok");
    assert_kept(cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_machine_costs_only_transactions_with_results() {
    const READ: &str = "SELECT v FROM t";
    /// The commands before and after the freeze, and the responses to the latter.
    const CASES: [(&[&str], &[&str], &str); 10] = [
        (&[READ], &[READ], "ok"),
        (&["BEGIN", LOST], &["reset", READ], "ok ok"),
        (
            &["SET completion_type = 1", "BEGIN", LOST],
            &["ROLLBACK"],
            "2013",
        ),
        (&[KEPT], &[KEPT], "ok"),
        (&[KEPT], &["BEGIN", LOST, "ROLLBACK"], "open open ok"),
        (&["BEGIN"], &["ping", LOST, "ROLLBACK"], "open open ok"),
        (&[KEPT, "BEGIN"], &[LOST, LOST, "ROLLBACK"], "open open ok"),
        (&[KEPT, "SET autocommit = 0"], &[KEPT, "COMMIT"], "open ok"),
        (
            &["START TRANSACTION READ ONLY"],
            &["ping", LOST],
            "open 1792",
        ),
        (&["BEGIN", READ], &[LOST, "COMMIT"], "1213 1213"),
    ];
    let (cluster, _certs) = Cluster::start_with_session_migration("frozen", BINARY, "").await;
    let (first, _) = create_table(&cluster).await;
    let entry = cluster.node(cluster.others(first)[0]);
    // The second loss is like the first, because that server is healthy again.
    for _ in 0..2 {
        if cluster.wait_for_primary(TIMEOUT).await == entry.id {
            cluster.switch_over(first).await;
            cluster.wait_until_healthy(TIMEOUT).await;
        }
        let primary = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
        let port = entry.ports.read_write;
        let mut checks = Vec::new();
        for (before, after, expected) in CASES {
            let mut session = RawSession::connect(port, SESSION_TRACK).await;
            run(&mut session, before, false).await;
            checks.push(async move {
                let responses = run(&mut session, after, false).await;
                assert_eq!(responses, expected, "{before:?}, {after:?}");
            });
        }
        primary.signal(Signal::STOP);
        primary.signal_mysqld(Signal::STOP);
        futures_util::future::join_all(checks).await;
        let all_know = quorate_tests::eventually(TIMEOUT, async || {
            let statuses = cluster.statuses().await;
            statuses
                .values()
                .all(|status| status.node(primary.id)["role"] == "down")
        });
        assert!(all_know.await);
        primary.signal_mysqld(Signal::CONT);
        primary.signal(Signal::CONT);
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    assert_kept(cluster, 12).await;
}

/// Returns the primary and its read-write port.
async fn create_table(cluster: &Cluster) -> (NodeId, u16) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    // The ports learn the password from a login with TLS, which the test's sessions do not use.
    for port in cluster.read_write_ports() {
        assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
    }
    let create = "CREATE TABLE t (id SERIAL PRIMARY KEY, v CHAR(4))";
    cluster.connect(primary).await.run_all(&[create]).await;
    quorate_tests::assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    (primary, cluster.node(primary).ports.read_write)
}

async fn begin(port: u16, commands: &[&str]) -> RawSession {
    let mut session = RawSession::connect(port, SESSION_TRACK).await;
    let responses = run(&mut session, commands, false).await;
    assert!(responses.ends_with("open"), "{responses}");
    session
}

/// Runs commands, and returns their responses in the notation of [`SCRIPTS`].
async fn run(session: &mut RawSession, commands: &[&str], is_prepared: bool) -> String {
    let mut responses = Vec::new();
    for command in commands {
        let can_prepare = [LOST, KEPT, "COMMIT", "ROLLBACK"].contains(command);
        let prefix = if is_prepared && can_prepare { "?" } else { "" };
        responses.push(match session.run(&format!("{prefix}{command}")).await[..] {
            [StatementResult::Error(code)] => code.to_string(),
            _ if session.in_transaction => "open".to_owned(),
            _ => "ok".to_owned(),
        });
    }
    responses.join(" ")
}

async fn assert_kept(cluster: Cluster, count: usize) {
    let mut sql = cluster.connect(NodeId(1)).await;
    let rows = sql.rows("SELECT v, COUNT(*) FROM t GROUP BY v").await;
    assert_eq!(rows.expect("read"), [["kept", &count.to_string()]]);
    cluster.stop();
}
