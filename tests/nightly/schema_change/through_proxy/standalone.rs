//! A standalone proxy leaves an online schema change to the primary's node, with the client's own account.

use quorate_tests::{SqlClient, SqlError};

use super::{TIMEOUT, create_large_table, indexes, resume, start_and_pause, start_cluster};

const ALTER: &str = "ALTER TABLE t ADD INDEX by_name (name)";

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

    for kill in ["KILL QUERY", "KILL CONNECTION"] {
        let mut sql = proxy.connect().await;
        let id = sql.value("SELECT CONNECTION_ID()").await.unwrap();
        let pending = start_and_pause(&cluster, sql, ALTER).await;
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
