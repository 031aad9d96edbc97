//! Drains and priorities move the reads and the primary, and clients get no error.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, assert_servers_equal, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn server_of(sql: &mut SqlClient) -> String {
    let uuid = sql.value("SELECT @@server_uuid").await;
    uuid.expect("the session was interrupted")
}

#[tokio::test(flavor = "multi_thread")]
async fn drains_and_priorities_move_sessions_and_the_primary() {
    let options = ClusterOptions {
        config: "[placement]\nreturn_after_s = 1\n".to_owned(),
        relays: false,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("placement", BINARY, options).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let [replica, other] = cluster.others(first)[..] else {
        panic!("expected two replicas")
    };
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let change = async |node: NodeId, command| cluster.change_member(node, command).await;
    let replica_uuid = server_of(&mut cluster.node(replica).root().await).await;
    let other_uuid = server_of(&mut cluster.node(other).root().await).await;
    let port = cluster.node(replica).ports.read_only;
    let mut reader = SqlClient::connect(port).await.expect("log in");
    let mut writer = cluster.connect(replica).await;
    assert_eq!(server_of(&mut reader).await, replica_uuid);

    reader.run_all(&["BEGIN"]).await;
    change(replica, "drain").await.expect("drain a replica");
    let is_avoided = async || {
        server_of(&mut SqlClient::connect(port).await.expect("log in")).await == other_uuid
    };
    assert!(eventually(TIMEOUT, is_avoided).await);
    assert_eq!(server_of(&mut reader).await, replica_uuid);
    reader.run_all(&["COMMIT"]).await;
    assert!(eventually(TIMEOUT, async || server_of(&mut reader).await == other_uuid).await);

    change(replica, "set --priority 100")
        .await
        .expect("set the priority");
    change(first, "drain").await.expect("drain the primary");
    assert_eq!(server_of(&mut writer).await, other_uuid);
    change(other, "drain")
        .await
        .expect_err("the last server stays in service");

    change(replica, "undrain").await.expect("undrain");
    assert!(
        eventually(TIMEOUT, async || server_of(&mut writer).await
            == replica_uuid)
        .await
    );
    cluster.stop();
}
