//! Small tables are compared in batches, which hide no difference.

use quorate_tests::{assert_servers_equal, change_without_logging};

use super::{TIMEOUT, start, wait_for_marks};

const TABLES: usize = 130;
const CHANGES: [&str; 4] = [
    "UPDATE app.t000 SET v = 'other'",
    "DROP TABLE app.t050",
    "ALTER TABLE app.t099 ADD w INT",
    "DELETE FROM app.t129",
];
const MARKS: [&str; 6] = [
    "app.t000",
    "app.t050",
    "app.t099",
    "app.t129",
    "table app.t050",
    "table app.t099",
];
const SNAPSHOTS: &str = "SELECT COUNT_STAR FROM performance_schema.events_statements_summary_global_by_event_name \
                         WHERE EVENT_NAME = 'statement/sql/begin'";

async fn check_small_tables(name: &str, verify_config: &str, is_requested: bool) {
    let (cluster, primary) = start(
        name,
        3,
        &format!("[verify]\nrepair = false\n{verify_config}"),
    )
    .await;
    let (mut sql, replica) = (
        cluster.node(primary).root().await,
        cluster.others(primary)[0],
    );
    for number in 0..TABLES {
        let key = if number == 70 { ", FULLTEXT (v)" } else { "" };
        let create = format!("CREATE TABLE app.t{number:03} (id INT PRIMARY KEY, v TEXT{key})");
        sql.run_all(&[
            &create,
            &format!("INSERT INTO app.t{number:03} VALUES (1, 'row {number}')"),
        ])
        .await;
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    if is_requested {
        let mut snapshots = async || {
            sql.value(SNAPSHOTS)
                .await
                .expect("query failed")
                .parse::<usize>()
                .expect("not a number")
        };
        let before = snapshots().await;
        cluster
            .run_command(primary, &["verify"])
            .await
            .expect("verify failed");
        let opened = snapshots().await - before;
        assert!((1..TABLES / 4).contains(&opened), "{opened} snapshots");
    }
    for change in CHANGES {
        change_without_logging(cluster.node(replica), change).await;
    }
    if is_requested {
        cluster
            .run_command(primary, &["verify"])
            .await
            .expect_err("the replica differs");
    }
    wait_for_marks(&cluster, replica, &MARKS).await;
    wait_for_marks(&cluster, cluster.others(primary)[1], &[]).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn command_finds_each_difference_with_few_snapshots() {
    check_small_tables("small-tables", "every_s = 0\n", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn background_check_finds_each_difference() {
    check_small_tables(
        "small-tables-background",
        "every_s = 2\nduty_percent = 50\n",
        false,
    )
    .await;
}
