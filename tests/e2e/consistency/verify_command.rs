//! `quorate verify` finds a row that was changed on one replica, and an operator has it repaired.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, assert_servers_equal, change_without_logging, eventually,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn changed_replica_is_marked_and_refused_as_a_switchover_target() {
    let options = ClusterOptions {
        nodes: 2,
        config: "[verify]\nrepair = false\n".to_owned(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("verify", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    let setup = [
        "CREATE TABLE app.t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO app.t VALUES (1, 0)",
    ];
    cluster.node(primary).root().await.run_all(&setup).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // The command also fails while the new replica is paused to adopt the cluster's shared
    // settings.
    let verify = async || cluster.run_command(primary, &["verify"]).await;
    let is_equal = eventually(TIMEOUT, async || verify().await.is_ok());
    assert!(is_equal.await, "{:?}", verify().await);

    change_without_logging(cluster.node(replica), "UPDATE app.t SET v = 1").await;
    let is_marked = eventually(TIMEOUT, async || {
        verify().await.expect_err("verify missed the changed row");
        let status = cluster.node(primary).status().await;
        status.is_some_and(|status| status.node(replica)["differs"][0] == "app.t")
    });
    assert!(is_marked.await, "the status does not name the table");
    let address = format!("127.0.0.1:{}", cluster.node(primary).ports.grpc);
    let mut command = tokio::process::Command::new(BINARY);
    let output = command
        .args(["verify", "--json", "--addr", &address])
        .output();
    let output = output.await.expect("failed to run quorate");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: serde_json::Value =
        serde_json::from_slice(&output.stdout).expect("the output is not JSON");
    assert_eq!(report["problems"][0]["node"], replica.0, "{report}");
    let switched = cluster.run_command(primary, &["switchover"]).await;
    assert!(
        switched
            .expect_err("switched to a mismatched replica")
            .contains("app.t")
    );
    assert_eq!(cluster.primary().await, Some(primary));

    let keep = ["recover", "--keep-data", &primary.to_string(), "--yes"];
    cluster
        .run_command(replica, &keep)
        .await
        .expect("choose the primary's data");
    assert_servers_equal(&cluster.sockets(), TIMEOUT * 2).await;
    assert!(
        cluster
            .node(replica)
            .dir
            .join("mysql.diverged/app/t.ibd")
            .exists()
    );
    cluster.stop();
}
