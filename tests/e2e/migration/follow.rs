//! Migrates a standalone server with eight writers into a new cluster with `quorate follow`. After
//! the initial copy, the writes switch to the cluster and back, and then again while the cluster's
//! primary is killed. No acknowledged row is lost, and a switch without faults pauses writes for
//! less than 5 s.
//!
//! `QUORATE_SOURCE_MYSQLD` selects another mysqld binary for the source server, and
//! `QUORATE_SOURCE_MB` sets the size of its data.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::{InstallationSearchOptions, default_cache, find_or_fetch};
use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, RowWriter, SqlClient, SqlError, StandaloneServer,
    assert_rows_survived, assert_servers_equal, eventually, messages, mysql, run_follow,
};
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_PAUSE: Duration = Duration::from_secs(5);
const SWITCH_TO_CLUSTER: &str = "switch --source server.toml --follower cluster.toml";
const SWITCH_TO_SERVER: &str = "switch --source cluster.toml --follower server.toml";
const SOURCE_SETUP: &[&str] = &[
    "CREATE DATABASE app",
    "CREATE USER app@'%' IDENTIFIED BY 'app'",
    "GRANT ALL ON app.* TO app@'%'",
    RowWriter::CREATE_TABLE,
    "CREATE TABLE app.large (id INT PRIMARY KEY AUTO_INCREMENT, k INT, w VARBINARY(1000), KEY (k))",
    "CREATE TABLE app.ticks (id INT PRIMARY KEY AUTO_INCREMENT)",
    // Imitates the heartbeat table that cloud providers keep in the `mysql` schema.
    "CREATE TABLE mysql.heartbeat (id INT PRIMARY KEY, beats INT)",
    "INSERT INTO mysql.heartbeat VALUES (1, 0)",
    "CREATE EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO BEGIN INSERT INTO app.ticks VALUES (); \
     UPDATE mysql.heartbeat SET beats = beats + 1; END",
];
const INSERT_ONE_MB: &str = "INSERT INTO app.large (k, w) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
                      WHERE i < 1000) SELECT i, RANDOM_BYTES(1000) FROM n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn writes_move_into_the_cluster_and_back() {
    // The first start takes long, because two servers are cloned one after the other.
    let options = ClusterOptions {
        startup_timeout: TIMEOUT * 5,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("move", BINARY, options).await;
    let dir = cluster.dir.clone();
    let server = start_source(&cluster).await;
    cluster.write_follow_configs(&server).await;
    let mut ports = cluster.read_write_ports();
    ports.insert(0, server.port);
    // More clients can outrun an unoptimized follower on a slow machine.
    let writer = RowWriter::start_throttled(ports, 4);

    cluster.copy_server_and_start().await;
    assert_following_read_only(&cluster, &server).await;
    let reversed = run_follow(
        BINARY,
        &dir,
        "start --source cluster.toml --follower server.toml",
    )
    .await;
    reversed.expect_err("the writable server was allowed to follow the cluster");
    assert_xa_blocks_switch(&dir, &server).await;
    server
        .run("CREATE EVENT app.never ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM app.written")
        .await;

    let port = cluster.read_write_ports()[0];
    switch_without_faults(&dir, &writer, SWITCH_TO_CLUSTER, (server.port, port)).await;
    switch_without_faults(&dir, &writer, SWITCH_TO_SERVER, (port, server.port)).await;
    for (args, port) in [
        (SWITCH_TO_CLUSTER, cluster.read_write_ports()[0]),
        (SWITCH_TO_SERVER, server.port),
    ] {
        switch_and_kill_primary(&mut cluster, args).await;
        wait_for_writes(&writer, port).await;
    }

    let outcomes = writer.finish().await;
    server.run("DROP EVENT app.tick").await;
    let mut sockets = cluster.sockets();
    sockets.push(server.socket.clone());
    assert_servers_equal(&sockets, TIMEOUT).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    drop(server);
    cluster.stop();
}

/// Starts the source server and fills it with data.
async fn start_source(cluster: &Cluster) -> StandaloneServer {
    let installation = match std::env::var_os("QUORATE_SOURCE_MYSQLD") {
        None => mysql().await,
        Some(path) => {
            let (explicit, cache) = (Some(PathBuf::from(path)), default_cache());
            let found =
                find_or_fetch(&InstallationSearchOptions { explicit, cache }, &|_| ()).await;
            found.expect("failed to find the MySQL in QUORATE_SOURCE_MYSQLD")
        }
    };
    let server = StandaloneServer::create_with(installation, &cluster.dir.join("server"), 5).await;
    let megabytes = std::env::var("QUORATE_SOURCE_MB").map_or(5, |size| {
        size.parse().expect("QUORATE_SOURCE_MB is not a number")
    });
    let rows = std::iter::repeat_n(&INSERT_ONE_MB, megabytes);
    for statement in CREATE_ADMIN_SQL.iter().chain(SOURCE_SETUP).chain(rows) {
        server.run(statement).await;
    }
    // Purge the binlog, so that the cluster can get the existing data only from the initial copy.
    server.run("FLUSH LOCAL BINARY LOGS").await;
    server
        .run("PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY")
        .await;
    server
}

/// Asserts that the following cluster rejects writes, serves reads, and shows its source in the
/// status.
async fn assert_following_read_only(cluster: &Cluster, server: &StandaloneServer) {
    let mut sql = SqlClient::connect(cluster.read_write_ports()[1])
        .await
        .expect("failed to log in with the copied account");
    let refused = sql.run("INSERT INTO app.ticks VALUES ()").await;
    assert!(
        matches!(refused, Err(SqlError::Server { code: 1290, .. })),
        "{refused:?}"
    );
    sql.value("SELECT COUNT(*) FROM app.ticks")
        .await
        .expect("failed to read from the following cluster");
    let has_statistics = sql
        .value("SELECT TABLE_ROWS > 1000 FROM information_schema.TABLES WHERE TABLE_NAME = 'large'")
        .await;
    assert_eq!(
        has_statistics.expect("failed to read the table statistics"),
        "1"
    );
    let source = format!("follows 127.0.0.1:{}", server.port);
    let node = *cluster
        .nodes
        .keys()
        .last()
        .expect("the cluster has no nodes");
    let status = cluster
        .run_command(node, &["status"])
        .await
        .expect("failed to get the status");
    assert!(status.contains(&source), "{status}");
}

/// Switches the writes from the port `from` to the port `to` without faults, and checks how long
/// they pause.
async fn switch_without_faults(dir: &Path, writer: &RowWriter, args: &str, (from, to): (u16, u16)) {
    wait_for_writes(writer, from).await;
    let mut open = SqlClient::connect(from).await.expect("failed to connect");
    open.run_all(&[
        "XA START 'y'",
        "INSERT INTO app.large (k) VALUES (0)",
        "XA END 'y'",
    ])
    .await;
    let switched_at = Instant::now();
    run_follow(BINARY, dir, args)
        .await
        .expect("the switch failed");
    open.run("XA PREPARE 'y'")
        .await
        .expect_err("the old source prepared an XA transaction after the switch");
    wait_for_writes(writer, to).await;
    let pause = writer.snapshot().longest_gap_since(switched_at);
    println!("the longest time without a commit was {pause:?}");
    assert!(pause < MAX_PAUSE);
    // Repeating a completed switch succeeds, and sets up reverse replication again.
    run_follow(BINARY, dir, args)
        .await
        .expect("the repeated switch failed");
}

/// Asserts that a prepared XA transaction blocks a switch. `XA COMMIT` ignores `super_read_only`,
/// so after a switch the transaction would commit on the old source only.
async fn assert_xa_blocks_switch(dir: &Path, server: &StandaloneServer) {
    let mut sql = SqlClient::connect(server.port)
        .await
        .expect("failed to connect");
    sql.run_all(&[
        "XA START 'x'",
        "INSERT INTO app.large (k) VALUES (0)",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ])
    .await;
    let refused = run_follow(BINARY, dir, &format!("{SWITCH_TO_CLUSTER} --pause 2s")).await;
    let refused = refused.expect_err("the switch ignored a prepared XA transaction");
    assert!(
        refused.contains(messages::SOURCE_STILL_WRITABLE),
        "{refused}"
    );
    sql.run("XA COMMIT 'x'").await.expect("XA COMMIT failed");
}

/// Waits until both the clients and the scheduled event make progress. The event runs on the side
/// that accepts writes.
async fn wait_for_writes(writer: &RowWriter, port: u16) {
    let rows = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(rows + 100, TIMEOUT).await;
    let ticks = async || {
        let mut sql = SqlClient::connect(port).await.ok()?;
        sql.value("SELECT COUNT(*) FROM app.ticks")
            .await
            .ok()?
            .parse::<u64>()
            .ok()
    };
    let mut first = None;
    let is_running = eventually(TIMEOUT, async || {
        let now = ticks().await;
        first = first.or(now);
        now > first.map(|first| first + 1)
    });
    assert!(is_running.await, "the scheduled event does not run");
}

/// Kills the cluster's primary as soon as the source has become read-only. The switch command is
/// retried up to twice if it fails.
async fn switch_and_kill_primary(cluster: &mut Cluster, args: &str) {
    let (dir, primary) = (cluster.dir.clone(), cluster.wait_for_primary(TIMEOUT).await);
    let source = match args {
        SWITCH_TO_CLUSTER => dir.join("alone-5.sock"),
        _ => cluster.node(primary).socket(),
    };
    let mut source = SqlClient::connect_root(&source)
        .await
        .expect("failed to connect as root");
    let switch = async {
        for _ in 0..3 {
            if run_follow(BINARY, &dir, args).await.is_ok() {
                return;
            }
        }
        panic!("the switch failed three times");
    };
    let kill = async {
        while source
            .value("SELECT @@super_read_only")
            .await
            .expect("failed to read super_read_only")
            == "0"
        {}
        cluster.kill_node(primary).await;
    };
    tokio::join!(switch, kill);
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
}
