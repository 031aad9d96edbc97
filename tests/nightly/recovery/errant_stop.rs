//! With `repair.errant = "stop"`, a server with errant transactions serves no clients and keeps its data until the
//! setting is changed.

use std::time::Duration;

use quorate_tests::{
    Cluster, ERRANT_ID, Options, Sql, Writer, assert_servers_equal, make_errant, messages,
    written_rows,
};

use crate::PROGRAM;

/// Warnings that the injected faults cause.
const EXPECTED: &[&str] = &[messages::CLONE_FOR_ERRANT];

const STOP: &str = "[repair]\nerrant = \"stop\"\n";
/// A time in which a clone would have completed, had the node started one.
const WAIT: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_waits_until_the_setting_changes() {
    let program = PROGRAM;
    let options = Options {
        config: STOP.to_owned(),
        ..Options::default()
    };
    let mut cluster = Cluster::start("errant-stop", program, options).await;
    let ports = cluster.read_write_ports();
    let mut sql = Sql::port(ports[0]).await.expect("failed to open a session");
    sql.run(Writer::TABLE).await.expect("failed to create the table");
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let node = cluster.others(primary)[0];
    make_errant(cluster.node(node)).await;

    let bound = Duration::from_secs(10);
    cluster
        .wait_for_role(node, "repairing", messages::ERRANT_TRANSACTIONS, bound)
        .await;
    tokio::time::sleep(WAIT).await;
    cluster
        .wait_for_role(node, "repairing", messages::ERRANT_TRANSACTIONS, bound)
        .await;
    let mut there = cluster.node(node).root().await;
    let rows = written_rows(&mut there).await.expect("failed to read the rows");
    assert!(
        rows.contains(&ERRANT_ID),
        "the errant row was not kept for inspection"
    );
    let mut reads = Sql::port(cluster.node(node).ports.read_only)
        .await
        .expect("the read-only port did not fall back to another server");
    let rows = written_rows(&mut reads).await.expect("failed to read the rows");
    assert!(!rows.contains(&ERRANT_ID), "the errant row is visible through the read-only port");
    // Open a new session: the first one may have been closed by a lease expiry while it was idle.
    let mut sql = Sql::port(ports[0]).await.expect("failed to open a session");
    sql.run("INSERT INTO app.written VALUES (1, 'the others serve')")
        .await
        .expect("failed to commit a write");
    drop((there, reads));

    let config = cluster.node(node).config();
    let text = std::fs::read_to_string(&config).expect("failed to read the config file");
    std::fs::write(&config, text.replace(STOP, "")).expect("failed to write the config file");
    cluster.node_mut(node).kill();
    cluster.node_mut(node).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.stop();
}
