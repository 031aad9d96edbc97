//! Thousands of sessions of standalone proxies can ask a node the same question at once.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate_tests::{
    Cluster, ClusterOptions, ProxyProcess, Signal, SqlClient, client_port_tls_config, eventually,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::sleep;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(120);
const SESSIONS: usize = 2000;
const STOP: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_the_nodes_stall() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    let certs = tempfile::tempdir().unwrap();
    let options = ClusterOptions {
        config: client_port_tls_config(&certs.path().join("certs"), BINARY)
            + "alter_table = 'online'\n",
        mysqld_extra: vec!["--max-connections=5000".to_owned()],
        proxies: true,
        relays: false,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("proxy-burst", BINARY, options).await;
    let proxies = join_all((0..4).map(|_| cluster.start_proxy())).await;
    let mut sql = proxies[0].connect().await;
    sql.run_all(&["CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT)"])
        .await;

    // Logins and reads ask for accounts, read indexes, the replicas' progress, their views and their snapshots.
    let mut readers = open_sessions(&proxies, |proxy| proxy.read_only).await;
    let read = "SELECT COUNT(*) FROM t";
    let reads = ["SET autocommit = 0", read, read, "COMMIT"];
    with_stalls(
        &cluster,
        join_all(readers.iter_mut().map(|sql| sql.run_all(&reads))),
    )
    .await;
    drop(readers);
    let mut sessions = open_sessions(&proxies, |proxy| proxy.split).await;
    let statements = [read, "ALTER TABLE t ENABLE KEYS"];
    with_stalls(
        &cluster,
        join_all(sessions.iter_mut().map(|sql| sql.run_all(&statements))),
    )
    .await;

    insert_across_switchover(&cluster, &mut sessions).await;
    assert_eq!(sql.value(read).await, Ok(SESSIONS.to_string()));
    for proxy in &proxies {
        assert!(!proxy.log().contains(" WARN "), "{}", proxy.log());
    }
    cluster.stop();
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
        let waiting =
            "SELECT COUNT(*) FROM performance_schema.processlist WHERE info LIKE 'INSERT%'";
        assert!(
            eventually(TIMEOUT, async || root.value(waiting).await
                == Ok(SESSIONS.to_string()))
            .await
        );
        cluster.switch_over(cluster.others(primary)[0]).await;
    };
    let (results, ()) = with_stalls(cluster, async {
        tokio::join!(join_all(inserts), switchover)
    })
    .await;
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(
        errors.is_empty(),
        "{} errors, such as {}",
        errors.len(),
        errors[0]
    );
}

/// Stops all sidecars again and again, until `work` is done.
async fn with_stalls<T>(cluster: &Cluster, work: impl Future<Output = T>) -> T {
    let signal_all = |signal| cluster.nodes.values().for_each(|node| node.signal(signal));
    let stall = async {
        loop {
            signal_all(Signal::STOP);
            sleep(STOP).await;
            signal_all(Signal::CONT);
            sleep(2 * STOP).await;
        }
    };
    let result = tokio::select! {
        biased;
        () = stall => unreachable!(),
        result = work => result,
    };
    signal_all(Signal::CONT);
    result
}
