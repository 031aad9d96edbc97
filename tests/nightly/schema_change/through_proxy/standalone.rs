//! A standalone proxy leaves an online schema change to the primary's node, with the client's own account.

use quorate_tests::{Cluster, SqlClient, SqlError, eventually};
use quorate_types::NodeId;

use super::{TIMEOUT, create_large_table, indexes, resume, start_and_pause, start_cluster};

const ALTER: &str = "ALTER TABLE t ADD INDEX by_name (name)";

/// Returns once the session and its copy both wait for the change on the new primary.
async fn switch_over_with_change(cluster: &Cluster, node: NodeId) {
    cluster.switch_over(node).await;
    let mut root = cluster.node(node).root().await;
    let waiting = "SELECT COUNT(*) FROM performance_schema.processlist WHERE USER = 'app' AND STATE = 'User sleep'";
    assert!(
        eventually(TIMEOUT, async || root.value(waiting).await.as_deref()
            == Ok("2"))
        .await
    );
}

#[tokio::test]
async fn change_needs_the_privilege_and_can_be_killed() {
    let (cluster, _certs) = start_cluster("alter-standalone").await;
    let (proxy, primary) = (
        cluster.start_proxy().await,
        cluster.wait_for_primary(TIMEOUT).await,
    );
    let mut killer = proxy.connect().await;
    create_large_table(&mut killer, "t").await;
    cluster
        .node(primary)
        .root()
        .await
        .run_all(&["CREATE USER reader", "GRANT SELECT ON app.* TO reader"])
        .await;
    let mut reader = SqlClient::connect_as(proxy.read_write, "reader", None, Some("app"))
        .await
        .unwrap();
    assert!(matches!(
        reader.run(ALTER).await,
        Err(SqlError::Server { code: 1142, .. })
    ));

    for (kill, new_primary) in [
        ("KILL QUERY", None),
        ("KILL CONNECTION", None),
        ("KILL QUERY", Some(cluster.others(primary)[1])),
    ] {
        let mut sql = proxy.connect().await;
        let id = match new_primary {
            Some(_) => sql.driver_id().to_string(),
            None => sql.value("SELECT CONNECTION_ID()").await.unwrap(),
        };
        let pending = start_and_pause(&cluster, sql, ALTER).await;
        if let Some(node) = new_primary {
            switch_over_with_change(&cluster, node).await;
        }
        killer.run_all(&[&format!("{kill} {id}")]).await;
        let result = tokio::time::timeout(TIMEOUT, pending)
            .await
            .unwrap()
            .unwrap()
            .1;
        assert!(
            matches!(result, Err(SqlError::Server { code: 1317, .. })),
            "{kill}: {result:?}"
        );
    }

    let pending = start_and_pause(
        &cluster,
        proxy.connect().await,
        "ALTER TABLE t ADD INDEX by_n (n)",
    )
    .await;
    cluster.switch_over(cluster.others(primary)[0]).await;
    resume(&cluster).await;
    let (mut sql, result) = pending.await.unwrap();
    assert_eq!((result, indexes(&cluster).await.as_str()), (Ok(()), "by_n"));
    sql.run_all(&["DELETE FROM t LIMIT 1"]).await;
    cluster.stop();
}
