//! The proxy retries a long read on another server only if the first server did not crash. Otherwise the client's
//! connection fails as on a plain server.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterStatus, NodeProcess, Signal, SqlClient, SqlError, assert_servers_equal,
    can_log_in, eventually, mysql,
};
use quorate_types::NodeId;

use crate::BINARY;

/// A statement that has run for longer than this may have caused the crash.
const HARMLESS_RUN_TIME: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);
/// A read that the split port sends to a replica, and that runs for hours.
const ENDLESS_READ: &str = "SELECT SUM(a.v + b.v + c.v + d.v) FROM t a, t b, t c, t d";
const FILL: &str = "INSERT INTO app.t WITH RECURSIVE n (v) AS (SELECT 1 UNION ALL SELECT v + 1 FROM n WHERE v < 900) \
                    SELECT v FROM n";

#[tokio::test(flavor = "multi_thread")]
async fn long_read_is_retried_after_a_switchover_but_not_after_a_crash() {
    let (cluster, split_ports, _certs) =
        Cluster::start_with_split_ports("statement-retry", BINARY).await;
    let client_node = cluster.wait_for_primary(TIMEOUT).await;
    let ports = cluster.node(client_node).ports;
    // The test's client has no TLS, so the port learns the password from another login.
    assert!(can_log_in(
        &mysql().await,
        ("app", "app"),
        ports.read_write,
        "REQUIRED"
    ));
    let mut root = cluster.node(client_node).root().await;
    root.run_all(&["CREATE TABLE app.t (v INT PRIMARY KEY)", FILL])
        .await;
    let split = split_ports
        [usize::try_from(client_node.0 - 1).expect("the node ID does not fit into usize")];

    for port in [ports.read_write, ports.read_only] {
        let mut session = connect(&cluster, port).await;
        let first = session
            .value("SELECT @@port")
            .await
            .expect("failed to run the query");
        let read = format!("SELECT @@port + SLEEP(IF(@@port = {first}, 60, 0))");
        let change_role = async {
            // Switch over so that the server running the read is either demoted or promoted.
            let server = find_server(&cluster, &read).await;
            let to = match cluster.primary().await == Some(server) {
                true => cluster.others(server)[0],
                false => server,
            };
            cluster.switch_over(to).await;
        };
        let (result, ()) = tokio::join!(session.value(&read), change_role);
        assert_ne!(
            result.expect("the read was not retried after the switchover"),
            first
        );
    }

    for port in [split, ports.read_only, ports.read_write] {
        let mut session = connect(&cluster, port).await;
        let crash = async {
            let server = find_server(&cluster, ENDLESS_READ).await;
            tokio::time::sleep(HARMLESS_RUN_TIME).await;
            cluster.node(server).signal_mysqld(Signal::KILL);
        };
        let (result, ()) = tokio::join!(session.run_within(ENDLESS_READ, TIMEOUT), crash);
        assert!(
            matches!(&result, Err(SqlError::Unknown(text)) if text.contains("connection closed")),
            "{result:?}"
        );
    }
    check_read_that_loses_two_servers(&cluster, split).await;
    cluster.stop();
}

/// A framework must not resend such a read, as it does after a closed connection.
async fn check_read_that_loses_two_servers(cluster: &Cluster, split_port: u16) {
    let mut session = connect(cluster, split_port).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let crash_both = async {
        let replica = find_server(cluster, ENDLESS_READ).await;
        assert_ne!(replica, primary);
        cluster.node(replica).signal_mysqld(Signal::KILL);
        let is_retried = eventually(TIMEOUT, async || {
            is_running(cluster.node(primary), ENDLESS_READ).await
        });
        assert!(is_retried.await);
        cluster.node(primary).signal_mysqld(Signal::KILL);
    };
    let (result, ()) = tokio::join!(session.run_within(ENDLESS_READ, TIMEOUT), crash_both);
    assert!(
        matches!(&result, Err(SqlError::Server { code: 1213, message }) if !message.contains("Lost connection")),
        "{result:?}"
    );
}

async fn is_running(node: &NodeProcess, statement: &str) -> bool {
    let processes = node.root().await.rows("SHOW PROCESSLIST").await;
    let processes = processes.expect("failed to list the server's sessions");
    processes.iter().flatten().any(|field| field == statement)
}

async fn connect(cluster: &Cluster, port: u16) -> SqlClient {
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // Replicas serve reads once their tables have been compared.
    let all_serve = eventually(TIMEOUT, async || {
        let statuses = cluster.statuses().await;
        let mut nodes = statuses.values().flat_map(ClusterStatus::nodes);
        nodes.all(|node| node["not_compared"] != true)
    });
    assert!(all_serve.await);
    SqlClient::connect(port)
        .await
        .expect("failed to open a session")
}

/// Waits until a server is running `statement`, and returns its node.
async fn find_server(cluster: &Cluster, statement: &str) -> NodeId {
    let mut running = None;
    eventually(TIMEOUT, async || {
        for node in cluster.nodes.values() {
            if is_running(node, statement).await {
                running = Some(node.id);
            }
        }
        running.is_some()
    })
    .await;
    running.expect("no server is running the statement")
}
