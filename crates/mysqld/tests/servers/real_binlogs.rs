//! Tests the discarding of unaccepted transactions on binlog files from a real mysqld: rotated,
//! compressed, with tagged GTIDs, and with and without checksums.

#![expect(
    clippy::unwrap_used,
    reason = "test code, including its support functions"
)]

use std::path::Path;
use std::time::Duration;

use quorate_binlog::{BinlogFileScanner, BinlogScanItem, BinlogTailRepairPlan, ScannedTransaction};
use quorate_mysqld::{
    BinlogFiles, BinlogRepairOutcome, BinlogScanCheckpoint, LocalBinlogs, analyze_binlog,
    ensure_stopped, inspect, reset_binlog,
};
use tokio::time::timeout;

use crate::fixture::{
    AcceptedSet, ServerFixture, binlog_end, run, run_all, wait_for_binlog_growth,
};

const COMPRESSED: &str = "SET SESSION binlog_transaction_compression=ON";
const PLAIN: &str = "SET SESSION binlog_transaction_compression=OFF";
const TAGGED: &str = "SET SESSION gtid_next='AUTOMATIC:tagged'";
const UNTAGGED: &str = "SET SESSION gtid_next='AUTOMATIC'";

const XA_PREPARE_SQL: &[&str] = &[
    "XA START 'x'",
    "INSERT INTO a.t (w) VALUES ('xa')",
    "XA END 'x'",
    "XA PREPARE 'x'",
];

/// Statements that write transactions of various formats and rotate the binlog several times.
const WORKLOAD: &[&str] = &[
    "CREATE DATABASE a",
    "CREATE TABLE a.t (id INT PRIMARY KEY AUTO_INCREMENT, w LONGTEXT)",
    "INSERT INTO a.t (w) VALUES ('one')",
    COMPRESSED,
    "INSERT INTO a.t (w) VALUES (REPEAT('compressed', 20000))",
    PLAIN,
    TAGGED,
    "INSERT INTO a.t (w) VALUES ('tagged')",
    UNTAGGED,
    "FLUSH BINARY LOGS",
    "XA START 'x'",
    "INSERT INTO a.t (w) VALUES ('xa')",
    "XA END 'x'",
    "XA PREPARE 'x'",
    "XA COMMIT 'x'",
    "SET GLOBAL binlog_checksum=NONE",
    "INSERT INTO a.t (w) VALUES ('without a checksum')",
    COMPRESSED,
    TAGGED,
    "UPDATE a.t SET w = REPEAT('all of it', 5000)",
    PLAIN,
    UNTAGGED,
    "CREATE USER somebody",
    "SET GLOBAL binlog_checksum=CRC32",
    "DELETE FROM a.t WHERE id = 1",
    "CREATE TABLE a.u AS SELECT * FROM a.t",
    "INSERT INTO a.t (w) VALUES (REPEAT('last', 300))",
];

fn scan_transactions(binlogs: &LocalBinlogs) -> Vec<(String, ScannedTransaction)> {
    let mut transactions = Vec::new();
    for file in binlogs.list().unwrap() {
        let mut scanner = BinlogFileScanner::new(binlogs.open(&file).unwrap());
        while let Some(item) = scanner.next_item().unwrap() {
            match item {
                BinlogScanItem::Transaction(transaction) => {
                    transactions.push((file.clone(), transaction))
                }
                BinlogScanItem::PreviousGtids(_) => {}
                BinlogScanItem::Corruption {
                    offset,
                    corruption: damage,
                } => panic!("{file} at {offset}: {damage}"),
            }
        }
    }
    transactions
}

fn accept_first(transactions: &[(String, ScannedTransaction)], count: usize) -> AcceptedSet {
    let gtids = transactions[..count]
        .iter()
        .map(|(_, transaction)| transaction.gtid);
    AcceptedSet(gtids.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plans_discard_at_any_transaction_or_truncated_end() {
    let fixture = ServerFixture::new().await;
    let (process, _root) = fixture.start_writable(WORKLOAD).await;
    fixture.kill(&process).await;

    let datadir = fixture.host.options().datadir.clone();
    let binlogs = LocalBinlogs::new(datadir.clone(), fixture.dir.path().join("cut"));
    let files = binlogs.list().unwrap();
    let transactions = scan_transactions(&binlogs);
    println!("{} transactions in {files:?}", transactions.len());
    assert!(files.len() >= 4 && transactions.len() >= 13);
    let text = inspect(&binlogs, &accept_first(&transactions, 3))
        .unwrap()
        .to_string();
    println!("{text}");
    assert!(text.contains("no checksums") && text.contains(", compressed"));
    let tagged = transactions
        .iter()
        .filter(|(_, transaction)| !transaction.gtid.source.tag.is_empty());
    assert_eq!(tagged.count(), 2);

    assert_eq!(
        plan(&binlogs, &accept_first(&transactions, transactions.len())),
        BinlogTailRepairPlan::NoTail
    );
    for (count, (file, transaction)) in transactions.iter().enumerate() {
        let BinlogTailRepairPlan::Discard(cut) =
            plan(&binlogs, &accept_first(&transactions, count))
        else {
            panic!("{count}: expected transactions to discard");
        };
        assert_eq!(
            (&cut.file, cut.offset),
            (file, transaction.start),
            "{count}"
        );
        assert_eq!(cut.transactions.len(), transactions.len() - count);
        let position = files.iter().position(|name| name == file).unwrap();
        assert_eq!(cut.later_files, files[position + 1..]);
    }
    check_every_truncation(&binlogs, &datadir, fixture.dir.path(), &transactions);
}

fn plan(binlogs: &LocalBinlogs, index: &AcceptedSet) -> BinlogTailRepairPlan {
    analyze_binlog(binlogs, index).unwrap().plan
}

/// Truncates the last transaction at every byte, and checks that the discarded part always begins
/// at the start of that transaction.
fn check_every_truncation(
    binlogs: &LocalBinlogs,
    datadir: &Path,
    dir: &Path,
    transactions: &[(String, ScannedTransaction)],
) {
    let copy = dir.join("torn");
    std::fs::create_dir(&copy).unwrap();
    // Use absolute paths, which an index may contain.
    let mut index = String::new();
    for file in binlogs.list().unwrap() {
        std::fs::copy(datadir.join(&file), copy.join(&file)).unwrap();
        index.push_str(&format!("{}/{file}\n", copy.display()));
    }
    std::fs::write(copy.join("binlog.index"), index).unwrap();
    let torn = LocalBinlogs::new(copy.clone(), dir.join("torn-cut"));
    let (file, last) = transactions.last().unwrap();
    let all = accept_first(transactions, transactions.len());
    let open = std::fs::OpenOptions::new()
        .write(true)
        .open(copy.join(file))
        .unwrap();
    for len in (last.start + 1..last.end).rev() {
        open.set_len(len).unwrap();
        let BinlogTailRepairPlan::Discard(cut) = plan(&torn, &all) else {
            panic!("truncated at {len}: expected a part to discard");
        };
        assert_eq!(
            (&cut.file, cut.offset, cut.transactions.len()),
            (file, last.start, 0)
        );
    }
}

/// Covers threat A27.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolls_back_mixed_format_tail_spanning_two_files() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    let (process, mut root) = fixture.start_writable(&WORKLOAD[..9]).await;
    let mut xa = fixture.session("root", "").await.unwrap();
    run_all(&mut xa, XA_PREPARE_SQL).await;
    let rows = "SELECT COUNT(*), MAX(id) FROM a.t";
    let before = run(&mut root, rows).await.scalar();
    let accepted = root.gtid_executed().await.unwrap();
    let mut session = fixture.session("root", "").await.unwrap();
    run_all(&mut session, &[COMPRESSED, TAGGED]).await;
    root.enable_semi_sync_source().await.unwrap();

    // `XA COMMIT` is logged without an XID, so the server can rotate the binlog while it waits for
    // the ACK.
    let end = binlog_end(&mut root).await;
    let committing = tokio::spawn(async move { xa.run("hang", "XA COMMIT 'x'").await.map(drop) });
    wait_for_binlog_growth(&mut root, end).await;
    let rotated = root.run("rotate", "SET GLOBAL binlog_checksum=NONE");
    timeout(Duration::from_secs(10), rotated)
        .await
        .unwrap()
        .unwrap();
    let insert = "INSERT INTO a.t (w) VALUES (REPEAT('never', 9000))";
    let end = binlog_end(&mut root).await;
    let inserting = tokio::spawn(async move { session.run("hang", insert).await.map(drop) });
    wait_for_binlog_growth(&mut root, end).await;
    assert!(!committing.is_finished() && !inserting.is_finished());
    fixture.kill(&process).await;
    assert!(committing.await.unwrap().is_err() && inserting.await.unwrap().is_err());

    ensure_stopped(host).await.unwrap();
    let index = AcceptedSet(accepted.clone());
    let outcome = reset_binlog(
        host,
        "1-1".to_owned(),
        index,
        BinlogScanCheckpoint::default(),
    );
    let outcome = outcome.await.unwrap();
    let BinlogRepairOutcome::MayStart(report) = outcome else {
        panic!("{outcome:?}");
    };
    let cut = report.cut.unwrap();
    assert_eq!(
        (cut.transactions.len(), cut.later_files.len()),
        (2, 1),
        "{cut:?}"
    );
    let saved_dir = fixture.dir.path().join("cut/1-1");
    let description = std::fs::read_to_string(saved_dir.join("repair.txt")).unwrap();
    println!("{description}");
    assert!(description.contains("rows, compressed") && description.contains(":tagged:2"));

    let (process, mut root) = fixture.start().await;
    assert_eq!(root.gtid_executed().await.unwrap(), accepted);
    assert_eq!(run(&mut root, rows).await.scalar(), before);
    let prepared = run(&mut root, "XA RECOVER").await;
    assert_eq!(
        prepared.rows.len(),
        1,
        "the accepted XA PREPARE must survive"
    );
    fixture.kill(&process).await;
}
