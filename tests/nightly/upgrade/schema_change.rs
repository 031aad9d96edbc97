//! A release starts an online schema change, which is paused during an upgrade. The current version finishes
//! the same change, with all rows that were inserted, updated or deleted in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use quorate_tests::{
    Cluster, Release, RowWriter, SqlClient, assert_rows_survived, assert_servers_equal, eventually,
    released_binary, run_quorate,
};
use serde_json::Value;

use super::{TIMEOUT, assert_only_expected_warnings, upgrade, wait_for_commits};
use crate::BINARY;

const CHANGE: &str = "MODIFY note CHAR(80), ADD INDEX by_note (note)";
const OLD_TYPE: &str = "varchar(64)";
const NEW_TYPE: &str = "char(80)";
/// The initial rows lie between the IDs of the two writers, so inserts land on both sides of the copy's position.
const FIRST_ID: u64 = 500_000;
const INITIAL_ROWS: u64 = 40_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_f3db468a() {
    alter_across_upgrade(Release::F3DB468A).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_fb3f357d() {
    alter_across_upgrade(Release::FB3F357D).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_45675700() {
    alter_across_upgrade(Release::V0_3_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_874ebe05() {
    alter_across_upgrade(Release::V0_4_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_11c505ce() {
    alter_across_upgrade(Release::V0_5_0).await;
}

async fn alter_across_upgrade(release: Release) {
    let released = released_binary(release).await;
    let name = format!("upgrade-alter-{}", release.commit);
    let mut cluster = Cluster::start(&name, &released, release.cluster_options()).await;
    let mut expected = ExpectedRows::insert(&cluster).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    let paused = start_and_pause(&cluster, &released).await;
    println!("the release paused the change: {paused}");

    expected.update_and_delete(&cluster).await;
    upgrade(&mut cluster, release, async |cluster| {
        let change = wait_for_change(cluster, |_| true).await;
        for field in ["id", "table", "change"] {
            assert_eq!(change[field], paused[field], "{change}");
        }
        assert!(change["ended"].is_null(), "{change}");
        assert_eq!(note_type(cluster).await, OLD_TYPE);
        expected.update_and_delete(cluster).await;
    })
    .await;

    // The shadow table of f3db468a may be inexact, so the current version copies the rows again.
    let kept_rows = match release {
        Release::F3DB468A => Value::from(0),
        _ => paused["rows"].clone(),
    };
    wait_for_change(&cluster, |change| {
        change["rows"] == kept_rows && change["doing"] == "is paused"
    })
    .await;

    let address = primary_address(&cluster).await;
    run_quorate(BINARY, &["alter", "--resume", "--addr", &address]);
    expected.update_and_delete(&cluster).await;
    let ended = wait_for_change(&cluster, |change| !change["ended"].is_null()).await;
    assert_eq!(ended["id"], paused["id"]);
    assert_eq!(ended["ended"], "", "the change failed");
    assert_eq!(note_type(&cluster).await, NEW_TYPE);

    wait_for_commits(&writer).await;
    let mut outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    expected.assert_matches_table(&cluster).await;
    outcomes.acknowledged.extend(expected.notes.keys());
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;
    assert_only_expected_warnings(&cluster);
    cluster.stop();
}

/// Starts the change, pauses it once some rows are copied, and returns its status.
async fn start_and_pause(cluster: &Cluster, binary: &str) -> Value {
    // This transaction's metadata lock blocks the final rename, however fast the copy is.
    let mut reader = connect_to_primary(cluster).await;
    reader
        .run_all(&["BEGIN", "SELECT 1 FROM app.written LIMIT 1"])
        .await;
    let address = primary_address(cluster).await;
    // Killing the command does not stop the change.
    let _command = tokio::process::Command::new(binary)
        .args(["alter", "--table", "app.written", CHANGE])
        .args(["--addr", &address])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("failed to run quorate alter");
    let copying = wait_for_change(cluster, |change| change["rows"].as_u64() > Some(0)).await;
    run_quorate(binary, &["alter", "--pause", "--addr", &address]);
    reader.run_all(&["COMMIT"]).await;

    // The status lags behind, so the stored progress decides which report is final.
    let query = "SELECT note->>'$.rows' FROM quorate_alter.quorate_note";
    let rows = reader
        .value(query)
        .await
        .expect("failed to read the progress");
    let rows: u64 = rows.parse().expect("expected a row count");
    let paused = wait_for_change(cluster, |change| change["rows"] == rows).await;
    assert_eq!(paused["id"], copying["id"]);
    paused
}

/// Waits until the primary reports a schema change that satisfies `condition`, and returns the report.
async fn wait_for_change(cluster: &Cluster, condition: impl Fn(&Value) -> bool) -> Value {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut change = Value::Null;
    // The longest wait is for the whole copy, which is throttled on a busy machine.
    let is_reported = eventually(10 * TIMEOUT, async || {
        if let Some(status) = cluster.node(primary).status().await {
            change = status.node(primary)["table_change"].clone();
        }
        !change.is_null() && condition(&change)
    });
    assert!(
        is_reported.await,
        "node {primary} did not report the expected schema change: {change}"
    );
    change
}

async fn note_type(cluster: &Cluster) -> String {
    let query = "SELECT COLUMN_TYPE FROM information_schema.COLUMNS \
                 WHERE TABLE_SCHEMA = 'app' AND TABLE_NAME = 'written' AND COLUMN_NAME = 'note'";
    let mut sql = connect_to_primary(cluster).await;
    sql.value(query)
        .await
        .expect("failed to read the column type")
}

async fn connect_to_primary(cluster: &Cluster) -> SqlClient {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.node(primary).root().await
}

async fn primary_address(cluster: &Cluster) -> String {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    format!("127.0.0.1:{}", cluster.node(primary).ports.grpc)
}

/// A model of the initial rows of `app.written`.
struct ExpectedRows {
    notes: BTreeMap<u64, String>,
    rounds: u64,
}

impl ExpectedRows {
    async fn insert(cluster: &Cluster) -> Self {
        let ids = FIRST_ID..FIRST_ID + INITIAL_ROWS;
        let notes: BTreeMap<_, _> = ids.map(|id| (id, format!("initial {id}"))).collect();
        let values: Vec<_> = notes
            .iter()
            .map(|(id, note)| format!("({id}, '{note}')"))
            .collect();
        let insert = format!("INSERT INTO app.written VALUES {}", values.join(","));
        let mut sql = connect_to_primary(cluster).await;
        sql.run(RowWriter::CREATE_TABLE)
            .await
            .expect("failed to create the table");
        sql.run(&insert)
            .await
            .expect("failed to insert the initial rows");
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        Self { notes, rounds: 0 }
    }

    /// Changes different rows in each call, at the start of the table, which is already copied, and at its end.
    async fn update_and_delete(&mut self, cluster: &Cluster) {
        let mut sql = connect_to_primary(cluster).await;
        self.rounds += 1;
        let offset = 2 * self.rounds;
        for updated in [FIRST_ID + offset, FIRST_ID + INITIAL_ROWS - offset] {
            let (deleted, note) = (updated + 1, format!("round {}", self.rounds));
            sql.run_all(&[
                &format!("UPDATE app.written SET note = '{note}' WHERE id = {updated}"),
                &format!("DELETE FROM app.written WHERE id = {deleted}"),
            ])
            .await;
            self.notes.insert(updated, note);
            self.notes.remove(&deleted);
        }
    }

    /// Reads the rows through the index that the change added.
    async fn assert_matches_table(&self, cluster: &Cluster) {
        let last_id = FIRST_ID + INITIAL_ROWS - 1;
        let query = format!(
            "SELECT id, note FROM app.written FORCE INDEX (by_note) WHERE id BETWEEN {FIRST_ID} AND {last_id}"
        );
        let mut sql = connect_to_primary(cluster).await;
        let rows = sql.rows(&query).await.expect("failed to read the rows");
        let actual: BTreeSet<_> = rows.into_iter().collect();
        let notes = self.notes.iter();
        let expected: BTreeSet<_> = notes
            .map(|(id, note)| vec![id.to_string(), note.clone()])
            .collect();
        let differing: Vec<_> = actual.symmetric_difference(&expected).take(20).collect();
        assert!(differing.is_empty(), "rows differ: {differing:?}");
    }
}
