//! No replica can apply writes to a table that was created on the primary without logging. The replicas are cloned one
//! at a time, and the status gives the reason. Schemas that are created and dropped meanwhile leave no files behind.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ClusterStatus, SqlClient, assert_servers_equal, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of schema names to cycle through. Half of the schemas exist at any time.
const SCHEMAS: u32 = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_cloned_while_the_primary_serves() {
    let binary = BINARY;
    let cluster = Cluster::start("cannot-apply", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(primary);
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "SET SESSION sql_log_bin = 0",
        "CREATE TABLE app.a (f INT UNIQUE)",
        "SET SESSION sql_log_bin = 1",
        "INSERT INTO app.a VALUES (1), (2)",
    ])
    .await;
    for id in &others {
        cluster
            .wait_for_role(*id, "cloning", "app.a", TIMEOUT)
            .await;
    }

    let mut last = 0;
    while others.iter().any(|id| clone_count(&cluster, *id) == 0)
        || !all_nodes_healthy(&cluster).await
    {
        last += 1;
        create_and_drop_schema(&mut root, last).await;
        let mut sql = cluster.connect(primary).await;
        sql.value("SELECT COUNT(*) FROM a")
            .await
            .expect("failed to run the query");
    }
    println!("created and dropped {last} schemas during the clones");
    for schema in last..last + SCHEMAS {
        create_and_drop_schema(&mut root, schema).await;
    }
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(60)).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    for id in others {
        assert_eq!(clone_count(&cluster, id), 1, "node {id}");
    }
    assert_eq!(
        cluster.unexpected_log_lines(&[messages::CLONE_FOR_APPLY_FAILURE]),
        [""; 0]
    );
    cluster.stop();
}

async fn all_nodes_healthy(cluster: &Cluster) -> bool {
    let statuses = cluster.statuses().await;
    let mut nodes = statuses.values().flat_map(ClusterStatus::nodes);
    nodes.all(|node| node["healthy"] == true)
}

/// Creates one schema with a table and drops another. `step` selects both.
async fn create_and_drop_schema(root: &mut SqlClient, step: u32) {
    let (schema, dropped) = (step % SCHEMAS, (step + SCHEMAS / 2) % SCHEMAS);
    for sql in [
        format!("CREATE DATABASE IF NOT EXISTS s{schema}"),
        format!("CREATE TABLE IF NOT EXISTS s{schema}.t (id INT PRIMARY KEY)"),
        format!("DROP DATABASE IF EXISTS s{dropped}"),
    ] {
        root.run(&sql).await.expect(&sql);
    }
}

/// Returns how often the node logged that it clones its server because a transaction could not be
/// applied.
fn clone_count(cluster: &Cluster, id: NodeId) -> usize {
    let log = std::fs::read(cluster.node(id).log()).expect("failed to read the node's log file");
    String::from_utf8_lossy(&log)
        .matches(messages::CLONE_FOR_APPLY_FAILURE)
        .count()
}
