//! `FLUSH` and `REPAIR` on a replica's own socket create errant transactions that change no data. The replica keeps
//! serving reads and is repaired without a clone, even if the binlog file with those transactions is gone. After its
//! promotion all servers get them.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Signal, Sql, Writer, assert_servers_equal, eventually, messages,
};
use quorate_types::{GtidSet, NodeId};
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
const WHOLE: Duration = Duration::from_secs(60);
const BY_HAND: &[&str] = &["FLUSH TABLES", "REPAIR TABLE app.written"];
const EXPECTED: &[&str] = &[messages::MYSQLD_EXITED, messages::RPC_TIMEOUT];

/// Deals with threats A20, R5.
#[tokio::test(flavor = "multi_thread")]
async fn flush_on_a_replica_causes_no_clone() {
    let mut cluster = Cluster::start("flush-by-hand", PROGRAM, Options::default()).await;
    let first = cluster.wait_for_primary(SOON).await;
    let replica = cluster.others(first)[0];
    run(&cluster, first, &[Writer::TABLE]).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;

    run(&cluster, replica, BY_HAND).await;
    assert!(!more(&cluster, replica, first).await.is_empty(), "logged");
    serves_reads(&cluster, replica).await;

    // Their file goes, once it was judged.
    run(&cluster, replica, &["FLUSH BINARY LOGS"]).await;
    let judged = cluster.node(replica).dir.join("mysql/quorate.judged");
    let noted = eventually(SOON, async || {
        let text = std::fs::read_to_string(&judged).unwrap_or_default();
        text.lines()
            .any(|line| line.len() > "inert ".len() && line.starts_with("inert "))
    })
    .await;
    assert!(noted, "the closed file was not judged");
    run(&cluster, replica, &["PURGE BINARY LOGS BEFORE NOW()"]).await;

    // Its sidecar alone: the next one finds it running, and keeps it.
    let pid = cluster.node(replica).mysqld_pid();
    cluster.node_mut(replica).kill();
    cluster.node_mut(replica).start(false);
    cluster.wait_until_whole(WHOLE).await;
    assert_eq!(cluster.node(replica).mysqld_pid(), pid, "it was adopted");
    serves_reads(&cluster, replica).await;

    // Its server: the next one's binlog is read before it starts.
    cluster.node(replica).signal_mysqld(Signal::KILL);
    let gone = eventually(SOON, async || {
        let now = cluster.node(replica).mysqld_pid();
        now.is_some() && now != pid
    })
    .await;
    assert!(gone, "the server was not started again");
    cluster.wait_until_whole(WHOLE).await;
    run(&cluster, replica, BY_HAND).await;
    serves_reads(&cluster, replica).await;
    let inert = more(&cluster, replica, first).await;
    assert!(inert.count() >= 3, "it still has them: {inert}");

    switch_to(&cluster, replica).await;
    run(
        &cluster,
        replica,
        &["INSERT INTO app.written VALUES (1, 'after')"],
    )
    .await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    assert_eq!(more(&cluster, replica, first).await, GtidSet::new());

    // What every server has now it has as an empty transaction, and its own binlog as it wrote it.
    switch_to(&cluster, first).await;
    cluster.node(replica).signal_mysqld(Signal::KILL);
    cluster.wait_until_whole(WHOLE).await;
    run(
        &cluster,
        first,
        &["INSERT INTO app.written VALUES (2, 'last')"],
    )
    .await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), Vec::<String>::new());
    cluster.stop();
}

async fn run(cluster: &Cluster, node: NodeId, statements: &[&str]) {
    let mut root = cluster.node(node).root().await;
    for sql in statements {
        root.run(sql).await.expect(sql);
    }
}

async fn executed(cluster: &Cluster, node: NodeId) -> GtidSet {
    let mut root = cluster.node(node).root().await;
    root.gtid_executed().await
}

/// What `node` has beyond `other`.
async fn more(cluster: &Cluster, node: NodeId, other: NodeId) -> GtidSet {
    let own = executed(cluster, node).await;
    own.difference(&executed(cluster, other).await)
}

/// For longer than any look at the server takes: it is a healthy replica and serves its port.
async fn serves_reads(cluster: &Cluster, node: NodeId) {
    let (began, mut looks) = (Instant::now(), 0);
    while looks < 10 {
        assert!(began.elapsed() < SOON, "it answers nobody");
        tokio::time::sleep(Duration::from_millis(100)).await;
        // One that takes a second to answer is busy.
        let Some(status) = cluster.node(node).status().await else {
            continue;
        };
        looks += 1;
        let own = status.node(node);
        assert_eq!(own["role"], "replica", "{own}");
        assert_eq!(own["healthy"], true, "{own}");
    }
    let mut reader = Sql::port(cluster.node(node).ports.read_only)
        .await
        .expect("its read-only port");
    let port = reader.value("SELECT @@port").await.expect("its port");
    assert_eq!(port, cluster.node(node).ports.mysql.to_string());
}

async fn switch_to(cluster: &Cluster, to: NodeId) {
    let address = format!("127.0.0.1:{}", cluster.node(to).ports.grpc);
    let command = move || {
        std::process::Command::new(PROGRAM)
            .args(["switchover", "--to", &to.to_string(), "--addr", &address])
            .output()
            .expect("run the program under test")
    };
    let answer = tokio::task::spawn_blocking(command)
        .await
        .expect("the command ran");
    let text = String::from_utf8_lossy(&answer.stderr).into_owned();
    assert!(answer.status.success(), "switchover to {to}: {text}");
    cluster.wait_until_whole(WHOLE).await;
}
