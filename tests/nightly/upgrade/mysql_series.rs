//! Three nodes are upgraded from an older MySQL series under load, one at a time. An empty server
//! of the old series then replicates from the cluster, and the writes fail back to it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_tests::{
    ADMIN, Alone, Cluster, Options, Signal, Sql, Writer, assert_rows_survived,
    assert_servers_equal, follow, mysql, older_mysql, write_side,
};

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_with_reverse_replication() {
    let (old, new) = (older_mysql().await, mysql().await);
    assert!(old.version.series() < new.version.series());
    let program = old.executable().display().to_string();
    let options = Options {
        environment: vec![("QUORATE_MYSQLD".to_owned(), program)],
        ..Options::default()
    };
    let mut cluster = Cluster::start("series", PROGRAM, options).await;
    let (dir, primary) = (cluster.dir.clone(), cluster.wait_for_primary(SOON).await);
    let mut root = cluster.node(primary).root().await;
    for statement in ADMIN.iter().chain([&Writer::TABLE]) {
        root.run(statement).await.expect(statement);
    }
    let server = Alone::plant_of(old, &dir.join("server"), 5).await;
    let mut own = Sql::socket(&server.socket).await.expect("failed to connect as root on the Unix socket");
    for statement in ["SET sql_log_bin=0"].iter().chain(&ADMIN) {
        own.run(statement).await.expect(statement);
    }
    let writer = Writer::steady([cluster.read_write_ports(), vec![server.port]].concat(), 3);

    for id in cluster.others(primary).into_iter().chain([primary]) {
        let node = cluster.node_mut(id);
        node.signal(Signal::TERM);
        assert_eq!(node.exited(SOON).await, Some(true));
        node.environment.clear();
        node.start(false);
        cluster.wait_until_whole(SOON).await;
        let version = cluster
            .node(id)
            .root()
            .await
            .value("SELECT @@version")
            .await;
        assert!(
            version
                .expect("failed to read the MySQL version")
                .starts_with(&new.version.to_string())
        );
    }
    println!(
        "the longest write pause during the upgrade was {:?}",
        writer.so_far().longest_gap()
    );

    write_side(dir.join("old.toml"), &server.side());
    write_side(dir.join("new.toml"), &cluster.side(async |port| port).await);
    for command in ["copy", "switch"] {
        let words = format!("{command} --source new.toml --follower old.toml");
        follow(PROGRAM, &dir, &words).await.expect(command);
        writer
            .wait_for_more_than(writer.so_far().acknowledged.len() + 100, SOON)
            .await;
    }
    let outcomes = writer.finish().await;
    let sockets = [cluster.sockets(), vec![server.socket.clone()]].concat();
    assert_servers_equal(&sockets, SOON).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    drop(server);
    cluster.stop();
}
