//! Tests that a binlog dump through the read-write port contains only accepted transactions.
//! Otherwise a tool such as gh-ost could copy a `DELETE` that is later rolled back.

use std::time::Duration;

use quorate_mysql_wire::{
    BinlogDumpPacket, BinlogDumpReader, ConnectOptions, Connection, ReplicaConnection,
    ReplicaOptions, RequestedBinlogChecksum,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, client_port_tls_config, client_tool, mysql,
    wait_for_binlog_text,
};
use quorate_types::{GtidSet, Secret, Uuid};
use tokio::time::timeout;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPTED_ROW: &str = "a row that was accepted";
const UNACCEPTED_ROW: &str = "a row that nobody accepted";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn binlog_dump_contains_only_accepted_transactions() {
    let certs = tempfile::tempdir().expect("create a temp directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&certs.path().join("ports"), BINARY),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("binlog-at-port", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "GRANT REPLICATION SLAVE ON *.* TO app",
        "CREATE TABLE app.t (note TEXT)",
    ])
    .await;
    // Use the primary's own port, which still reaches the local server when the node is isolated.
    let port = cluster.node(primary).ports.read_write;
    let executed = root.gtid_executed().await;
    let mut dump = start_dump(port, &executed).await;
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let insert = |note| format!("INSERT INTO app.t VALUES ('{note}')");
    sql.run(&insert(ACCEPTED_ROW)).await.expect("insert a row");
    assert!(dump_contains(&mut dump, ACCEPTED_ROW).await);

    let mut by_position = client_tool(&mysql().await, "mysqlbinlog", ("app", "app"), port);
    let output = by_position
        .args(["--read-from-remote-server", "binlog.000001"])
        .output();
    let errors = String::from_utf8_lossy(&output.expect("run mysqlbinlog").stderr).into_owned();
    assert!(errors.contains("by GTIDs"), "{errors}");

    cluster.links.isolate(primary, true);
    let pending_insert = tokio::spawn(async move { root.run(&insert(UNACCEPTED_ROW)).await });
    let datadir = cluster.node(primary).dir.join("mysql");
    assert!(wait_for_binlog_text(&datadir, UNACCEPTED_ROW).await);
    assert!(!dump_contains(&mut dump, UNACCEPTED_ROW).await);
    pending_insert.abort();
    cluster.stop();
}

/// Connects to `port` as a replica and requests the transactions that are not in `executed`.
async fn start_dump(port: u16, executed: &GtidSet) -> BinlogDumpReader {
    let io = TokioNet
        .connect(&Endpoint::Tcp(format!("127.0.0.1:{port}")))
        .await;
    let login = ConnectOptions {
        user: "app".to_owned(),
        password: Secret::new("app".to_owned()),
        ..ConnectOptions::default()
    };
    let connection = Connection::connect(io.expect("connect to the port"), &login).await;
    let replica = ReplicaOptions {
        server_id: 99,
        server_uuid: Uuid([9; 16]),
        heartbeat_period: Duration::from_secs(1),
        checksum: RequestedBinlogChecksum::SameAsSource,
        semi_sync: false,
    };
    let replica = ReplicaConnection::prepare(connection.expect("log in"), &replica).await;
    let dump = replica
        .expect("register as a replica")
        .dump_gtid(executed)
        .await;
    dump.expect("start the binlog dump").0
}

/// Reads the dump until an event contains `text`. Returns `false` if the dump ends first.
async fn dump_contains(dump: &mut BinlogDumpReader, text: &str) -> bool {
    let read = async {
        while let Ok(BinlogDumpPacket::Event(event)) = dump.next().await {
            if event
                .bytes
                .windows(text.len())
                .any(|part| part == text.as_bytes())
            {
                return true;
            }
        }
        false
    };
    timeout(TIMEOUT, read)
        .await
        .expect("the text arrives or the dump ends in time")
}
