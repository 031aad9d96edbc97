//! A change that waits for another is visible, and one that can never be copied does not wait for an unrelated table.

use quorate_tests::eventually;

use super::{
    TIMEOUT, connect, create_large_table, resume, spawn_statement, start_and_pause,
    start_with_policy,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_copies_and_related_tables_wait() {
    let (cluster, _certs) = start_with_policy("alter-queue", 1, "online_or_plain").await;
    let node = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = connect(&cluster, node).await;
    for table in ["t", "copied", "keyless", "child"] {
        create_large_table(&mut sql, table).await;
    }
    let mut root = cluster.node(node).root().await;
    root.run_all(&[
        "USE app",
        "ALTER TABLE child DROP PRIMARY KEY",
        "ALTER TABLE keyless DROP PRIMARY KEY",
        "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES t (id)",
    ])
    .await;
    let running = start_and_pause(&cluster, sql, "ALTER TABLE t MODIFY n BIGINT").await;
    let mut pending = vec![running];
    for statement in [
        "ALTER TABLE copied MODIFY n BIGINT",
        "ALTER TABLE child MODIFY n BIGINT",
    ] {
        pending.push(spawn_statement(connect(&cluster, node).await, statement));
    }
    let mut sql = connect(&cluster, node).await;
    sql.run_all(&["ALTER TABLE keyless MODIFY n BIGINT"]).await;

    let is_listed = async || {
        let status = cluster.run_command(node, &["status"]).await;
        status
            .expect("run status")
            .contains("app.child, app.copied")
    };
    assert!(eventually(TIMEOUT, is_listed).await);
    let queued = serde_json::json!({"table": "app.copied", "queued": true});
    cluster
        .wait_for_session(|it| it["schema_change"] == queued)
        .await;
    resume(&cluster).await;
    for statement in pending {
        assert_eq!(statement.await.expect("the task failed").1, Ok(()));
    }
    assert!(eventually(TIMEOUT, async || !is_listed().await).await);
    cluster.stop();
}
