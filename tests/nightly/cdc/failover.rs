//! Tests CDC consumers across a failover.
//!
//! `mysqlbinlog` and python-mysql-replication read the primary's feed, lose the connection in a
//! failover, and resume by GTID on another node. They must receive every row event of the two
//! primaries' binlogs exactly once and in order.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quorate_config::Secrets;
use quorate_mysqld::MysqlInstallation;
use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, Signal, SqlClient, WriteOutcomes,
    assert_servers_equal, mysql, python_mysql_replication,
};
use quorate_types::{Gtid, GtidSet, NodeId};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::BINARY;

const PYTHON_CONSUMER: &str = include_str!("../../clients/cdc/follow.py");
/// The binlog file name that requests a feed from its beginning.
const FIRST_FILE: &str = "quorate.000000";
/// The ID of the last row that the test writes. The Python consumer exits when it sees this row.
const LAST_ROW_ID: u64 = u64::MAX / 2;

/// A transaction as read from a binlog or feed, with the type and the row ID of each row event on
/// `app.written`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SeenTransaction {
    gtid: Gtid,
    rows: Vec<(String, u64)>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_get_every_row_event_once() {
    let python = python_mysql_replication().await;
    let installation = mysql().await;
    let mut cluster = Cluster::start("feed_consumers", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let others = cluster.others(primary);
    let password = Secrets::load(&cluster.dir.join("secrets.toml")).expect("read the secrets");
    let password = password.feed.expose().to_owned();

    RowWriter::create_table(cluster.node(primary).ports.read_write).await;
    let log = cluster.dir.join("mysqlbinlog-1.txt");
    let mysqlbinlog = start_feed_mysqlbinlog(
        &installation,
        cluster.node(primary),
        &password,
        &[
            "--stop-never".to_owned(),
            "--connection-server-id=900002".to_owned(),
        ],
        &log,
    );
    let feeds = [primary, others[0], others[1]].map(|id| cluster.node(id).ports.feed);
    let mut consumer = start_python_consumer(&python, &cluster.dir, &feeds, &password);
    let (outcomes, mut expected) =
        write_across_failover(&installation, &mut cluster, primary).await;

    let new = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let replica = *others
        .iter()
        .find(|id| **id != new)
        .expect("find a replica");
    // Expect the transactions of both primaries. The last ones in the old primary's binlog may
    // never have been accepted.
    let mut root = cluster.node(new).root().await;
    let executed = root.gtid_executed().await;
    expected.retain(|seen| executed.contains(seen.gtid));
    append_new_primary_transactions(&installation, cluster.node(new), &mut expected).await;
    let from_mysqlbinlog = resume_mysqlbinlog(
        &installation,
        mysqlbinlog,
        &log,
        cluster.node(replica),
        &password,
    )
    .await;
    let exit = tokio::time::timeout(Duration::from_secs(120), consumer.wait()).await;
    let error = read_lossy(&cluster.dir.join("follow.err"));
    let status = exit.unwrap_or_else(|_| panic!("Python missed the last row: {error}"));
    assert!(status.expect("wait for Python").success(), "{error}");
    let from_python = parse_python_output(&cluster.dir.join("follow.json"));

    assert_same_transactions("mysqlbinlog", &from_mysqlbinlog, &expected);
    assert_same_transactions("python-mysql-replication", &from_python, &expected);
    assert_acknowledged_present(&outcomes, &expected);
    println!(
        "{} transactions with {} row events; {} rows acknowledged, {} unknown\n{error}",
        expected.len(),
        expected.iter().map(|seen| seen.rows.len()).sum::<usize>(),
        outcomes.acknowledged.len(),
        outcomes.unknown.len(),
    );
    assert!(
        error.contains("lost the feed"),
        "the Python consumer never lost its connection"
    );
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    cluster.stop();
}

/// Appends the transactions that the new primary committed to `expected`, which holds those of the
/// old primary.
async fn append_new_primary_transactions(
    installation: &MysqlInstallation,
    new_primary: &NodeProcess,
    expected: &mut Vec<SeenTransaction>,
) {
    // The new primary's binlog also contains the transactions that it applied as a replica.
    let old_uuid = expected[0].gtid.source;
    let later = read_server_binlog(installation, new_primary).await;
    expected.extend(
        later
            .into_iter()
            .filter(|seen| seen.gtid.source != old_uuid),
    );
}

/// Writes before, during and after a crash of the primary, and finally writes the row `END`. Once
/// the cluster is healthy again, returns the outcomes that the clients saw and the transactions in
/// the killed server's binlog.
async fn write_across_failover(
    installation: &MysqlInstallation,
    cluster: &mut Cluster,
    primary: NodeId,
) -> (WriteOutcomes, Vec<SeenTransaction>) {
    let others = cluster.others(primary);
    let ports: Vec<u16> = cluster
        .nodes
        .values()
        .map(|node| node.ports.read_write)
        .collect();
    let writer = RowWriter::start(ports, 4);
    let (stop, stopped) = watch::channel(false);
    let changer = tokio::spawn(change_rows(
        cluster.node(others[0]).ports.read_write,
        stopped,
    ));
    tokio::time::sleep(Duration::from_secs(4)).await;

    cluster.node(primary).signal_mysqld(Signal::KILL);
    cluster.node_mut(primary).kill();
    let before = writer.snapshot().acknowledged.len();
    writer
        .wait_for_more_than(before + 200, Duration::from_secs(20))
        .await;
    let logged = read_killed_binlog(installation, cluster.node(primary)).await;
    cluster.node_mut(primary).start(false);
    let outcomes = writer.finish().await;
    stop.send_replace(true);
    changer.await.expect("join the row changer");
    let mut sql = cluster.connect(others[0]).await;
    let end = format!("INSERT INTO app.written VALUES ({LAST_ROW_ID}, 'end')");
    sql.run(&end).await.expect("write the last row");
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    (outcomes, logged)
}

fn assert_acknowledged_present(outcomes: &WriteOutcomes, expected: &[SeenTransaction]) {
    let inserted = expected.iter().flat_map(|seen| &seen.rows);
    let inserted: Vec<u64> = inserted
        .filter(|(kind, _)| kind == "INSERT")
        .map(|(_, id)| *id)
        .collect();
    for id in &outcomes.acknowledged {
        assert!(inserted.contains(id), "acknowledged row {id} is missing");
    }
}

fn assert_same_transactions(
    consumer: &str,
    actual: &[SeenTransaction],
    expected: &[SeenTransaction],
) {
    for (position, (actual, expected)) in actual.iter().zip(expected).enumerate() {
        assert_eq!(actual, expected, "{consumer}, transaction {position}");
    }
    assert_eq!(
        actual.len(),
        expected.len(),
        "{consumer} ends at {:?}, the server at {:?}",
        actual.last(),
        expected.last()
    );
}

/// Runs multi-statement transactions that insert, update and delete rows, until `stopped` is set.
async fn change_rows(port: u16, stopped: watch::Receiver<bool>) {
    // This range is far above the IDs that the `RowWriter` uses.
    let mut ids = (1u64 << 40..).step_by(10);
    while !*stopped.borrow() {
        let Ok(mut sql) = SqlClient::connect(port).await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let id = ids.next().expect("the range is unbounded");
        let (last, range) = (id + 1, format!("id BETWEEN {id} AND {}", id + 5));
        for statement in [
            "BEGIN".to_owned(),
            format!("INSERT INTO app.written VALUES ({id}, 'a'), ({last}, 'b')"),
            format!("UPDATE app.written SET note = 'c' WHERE {range}"),
            format!("DELETE FROM app.written WHERE id = {id}"),
            "COMMIT".to_owned(),
        ] {
            let result = sql.run_within(&statement, Duration::from_secs(20)).await;
            if result.is_err() {
                break;
            }
        }
    }
}

fn start_python_consumer(python: &Path, dir: &Path, feeds: &[u16], password: &str) -> Child {
    let script = dir.join("follow.py");
    std::fs::write(&script, PYTHON_CONSUMER).expect("write the script");
    let errors = std::fs::File::create(dir.join("follow.err")).expect("create the log file");
    Command::new(python)
        .arg(&script)
        .arg(dir.join("follow.json"))
        .args(["written".to_owned(), LAST_ROW_ID.to_string()])
        .args(feeds.iter().map(u16::to_string))
        .env("FEED_PASSWORD", password)
        .stdin(Stdio::null())
        .stderr(errors)
        .kill_on_drop(true)
        .spawn()
        .expect("start python")
}

/// Starts `mysqlbinlog` on a node's feed from the beginning, with its output redirected to `log`.
fn start_feed_mysqlbinlog(
    installation: &MysqlInstallation,
    node: &NodeProcess,
    password: &str,
    extra_args: &[String],
    log: &Path,
) -> Child {
    let mut options = vec![
        "--host=127.0.0.1".to_owned(),
        format!("--port={}", node.ports.feed),
        "--user=quorate_feed".to_owned(),
        format!("--password={password}"),
    ];
    options.extend_from_slice(extra_args);
    start_mysqlbinlog(installation, &options, FIRST_FILE, log)
}

fn start_mysqlbinlog(
    installation: &MysqlInstallation,
    options: &[String],
    file: &str,
    log: &Path,
) -> Child {
    let output = std::fs::File::create(log).expect("create the log file");
    let errors = std::fs::File::create(log.with_extension("err")).expect("create the log file");
    let mut command = installation.tool("mysqlbinlog");
    command
        .arg("--no-defaults")
        .arg("--read-from-remote-source=BINLOG-DUMP-GTIDS")
        .args(["--verify-binlog-checksum", "-v"])
        .arg("--base64-output=DECODE-ROWS")
        .args(options)
        .arg(file)
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(errors);
    Command::from(command)
        .kill_on_drop(true)
        .spawn()
        .expect("start mysqlbinlog")
}

/// Returns the complete transactions that the `first` run of `mysqlbinlog` read before its node was
/// killed, followed by those that a second run reads when it resumes on `node`.
async fn resume_mysqlbinlog(
    installation: &MysqlInstallation,
    mut first: Child,
    log: &Path,
    node: &NodeProcess,
    password: &str,
) -> Vec<SeenTransaction> {
    let exit = tokio::time::timeout(Duration::from_secs(60), first.wait()).await;
    let status = exit.expect("mysqlbinlog exits when it loses the feed");
    let error = read_lossy(&log.with_extension("err"));
    // `mysqlbinlog` must have exited with an error, because with `--stop-never` it would keep
    // waiting at the end of the feed.
    assert!(!status.expect("wait for mysqlbinlog").success(), "{error}");
    let mut seen = parse_mysqlbinlog_output(log);
    assert!(
        seen.len() > 10,
        "mysqlbinlog read too few transactions: {error}"
    );
    let mut received = GtidSet::new();
    for txn in &seen {
        assert!(received.insert(txn.gtid), "duplicate GTID {}", txn.gtid);
    }
    let log = log.with_file_name("mysqlbinlog-2.txt");
    let extra_args = [
        "--to-last-log".to_owned(),
        format!("--exclude-gtids={received}"),
    ];
    let second = start_feed_mysqlbinlog(installation, node, password, &extra_args, &log);
    wait_for_success(second, &log).await;
    seen.extend(parse_mysqlbinlog_output(&log));
    seen
}

/// Reads the binlog files of a killed server. Must be called before the node restarts, because the
/// restart removes them.
async fn read_killed_binlog(
    installation: &MysqlInstallation,
    node: &NodeProcess,
) -> Vec<SeenTransaction> {
    let mut files: Vec<_> = std::fs::read_dir(node.dir.join("mysql"))
        .expect("list the data directory")
        .map(|entry| entry.expect("read a directory entry").path())
        .filter(|path| path.to_string_lossy().contains("/binlog.0"))
        .collect();
    files.sort();
    let log = node.dir.join("killed.txt");
    let output = std::fs::File::create(&log).expect("create the log file");
    let mut command = installation.tool("mysqlbinlog");
    command
        .args(["--no-defaults", "-v", "--base64-output=DECODE-ROWS"])
        .args(files)
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(Stdio::null());
    // Ignore the exit status: `mysqlbinlog` fails if the last event was only partly written.
    let _ = Command::from(command)
        .status()
        .await
        .expect("run mysqlbinlog");
    parse_mysqlbinlog_output(&log)
}

/// Reads the binlog of a running server directly, bypassing the feed.
async fn read_server_binlog(
    installation: &MysqlInstallation,
    node: &NodeProcess,
) -> Vec<SeenTransaction> {
    let mut sql = node.root().await;
    let files = sql.rows("SHOW BINARY LOGS").await.expect("list binlogs");
    let log = node.dir.join("own.txt");
    let options = [
        "--protocol=socket".to_owned(),
        format!("--socket={}", node.socket().display()),
        "--user=root".to_owned(),
        "--to-last-log".to_owned(),
    ];
    let child = start_mysqlbinlog(installation, &options, &files[0][0], &log);
    wait_for_success(child, &log).await;
    parse_mysqlbinlog_output(&log)
}

async fn wait_for_success(mut child: Child, log: &Path) {
    let exit = tokio::time::timeout(Duration::from_secs(240), child.wait()).await;
    let status = exit.expect("mysqlbinlog exits in time");
    let error = read_lossy(&log.with_extension("err"));
    assert!(status.expect("wait for mysqlbinlog").success(), "{error}");
}

fn read_lossy(path: &Path) -> String {
    let bytes = std::fs::read(path).expect("read the consumer's output");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Parses the complete transactions in the output of `mysqlbinlog`. The last transaction counts
/// only if its `COMMIT` is present.
fn parse_mysqlbinlog_output(path: &Path) -> Vec<SeenTransaction> {
    let mut all = Vec::new();
    let mut current: Option<SeenTransaction> = None;
    let mut in_transaction = false;
    let mut kind: Option<&str> = None;
    let text = read_lossy(path);
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("SET @@SESSION.GTID_NEXT= '") {
            let (gtid, _) = rest.split_once('\'').expect("find the closing quote");
            let Ok(gtid) = gtid.parse() else {
                continue; // AUTOMATIC
            };
            // A statement without `BEGIN` has no `COMMIT`, so it is complete when the next GTID
            // appears.
            let previous = current.replace(SeenTransaction {
                gtid,
                rows: Vec::new(),
            });
            all.extend(previous.filter(|_| !in_transaction));
            in_transaction = false;
        } else if line == "BEGIN" {
            in_transaction = true;
        } else if line.starts_with("COMMIT") {
            all.extend(current.take());
            in_transaction = false;
        } else if let Some(rest) = line.strip_prefix("### ") {
            if rest.ends_with("`app`.`written`") {
                kind = rest.split(' ').next();
            } else if let Some(value) = rest.strip_prefix("  @1=")
                && let Some(kind) = kind.take()
            {
                // For an `UPDATE`, this is the before image. The after image is skipped, because no
                // table line precedes it.
                let id = value.split(' ').next().and_then(|id| id.parse().ok());
                let seen = current
                    .as_mut()
                    .expect("a row event is inside a transaction");
                seen.rows
                    .push((kind.to_owned(), id.expect("parse the row ID")));
            }
        }
    }
    all
}

/// Parses the output of the Python consumer, which is one JSON object per transaction.
fn parse_python_output(path: &Path) -> Vec<SeenTransaction> {
    let transaction = |line: &str| {
        let value: serde_json::Value = serde_json::from_str(line).expect("parse a JSON line");
        let row = |row: &serde_json::Value| {
            let kind = row[0].as_str().expect("parse the event type").to_owned();
            (kind, row[1].as_u64().expect("parse the row ID"))
        };
        SeenTransaction {
            gtid: value["gtid"]
                .as_str()
                .and_then(|text| text.parse().ok())
                .expect("parse the GTID"),
            rows: value["rows"]
                .as_array()
                .expect("parse the rows")
                .iter()
                .map(row)
                .collect(),
        }
    };
    read_lossy(path).lines().map(transaction).collect()
}
