//! A new primary runs the scheduled events that the old one would have run, and no others (A32).

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, eventually, make_errant};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const STATUSES: &str = "SELECT GROUP_CONCAT(EVENT_NAME, ' ', STATUS ORDER BY EVENT_NAME) FROM information_schema.EVENTS";
const RUNS: &str = "SELECT GROUP_CONCAT(name ORDER BY name) FROM app.runs";

/// Creates events of every status, and waits until those that end have done so. Each name ends with
/// `suffix`.
async fn create_events(sql: &mut SqlClient, suffix: &str) {
    let daily = "EVERY 1 DAY STARTS NOW() + INTERVAL 1 HOUR";
    sql.run_all(&["SET time_zone = '+09:00'"]).await;
    for (name, schedule) in [
        ("enabled", daily),
        ("disabled_later", daily),
        ("enabled_later", &format!("{daily} DISABLE")),
        ("disabled", "EVERY 1 SECOND DISABLE"),
        ("future", "AT NOW() + INTERVAL 1 HOUR"),
        ("once", "AT NOW() ON COMPLETION PRESERVE"),
        (
            "ended",
            "EVERY 1 DAY ENDS NOW() + INTERVAL 1 SECOND ON COMPLETION PRESERVE",
        ),
    ] {
        let name = format!("{name}_{suffix}");
        let create = format!(
            "CREATE EVENT {name} ON SCHEDULE {schedule} DO INSERT INTO runs (name) VALUES ('{name}')"
        );
        sql.run_all(&[&create]).await;
    }
    let finished = format!(
        "SELECT COUNT(*) FROM runs JOIN information_schema.EVENTS ON EVENT_NAME = name \
         WHERE name LIKE '%{suffix}' AND STATUS = 'DISABLED' AND IFNULL(ENDS < NOW(), TRUE)"
    );
    let have_finished = eventually(TIMEOUT, async || {
        sql.value(&finished).await.expect(&finished) == "2"
    });
    assert!(have_finished.await, "the events did not finish");
}

async fn assert_same_events(cluster: &Cluster, primary: NodeId, statuses: &str, runs: &str) {
    let (mut root, mut found) = (cluster.node(primary).root().await, String::new());
    let is_same = eventually(TIMEOUT, async || {
        found = root.value(STATUSES).await.expect(STATUSES);
        found == statuses
    });
    assert!(is_same.await, "expected {statuses}, found {found}");
    assert_eq!(root.value(RUNS).await.expect(RUNS), runs);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn disabled_and_finished_events_stay_off() {
    let mut cluster = Cluster::start("scheduled-events", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.connect(first).await;
    sql.run_all(&["CREATE TABLE runs (id SERIAL PRIMARY KEY, name VARCHAR(64))"])
        .await;
    create_events(&mut sql, "old").await;
    let is_recorded = |id: &NodeId| {
        let record = std::fs::read_to_string(cluster.node(*id).dir.join("scheduled_events.json"));
        record.is_ok_and(|record| record.contains("ended_old"))
    };
    let replicas = cluster.others(first);
    assert!(eventually(TIMEOUT, async || replicas.iter().all(is_recorded)).await);

    // The next record is seconds away, so only the log has these changes.
    create_events(&mut sql, "new").await;
    sql.run_all(&[
        "ALTER EVENT enabled_later_old ENABLE",
        "ALTER EVENT enabled_later_new ENABLE",
        "ALTER EVENT disabled_old RENAME TO renamed",
        "ALTER EVENT disabled_later_old DISABLE",
        "ALTER EVENT disabled_later_new DISABLE",
    ])
    .await;
    let statuses = sql.value(STATUSES).await.expect(STATUSES);
    let runs = sql.value(RUNS).await.expect(RUNS);
    cluster.kill_node(first).await;
    let second = cluster.wait_for_primary_among(&replicas, TIMEOUT).await;
    assert_same_events(&cluster, second, &statuses, &runs).await;

    let third = *replicas
        .iter()
        .find(|id| **id != second)
        .expect("there are two replicas");
    cluster.switch_over(third).await;
    assert_same_events(&cluster, third, &statuses, &runs).await;
    cluster.stop();
}

/// With a witness as the third node, the donor is the primary.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn clone_of_the_primary_has_no_enabled_event() {
    let options = ClusterOptions {
        witness: Some(3),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("cloned-events", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.node(NodeId(3 - primary.0));
    let create = "CREATE EVENT app.once ON SCHEDULE AT NOW() + INTERVAL 1 HOUR DO DO 0";
    let table = "CREATE TABLE app.written (id BIGINT PRIMARY KEY, note TEXT)";
    cluster
        .node(primary)
        .root()
        .await
        .run_all(&[create, table])
        .await;
    make_errant(replica).await;
    cluster
        .wait_for_role(replica.id, "cloning", "", TIMEOUT)
        .await;
    cluster
        .wait_for_role(replica.id, "replica", "", 4 * TIMEOUT)
        .await;
    let status = replica.root().await.value(STATUSES).await.expect(STATUSES);
    assert!(status.ends_with("SIDE_DISABLED"), "{status}");
    cluster.stop();
}
