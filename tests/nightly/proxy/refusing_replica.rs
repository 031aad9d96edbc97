//! The read-only port avoids a replica that refuses logins, and moves open sessions to another server.

use std::time::Duration;

use quorate_tests::{Cluster, SqlClient, can_log_in, eventually, messages, mysql};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS: usize = 10;
/// Pairs of global settings: the first makes a replica refuse logins, and the second restores the
/// default.
const LOGIN_BLOCKERS: [[&str; 2]; 2] = [
    ["offline_mode = ON", "offline_mode = OFF"],
    // The insert fails on a read-only replica, and a failed `init_connect` closes the connection.
    [
        "init_connect = 'INSERT INTO app.logins VALUES (1)'",
        "init_connect = ''",
    ],
];

#[tokio::test(flavor = "multi_thread")]
async fn readers_avoid_a_replica_that_refuses_logins() {
    let mysql = mysql().await;
    let (cluster, _certs) = Cluster::start_with_session_migration("let-in", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let port = cluster.node(client_node).ports.read_only;
    let local_mysql_port = cluster.node(client_node).ports.mysql.to_string();
    assert!(can_log_in(&mysql, ("app", "app"), port, "REQUIRED"));
    let mut root = cluster.node(primary).root().await;
    let table = "CREATE TABLE app.logins (id INT)";
    root.run(table).await.expect(table);
    cluster.wait_until_healthy(TIMEOUT).await;

    for [blocking, restoring] in LOGIN_BLOCKERS {
        let mut existing = connect_to_server(port, &local_mysql_port).await;
        let mut root = cluster.node(client_node).root().await;
        let sql = format!("SET GLOBAL {blocking}");
        root.run(&sql).await.expect(&sql);
        for _ in 0..SESSIONS {
            let mut reader = SqlClient::connect(port)
                .await
                .expect("the read-only port did not fall back to another server");
            assert_ne!(
                server_port(&mut reader).await,
                local_mysql_port,
                "{blocking}"
            );
        }
        if blocking.starts_with("offline") {
            assert_ne!(
                server_port(&mut existing).await,
                local_mysql_port,
                "the open session was not migrated to another server"
            );
        }
        let sql = format!("SET GLOBAL {restoring}");
        root.run(&sql).await.expect(&sql);
    }
    assert_full_server_avoided(&cluster, client_node).await;
    let refusal = messages::CONNECTIONS_REFUSED;
    cluster.node(client_node).wait_for_log(refusal).await;
    let expected = [
        messages::SETTING_CHANGED_LOCALLY,
        "offline_mode=ON",
        refusal,
    ];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

async fn server_port(reader: &mut SqlClient) -> String {
    reader
        .value("SELECT @@port")
        .await
        .expect("failed to run the query")
}

/// Reconnects to `port` until the session is served by the mysqld that listens on `server`, and
/// returns that session.
async fn connect_to_server(port: u16, server: &str) -> SqlClient {
    let mut found = None;
    let is_routed = eventually(TIMEOUT, async || {
        // Close the previous session first: the proxy routes all sessions of a client to the same
        // server.
        drop(found.take());
        let mut reader = SqlClient::connect(port)
            .await
            .expect("failed to connect to the read-only port");
        let is_routed = server_port(&mut reader).await == server;
        found = Some(reader);
        is_routed
    });
    assert!(
        is_routed.await,
        "the replica does not serve the read-only port"
    );
    found.expect("failed to open a session")
}

/// Asserts that new sessions go to another server when the local replica reaches its connection
/// limit.
async fn assert_full_server_avoided(cluster: &Cluster, client_node: NodeId) {
    let ports = cluster.node(client_node).ports;
    let local_mysql_port = ports.mysql.to_string();
    let _reader = connect_to_server(ports.read_only, &local_mysql_port).await;
    let mut root = cluster.node(client_node).root().await;
    // Half of these connections are available to applications.
    let set_limit = "SET GLOBAL max_connections = 40";
    root.run(set_limit).await.expect(set_limit);
    let mut sessions = Vec::new();
    let overflows = eventually(TIMEOUT, async || {
        let mut reader = SqlClient::connect(ports.read_only)
            .await
            .expect("failed to connect to the read-only port");
        let is_elsewhere = server_port(&mut reader).await != local_mysql_port;
        sessions.push(reader);
        is_elsewhere
    });
    assert!(
        overflows.await,
        "all {} sessions went to the replica despite its connection limit",
        sessions.len()
    );
}
