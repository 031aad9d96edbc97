//! Tests statements that are only allowed by a global or session setting on the primary. Replicas
//! must apply them without a clone, even if the primary fails before it has propagated the setting.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, assert_servers_equal, eventually, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Reads `default_week_format` from the sessions of the applier's worker threads.
const APPLIER_WEEK_FORMAT: &str = "SELECT MIN(VARIABLE_VALUE) FROM performance_schema.variables_by_thread \
    JOIN performance_schema.threads USING (THREAD_ID) WHERE NAME = 'thread/sql/replica_worker' \
    AND VARIABLE_NAME = 'default_week_format'";
const VIEW_DEFINITION: &str =
    "SELECT VIEW_DEFINITION FROM information_schema.VIEWS WHERE TABLE_NAME = 'weeks'";

/// Non-ASCII statements from a latin1 client. The server logs statement text that it generates
/// itself in UTF-8, whatever the client's character set, and logs other statements as it received
/// them.
const LATIN1_STATEMENTS: &[&str] = &[
    "USE app",
    "SET NAMES latin1",
    "CREATE TABLE `gr\u{f6}\u{df}e` (a ENUM('f\u{fc}r'))",
    "CREATE TABLE again SELECT * FROM `gr\u{f6}\u{df}e`",
    "CREATE USER `j\u{fc}rgen`",
    "GRANT SELECT ON app.`gr\u{f6}\u{df}e` TO `j\u{fc}rgen`",
    "CREATE PROCEDURE `pr\u{fc}fe`() SELECT 1",
    "ALTER PROCEDURE `pr\u{fc}fe` SQL SECURITY INVOKER",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_apply_statements_that_need_a_setting() {
    let binary = BINARY;
    let mut cluster = Cluster::start("allowed", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    // This table exceeds the maximum row size, which strict mode rejects.
    let columns: Vec<String> = (0..33).map(|n| format!("c{n} CHAR(255)")).collect();
    let columns = columns.join(", ");
    let wide = format!("CREATE TABLE app.wide ({columns}) CHARSET latin1 ROW_FORMAT=COMPACT");
    run_all(&mut root, &["SET SESSION innodb_strict_mode=OFF", &wide]).await;
    run_all(
        &mut root,
        &[
            "CREATE USER reader",
            "GRANT SELECT ON *.* TO reader",
            "CREATE ROLE helper",
            "SET GLOBAL default_week_format=3",
            "SET GLOBAL mandatory_roles='helper'",
            "SET GLOBAL partial_revokes=ON",
            "REVOKE SELECT ON app.* FROM reader",
        ],
    )
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    for id in cluster.others(primary) {
        assert_eq!(
            query_value(&cluster, id, "SELECT @@GLOBAL.innodb_strict_mode").await,
            "0"
        );
        let has_setting = async || query_value(&cluster, id, APPLIER_WEEK_FORMAT).await == "3";
        assert!(eventually(TIMEOUT, has_setting).await, "node {id}");
    }

    run_all(&mut root, LATIN1_STATEMENTS).await;

    // The new setting must also reach the applier's sessions, which copied the old value when they
    // started.
    let mut root = cluster.node(primary).root().await;
    run_all(
        &mut root,
        &["CREATE VIEW app.weeks AS SELECT WEEK('2021-01-01') w"],
    )
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for id in cluster.others(primary) {
        let definition = query_value(&cluster, id, VIEW_DEFINITION).await;
        assert!(definition.contains(",3)"), "node {id}: {definition}");
    }

    run_all(
        &mut root,
        &["SET GLOBAL mandatory_roles=''", "DROP ROLE helper"],
    )
    .await;
    cluster.kill_node(primary).await;
    let next = cluster.wait_for_primary(TIMEOUT).await;
    assert_ne!(next, primary);
    let strict = query_value(&cluster, next, "SELECT @@GLOBAL.innodb_strict_mode").await;
    assert_eq!(
        strict, "1",
        "the new primary must restore the cluster's value"
    );
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // A clone would have logged a warning.
    assert_eq!(
        cluster.unexpected_log_lines(&[messages::SETTING_INFERRED]),
        [""; 0]
    );
    cluster.stop();
}

async fn run_all(root: &mut SqlClient, statements: &[&str]) {
    for sql in statements {
        root.run(sql).await.expect(sql);
    }
}

async fn query_value(cluster: &Cluster, id: NodeId, sql: &str) -> String {
    let mut root = cluster.node(id).root().await;
    root.value(sql).await.expect("query a value")
}
