//! A port without a certificate cannot read an encrypted session, so mysqld receives its pipelined
//! commands early. When the gate ends a statement, the `COMMIT` behind it must not run (A53).

use std::time::Duration;

use quorate_mysql_wire::ClientTls;
use quorate_net::ApplicationPortTls;
use quorate_tests::{Cluster, ClusterOptions, SqlClient, TrafficMode, eventually};

use super::raw_session::RawSession;
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS: usize = 8;
const SLEEPING: &str =
    "SELECT COUNT(*) FROM performance_schema.processlist WHERE state = 'User sleep'";

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_transaction_commits_nothing() {
    let cluster = Cluster::start(
        "pipelined-commit",
        BINARY,
        ClusterOptions::default().pass_through(),
    )
    .await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let create = "CREATE TABLE t (id SERIAL PRIMARY KEY, v INT)";
    cluster.connect(primary).await.run_all(&[create]).await;
    for loses_lease in [true, false] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let (node, others) = (cluster.node(primary), cluster.others(primary));
        let (mut root, mut sessions) = (node.root().await, Vec::new());
        for _ in 0..SESSIONS {
            let tls = Some(client_tls(&mut root).await);
            let mut session = RawSession::connect_with(node.ports.read_write, 0, tls).await;
            for sql in [
                "BEGIN",
                "INSERT INTO t (v) VALUES (1)",
                "UPDATE t SET v = 2 + SLEEP(60) WHERE id = LAST_INSERT_ID()",
                "COMMIT",
            ] {
                session.send_query(sql.as_bytes()).await;
            }
            sessions.push(session);
        }
        wait_for_sleepers(&mut root, SESSIONS).await;
        if loses_lease {
            // The followers still get heartbeats, so they elect no other leader.
            for other in others {
                cluster.links.set_traffic(other, primary, TrafficMode::Hold);
            }
            wait_for_sleepers(&mut root, 0).await;
            cluster.links.heal();
        } else {
            cluster.switch_over(others[0]).await;
        }
        cluster.wait_until_healthy(TIMEOUT).await;
        let count = cluster
            .connect(primary)
            .await
            .value("SELECT COUNT(*) FROM t WHERE v = 1")
            .await;
        assert_eq!(count.expect("read"), "0", "lease lost: {loses_lease}");
    }
    cluster.stop();
}

async fn wait_for_sleepers(root: &mut SqlClient, count: usize) {
    assert!(
        eventually(TIMEOUT, async || root.value(SLEEPING).await
            == Ok(count.to_string()))
        .await
    );
}

/// Returns the TLS settings with which a port connects to a server.
async fn client_tls(root: &mut SqlClient) -> ClientTls {
    let datadir = std::path::PathBuf::from(root.value("SELECT @@datadir").await.expect("read"));
    let tls = ApplicationPortTls::load(
        &datadir.join("server-cert.pem"),
        &datadir.join("server-key.pem"),
    );
    let (config, server_name) = tls
        .expect("load the server's certificate")
        .backend_client_config();
    ClientTls {
        config,
        server_name,
    }
}
