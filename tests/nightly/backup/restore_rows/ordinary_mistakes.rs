//! The mistakes of jobs, ORMs and migrations are found and undone, also while the primary changes.

use std::process::Stdio;

use quorate_tests::{ClusterOptions, SqlClient, eventually};
use serde_json::json;

use super::fixture::{TIMEOUT, UndoFixture, to_json};

const SETUP: [&str; 12] = [
    "CREATE TABLE jobs (id INT PRIMARY KEY) \
     WITH RECURSIVE n (id) AS (SELECT 1 UNION SELECT id + 1 FROM n WHERE id < 5007) SELECT id FROM n",
    "CREATE TABLE goods (id INT PRIMARY KEY, price INT, name VARCHAR(9), kind ENUM('a', 'b'), note TEXT)",
    "INSERT INTO goods SELECT id, id, 'name', 'b', 'é' FROM jobs WHERE id < 9",
    "CREATE TABLE menu (id INT PRIMARY KEY, list INT, position INT, UNIQUE (list, position))",
    "INSERT INTO menu SELECT id, id % 2, id * 211 % 499 FROM jobs WHERE id < 999",
    "CREATE TABLE codes (code VARCHAR(9) PRIMARY KEY, n INT) SELECT 'Ada' code, 1 n",
    "CREATE TABLE seats (id INT PRIMARY KEY, seat INT UNIQUE) SELECT id, id + 0 seat FROM jobs WHERE id < 3",
    "CREATE TABLE narrowed (id INT PRIMARY KEY, n INT) SELECT 1 id, 1000 n",
    "CREATE TABLE nodes (id INT PRIMARY KEY, v JSON)",
    "INSERT INTO nodes SELECT 1, JSON_ARRAYAGG(a.id + b.id / 7e0) FROM jobs a, jobs b WHERE b.id < 20",
    "INSERT INTO nodes VALUES (2, JSON_ARRAY(1.50, REPEAT('1234567 ', 7 << 20)))",
    "INSERT INTO nodes SELECT 3, JSON_ARRAYAGG(1000000 + a.id) FROM jobs a, jobs b WHERE b.id < 99",
];
const MISTAKES: [&str; 13] = [
    "DELETE FROM goods WHERE id < 4",
    "UPDATE goods SET price = 0",
    "ALTER TABLE goods MODIFY id BIGINT, MODIFY name VARCHAR(99), MODIFY kind ENUM('a', 'b', 'c')",
    "UPDATE menu SET position = position - 1 WHERE list = 0 ORDER BY position",
    "UPDATE menu SET position = position + 1 WHERE list = 1 ORDER BY position DESC",
    "UPDATE codes SET code = 'ADA', n = 0",
    "UPDATE seats SET seat = -seat",
    "UPDATE seats SET seat = 3 + seat",
    "DELETE FROM narrowed",
    "ALTER TABLE narrowed MODIFY n TINYINT",
    "DELETE FROM nodes WHERE id = 1",
    "DELETE FROM nodes WHERE id = 3",
    "UPDATE nodes SET v = NULL",
];
const ROWS: [&str; 3] = [
    "CHECKSUM TABLE jobs, menu, codes",
    "SELECT * FROM goods",
    "SELECT id, SHA2(v, 256), JSON_TYPE(v->'$[0]') FROM nodes",
];

async fn all_rows(sql: &mut SqlClient) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for query in ROWS {
        rows.extend(sql.rows(query).await.expect(query));
    }
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn each_is_undone_or_refused_for_its_true_reason() {
    let (undo, mut sql) = UndoFixture::start("undo-mistakes", ClusterOptions::default()).await;
    sql.run_all(&SETUP).await;
    let before = all_rows(&mut sql).await;
    sql.run_all(&["DELETE FROM jobs LIMIT 100"; 51]).await;
    sql.run_all(&MISTAKES).await;
    let found = undo.find("jobs").await;
    let job = &found["runs"][1];
    assert_eq!(
        json!([job["transactions"], job["deleted"]]),
        json!([51, 5007]),
        "{found}"
    );
    assert_eq!(found["unsearched"][0]["reason"], "before_archive");
    undo.restore_before_mistake_in("jobs").await;

    for (args, written) in [
        ("goods --where `goods`.`id`=1", 1),
        ("goods --where app.goods.id=(SELECT(MAX(id))FROM`seats`)", 1),
        ("goods", 1),
        ("goods --revert price --only-if goods.price=0", 5),
        ("menu --revert position", 998),
        ("codes", 0),
        ("codes --revert code,n", 1),
        ("nodes", 2),
        ("nodes --revert v", 1),
    ] {
        assert_eq!(undo.written_rows(args), Ok(written), "{args}");
    }
    for (args, reason) in [
        ("seats --revert seat", "seats.seat"),
        ("narrowed", "column n "),
    ] {
        let refusal = undo.written_rows(args).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    let mut sql = restore_across_switchover(&undo, sql).await;
    assert_eq!(all_rows(&mut sql).await, before);

    let primary = undo.cluster.wait_for_primary(TIMEOUT).await;
    let change = ["alter", "--table", "app.goods", "DROP COLUMN note, FORCE"];
    undo.cluster.run_command(primary, &change).await.unwrap();
    let found = undo.find("goods").await;
    let last = found["transactions"].as_array().unwrap().last().unwrap();
    assert_eq!(
        last["statement"],
        "ALTER TABLE `goods` DROP COLUMN note, FORCE"
    );
    undo.stop();
}

/// Restores `jobs`, and switches over while a batch waits for a lock. Returns a session on the new primary.
async fn restore_across_switchover(undo: &UndoFixture, mut sql: SqlClient) -> SqlClient {
    sql.run_all(&["BEGIN", "INSERT INTO jobs VALUES (2500)"])
        .await;
    let mut command = tokio::process::Command::from(undo.restore_rows_command("jobs --yes"));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let restoring = command.kill_on_drop(true).spawn().expect("run quorate");
    let waiting = "SELECT 1 FROM performance_schema.data_lock_waits";
    assert!(eventually(TIMEOUT, async || sql.value(waiting).await.is_ok()).await);
    let next = undo
        .cluster
        .others(undo.cluster.wait_for_primary(TIMEOUT).await)[0];
    undo.cluster.switch_over(next).await;
    let report = to_json(
        &restoring
            .wait_with_output()
            .await
            .expect("wait for quorate"),
    );
    assert_eq!(report.expect("restore the rows")["written_rows"], 5007);
    let mut sql = undo.cluster.node(next).root().await;
    sql.run_all(&["USE app"]).await;
    sql
}
