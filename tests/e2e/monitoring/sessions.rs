//! `quorate sessions` names the transaction that blocks others, and ends it.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlError};
use serde_json::{Value, json};

use crate::BINARY;

fn runs(text: &str) -> impl Fn(&Value) -> bool {
    move |session| {
        let statement = session["statement"].as_str().unwrap_or_default();
        statement.contains(text) && session["blocked_by"] != json!([])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_and_closes_the_blocker() {
    let options = ClusterOptions {
        nodes: 1,
        proxies: true,
        mysqld_extra: [
            "--slow-query-log=ON",
            "--log-queries-not-using-indexes=ON",
            "--log-output=TABLE",
        ]
        .map(str::to_owned)
        .into(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("sessions", BINARY, options).await;
    let node = cluster.wait_for_primary(Duration::from_secs(60)).await;
    let proxy = cluster.start_proxy().await;
    let mut blocker = proxy.connect().await;
    let (mut writer, mut migration) = (cluster.connect(node).await, proxy.connect().await);
    blocker
        .run_all(&[
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "CREATE TEMPORARY TABLE scratch (id INT)",
            "BEGIN",
            // Its lock is implicit, so the Performance Schema attributes it to the session that waits.
            "INSERT INTO t VALUES (1)",
        ])
        .await;

    let operate = async {
        let waiting = cluster.wait_for_session(runs("INSERT")).await;
        let root = cluster.wait_for_session(|it| it["blocks"] == 1).await;
        assert_eq!(waiting["blocked_by"], json!([root["id"]]));
        assert_eq!(root["statement"], Value::Null);
        assert!(
            root["transaction_age_s"].is_u64() && root["pinned_by"].is_string(),
            "{root}"
        );
        assert_eq!(
            [&root["machine"], &root["user"], &root["schema"]],
            ["127.0.0.1", "app", "app"]
        );

        let cancel = async {
            let alter = cluster.wait_for_session(runs("DROP")).await;
            assert_eq!(alter["blocked_by"], json!([root["id"]]));
            let text = cluster.run_command(node, &["sessions"]).await.unwrap();
            let advice = format!("--close {}", root["id"].as_str().unwrap());
            assert!(text.contains(&advice) && !text.contains('\x1b'), "{text}");
            cluster.kill_session("--cancel", &alter).await.unwrap();
        };
        let (dropped, ()) = tokio::join!(migration.run("DROP TABLE t"), cancel);
        assert!(
            matches!(dropped, Err(SqlError::Server { code: 1317, .. })),
            "{dropped:?}"
        );
        cluster.kill_session("--close", &root).await.unwrap();
    };
    let (inserted, ()) = tokio::join!(
        writer.run("INSERT INTO t /* \x1b[2J */ VALUES (1)"),
        operate
    );
    assert_eq!(inserted, Ok(()));
    assert!(blocker.run("COMMIT").await.is_err());
    assert_eq!(
        migration.value("SELECT COUNT(*) FROM t").await.unwrap(),
        "1"
    );

    let mut root = cluster.node(node).root().await;
    let own_queries =
        "SELECT LEFT(sql_text, 80) FROM mysql.slow_log WHERE user_host LIKE 'quorate%'";
    assert_eq!(root.rows(own_queries).await.unwrap(), [[""; 1]; 0]);
    cluster.stop();
}
