//! A crash costs only the open transactions and the statement that may have caused it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, Signal, SqlClient, SqlError, assert_servers_equal,
    client_port_tls_config, eventually,
};
use rustix::process::{Pid, kill_process};
use tempfile::TempDir;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
/// The tests crash each server on which they find this statement.
const POISON: &str = "UPDATE counters SET n = n + 1 + SLEEP(30) WHERE id = 0";
const CLIENTS: usize = 6;

/// The way in which a statement takes its server down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Crash {
    /// The statement's thread gets SIGSEGV, so the crash report names its connection.
    Reported,
    /// The process gets SIGKILL, as from the OOM killer.
    Killed,
    /// The process dies of another signal, without a report.
    Unexplained,
}

#[tokio::test(flavor = "multi_thread")]
async fn bystanders_are_retried_and_the_cause_is_contained() {
    let (cluster, _certs) = start("crash-bystanders", None).await;
    let proxy = cluster.start_proxy().await;
    for (crash, lost_max) in [
        (Crash::Reported, 1),
        (Crash::Killed, 2),
        (Crash::Unexplained, 1),
    ] {
        let lost = send_poison(&cluster, proxy.read_write, crash).await;
        assert!(
            (1..=lost_max).contains(&lost),
            "{crash:?} cost {lost} servers"
        );
    }
    for (round, crash) in [Crash::Reported, Crash::Killed].into_iter().enumerate() {
        wait_until_settled(&cluster).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let ports = [proxy.read_write, cluster.node(primary).ports.read_write];
        let is_over = AtomicBool::new(false);
        let ids = (0..CLIENTS).map(|number| 1 + round * CLIENTS + number);
        let clients = ids.map(|id| count_up(ports[id % 2], id, &is_over));
        let fault = async {
            let mut root = cluster.node(primary).root().await;
            let sql = format!(
                "SELECT COUNT(*) FROM app.counters WHERE id > {} AND n > 3",
                round * CLIENTS
            );
            let all_run = eventually(TIMEOUT, async || {
                root.value(&sql).await == Ok(CLIENTS.to_string())
            });
            assert!(all_run.await, "a client is not running");
            let own_thread = thread_of(&mut root, "processlist_id = CONNECTION_ID()").await;
            crash.apply(cluster.node(primary), own_thread.expect("find the thread"));
            cluster
                .wait_for_primary_among(&cluster.others(primary), TIMEOUT)
                .await;
            is_over.store(true, Ordering::Relaxed);
        };
        tokio::join!(join_all(clients), fault);
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_servers_survives_a_statement_that_crashes_each() {
    let (cluster, _certs) = start("crash-with-witness", Some(3)).await;
    let proxy = cluster.start_proxy().await;
    for crash in [Crash::Killed, Crash::Reported] {
        assert_eq!(
            send_poison(&cluster, proxy.read_write, crash).await,
            1,
            "{crash:?}"
        );
    }
    cluster.stop();
}

async fn start(name: &str, witness: Option<u64>) -> (Cluster, TempDir) {
    let dir = tempfile::tempdir().expect("create a directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&dir.path().join("certs"), BINARY),
        proxies: true,
        witness,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let setup = [
        "CREATE TABLE app.counters (id INT PRIMARY KEY, n INT)",
        "INSERT INTO app.counters VALUES (0, 0)",
    ];
    // Without TLS, the nodes learn the password only from a login that mysqld has not cached yet.
    cluster.connect(primary).await.run_all(&setup).await;
    (cluster, dir)
}

async fn wait_until_settled(cluster: &Cluster) {
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
}

/// Runs upserts and reads without any retry, and checks each result.
async fn count_up(port: u16, id: usize, is_over: &AtomicBool) {
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let upsert = format!("INSERT INTO counters VALUES ({id}, 1) ON DUPLICATE KEY UPDATE n = n + 1");
    let read = format!("SELECT n + SLEEP(0.01) FROM counters WHERE id = {id}");
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        sql.run(&upsert).await.expect("the upsert has failed");
        count += 1;
        assert_eq!(sql.value(&read).await, Ok(count.to_string()));
    }
}

/// Returns the kernel's id of the thread that meets a condition.
async fn thread_of(root: &mut SqlClient, condition: &str) -> Option<Pid> {
    let sql = format!("SELECT thread_os_id FROM performance_schema.threads WHERE {condition}");
    Pid::from_raw(root.rows(&sql).await.ok()?.first()?[0].parse().ok()?)
}

impl Crash {
    fn apply(self, node: &NodeProcess, thread: Pid) {
        match self {
            // Linux delivers a signal to the thread whose id it is sent to, unless that blocks it.
            Self::Reported => kill_process(thread, Signal::SEGV).expect("signal the thread"),
            Self::Killed => node.signal_mysqld(Signal::KILL),
            Self::Unexplained => node.signal_mysqld(Signal::SYS),
        }
    }
}

/// Sends [`POISON`] once, and checks that the cluster then accepts writes. Returns the number of servers that it cost.
async fn send_poison(cluster: &Cluster, port: u16, crash: Crash) -> usize {
    wait_until_settled(cluster).await;
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let mut servers = Vec::new();
    for node in cluster
        .nodes
        .values()
        .filter(|node| node.mysqld_pid().is_some())
    {
        servers.push((node, node.root().await));
    }
    let (mut lost, runs_poison) = (0, format!("processlist_info = '{POISON}'"));
    let crash_each = async {
        loop {
            for at in 0..servers.len() {
                if let Some(thread) = thread_of(&mut servers[at].1, &runs_poison).await {
                    crash.apply(servers.remove(at).0, thread);
                    lost += 1;
                    break;
                }
                // A promotion closes every session, also during its login.
                if servers[at].1.run("DO 0").await.is_err()
                    && let Ok(root) = SqlClient::connect_root(&servers[at].0.socket()).await
                {
                    servers[at].1 = root;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let result = tokio::select! {
        result = sql.run_within(POISON, TIMEOUT) => result,
        () = crash_each => unreachable!(),
    };
    let Err(SqlError::Server {
        code: 1213,
        message,
    }) = result
    else {
        panic!("{crash:?}: {result:?}");
    };
    assert_eq!(
        message.contains("Lost connection"),
        lost == 1,
        "a framework may resend it only once"
    );
    sql.run_all(&["UPDATE counters SET n = n - 1 WHERE id = 0"])
        .await;
    println!("{crash:?} cost {lost} servers");
    lost
}
