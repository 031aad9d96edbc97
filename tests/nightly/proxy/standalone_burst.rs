//! Thousands of sessions of standalone proxies can ask a node the same question at once.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate_tests::{
    Cluster, ClusterOptions, ProxyProcess, SqlClient, SqlError, TrafficMode, assert_servers_equal,
    client_port_tls_config, eventually,
};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);
const SESSIONS: usize = 2000;
const RUNNING_INSERTS: &str =
    "SELECT COUNT(*) FROM performance_schema.processlist WHERE info LIKE 'INSERT%'";

/// Starts a cluster and four proxies. The account has two passwords, so the proxies ask which one a session has used.
async fn start(name: &str, relays: bool) -> (Cluster, Vec<ProxyProcess>, tempfile::TempDir) {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("raise the limit of open files");
    let certs = tempfile::tempdir().expect("create a directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&certs.path().join("certs"), BINARY)
            + "alter_table = 'online'\n",
        mysqld_extra: vec!["--max-connections=5000".to_owned()],
        proxies: true,
        relays,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "ALTER USER app IDENTIFIED BY 'next' RETAIN CURRENT PASSWORD FAILED_LOGIN_ATTEMPTS 3 PASSWORD_LOCK_TIME 1",
        "CREATE TABLE app.t (id INT PRIMARY KEY AUTO_INCREMENT)",
    ])
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let proxies = join_all((0..4).map(|_| cluster.start_proxy())).await;
    (cluster, proxies, certs)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_the_nodes_stall() {
    let (cluster, proxies, _certs) = start("proxy-burst", false).await;
    let mut sql = proxies[0].connect().await;

    // Logins and reads ask for accounts, read indexes, the replicas' progress, their views and their snapshots.
    let mut readers = open_sessions(&proxies, |proxy| proxy.read_only).await;
    let read = "SELECT COUNT(*) FROM t";
    let reads = ["SET autocommit = 0", read, read, "COMMIT"];
    cluster
        .with_stalls(join_all(readers.iter_mut().map(|sql| sql.run_all(&reads))))
        .await;
    drop(readers);
    let mut sessions = open_sessions(&proxies, |proxy| proxy.split).await;
    let statements = [read, "ALTER TABLE t ENABLE KEYS"];
    cluster
        .with_stalls(join_all(
            sessions.iter_mut().map(|sql| sql.run_all(&statements)),
        ))
        .await;

    insert_across_switchover(&cluster, &mut sessions).await;
    assert_eq!(sql.value(read).await, Ok(SESSIONS.to_string()));
    for proxy in &proxies {
        assert!(!proxy.log().contains(" WARN "), "{}", proxy.log());
    }
    cluster.stop();
}

/// Each session asks why its server has gone, whether its statement has committed, and which rows that has changed.
#[tokio::test(flavor = "multi_thread")]
async fn every_lost_response_is_rebuilt_while_the_nodes_stall() {
    let (mut cluster, proxies, _certs) = start("proxy-burst-crash", true).await;
    let mut sessions = open_sessions(&proxies, |proxy| proxy.read_write).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["LOCK TABLES app.t READ"]).await;
    let inserts = tokio::spawn(async move {
        let inserts = sessions.iter_mut();
        join_all(inserts.map(|sql| sql.run_for_id("INSERT INTO t VALUES (NULL)"))).await
    });
    wait_for_all_sessions(&mut root, RUNNING_INSERTS).await;
    let relays = || proxies.iter().map(|proxy| &proxy.relays[&primary]);
    relays().for_each(|relay| relay.set_traffic(TrafficMode::Pass, TrafficMode::Hold));
    root.run_all(&["UNLOCK TABLES"]).await;
    wait_for_all_sessions(&mut root, "SELECT COUNT(*) FROM app.t").await;
    cluster.kill_node(primary).await;
    relays().for_each(|relay| relay.cut(true));

    let results = cluster.with_stalls(inserts).await.unwrap();
    let mut ids = expect_all(results);
    ids.sort_unstable();
    let mut sql = proxies[0].connect().await;
    let stored = sql.rows("SELECT id FROM t ORDER BY id").await.unwrap();
    assert!(ids.iter().map(u64::to_string).eq(stored.concat()));
    cluster.stop();
}

/// Waits until the query `count` returns the number of sessions.
async fn wait_for_all_sessions(root: &mut SqlClient, count: &str) {
    let has_all = async || root.value(count).await == Ok(SESSIONS.to_string());
    assert!(eventually(TIMEOUT, has_all).await, "{count}");
}

async fn open_sessions(proxies: &[ProxyProcess], port: fn(&ProxyProcess) -> u16) -> Vec<SqlClient> {
    // Each proxy learns the password from its first client.
    join_all(proxies.iter().map(ProxyProcess::connect)).await;
    let logins = proxies
        .iter()
        .cycle()
        .take(SESSIONS)
        .map(|proxy| SqlClient::connect(port(proxy)));
    let sessions = stream::iter(logins).buffered(16);
    sessions
        .map(|session| session.expect("log in"))
        .collect()
        .await
}

/// Each interrupted statement asks whether its server survived, whether it was cancelled, and whether it has committed.
async fn insert_across_switchover(cluster: &Cluster, sessions: &mut [SqlClient]) {
    cluster.wait_until_healthy(TIMEOUT).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["BEGIN", "SELECT * FROM app.t FOR UPDATE"])
        .await;
    let inserts = sessions
        .iter_mut()
        .map(|sql| sql.run_within("INSERT INTO t VALUES ()", TIMEOUT));
    let switchover = async {
        wait_for_all_sessions(&mut root, RUNNING_INSERTS).await;
        cluster.switch_over(cluster.others(primary)[0]).await;
    };
    let (results, ()) = cluster
        .with_stalls(async { tokio::join!(join_all(inserts), switchover) })
        .await;
    expect_all(results);
}

fn expect_all<T>(results: Vec<Result<T, SqlError>>) -> Vec<T> {
    let errors: Vec<_> = results.iter().filter_map(|it| it.as_ref().err()).collect();
    assert!(
        errors.is_empty(),
        "{} errors, such as {}",
        errors.len(),
        errors[0]
    );
    results.into_iter().flatten().collect()
}
