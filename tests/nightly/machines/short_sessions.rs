//! Applications that log in for each request do not use up the source ports of a proxy or a node.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, run_in_private_network};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const GATE_PORT: u16 = 7016;
const LOGINS: usize = 50;

/// Counts the sockets on the machine of `process` that keep a source port after a connection to `port`.
fn ports_in_time_wait(process: u32, port: u16) -> usize {
    const TIME_WAIT: &str = "06";
    let table =
        std::fs::read_to_string(format!("/proc/{process}/net/tcp")).expect("list the sockets");
    let is_match = |line: &&str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields[2].ends_with(&format!(":{port:04X}")) && fields[3] == TIME_WAIT
    };
    table.lines().filter(is_match).count()
}

async fn run_requests() {
    let options = ClusterOptions {
        proxies: true,
        ..ClusterOptions::on_machines()
    };
    let cluster = Cluster::start("short-sessions", BINARY, options).await;
    let proxy = cluster.start_proxy().await;
    let replica = cluster.node(cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0]);
    proxy
        .connect()
        .await
        .run_all(&["CREATE TABLE t (id INT PRIMARY KEY)"])
        .await;
    for port in [
        proxy.read_write,
        proxy.read_only,
        proxy.split,
        replica.ports.read_write,
    ] {
        for _ in 0..LOGINS {
            let mut sql = SqlClient::connect(port).await.expect("log in");
            assert_eq!(
                sql.value("SELECT COUNT(*) FROM t").await.as_deref(),
                Ok("0")
            );
            assert!(
                SqlClient::connect_as(port, "nobody", None, None)
                    .await
                    .is_err()
            );
        }
    }
    assert_eq!(ports_in_time_wait(proxy.pid(), replica.proxy_port()), 0);
    assert_eq!(
        ports_in_time_wait(replica.pid().expect("the node runs"), GATE_PORT),
        0
    );
    cluster.stop();
}

#[tokio::test]
async fn closed_sessions_keep_no_source_port() {
    run_in_private_network(run_requests()).await;
}
