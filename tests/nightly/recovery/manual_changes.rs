//! Manual changes to a server's replication settings are reverted within seconds, without a restart. A session that
//! holds a lock on each replica does not delay a failover. A server with a problem that only an operator can fix keeps
//! running.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, PEER_LOST, RowWriter, Signal, SqlClient, assert_servers_equal,
    eventually, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which a manual change must be reverted, with a margin for a busy machine. A
/// repair does not count, because it would restart mysqld.
const REVERT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that an operator needs to read the status message and type a statement.
const OPERATOR_REACTION_TIME: Duration = Duration::from_secs(10);

const ADD_FOREIGN_CHANNEL: &str = "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT=1, \
                       SOURCE_AUTO_POSITION=1 FOR CHANNEL 'old'";
const REPLICA_CHANGES: &[&[&str]] = &[
    &["STOP REPLICA"],
    &["STOP REPLICA IO_THREAD"],
    &["STOP REPLICA SQL_THREAD"],
    &["STOP REPLICA", "RESET REPLICA"],
    &["STOP REPLICA", "RESET REPLICA ALL"],
    &[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT=1",
        "START REPLICA",
    ],
    &[ADD_FOREIGN_CHANNEL],
    &["SET GLOBAL super_read_only=OFF"],
    &["SET GLOBAL read_only=OFF"],
    &["SET GLOBAL rpl_semi_sync_source_enabled=ON"],
];
const PRIMARY_CHANGES: &[&str] = &["SET GLOBAL read_only=ON", "SET GLOBAL super_read_only=ON"];
/// Warnings that report a manual change and how the node handled it.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::REPLICATION_RECONFIGURED,
    messages::RECEIVER_STOPPED,
    messages::SETTING_REVERTED,
    messages::PASSWORDS_RESTORED,
    messages::FOREIGN_CHANNEL,
    messages::WRITABLE_WITH_OPEN_TRANSACTION,
    // Caused by the later parts of the test.
    "group_replication",
    messages::MYSQLD_EXITED,
    messages::RPC_TIMEOUT,
];

#[tokio::test(flavor = "multi_thread")]
async fn replication_settings_are_restored_without_a_restart() {
    let mut cluster = Cluster::start("by-hand", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    run_sql(&cluster, primary, &[RowWriter::CREATE_TABLE]).await;
    let replica = cluster.others(primary)[0];
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    let mut rows = check_replica_changes_reverted(&cluster, primary, replica).await;
    for manual_sql in PRIMARY_CHANGES {
        let pid = cluster.node(primary).mysqld_pid();
        run_sql(&cluster, primary, &[manual_sql]).await;
        rows += 1;
        let port = cluster.node(primary).ports.read_write;
        let insert = format!("INSERT INTO app.written VALUES ({rows}, 'again')");
        let writes = eventually(REVERT_TIMEOUT, async || {
            match SqlClient::connect(port).await {
                Ok(mut client) => client.run(&insert).await.is_ok(),
                Err(_) => false,
            }
        });
        assert!(
            writes.await,
            "the primary still refuses writes after {manual_sql}"
        );
        assert_eq!(
            cluster.node(primary).mysqld_pid(),
            pid,
            "mysqld was restarted after {manual_sql}"
        );
    }
    // Unless this change is reverted, no sidecar could log in to its server after the next primary
    // change.
    let password = "ALTER USER quorate@localhost IDENTIFIED BY 'of all accounts'";
    run_sql(&cluster, primary, &[password]).await;
    cluster
        .node(primary)
        .wait_for_log(messages::PASSWORDS_RESTORED)
        .await;
    let pids = || cluster.nodes.values().map(|node| node.mysqld_pid());
    let before: Vec<_> = pids().collect();
    for to in [replica, primary] {
        let args = ["switchover", "--to", &to.to_string()];
        cluster
            .run_command(primary, &args)
            .await
            .expect("the switchover failed");
        cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    }
    assert_eq!(
        pids().collect::<Vec<_>>(),
        before,
        "a switchover restarted mysqld"
    );
    // A foreign replication channel that exists when mysqld restarts must not keep the node
    // unhealthy either.
    restart_with(&cluster, replica, &[ADD_FOREIGN_CHANNEL]).await;
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    check_server_awaits_operator(&cluster, replica).await;
    check_failover_despite_locks(&mut cluster, primary).await;
    let mut expected = EXPECTED_WARNINGS.to_vec();
    expected.extend(PEER_LOST);
    assert_eq!(
        cluster.unexpected_log_lines(&expected),
        Vec::<String>::new()
    );
    cluster.stop();
}

/// Asserts that each of `REPLICA_CHANGES` is reverted without a restart of mysqld, and returns the
/// number of rows inserted.
async fn check_replica_changes_reverted(
    cluster: &Cluster,
    primary: NodeId,
    replica: NodeId,
) -> u64 {
    let mut rows = 0;
    for manual_sql in REPLICA_CHANGES {
        let pid = cluster.node(replica).mysqld_pid();
        run_sql(cluster, replica, manual_sql).await;
        let since = Instant::now();
        rows += 1;
        let insert = format!("INSERT INTO app.written VALUES ({rows}, 'after')");
        run_sql(cluster, primary, &[&insert]).await;
        let reverted = eventually(REVERT_TIMEOUT, async || {
            is_restored(cluster, replica, rows).await
        });
        assert!(
            reverted.await,
            "the manual change was not reverted: {manual_sql:?}"
        );
        println!(
            "manual change {manual_sql:?} was reverted after {:?}",
            since.elapsed()
        );
        assert_eq!(
            cluster.node(replica).mysqld_pid(),
            pid,
            "mysqld was restarted after {manual_sql:?}"
        );
    }
    rows
}

/// Returns whether the node is a healthy read-only replica with one replication channel, no
/// semi-sync source, and `rows` rows.
async fn is_restored(cluster: &Cluster, node: NodeId, rows: u64) -> bool {
    let Some(status) = cluster.node(node).status().await else {
        return false;
    };
    let mut root = cluster.node(node).root().await;
    let found = root
        .value(
            "SELECT CONCAT(@@super_read_only, @@rpl_semi_sync_source_enabled, (SELECT COUNT(*) FROM \
             performance_schema.replication_connection_configuration), ' ', (SELECT COUNT(*) FROM app.written))",
        )
        .await;
    status.node(node)["healthy"] == true && found.ok() == Some(format!("101 {rows}"))
}

/// Runs the statements while the sidecar is paused, kills mysqld, and waits until the sidecar has
/// restarted it.
async fn restart_with(cluster: &Cluster, node: NodeId, manual_sql: &[&str]) {
    let server = cluster.node(node);
    let before = server.mysqld_pid();
    server.signal(Signal::STOP);
    run_sql(cluster, node, manual_sql).await;
    server.signal_mysqld(Signal::KILL);
    server.signal(Signal::CONT);
    let started = eventually(RECOVERY_TIMEOUT, async || {
        let current_pid = server.mysqld_pid();
        current_pid.is_some() && current_pid != before
    });
    assert!(
        started.await,
        "mysqld was not restarted after {manual_sql:?}"
    );
}

/// Asserts that a server with a forbidden plugin keeps running. Only an operator can uninstall the
/// plugin, which requires that the node does not keep restarting mysqld.
async fn check_server_awaits_operator(cluster: &Cluster, replica: NodeId) {
    let server = cluster.node(replica);
    let install = "INSTALL PLUGIN group_replication SONAME 'group_replication.so'";
    restart_with(cluster, replica, &["SET GLOBAL read_only=OFF", install]).await;
    let is_reported = eventually(RECOVERY_TIMEOUT, async || {
        let status = server.status().await;
        let message = status.map(|status| status.node(replica)["message"].to_string());
        message.is_some_and(|message| message.contains("UNINSTALL PLUGIN group_replication"))
    });
    assert!(
        is_reported.await,
        "the status does not advise uninstalling the plugin"
    );
    let (pid, since) = (server.mysqld_pid(), Instant::now());
    while since.elapsed() < OPERATOR_REACTION_TIME {
        assert_eq!(
            server.mysqld_pid(),
            pid,
            "mysqld was restarted before an operator could fix it"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let uninstall = "UNINSTALL PLUGIN group_replication";
    run_sql(cluster, replica, &["SET GLOBAL read_only=OFF", uninstall]).await;
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    assert_eq!(
        server.mysqld_pid(),
        pid,
        "mysqld was restarted after the plugin was uninstalled"
    );
}

/// Asserts that a failover succeeds although open transactions on both replicas block the
/// replication of an `ALTER TABLE`.
async fn check_failover_despite_locks(cluster: &mut Cluster, primary: NodeId) {
    let mut readers = Vec::new();
    for replica in cluster.others(primary) {
        let mut reader = cluster.node(replica).root().await;
        reader
            .run("BEGIN")
            .await
            .expect("failed to begin a transaction");
        reader
            .rows("SELECT * FROM app.written")
            .await
            .expect("failed to read the rows");
        readers.push(reader);
    }
    let change = "ALTER TABLE app.written ADD COLUMN more INT, ALGORITHM=INPLACE";
    run_sql(cluster, primary, &[change]).await;
    cluster.node_mut(primary).kill();
    cluster.node(primary).signal_mysqld(Signal::KILL);
    let others = cluster.others(primary);
    cluster.wait_for_primary_among(&others, TIMEOUT).await;
    drop(readers);
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
}

async fn run_sql(cluster: &Cluster, node: NodeId, statements: &[&str]) {
    let mut root = cluster.node(node).root().await;
    for sql in statements {
        root.run(sql).await.expect(sql);
    }
}
