//! Tests that a CDC consumer's initial snapshot and its stream fit together.
//!
//! A consumer reads the GTID position on one connection, takes a snapshot on another, and then
//! streams from that position. On every node's feed, under load, each row must be in the snapshot
//! or in the stream. The new definition of a table must be visible as soon as its DDL has been
//! streamed.

use std::time::Duration;

use quorate_binlog::{EventHeader, EventType};
use quorate_config::Secrets;
use quorate_mysql_wire::{
    BinlogDumpPacket, BinlogDumpReader, ConnectOptions, Connection, ReplicaConnection,
    ReplicaOptions, RequestedBinlogChecksum,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, SqlClient, assert_servers_equal,
};
use quorate_types::{GtidSet, Secret, Uuid};

use crate::BINARY;

const USER: &str = "quorate_feed";
/// The number of snapshots per node and per port that rows are read from. A fifth of them would
/// miss rows if the feed reported transactions before the local server had applied them.
const SNAPSHOTS: u32 = 20;
const SCHEMA_CHANGES: u32 = 25;

/// Covers threat A39: a consumer must not learn of a transaction that the server at the same
/// address does not show yet.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_and_stream_cover_every_row() {
    let cluster = Cluster::start("first-copy", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let secrets = Secrets::load(&cluster.dir.join("secrets.toml")).expect("read the secrets");
    let mut sql = SqlClient::connect(cluster.node(primary).ports.read_write).await;
    let sql = sql.as_mut().expect("connect");
    sql.run(RowWriter::CREATE_TABLE)
        .await
        .expect("create the table");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    // From here on, each transaction inserts exactly one row into the table.
    let before =
        read_position(&mut connect_to_feed(cluster.node(primary), &secrets.feed).await).await;

    let writer = RowWriter::start(cluster.read_write_ports(), 6);
    writer.wait_for_more_than(50, Duration::from_secs(20)).await;
    let mut missing = Vec::new();
    for node in cluster.nodes.values() {
        for from_feed in [true, false] {
            for _ in 0..SNAPSHOTS {
                let mut position_conn = connect_to_feed(node, &secrets.feed).await;
                let mut snapshot_conn = match from_feed {
                    true => connect_to_feed(node, &secrets.feed).await,
                    false => cluster.connect(primary).await,
                };
                let count = "SELECT COUNT(*) FROM app.written";
                snapshot_conn.value(count).await.expect("count the rows");
                let reported = read_position(&mut position_conn)
                    .await
                    .difference(&before)
                    .count();
                let copied = snapshot_conn.value(count).await.expect("count the rows");
                let copied: u64 = copied.parse().expect("parse the count");
                if copied < reported {
                    let port_name = if from_feed { "feed" } else { "read-write port" };
                    missing.push(format!(
                        "node {}: {copied} of {reported} rows at the {port_name}",
                        node.id
                    ));
                }
            }
        }
    }
    assert_eq!(
        missing, [""; 0],
        "rows are in neither the snapshot nor the stream"
    );

    let replica = cluster.node(cluster.others(primary)[0]);
    check_schema_visibility(sql, replica, &secrets.feed).await;
    writer.finish().await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

async fn connect_to_feed(node: &NodeProcess, password: &Secret) -> SqlClient {
    let session = SqlClient::connect_as(node.ports.feed, USER, Some(password.expose()), None).await;
    session.expect("log in to the feed")
}

async fn read_position(feed: &mut SqlClient) -> GtidSet {
    let executed = feed.value("SELECT @@GLOBAL.gtid_executed").await;
    executed
        .expect("read gtid_executed")
        .parse()
        .expect("parse the GTID set")
}

/// Repeatedly replaces a table's column and inserts a row. When the row arrives in the stream, a
/// query on the feed port must already show the new column.
async fn check_schema_visibility(sql: &mut SqlClient, node: &NodeProcess, password: &Secret) {
    sql.run("CREATE TABLE app.shape (c0 INT)")
        .await
        .expect("create the table");
    let mut definitions = connect_to_feed(node, password).await;
    let columns = "SELECT GROUP_CONCAT(COLUMN_NAME) FROM information_schema.COLUMNS WHERE TABLE_NAME = 'shape'";
    let executed = read_position(&mut definitions).await;
    let mut stream = start_dump(node, password, &executed).await;
    let mut mismatches = Vec::new();
    for change in 1..=SCHEMA_CHANGES {
        let (old, new) = (change - 1, change);
        let changes = [
            format!("ALTER TABLE app.shape DROP COLUMN c{old}, ADD COLUMN c{new} INT"),
            format!("INSERT INTO app.shape VALUES ({new})"),
        ];
        for change in changes {
            sql.run(&change).await.expect("change the table");
        }
        wait_for_table_map(&mut stream, "shape").await;
        let found = definitions.value(columns).await.expect("query the columns");
        if found != format!("c{new}") {
            mismatches.push(format!("found {found}, expected c{new}"));
        }
    }
    assert_eq!(
        mismatches, [""; 0],
        "the table definition lagged behind the streamed rows"
    );
}

async fn start_dump(node: &NodeProcess, password: &Secret, executed: &GtidSet) -> BinlogDumpReader {
    let endpoint = Endpoint::Tcp(format!("127.0.0.1:{}", node.ports.feed));
    let options = ConnectOptions {
        user: USER.to_owned(),
        password: password.clone(),
        ..ConnectOptions::default()
    };
    let io = TokioNet
        .connect(&endpoint)
        .await
        .expect("connect to the feed");
    let connection = Connection::connect(io, &options)
        .await
        .expect("log in to the feed");
    let options = ReplicaOptions {
        server_id: 900_003,
        server_uuid: Uuid([9; 16]),
        heartbeat_period: Duration::from_secs(1),
        checksum: RequestedBinlogChecksum::SameAsSource,
        semi_sync: false,
    };
    let replica = ReplicaConnection::prepare(connection, &options).await;
    let dump = replica
        .expect("register as a replica")
        .dump_gtid(executed)
        .await;
    dump.expect("start the binlog dump").0
}

/// Waits for the `TABLE_MAP` event of `table`, which directly precedes its row events.
async fn wait_for_table_map(stream: &mut BinlogDumpReader, table: &str) {
    let next = async {
        loop {
            let BinlogDumpPacket::Event(event) = stream.next().await.expect("read an event") else {
                panic!("the feed ended");
            };
            let names_table = |bytes: &[u8]| {
                bytes
                    .windows(table.len())
                    .any(|part| part == table.as_bytes())
            };
            let header = event.first.then(|| EventHeader::parse(&event.bytes));
            let header = header.transpose().expect("parse the event header");
            let is_map = header.is_some_and(|header| header.event_type == EventType::TABLE_MAP);
            if is_map && names_table(&event.bytes) {
                return;
            }
        }
    };
    let next = tokio::time::timeout(Duration::from_secs(30), next);
    next.await.expect("the row arrives in time");
}
