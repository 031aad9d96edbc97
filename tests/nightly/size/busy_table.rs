//! Compares a table in which some transaction is always open, and in which commits never pause.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, RowWriter, change_without_logging, eventually};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{TIMEOUT, numbers};
use crate::BINARY;

const COMPARISONS: u32 = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_comparison_is_exact_and_no_writer_stalls() {
    let options = ClusterOptions {
        config: "[verify]\nevery_s = 1\nduty_percent = 20\nrepair = false\n".to_owned(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("busy-table", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let fill = format!("INSERT INTO t SELECT i, 0 FROM {}", numbers(100));
    let tables = [
        RowWriter::CREATE_TABLE,
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        &fill,
    ];
    cluster.connect(primary).await.run_all(&tables).await;
    let mut clients = JoinSet::new();
    for id in 1..=8 {
        let mut sql = cluster.connect(primary).await;
        let update = format!("UPDATE t SET v = v + 1 WHERE id = {id}");
        let sleep = format!("DO SLEEP({})", f64::from(id / 5 * id) / 10.0);
        let statements = match id {
            1 => vec![
                "XA START 'x'".to_owned(),
                update,
                "XA END 'x'".to_owned(),
                "XA PREPARE 'x'".to_owned(),
                "XA COMMIT 'x'".to_owned(),
            ],
            _ => vec!["BEGIN".to_owned(), update, sleep, "COMMIT".to_owned()],
        };
        clients.spawn(async move {
            for statement in statements.iter().cycle() {
                sql.run(statement).await.expect(statement);
            }
        });
    }
    let writer = RowWriter::start(cluster.read_write_ports(), 4);
    let started_at = Instant::now();
    for _ in 0..COMPARISONS {
        let verified = cluster.run_command(primary, &["verify"]).await;
        verified.expect("all tables must be compared, and equal");
    }
    let outcomes = writer.finish().await;
    println!("{COMPARISONS} comparisons took {:?}", started_at.elapsed());
    let gap = outcomes.longest_gap();
    println!(
        "{} inserts, with a longest gap of {gap:?}",
        outcomes.acknowledged.len()
    );
    assert!(gap < Duration::from_millis(750));
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);

    let replica = cluster.node(cluster.others(primary)[0]);
    change_without_logging(replica, "UPDATE app.t SET v = 999 WHERE id = 100").await;
    let is_marked = async || replica.metric("quorate_differing_tables").await == Some(1.0);
    assert!(eventually(TIMEOUT, is_marked).await);
    assert!(clients.try_join_next().is_none(), "a client has failed");
    clients.shutdown().await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn table_that_exceeds_the_time_limit_is_compared_in_ranges() {
    const ROWS: u64 = 60_000;
    let options = ClusterOptions {
        config: "[verify]\nevery_s = 0\ntable_max_s = 1\nrepair = false\n".to_owned(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("slow-table", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let fill = format!("INSERT INTO t SELECT i, 0 FROM {}", numbers(ROWS));
    // The value is stored only once, but hashed for each row.
    let filler = "x".repeat(10_000);
    let widen =
        format!("ALTER TABLE t ADD w VARBINARY(10000) DEFAULT '{filler}', ALGORITHM = INSTANT");
    let tables = [
        RowWriter::CREATE_TABLE,
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        &fill,
        &widen,
    ];
    cluster.connect(primary).await.run_all(&tables).await;
    let writer = RowWriter::start(cluster.read_write_ports(), 2);
    let verified = cluster.run_command(primary, &["verify"]).await;
    verified.expect("all tables must be compared, and equal");
    writer.finish().await;

    let replica = cluster.node(cluster.others(primary)[0]);
    let change = "UPDATE app.t SET v = 1 ORDER BY id DESC LIMIT 1";
    change_without_logging(replica, change).await;
    let is_marked = async || {
        let _ = cluster.run_command(primary, &["verify"]).await;
        replica.metric("quorate_differing_tables").await == Some(1.0)
    };
    assert!(eventually(TIMEOUT, is_marked).await);

    // Another table takes the name during a comparison. All its keys precede the current range, and one row differs.
    let mut sql = cluster.connect(primary).await;
    sql.run_all(&[
        "CREATE TABLE u (id INT PRIMARY KEY, v INT)",
        "INSERT INTO u VALUES (1, 0)",
    ])
    .await;
    let mut on_replica = replica.root().await;
    let has_row = async || {
        on_replica
            .value("SELECT COUNT(*) FROM app.u")
            .await
            .is_ok_and(|count| count == "1")
    };
    assert!(eventually(TIMEOUT, has_row).await);
    change_without_logging(replica, "UPDATE app.u SET v = 1").await;
    let swap = async {
        let later_range = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO LIKE 'SELECT /* compares%`app`.`t` FORCE%`id` > %'";
        let mut root = cluster.node(primary).root().await;
        while root.value(later_range).await.expect("list the sessions") == "0" {}
        root.run_all(&["RENAME TABLE app.t TO app.old, app.u TO app.t"])
            .await;
    };
    let swap = tokio::time::timeout(TIMEOUT, swap);
    let (verified, swapped) = tokio::join!(cluster.run_command(primary, &["verify"]), swap);
    swapped.expect("the comparison must reach a second range");
    verified.expect_err("rows that were not read must not count as equal");
    cluster.stop();
}
