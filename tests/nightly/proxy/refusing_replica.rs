//! The read-only port avoids a replica that refuses logins, and moves open sessions to another server.

use std::time::Duration;

use quorate_tests::{Cluster, Sql, can_log_in, eventually, messages, mysql};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const SESSIONS: usize = 10;
/// Pairs of global settings: the first makes a replica refuse logins, and the second restores the
/// default.
const CLOSED: [[&str; 2]; 2] = [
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
    let (cluster, _certs) = Cluster::start_with_session_migration("let-in", PROGRAM, "").await;
    let primary = cluster.wait_for_primary(SOON).await;
    let home = cluster.others(primary)[0];
    let port = cluster.node(home).ports.read_only;
    let own = cluster.node(home).ports.mysql.to_string();
    assert!(can_log_in(&mysql, ("app", "app"), port, "REQUIRED"));
    let mut root = cluster.node(primary).root().await;
    let table = "CREATE TABLE app.logins (id INT)";
    root.run(table).await.expect(table);
    cluster.wait_until_whole(SOON).await;

    for [closed, open] in CLOSED {
        let mut before = reader_at(port, &own).await;
        let mut root = cluster.node(home).root().await;
        let sql = format!("SET GLOBAL {closed}");
        root.run(&sql).await.expect(&sql);
        for _ in 0..SESSIONS {
            let mut reader = Sql::port(port).await.expect("the read-only port did not fall back to another server");
            assert_ne!(server_of(&mut reader).await, own, "{closed}");
        }
        if closed.starts_with("offline") {
            assert_ne!(server_of(&mut before).await, own, "the open session was not migrated to another server");
        }
        let sql = format!("SET GLOBAL {open}");
        root.run(&sql).await.expect(&sql);
    }
    a_full_server_is_left(&cluster, home).await;
    let expected = [messages::SETTING_CHANGED_LOCALLY, "offline_mode=ON"];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

async fn server_of(reader: &mut Sql) -> String {
    reader.value("SELECT @@port").await.expect("failed to run the query")
}

/// Reconnects to `port` until the session is served by the mysqld that listens on `server`, and
/// returns that session.
async fn reader_at(port: u16, server: &str) -> Sql {
    let mut found = None;
    let is_there = eventually(SOON, async || {
        // Close the previous session first: the proxy routes all sessions of a client to the same
        // server.
        drop(found.take());
        let mut reader = Sql::port(port).await.expect("failed to connect to the read-only port");
        let is_there = server_of(&mut reader).await == server;
        found = Some(reader);
        is_there
    });
    assert!(is_there.await, "the replica does not serve the read-only port");
    found.expect("failed to open a session")
}

/// Asserts that new sessions go to another server when the local replica reaches its connection
/// limit.
async fn a_full_server_is_left(cluster: &Cluster, home: NodeId) {
    let ports = cluster.node(home).ports;
    let own = ports.mysql.to_string();
    let _reader = reader_at(ports.read_only, &own).await;
    let mut root = cluster.node(home).root().await;
    // Half of these connections are available to applications.
    let few = "SET GLOBAL max_connections = 40";
    root.run(few).await.expect(few);
    let mut open = Vec::new();
    let leaves = eventually(SOON, async || {
        let mut reader = Sql::port(ports.read_only).await.expect("failed to connect to the read-only port");
        let is_elsewhere = server_of(&mut reader).await != own;
        open.push(reader);
        is_elsewhere
    });
    assert!(leaves.await, "all {} sessions went to the replica despite its connection limit", open.len());
}
