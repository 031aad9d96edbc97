//! Manual changes to a server's replication settings are reverted within seconds, without a restart. A session that
//! holds a lock on each replica does not delay a failover. A server with a problem that only an operator can fix keeps
//! running.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, PEER_LOST, Signal, Sql, Writer, assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
const WHOLE: Duration = Duration::from_secs(60);
/// The time within which a manual change must be reverted, with a margin for a busy machine. A
/// repair does not count, because it would restart mysqld.
const CHANGED_BACK: Duration = Duration::from_secs(20);

/// The time that an operator needs to read the status message and type a statement.
const TO_MEND: Duration = Duration::from_secs(10);

const CHANNEL: &str = "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT=1, \
                       SOURCE_AUTO_POSITION=1 FOR CHANNEL 'old'";
const ON_A_REPLICA: &[&[&str]] = &[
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
    &[CHANNEL],
    &["SET GLOBAL super_read_only=OFF"],
    &["SET GLOBAL read_only=OFF"],
    &["SET GLOBAL rpl_semi_sync_source_enabled=ON"],
];
const ON_THE_PRIMARY: &[&str] = &["SET GLOBAL read_only=ON", "SET GLOBAL super_read_only=ON"];
/// Warnings that report a manual change and how the node handled it.
const EXPECTED: &[&str] = &[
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
    let mut cluster = Cluster::start("by-hand", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    run(&cluster, primary, &[Writer::TABLE]).await;
    let replica = cluster.others(primary)[0];
    assert_servers_equal(&cluster.sockets(), SOON).await;

    let mut rows = 0;
    for by_hand in ON_A_REPLICA {
        let pid = cluster.node(replica).mysqld_pid();
        run(&cluster, replica, by_hand).await;
        let begun = Instant::now();
        rows += 1;
        let insert = format!("INSERT INTO app.written VALUES ({rows}, 'after')");
        run(&cluster, primary, &[&insert]).await;
        let back = eventually(CHANGED_BACK, async || {
            is_as_it_was(&cluster, replica, rows).await
        });
        assert!(back.await, "the manual change was not reverted: {by_hand:?}");
        println!(
            "manual change {by_hand:?} was reverted after {:?}",
            begun.elapsed()
        );
        assert_eq!(
            cluster.node(replica).mysqld_pid(),
            pid,
            "mysqld was restarted after {by_hand:?}"
        );
    }
    for by_hand in ON_THE_PRIMARY {
        let pid = cluster.node(primary).mysqld_pid();
        run(&cluster, primary, &[by_hand]).await;
        rows += 1;
        let port = cluster.node(primary).ports.read_write;
        let insert = format!("INSERT INTO app.written VALUES ({rows}, 'again')");
        let writes = eventually(CHANGED_BACK, async || match Sql::port(port).await {
            Ok(mut client) => client.run(&insert).await.is_ok(),
            Err(_) => false,
        });
        assert!(writes.await, "the primary still refuses writes after {by_hand}");
        assert_eq!(
            cluster.node(primary).mysqld_pid(),
            pid,
            "mysqld was restarted after {by_hand}"
        );
    }
    // Unless this change is reverted, no sidecar could log in to its server after the next primary
    // change.
    let password = "ALTER USER quorate@localhost IDENTIFIED BY 'of all accounts'";
    run(&cluster, primary, &[password]).await;
    cluster
        .node(primary)
        .says(messages::PASSWORDS_RESTORED)
        .await;
    let pids = || cluster.nodes.values().map(|node| node.mysqld_pid());
    let before: Vec<_> = pids().collect();
    for to in [replica, primary] {
        let order = ["switchover", "--to", &to.to_string()];
        cluster.ask(primary, &order).await.expect("the switchover failed");
        cluster.wait_until_whole(WHOLE).await;
    }
    assert_eq!(pids().collect::<Vec<_>>(), before, "a switchover restarted mysqld");
    // A foreign replication channel that exists when mysqld restarts must not keep the node
    // unhealthy either.
    restart_with(&cluster, replica, &[CHANNEL]).await;
    cluster.wait_until_whole(WHOLE).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;

    a_server_stays_up_for_who_mends_it(&cluster, replica).await;
    a_lock_holds_up_no_failover(&mut cluster, primary).await;
    let mut expected = EXPECTED.to_vec();
    expected.extend(PEER_LOST);
    assert_eq!(
        cluster.unexpected_log_lines(&expected),
        Vec::<String>::new()
    );
    cluster.stop();
}

/// Returns whether the node is a healthy read-only replica with one replication channel, no
/// semi-sync source, and `rows` rows.
async fn is_as_it_was(cluster: &Cluster, node: NodeId, rows: u64) -> bool {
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
async fn restart_with(cluster: &Cluster, node: NodeId, by_hand: &[&str]) {
    let server = cluster.node(node);
    let before = server.mysqld_pid();
    server.signal(Signal::STOP);
    run(cluster, node, by_hand).await;
    server.signal_mysqld(Signal::KILL);
    server.signal(Signal::CONT);
    let started = eventually(WHOLE, async || {
        let now = server.mysqld_pid();
        now.is_some() && now != before
    });
    assert!(started.await, "mysqld was not restarted after {by_hand:?}");
}

/// Asserts that a server with a forbidden plugin keeps running. Only an operator can uninstall the
/// plugin, which requires that the node does not keep restarting mysqld.
async fn a_server_stays_up_for_who_mends_it(cluster: &Cluster, replica: NodeId) {
    let server = cluster.node(replica);
    let install = "INSTALL PLUGIN group_replication SONAME 'group_replication.so'";
    restart_with(cluster, replica, &["SET GLOBAL read_only=OFF", install]).await;
    let named = eventually(WHOLE, async || {
        let status = server.status().await;
        let message = status.map(|status| status.node(replica)["message"].to_string());
        message.is_some_and(|message| message.contains("UNINSTALL PLUGIN group_replication"))
    });
    assert!(named.await, "the status does not advise uninstalling the plugin");
    let (pid, begun) = (server.mysqld_pid(), Instant::now());
    while begun.elapsed() < TO_MEND {
        assert_eq!(
            server.mysqld_pid(),
            pid,
            "mysqld was restarted before an operator could fix it"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let uninstall = "UNINSTALL PLUGIN group_replication";
    run(cluster, replica, &["SET GLOBAL read_only=OFF", uninstall]).await;
    cluster.wait_until_whole(WHOLE).await;
    assert_eq!(server.mysqld_pid(), pid, "mysqld was restarted after the plugin was uninstalled");
}

/// Asserts that a failover succeeds although open transactions on both replicas block the
/// replication of an `ALTER TABLE`.
async fn a_lock_holds_up_no_failover(cluster: &mut Cluster, primary: NodeId) {
    let mut readers = Vec::new();
    for replica in cluster.others(primary) {
        let mut reader = cluster.node(replica).root().await;
        reader.run("BEGIN").await.expect("failed to begin a transaction");
        reader
            .rows("SELECT * FROM app.written")
            .await
            .expect("failed to read the rows");
        readers.push(reader);
    }
    let change = "ALTER TABLE app.written ADD COLUMN more INT, ALGORITHM=INPLACE";
    run(cluster, primary, &[change]).await;
    cluster.node_mut(primary).kill();
    cluster.node(primary).signal_mysqld(Signal::KILL);
    let others = cluster.others(primary);
    cluster.wait_for_primary_among(&others, SOON).await;
    drop(readers);
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(WHOLE).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
}

async fn run(cluster: &Cluster, node: NodeId, statements: &[&str]) {
    let mut root = cluster.node(node).root().await;
    for sql in statements {
        root.run(sql).await.expect(sql);
    }
}
