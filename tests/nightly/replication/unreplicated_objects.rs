//! Components, their variables and histograms follow the primary, and so does their removal.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, SqlError, assert_servers_equal, eventually,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const COMPONENT: &str = "COMPONENT 'file://component_validate_password'";
const WEAK_USER: &str = "CREATE USER weak IDENTIFIED BY 'Eleven-ch4r'";
const HISTOGRAMS: &str = "SELECT IFNULL(GROUP_CONCAT(TABLE_NAME, COLUMN_NAME, JSON_REMOVE(HISTOGRAM, '$.\"last-updated\"') \
    ORDER BY COLUMN_NAME), '') FROM information_schema.COLUMN_STATISTICS";
const RECORDED: &str = "SELECT COUNT(*) FROM quorate_catalog.unreplicated";

async fn wait_for_value(sql: &mut SqlClient, query: &str, expected: &str) {
    let is_equal = eventually(TIMEOUT, async || {
        sql.value(query).await.is_ok_and(|value| value == expected)
    });
    assert!(
        is_equal.await,
        "{query}: {:?}, expected {expected}",
        sql.value(query).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn survive_changes_of_the_primary() {
    let mut cluster = Cluster::start("unreplicated", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(first).root().await;
    root.run_all(&[
        &format!("INSTALL {COMPONENT}"),
        "SET GLOBAL validate_password.length = 12, GLOBAL validate_password.policy = 'LOW'",
        "CREATE TABLE app.h (id INT, name VARCHAR(9) CHARSET utf8mb4)",
        "INSERT INTO app.h VALUES (1, 'it''s'), (2, '👍')",
        "ANALYZE TABLE app.h UPDATE HISTOGRAM ON id, name WITH 7 BUCKETS",
        "RENAME TABLE app.h TO app.renamed",
    ])
    .await;
    let histograms = root
        .value(HISTOGRAMS)
        .await
        .expect("failed to read the histograms");
    wait_for_value(
        &mut root,
        &format!("{RECORDED} WHERE table_name <> 'h'"),
        "5",
    )
    .await;

    cluster.kill_node(first).await;
    let second = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(second).root().await;
    let result = root.run(WEAK_USER).await;
    assert!(
        matches!(result, Err(SqlError::Server { code: 1819, .. })),
        "{result:?}"
    );
    wait_for_value(&mut root, "SELECT @@validate_password.policy", "LOW").await;
    wait_for_value(&mut root, HISTOGRAMS, &histograms).await;

    cluster.node_mut(first).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    root.run_all(&[
        &format!("UNINSTALL {COMPONENT}"),
        "ANALYZE TABLE app.renamed DROP HISTOGRAM ON id, name",
    ])
    .await;
    wait_for_value(&mut root, RECORDED, "0").await;
    cluster.switch_over(first).await;
    let mut root = cluster.node(first).root().await;
    root.run_all(&[WEAK_USER]).await;
    wait_for_value(&mut root, HISTOGRAMS, "").await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}
