//! A CDC consumer reads the log position on one connection, takes a snapshot on another, and then streams from that
//! position. At every node's feed, under load, each row is in the snapshot or in the stream, and a table's new
//! definition is visible once its DDL has been streamed.

use std::time::Duration;

use quorate_binlog::{EventHeader, EventType};
use quorate_mysql_wire::{
    ChecksumRequest, ConnectOptions, Connection, DumpPacket, DumpReader, ReplicaConnection,
    ReplicaOptions,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_node::config::Secrets;
use quorate_tests::{Cluster, NodeProcess, Options, Sql, Writer, assert_servers_equal};
use quorate_types::{GtidSet, Secret, Uuid};

use crate::PROGRAM;

const USER: &str = "quorate_feed";
/// For each node and place of the rows. Without the rule a fifth of the copies lacks rows.
const COPIES: u32 = 20;
const CHANGES: u32 = 25;

/// Deals with threat A39.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_and_stream_cover_every_row() {
    let cluster = Cluster::start("first-copy", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let secrets = Secrets::load(&cluster.dir.join("secrets.toml")).expect("read the secrets");
    let mut sql = Sql::port(cluster.node(primary).ports.read_write).await;
    let sql = sql.as_mut().expect("a session");
    sql.run(Writer::TABLE).await.expect("make the table");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    // From here on each transaction is one row of the table.
    let before = position(&mut at_feed(cluster.node(primary), &secrets.feed).await).await;

    let writer = Writer::start(cluster.read_write_ports(), 6);
    writer.wait_for_more_than(50, Duration::from_secs(20)).await;
    let mut lacking = Vec::new();
    for node in cluster.nodes.values() {
        for from_feed in [true, false] {
            for _ in 0..COPIES {
                let mut log = at_feed(node, &secrets.feed).await;
                let mut rows = match from_feed {
                    true => at_feed(node, &secrets.feed).await,
                    false => Sql::port(cluster.node(primary).ports.read_write)
                        .await
                        .expect("a session"),
                };
                let count = "SELECT COUNT(*) FROM app.written";
                rows.value(count).await.expect("the server answers");
                let told = position(&mut log).await.difference(&before).count();
                let copied = rows.value(count).await.expect("the server answers");
                let copied: u64 = copied.parse().expect("a number");
                if copied < told {
                    let place = if from_feed { "feed" } else { "read-write port" };
                    lacking.push(format!(
                        "{}: {copied} of {told} rows at the {place}",
                        node.id
                    ));
                }
            }
        }
    }
    assert_eq!(lacking, [""; 0], "in neither the copy nor the stream");

    let replica = cluster.node(cluster.others(primary)[0]);
    a_change_is_there_when_it_is_told(sql, replica, &secrets.feed).await;
    writer.finish().await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

async fn at_feed(node: &NodeProcess, password: &Secret) -> Sql {
    let session = Sql::port_as(node.ports.feed, USER, Some(password.expose()), None).await;
    session.expect("log in to the feed")
}

async fn position(feed: &mut Sql) -> GtidSet {
    let executed = feed.value("SELECT @@GLOBAL.gtid_executed").await;
    executed.expect("a position").parse().expect("a set")
}

/// A table gets other columns and then a row, again and again.
async fn a_change_is_there_when_it_is_told(sql: &mut Sql, node: &NodeProcess, password: &Secret) {
    sql.run("CREATE TABLE app.shape (c0 INT)")
        .await
        .expect("make a table");
    let mut definitions = at_feed(node, password).await;
    let columns = "SELECT GROUP_CONCAT(COLUMN_NAME) FROM information_schema.COLUMNS WHERE TABLE_NAME = 'shape'";
    let executed = position(&mut definitions).await;
    let mut stream = follow(node, password, &executed).await;
    let mut wrong = Vec::new();
    for change in 1..=CHANGES {
        let (old, new) = (change - 1, change);
        let changes = [
            format!("ALTER TABLE app.shape DROP COLUMN c{old}, ADD COLUMN c{new} INT"),
            format!("INSERT INTO app.shape VALUES ({new})"),
        ];
        for change in changes {
            sql.run(&change).await.expect("change the table");
        }
        next_row_of(&mut stream, "shape").await;
        let found = definitions
            .value(columns)
            .await
            .expect("the server answers");
        if found != format!("c{new}") {
            wrong.push(format!("{found} for c{new}"));
        }
    }
    assert_eq!(wrong, [""; 0], "columns of rows that were just told");
}

async fn follow(node: &NodeProcess, password: &Secret, executed: &GtidSet) -> DumpReader {
    let at = Endpoint::Tcp(format!("127.0.0.1:{}", node.ports.feed));
    let options = ConnectOptions {
        user: USER.to_owned(),
        password: password.clone(),
        ..ConnectOptions::default()
    };
    let io = TokioNet.connect(&at).await.expect("reach the feed");
    let connection = Connection::connect(io, &options)
        .await
        .expect("log in to the feed");
    let options = ReplicaOptions {
        server_id: 900_003,
        server_uuid: Uuid([9; 16]),
        heartbeat_period: Duration::from_secs(1),
        checksum: ChecksumRequest::AsSource,
        semi_sync: false,
    };
    let replica = ReplicaConnection::prepare(connection, &options).await;
    let dump = replica.expect("register").dump_gtid(executed).await;
    dump.expect("a dump").0
}

/// Returns with the event that names the table, which comes right before its rows.
async fn next_row_of(stream: &mut DumpReader, table: &str) {
    let next = async {
        loop {
            let DumpPacket::Event(event) = stream.next().await.expect("an event") else {
                panic!("the feed ended");
            };
            let names = |bytes: &[u8]| {
                bytes
                    .windows(table.len())
                    .any(|part| part == table.as_bytes())
            };
            let header = event.first.then(|| EventHeader::parse(&event.bytes));
            let header = header.transpose().expect("a header");
            let is_map = header.is_some_and(|header| header.event_type == EventType::TABLE_MAP);
            if is_map && names(&event.bytes) {
                return;
            }
        }
    };
    let next = tokio::time::timeout(Duration::from_secs(30), next);
    next.await.expect("the feed tells of the row");
}
