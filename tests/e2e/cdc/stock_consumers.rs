//! A stock mysqld replica and `mysqlbinlog` read from the feed exactly what was captured from another stock mysqld.
#![expect(unreachable_pub, reason = "the submodules are private to this test")]

mod log;
mod server;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use log::InMemoryLog;
use quorate_mysql_wire::{Connection, ReplicaConnection, ReplicaOptions, RequestedBinlogChecksum};
use quorate_mysqld::{InstallationSearchOptions, default_cache, find_or_fetch, machine_lock};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_replication::{
    BinlogServerOptions, Capture, CaptureMetrics, CaptureOptions, CommittedLog, Feed, FeedMetrics,
    START_FILE, SemiSyncAckDelay, feed_identity,
};
use quorate_types::{ClusterId, Epoch, GtidSet, LeaderId, LogId, LogIndex, NodeId, Secret, Term};
use server::StockServer;

const SOURCE_OPTIONS: &[&str] = &["--plugin-load-add=semisync_source.so"];
const REPLICA_OPTIONS: &[&str] = &["--super-read-only=ON", "--replica-parallel-workers=4"];

/// Statements that produce every kind of transaction that a source can write to its binlog.
const WORKLOAD: &[&str] = &[
    "CREATE DATABASE app",
    "CREATE TABLE app.t (id INT PRIMARY KEY AUTO_INCREMENT, v LONGTEXT)",
    "INSERT INTO app.t (v) VALUES ('one'), ('two')",
    "UPDATE app.t SET v = CONCAT(v, v)",
    "CREATE TABLE app.copy AS SELECT * FROM app.t",
    "XA START 'x'",
    "INSERT INTO app.t (v) VALUES ('in xa')",
    "XA END 'x'",
    "XA PREPARE 'x'",
    "XA COMMIT 'x'",
    "FLUSH BINARY LOGS",
    "SET SESSION binlog_transaction_compression = ON",
    "INSERT INTO app.t (v) VALUES (REPEAT('compressed', 1000))",
    "SET SESSION binlog_transaction_compression = OFF",
    "ANALYZE TABLE app.t",
    // An event larger than a MySQL packet, one larger than a chunk, and many smaller events.
    "INSERT INTO app.t (v) VALUES (REPEAT(UUID(), 600000))",
    "INSERT INTO app.t (v) VALUES (REPEAT(UUID(), 60000))",
    "INSERT INTO app.t (v) SELECT REPEAT(v, 3000) FROM app.copy, (SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT 3) AS x",
    "CREATE USER somebody IDENTIFIED BY 'word'",
    "DELETE FROM app.t WHERE id = 1",
];

fn epoch(term: u64) -> Epoch {
    Epoch(LogId {
        leader: LeaderId {
            term: Term(term),
            node: NodeId(1),
        },
        index: LogIndex(term * 10),
    })
}

async fn run(connection: &mut Connection, sql: &str) -> Result<String> {
    let result = connection
        .query(sql)
        .await
        .with_context(|| sql.to_owned())?;
    Ok(result.scalar().unwrap_or_default())
}

async fn attach_capture(source: &StockServer, log: &InMemoryLog, epoch: Epoch) -> Result<Capture> {
    let options = ReplicaOptions {
        server_id: 4_000_000_001,
        server_uuid: "30b06607-e52b-81f1-b1db-02fc00000001".parse()?,
        heartbeat_period: Duration::from_secs(1),
        checksum: RequestedBinlogChecksum::SameAsSource,
        semi_sync: true,
    };
    let connection = ReplicaConnection::prepare(source.connect().await, &options).await?;
    let mut capture = Capture::start(
        connection,
        epoch,
        &log.accepted(),
        log.clone(),
        CaptureOptions::default(),
        SemiSyncAckDelay::default(),
        Arc::new(CaptureMetrics::default()),
    )
    .await?;
    ensure!(capture.wait_attached().await, "capture is not attached");
    capture.release();
    Ok(capture)
}

/// Starts a feed that serves `log`, and returns its port.
async fn start_feed(log: &InMemoryLog, version: &str) -> Result<u16> {
    let (server_uuid, server_id) = feed_identity(ClusterId(7));
    let options = BinlogServerOptions {
        server_version: version.to_owned(),
        server_uuid,
        server_id,
        tls: None,
        accounts: Arc::new(|user| (user == "repl").then(|| Secret::new("secret".to_owned()))),
        unix_seconds: Arc::new(|| 1_795_210_922),
        inert_gtids: Arc::new(GtidSet::new),
        parallel_max: 4,
        seed: 1,
        workarounds: quorate_replication::ApplierWorkarounds::default(),
    };
    let endpoint = Endpoint::Tcp("127.0.0.1:0".to_owned());
    let listener = TokioNet.listen(&endpoint).await?;
    let local = listener.local.to_string();
    let feed = Feed::new(log.clone(), options, Arc::new(FeedMetrics::default()));
    tokio::spawn(feed.run(listener));
    let (_, port) = local
        .rsplit_once(':')
        .context("the listen address has no port")?;
    Ok(port.parse()?)
}

async fn wait_for_gtids(replica: &StockServer, expected: &GtidSet) -> Result<()> {
    let mut sql = replica.connect().await;
    for _ in 0..600 {
        let executed: GtidSet = run(&mut sql, "SELECT @@GLOBAL.gtid_executed")
            .await?
            .parse()?;
        if executed.contains_set(expected) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let status = sql.query("SHOW REPLICA STATUS").await?;
    anyhow::bail!(
        "timed out waiting for the replica to catch up: {:?} {:?}\n{}",
        status.value_by_name("Last_IO_Error"),
        status.value_by_name("Last_SQL_Error"),
        replica.error_log()
    )
}

async fn table_checksums(server: &StockServer) -> Result<Vec<String>> {
    let mut sql = server.connect().await;
    let mut checksums = Vec::new();
    for table in ["app.t", "app.copy"] {
        let result = sql.query(&format!("CHECKSUM TABLE {table}")).await?;
        checksums.push(format!("{:?}", result.rows));
    }
    Ok(checksums)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_and_mysqlbinlog_read_the_feed() -> Result<()> {
    let _lock = machine_lock().await?;
    let find = InstallationSearchOptions {
        explicit: None,
        cache: default_cache(),
    };
    let installation = find_or_fetch(&find, &|text| println!("{text}")).await?;
    let (source, replica) = tokio::join!(
        StockServer::start(&installation, 1, SOURCE_OPTIONS),
        StockServer::start(&installation, 2, REPLICA_OPTIONS),
    );
    let log = InMemoryLog::new();
    let mut sql = source.connect().await;
    let version = run(&mut sql, "SELECT VERSION()").await?;
    for setting in [
        "timeout = 1000000000000",
        "wait_no_replica = ON",
        "enabled = ON",
    ] {
        let statement = format!("SET GLOBAL rpl_semi_sync_source_{setting}");
        run(&mut sql, &statement).await?;
    }
    let port = start_feed(&log, &version).await?;

    // The replica connects while the log is still empty.
    let mut replica_sql = replica.connect().await;
    run(
        &mut replica_sql,
        &format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, \
             SOURCE_USER = 'repl', SOURCE_PASSWORD = 'secret', SOURCE_AUTO_POSITION = 1, \
             SOURCE_SSL = 0, SOURCE_CONNECT_RETRY = 1, SOURCE_HEARTBEAT_PERIOD = 0.1"
        ),
    )
    .await?;
    run(&mut replica_sql, "START REPLICA").await?;

    for term in 1..=2 {
        let capture = attach_capture(&source, &log, epoch(term)).await?;
        if term == 2 {
            run(&mut sql, "DROP DATABASE app").await?;
            run(&mut sql, "DROP USER somebody").await?;
        }
        for statement in WORKLOAD {
            run(&mut sql, statement).await?;
        }
        // Stay idle for several heartbeats in the middle of a binlog file.
        wait_for_gtids(&replica, &log.accepted()).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
        run(&mut sql, "INSERT INTO app.t (v) VALUES ('after')").await?;
        wait_for_gtids(&replica, &log.accepted()).await?;
        assert_eq!(
            table_checksums(&source).await?,
            table_checksums(&replica).await?
        );
        assert_eq!(*capture.stop_reason().borrow(), None);
        drop(capture);
        // Run no statement between two captures: the next epoch's capture would not receive a
        // commit that waits for this one's ACK.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(log.fragment_count() > 40, "too few fragments");
    let executed: GtidSet = run(&mut sql, "SELECT @@GLOBAL.gtid_executed")
        .await?
        .parse()?;
    assert_eq!(executed, *log.accepted());
    let status = replica_sql.query("SHOW REPLICA STATUS").await?;
    assert_eq!(
        status.value_by_name("Replica_IO_Running").as_deref(),
        Some("Yes")
    );
    assert_eq!(status.value_by_name("Last_IO_Error").as_deref(), Some(""));
    println!("{:?}", status.value_by_name("Source_Log_File"));

    read_with_mysqlbinlog(&installation, port, &log, &source)?;
    Ok(())
}

/// Checks that `mysqlbinlog` reads each accepted transaction from the feed exactly once, with valid
/// checksums.
fn read_with_mysqlbinlog(
    installation: &quorate_mysqld::MysqlInstallation,
    port: u16,
    log: &InMemoryLog,
    server: &StockServer,
) -> Result<()> {
    let output = quorate_tests::client_tool(installation, "mysqlbinlog", ("repl", "secret"), port)
        .arg("--read-from-remote-source=BINLOG-DUMP-GTIDS")
        .args(["--verify-binlog-checksum", "--to-last-log", "-vv"])
        .arg("--base64-output=DECODE-ROWS")
        .arg(START_FILE)
        .current_dir(server.dir())
        .output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "mysqlbinlog failed: {error}");
    let text = String::from_utf8_lossy(&output.stdout);
    let mut found = GtidSet::new();
    for line in text.lines() {
        let Some(rest) = line.strip_prefix("SET @@SESSION.GTID_NEXT= '") else {
            continue;
        };
        let Some((gtid, _)) = rest.split_once('\'') else {
            continue;
        };
        if gtid != "AUTOMATIC" {
            assert!(found.insert(gtid.parse()?), "{gtid} was received twice");
        }
    }
    assert_eq!(found, *log.accepted(), "{error}");
    assert_eq!(text.matches("### INSERT INTO `app`.`copy`").count(), 4);
    Ok(())
}
