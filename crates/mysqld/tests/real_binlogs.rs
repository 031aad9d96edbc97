//! Tests the discarding of unaccepted transactions on binlog files from a real mysqld: rotated,
//! compressed, with tagged GTIDs, and with and without checksums.

#![expect(clippy::unwrap_used, reason = "test code, including its support functions")]

mod story;

use std::path::Path;
use std::time::Duration;

use quorate_binlog::{CutPlan, FileScanner, Found, ScannedTransaction};
use quorate_mysqld::{
    BinlogFiles, Judged, LocalBinlogs, Repaired, ensure_stopped, give_up_binlog, inspect, judge,
};
use story::{Accepted, Story, binlog_end, hangs_behind, run, run_all};
use tokio::time::timeout;

const COMPRESSED: &str = "SET SESSION binlog_transaction_compression=ON";
const PLAIN: &str = "SET SESSION binlog_transaction_compression=OFF";
const TAGGED: &str = "SET SESSION gtid_next='AUTOMATIC:tagged'";
const UNTAGGED: &str = "SET SESSION gtid_next='AUTOMATIC'";

const PREPARE: &[&str] = &[
    "XA START 'x'",
    "INSERT INTO a.t (w) VALUES ('xa')",
    "XA END 'x'",
    "XA PREPARE 'x'",
];

/// Statements that write transactions of various formats and rotate the binlog several times.
const HISTORY: &[&str] = &[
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

fn transactions(binlogs: &LocalBinlogs) -> Vec<(String, ScannedTransaction)> {
    let mut transactions = Vec::new();
    for file in binlogs.list().unwrap() {
        let mut scanner = FileScanner::new(binlogs.open(&file).unwrap());
        while let Some(found) = scanner.next_found().unwrap() {
            match found {
                Found::Transaction(transaction) => transactions.push((file.clone(), transaction)),
                Found::PreviousGtids(_) => {}
                Found::Damage { offset, damage } => panic!("{file} at {offset}: {damage}"),
            }
        }
    }
    transactions
}

fn first(transactions: &[(String, ScannedTransaction)], count: usize) -> Accepted {
    let gtids = transactions[..count].iter().map(|(_, one)| one.gtid);
    Accepted(gtids.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_files_are_cut_behind_any_transaction_and_at_any_torn_end() {
    let story = Story::begin().await;
    let (process, _root) = story.writable(HISTORY).await;
    story.kill(&process).await;

    let data = story.host.options().data_folder.clone();
    let binlogs = LocalBinlogs::new(data.clone(), story.folder.path().join("cut"));
    let files = binlogs.list().unwrap();
    let transactions = transactions(&binlogs);
    println!("{} transactions in {files:?}", transactions.len());
    assert!(files.len() >= 4 && transactions.len() >= 13);
    let text = inspect(&binlogs, &first(&transactions, 3))
        .unwrap()
        .to_string();
    println!("{text}");
    assert!(text.contains("no checksums") && text.contains(", compressed"));
    let tagged = transactions
        .iter()
        .filter(|(_, transaction)| !transaction.gtid.source.tag.is_empty());
    assert_eq!(tagged.count(), 2);

    assert_eq!(
        plan(&binlogs, &first(&transactions, transactions.len())),
        CutPlan::Nothing
    );
    for (count, (file, transaction)) in transactions.iter().enumerate() {
        let CutPlan::Cut(cut) = plan(&binlogs, &first(&transactions, count)) else {
            panic!("{count}: expected transactions to discard");
        };
        assert_eq!(
            (&cut.file, cut.offset),
            (file, transaction.start),
            "{count}"
        );
        assert_eq!(cut.tail.len(), transactions.len() - count);
        let at = files.iter().position(|name| name == file).unwrap();
        assert_eq!(cut.drop_files, files[at + 1..]);
    }
    torn_anywhere(&binlogs, &data, story.folder.path(), &transactions);
}

fn plan(binlogs: &LocalBinlogs, index: &Accepted) -> CutPlan {
    judge(binlogs, index).unwrap().plan
}

/// Truncates the last transaction at every byte, and checks that the discarded part always begins
/// at the start of that transaction.
fn torn_anywhere(
    binlogs: &LocalBinlogs,
    data: &Path,
    folder: &Path,
    transactions: &[(String, ScannedTransaction)],
) {
    let copy = folder.join("torn");
    std::fs::create_dir(&copy).unwrap();
    // Use absolute paths, which an index may contain.
    let mut index = String::new();
    for file in binlogs.list().unwrap() {
        std::fs::copy(data.join(&file), copy.join(&file)).unwrap();
        index.push_str(&format!("{}/{file}\n", copy.display()));
    }
    std::fs::write(copy.join("binlog.index"), index).unwrap();
    let torn = LocalBinlogs::new(copy.clone(), folder.join("torn-cut"));
    let (file, last) = transactions.last().unwrap();
    let all = first(transactions, transactions.len());
    let open = std::fs::OpenOptions::new()
        .write(true)
        .open(copy.join(file))
        .unwrap();
    for len in (last.start + 1..last.end).rev() {
        open.set_len(len).unwrap();
        let CutPlan::Cut(cut) = plan(&torn, &all) else {
            panic!("truncated at {len}: expected a part to discard");
        };
        assert_eq!(
            (&cut.file, cut.offset, cut.tail.len()),
            (file, last.start, 0)
        );
    }
}

/// Covers threat A27.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tail_over_two_files_is_rolled_back_compressed_and_tagged_or_not() {
    let story = Story::begin().await;
    let host = &story.host;
    let (process, mut root) = story.writable(&HISTORY[..9]).await;
    let mut xa = story.session("root", "").await.unwrap();
    run_all(&mut xa, PREPARE).await;
    let rows = "SELECT COUNT(*), MAX(id) FROM a.t";
    let before = run(&mut root, rows).await.scalar();
    let accepted = root.gtid_executed().await.unwrap();
    let mut session = story.session("root", "").await.unwrap();
    run_all(&mut session, &[COMPRESSED, TAGGED]).await;
    root.enable_semi_sync_source().await.unwrap();

    // `XA COMMIT` is logged without an XID, so the server can rotate the binlog while it waits for
    // the ACK.
    let end = binlog_end(&mut root).await;
    let committing = tokio::spawn(async move { xa.run("hang", "XA COMMIT 'x'").await.map(drop) });
    hangs_behind(&mut root, end).await;
    let rotated = root.run("rotate", "SET GLOBAL binlog_checksum=NONE");
    timeout(Duration::from_secs(10), rotated)
        .await
        .unwrap()
        .unwrap();
    let insert = "INSERT INTO a.t (w) VALUES (REPEAT('never', 9000))";
    let end = binlog_end(&mut root).await;
    let inserting = tokio::spawn(async move { session.run("hang", insert).await.map(drop) });
    hangs_behind(&mut root, end).await;
    assert!(!committing.is_finished() && !inserting.is_finished());
    story.kill(&process).await;
    assert!(committing.await.unwrap().is_err() && inserting.await.unwrap().is_err());

    ensure_stopped(host).await.unwrap();
    let index = Accepted(accepted.clone());
    let repaired = give_up_binlog(host, "1-1".to_owned(), index, Judged::default());
    let repaired = repaired.await.unwrap();
    let Repaired::MayStart(report) = repaired else {
        panic!("{repaired:?}");
    };
    let cut = report.cut.unwrap();
    assert_eq!((cut.tail.len(), cut.drop_files.len()), (2, 1), "{cut:?}");
    let kept = story.folder.path().join("cut/1-1");
    let described = std::fs::read_to_string(kept.join("repair.txt")).unwrap();
    println!("{described}");
    assert!(described.contains("rows, compressed") && described.contains(":tagged:2"));

    let (process, mut root) = story.start().await;
    assert_eq!(root.gtid_executed().await.unwrap(), accepted);
    assert_eq!(run(&mut root, rows).await.scalar(), before);
    let prepared = run(&mut root, "XA RECOVER").await;
    assert_eq!(prepared.rows.len(), 1, "the accepted XA PREPARE must survive");
    story.kill(&process).await;
}
