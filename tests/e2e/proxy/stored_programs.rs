//! Every node knows which stored programs pin a session, however long their definitions are, and
//! whether or not it has a server.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, SqlClient, can_log_in, client_port_tls_config, eventually,
    mysql,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const WITNESS: NodeId = NodeId(3);
const PINNED_BY_FUNCTION: &str = "what a function or a trigger may have left";

#[tokio::test(flavor = "multi_thread")]
async fn session_does_not_migrate_without_a_lock_that_a_function_took() {
    let dir = tempfile::tempdir().expect("create a directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&dir.path().join("certs"), BINARY),
        witness: Some(WITNESS.0),
        entry: EntryPoint::for_test("stored-programs"),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("stored-programs", BINARY, options).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let second = NodeId(3 - first.0);
    // MySQL's own regular expressions exceed their time limit on this text.
    let body = "INSERT INTO t VALUES (1) /* into the table */ ,".repeat(2_000);
    let mut root = cluster.node(first).root().await;
    root.run_all(&[
        &format!("CREATE PROCEDURE app.long_one() SELECT '{body}'"),
        "CREATE FUNCTION app.take(name TEXT) RETURNS INT NO SQL RETURN GET_LOCK(name, 0)",
    ])
    .await;

    let mut sessions = Vec::new();
    for id in [second, WITNESS] {
        let port = cluster.node(id).ports.read_write;
        // The proxy learns the password from a login with TLS, which `SqlClient` does not use.
        assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
        let mut holder = SqlClient::connect(port).await.expect("connect");
        // A node learns of a new function a moment after its creation.
        let is_pinned = eventually(TIMEOUT, async || {
            holder.run_all(&[&format!("SELECT take('{id}')")]).await;
            let status = cluster.node(id).status().await;
            status.is_some_and(|status| {
                let pinned = match cluster.entry_proxy {
                    Some(_) => &status["proxies"][0]["pinned_sessions"],
                    None => &status.node(id)["bound_sessions"],
                };
                pinned.to_string().contains(PINNED_BY_FUNCTION)
            })
        });
        assert!(is_pinned.await, "node {id} does not know the function");
        let mut plain = SqlClient::connect(port).await.expect("connect");
        plain.run_all(&["SELECT 1"]).await;
        sessions.push((holder, plain));
    }
    cluster.switch_over(second).await;
    for (mut holder, mut plain) in sessions {
        holder.run("SELECT 1").await.expect_err("the lock is gone");
        plain.run_all(&["SELECT 1"]).await;
    }
    cluster.stop();
}
