//! With `repair.errant = "stop"`, a server with errant transactions serves no clients and keeps its data until the
//! setting is changed.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ERRANT_ID, RowWriter, SqlClient, assert_servers_equal, make_errant,
    messages, written_rows,
};

use crate::BINARY;

/// Warnings that the injected faults cause.
const EXPECTED_WARNINGS: &[&str] = &[messages::CLONE_FOR_ERRANT];

const STOP_ON_ERRANT: &str = "[repair]\nerrant = \"stop\"\n";
/// A time in which a clone would have completed, had the node started one.
const CLONE_DURATION: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_waits_until_the_setting_changes() {
    let binary = BINARY;
    let options = ClusterOptions {
        config: STOP_ON_ERRANT.to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("errant-stop", binary, options).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let node = cluster.others(primary)[0];
    make_errant(cluster.node(node)).await;

    let timeout = Duration::from_secs(10);
    cluster
        .wait_for_role(node, "repairing", messages::ERRANT_TRANSACTIONS, timeout)
        .await;
    tokio::time::sleep(CLONE_DURATION).await;
    cluster
        .wait_for_role(node, "repairing", messages::ERRANT_TRANSACTIONS, timeout)
        .await;
    let mut errant_server = cluster.node(node).root().await;
    let rows = written_rows(&mut errant_server)
        .await
        .expect("failed to read the rows");
    assert!(
        rows.contains(&ERRANT_ID),
        "the errant row was not kept for inspection"
    );
    let mut reader = SqlClient::connect(cluster.node(node).ports.read_only)
        .await
        .expect("the read-only port did not fall back to another server");
    let rows = written_rows(&mut reader)
        .await
        .expect("failed to read the rows");
    assert!(
        !rows.contains(&ERRANT_ID),
        "the errant row is visible through the read-only port"
    );
    // Open a new session: the first one may have been closed by a lease expiry while it was idle.
    let mut sql = SqlClient::connect(ports[0])
        .await
        .expect("failed to open a session");
    sql.run("INSERT INTO app.written VALUES (1, 'the others serve')")
        .await
        .expect("failed to commit a write");
    drop((errant_server, reader));

    let config = cluster.node(node).config();
    let text = std::fs::read_to_string(&config).expect("failed to read the config file");
    std::fs::write(&config, text.replace(STOP_ON_ERRANT, ""))
        .expect("failed to write the config file");
    cluster.node_mut(node).kill();
    cluster.node_mut(node).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}
