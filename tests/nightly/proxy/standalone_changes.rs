//! A running standalone proxy keeps its sessions when the members, the certificates or the primary change.

use std::fs;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, SqlError, eventually, run_quorate,
};
use quorate_types::NodeId;
use tokio::task::JoinSet;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

fn options(nodes: u64) -> ClusterOptions {
    ClusterOptions {
        nodes,
        proxies: true,
        relays: false,
        ..ClusterOptions::default()
    }
}

#[tokio::test]
async fn session_moves_to_a_new_member() {
    let mut cluster = Cluster::start("proxy-new-member", BINARY, options(2)).await;
    let (proxy, primary) = (
        cluster.start_proxy().await,
        cluster.wait_for_primary(TIMEOUT).await,
    );
    let mut sql = proxy.connect().await;
    sql.run_all(&["SET @kept = 7"]).await;

    let new = NodeId(3);
    cluster.add_node(new);
    let ports = cluster.node(new).ports;
    let add = format!(
        "members add --id 3 --grpc 127.0.0.1:{} --gate 127.0.0.1:{}",
        ports.grpc, ports.gate
    );
    for command in [&add, "members promote --id 3"] {
        let args: Vec<_> = command.split(' ').collect();
        assert!(
            eventually(TIMEOUT, async || cluster
                .run_command(primary, &args)
                .await
                .is_ok())
            .await,
            "{command}"
        );
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.switch_over(new).await;
    assert_eq!(
        sql.rows("SELECT @kept, @@read_only").await.unwrap(),
        [["7", "0"]]
    );
    cluster.stop();
}

#[tokio::test]
async fn new_ca_keeps_sessions_and_revokes_the_old_key() {
    let cluster = Cluster::start(
        "proxy-new-ca",
        BINARY,
        ClusterOptions {
            certs: true,
            ..options(2)
        },
    )
    .await;
    let (renewed, outdated) = (cluster.start_proxy().await, cluster.start_proxy().await);
    let mut sql = renewed.connect().await;
    let dir = tempfile::tempdir().unwrap();
    fs::copy(cluster.proxy_file("ca.pem"), dir.path().join("ca.pem")).unwrap();
    run_quorate(
        BINARY,
        &[
            "add-proxy",
            "app",
            "--nodes=127.0.0.1:1",
            "--out",
            dir.path().to_str().unwrap(),
        ],
    );
    let new_file = |name: &str| fs::read(dir.path().join("proxy-app").join(name)).unwrap();
    let trust = async |authorities: Vec<u8>, reloads: usize| {
        fs::write(cluster.proxy_file("proxy-ca.pem"), authorities).unwrap();
        for node in cluster.nodes.values() {
            node.signal(Signal::HUP);
            let count = || {
                fs::read_to_string(node.log())
                    .unwrap()
                    .matches("reloaded TLS certificates")
                    .count()
            };
            assert!(eventually(TIMEOUT, async || count() == reloads).await);
        }
    };

    let old_ca = fs::read(cluster.proxy_file("proxy-ca.pem")).unwrap();
    trust([old_ca, new_file("proxy-ca.pem")].concat(), 1).await;
    for name in ["proxy.pem", "proxy-key.pem"] {
        fs::write(cluster.proxy_file(name), new_file(name)).unwrap();
    }
    renewed.signal(Signal::HUP);
    let log = cluster
        .dir
        .join(format!("proxy-{}.log", renewed.read_write));
    assert!(
        eventually(TIMEOUT, async || fs::read_to_string(&log)
            .unwrap()
            .contains("reloaded"))
        .await
    );
    drop((renewed.connect().await, outdated.connect().await));

    trust(new_file("proxy-ca.pem"), 2).await;
    assert!(SqlClient::connect(outdated.read_write).await.is_err());
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.switch_over(cluster.others(primary)[0]).await;
    assert_eq!(sql.value("SELECT @@read_only").await.unwrap(), "0");
    cluster.stop();
}

/// More sessions ask for the outcome of a commit than a node handles at once.
#[tokio::test(flavor = "multi_thread")]
async fn failover_reports_true_results_to_many_writers() {
    const WRITERS: usize = 1200;
    let options = ClusterOptions {
        mysqld_extra: vec!["--max-connections=2000".to_owned()],
        ..options(3)
    };
    let mut cluster = Cluster::start("proxy-many-writers", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (mut root, mut proxies, mut sessions) =
        (cluster.node(primary).root().await, Vec::new(), Vec::new());
    root.run_all(&["CREATE TABLE app.t (id INT AUTO_INCREMENT PRIMARY KEY, writer INT)"])
        .await;
    for _ in 0..6 {
        proxies.push(cluster.start_proxy().await);
    }
    for proxy in proxies.iter().cycle().take(WRITERS) {
        sessions.push(proxy.connect().await);
    }
    root.run_all(&["LOCK TABLES app.t READ"]).await;
    let mut writers = JoinSet::new();
    for (id, mut sql) in sessions.into_iter().enumerate() {
        writers.spawn(async move {
            let result = sql
                .run(&format!("INSERT INTO t (writer) VALUES ({id})"))
                .await;
            (
                result,
                sql.value(&format!("SELECT COUNT(*) FROM t WHERE writer = {id}"))
                    .await,
            )
        });
    }
    let waiting = "SELECT COUNT(*) FROM performance_schema.metadata_locks WHERE LOCK_STATUS = 'PENDING' AND OBJECT_NAME = 't'";
    assert!(
        eventually(TIMEOUT, async || root.value(waiting).await
            == Ok(WRITERS.to_string()))
        .await
    );
    root.run_all(&["UNLOCK TABLES"]).await;
    cluster.kill_node(primary).await;
    let mut results = writers.join_all().await;
    results.retain(|(result, rows)| {
        !matches!(
            (result, rows.as_deref()),
            (Ok(()), Ok("1")) | (Err(SqlError::Server { code: 1213, .. }), Ok("0"))
        )
    });
    assert!(
        results.is_empty(),
        "{} failures, such as {:?}",
        results.len(),
        results[0]
    );
    cluster.stop();
}
