//! Tests the states in which the cluster needs an operator. The status must name a command, and
//! that command must restore service.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, assert_servers_equal};
use quorate_types::NodeId;

use super::unreplayable::begin_unreplayable_transaction;
use super::{TIMEOUT, assert_writes_resume, kill_primary_with_unaccepted};
use crate::BINARY;

const RECOVER_COMMAND: &str = "quorate recover --force-server";

async fn force_server(cluster: &Cluster, node: NodeId, extra: &[&str]) -> Result<String, String> {
    let id = node.to_string();
    let args = [&["recover", "--force-server", &id], extra].concat();
    cluster.run_command(node, &args).await
}

/// Waits until all `replicas` name the command. Meanwhile they are repaired, promoted and demoted, and
/// must never report that they are healthy, because the others would then clone them.
async fn wait_until_blocked(cluster: &Cluster, replicas: &[NodeId]) {
    // Much shorter than the interval of a node's health checks.
    const POLL_INTERVAL: Duration = Duration::from_millis(2);
    let deadline = tokio::time::Instant::now() + TIMEOUT * 4;
    loop {
        let mut others = Vec::new();
        for id in replicas {
            let status = cluster.node(*id).status().await.expect("status");
            let own = status.node(*id);
            assert_eq!(own["healthy"], false, "{own}");
            let message = own["message"].as_str().unwrap_or_default();
            if own["role"] != "replica" || !message.contains(RECOVER_COMMAND) {
                others.push(own.clone());
            }
        }
        if others.is_empty() {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{others:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_primary_with_an_unreplayable_transaction_costs_only_that_transaction() {
    let mut cluster = Cluster::start("force-skip", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replicas = cluster.others(primary);
    let refused = force_server(&cluster, replicas[0], &["--yes"]).await;
    assert!(
        refused.is_err(),
        "forced recovery succeeded on a healthy cluster: {refused:?}"
    );

    let mut session = begin_unreplayable_transaction(&cluster, primary).await;
    session
        .run_all(&["COMMIT", "INSERT INTO app.copied VALUES (8), (9)"])
        .await;
    // Kill the primary while it is the clone donor for a replica that has already stopped its own
    // server.
    let is_cloning = |id: &NodeId| cluster.node(*id).cloning_mysqld_pid().is_some();
    let started = quorate_tests::eventually(TIMEOUT, async || replicas.iter().any(is_cloning));
    assert!(started.await, "no replica started a clone");
    cluster.kill_node(primary).await;
    wait_until_blocked(&cluster, &replicas).await;

    let chosen = replicas[0];
    let unconfirmed = force_server(&cluster, chosen, &[]).await;
    assert!(unconfirmed.is_err(), "{unconfirmed:?}");
    assert_eq!(cluster.primary().await, None);
    let output = force_server(&cluster, chosen, &["--yes"]).await;
    println!("{}", output.expect("force the recovery"));
    assert_writes_resume(&cluster, chosen).await;
    let mut sql = cluster.connect(chosen).await;
    let rows = sql.rows("SELECT id FROM copied ORDER BY id").await;
    assert_eq!(rows.expect("read"), [["8"], ["9"]]);

    // The former primary has the skipped row, so it must not simply continue as a replica.
    cluster.node_mut(primary).start(false);
    assert_servers_equal(&cluster.sockets(), TIMEOUT * 2).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_with_an_irreversible_statement_returns_to_service() {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("force-irreversible", BINARY, options).await;
    let node = cluster.wait_for_primary(TIMEOUT).await;
    let setup = [
        "CREATE TABLE app.discarded (id INT PRIMARY KEY)",
        "CREATE TABLE app.kept (id INT PRIMARY KEY)",
        "INSERT INTO app.kept VALUES (1)",
    ];
    cluster.node(node).root().await.run_all(&setup).await;
    let discard = "ALTER TABLE app.discarded DISCARD TABLESPACE";
    kill_primary_with_unaccepted(&mut cluster, node, discard).await;
    cluster.node_mut(node).start(false);
    cluster
        .wait_for_role(node, "cloning", RECOVER_COMMAND, TIMEOUT)
        .await;

    let output = force_server(&cluster, node, &["--yes"]).await;
    println!("{}", output.expect("force the recovery"));
    assert_writes_resume(&cluster, node).await;
    let mut sql = cluster.node(node).root().await;
    assert_eq!(
        sql.rows("SELECT id FROM app.kept").await.expect("read"),
        [["1"]]
    );
    cluster.stop();
}
