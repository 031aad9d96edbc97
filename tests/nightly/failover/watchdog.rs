//! Tests that the watchdog kills a stalled mysqld only when another server can take over.

use std::ops::Range;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, SqlClient, wait_for};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A stall that exceeds the watchdog timeout of a primary that can be replaced.
const PRIMARY_STALL: Duration = Duration::from_secs(3);
/// A stall that exceeds the watchdog timeout of a replica.
const REPLICA_STALL: Duration = Duration::from_secs(11);

#[tokio::test(flavor = "multi_thread")]
async fn stalled_server_is_killed_only_when_another_can_take_over() {
    let options = ClusterOptions {
        witness: Some(3),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("watchdog", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = NodeId(3 - primary.0);
    let mut root = cluster.node(primary).root().await;
    let create = "CREATE TABLE app.t (id INT AUTO_INCREMENT PRIMARY KEY)";
    root.run(create).await.expect(create);

    // The replica is healthy, but a table lock makes it lag.
    let mut locker = cluster.node(replica).root().await;
    let executed = root.gtid_executed().await;
    let wait = format!("DO WAIT_FOR_EXECUTED_GTID_SET('{executed}')");
    locker.run_all(&[&wait, "LOCK TABLES app.t READ"]).await;
    root.run("INSERT INTO app.t VALUES ()")
        .await
        .expect("insert");
    sleep(Duration::from_secs(1)).await;
    assert_survives_stall(&cluster, primary, &mut root).await;
    drop(locker);

    assert_survives_frozen_machine(&cluster, replica).await;

    cluster.kill_node(replica).await;
    assert_survives_stall(&cluster, primary, &mut root).await;

    // The watchdog stops tolerating the stall as soon as a failover candidate appears.
    cluster.node(primary).signal_mysqld(Signal::STOP);
    cluster.node_mut(replica).start(false);
    cluster
        .wait_for_primary_among(&[replica], TIMEOUT / 3)
        .await;
    cluster.stop();
}

/// An account statement blocks every login until it has committed. The watchdog must not need one after a promotion.
#[tokio::test(flavor = "multi_thread")]
async fn new_primary_survives_a_slow_account_statement() {
    let mut options = ClusterOptions::default();
    options.timing += "probe_interval_ms = 200\nprobe_timeout_ms = 600\n";
    let cluster = Cluster::start("watchdog-accounts", BINARY, options).await;
    let mut primary = cluster.wait_for_primary(TIMEOUT).await;
    // The statement must begin before the first ping, so one round could miss the fault.
    for round in 0..4 {
        cluster.wait_until_healthy(TIMEOUT).await;
        let next = cluster.others(primary)[0];
        let pid = cluster.node(next).mysqld_pid();
        let switchover = ["switchover", "--to", &next.to_string()];
        let switched = cluster.run_command(primary, &switchover).await;
        switched.expect("switch over");
        primary = next;
        let mut root = cluster.node(primary).root().await;
        if round % 2 == 1 {
            root.kill_idle_control_sessions().await;
        }
        root.run_all(&[
            "SET GLOBAL binlog_group_commit_sync_delay = 1000000",
            &format!("CREATE USER user{round}"),
            "SET GLOBAL binlog_group_commit_sync_delay = 0",
        ])
        .await;
        assert_eq!(cluster.node(primary).mysqld_pid(), pid);
    }
    cluster.stop();
}

/// The node then has no session with which to ping the server, for longer than greetings alone would count.
#[tokio::test(flavor = "multi_thread")]
async fn open_sessions_work_while_all_logins_are_blocked() {
    let mut options = ClusterOptions::default();
    options.timing += "probe_interval_ms = 100\nprobe_timeout_ms = 300\n";
    let cluster = Cluster::start("watchdog-logins", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (node, mut session) = (cluster.node(primary), cluster.connect(primary).await);
    let (pid, mut killer, mut creator) = (node.mysqld_pid(), node.root().await, node.root().await);
    // Hashing the passwords takes about 25 s, all under the lock that logins need.
    let create = |numbers: Range<u32>| {
        let users = numbers.map(|n| format!("u{n} IDENTIFIED BY '{n:0240}'"));
        format!("CREATE USER {}", Vec::from_iter(users).join(","))
    };
    let started = Instant::now();
    creator.run_all(&[&create(0..100)]).await;
    let statement = create(100..(2500.0 / started.elapsed().as_secs_f64()) as u32 + 200);
    let mut creating =
        tokio::spawn(async move { creator.run_within(&statement, 4 * TIMEOUT).await });
    let is_blocked = async || {
        timeout(
            Duration::from_secs(1),
            SqlClient::connect_root(&node.socket()),
        )
        .await
        .is_err()
    };
    assert!(wait_for(TIMEOUT, is_blocked).await, "logins still work");
    killer.kill_idle_control_sessions().await;
    let created = loop {
        session
            .run_within("SELECT 1", PRIMARY_STALL)
            .await
            .expect("the open session works");
        if let Ok(created) = timeout(Duration::from_millis(500), &mut creating).await {
            break created.expect("the task failed");
        }
    };
    created.expect("the statement succeeds");
    assert_eq!(node.mysqld_pid(), pid);
    cluster.stop();
}

async fn assert_survives_stall(cluster: &Cluster, primary: NodeId, session: &mut SqlClient) {
    let node = cluster.node(primary);
    let pid = node.mysqld_pid();
    node.signal_mysqld(Signal::STOP);
    sleep(PRIMARY_STALL).await;
    assert_eq!(node.mysqld_pid(), pid, "the stalled primary was killed");
    node.signal_mysqld(Signal::CONT);
    let insert = session.run_within("INSERT INTO app.t VALUES ()", TIMEOUT);
    insert.await.expect("the session outlives the stall");
}

/// Simulates a frozen machine: the node freezes while a ping is outstanding, and resumes shortly
/// before its mysqld.
async fn assert_survives_frozen_machine(cluster: &Cluster, replica: NodeId) {
    let node = cluster.node(replica);
    let pid = node.mysqld_pid();
    node.signal_mysqld(Signal::STOP);
    sleep(Duration::from_millis(1500)).await;
    node.signal(Signal::STOP);
    sleep(REPLICA_STALL).await;
    node.signal(Signal::CONT);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(node.mysqld_pid(), pid, "the frozen replica was killed");
    node.signal_mysqld(Signal::CONT);
    cluster.wait_until_healthy(TIMEOUT).await;
}
