//! Undoes several kinds of mistakes, and compares the tables with their checksums from before.

mod fixture;
mod ordinary_mistakes;
mod time_zones;

use quorate_tests::ClusterOptions;

use self::fixture::UndoFixture;

const SETUP: [&str; 10] = [
    "CREATE TABLE rental (id INT AUTO_INCREMENT, shop VARCHAR(9) CHARSET latin1, kind ENUM('b', 'a'), rented DATETIME, \
     f FLOAT, bytes BLOB, doc JSON, place POINT, bits BIT(9), twice INT AS (bits * 2) STORED, \
     changed TIMESTAMP(3) DEFAULT '2020-01-01' ON UPDATE NOW(3), PRIMARY KEY (id, shop, kind))",
    "INSERT INTO rental (id, shop, kind, rented, f, bytes, doc, place, bits) \
     WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 500) \
     SELECT i, 'é''s', 'a', '2005-05-24', RAND(), RANDOM_BYTES(99), JSON_ARRAY(1.50, RAND()), POINT(i, 0.1), i FROM n",
    "CREATE TRIGGER dated BEFORE INSERT ON rental FOR EACH ROW SET NEW.rented = NOW()",
    "CREATE TABLE item (id INT PRIMARY KEY, price INT) SELECT id, id + 0 price FROM rental",
    "CREATE TABLE dropped (id INT PRIMARY KEY) SELECT id FROM rental",
    "CREATE TABLE stamped (id INT PRIMARY KEY, stamp INT) SELECT 1 id, 1 stamp",
    "CREATE TRIGGER stamp_new BEFORE INSERT ON stamped FOR EACH ROW SET NEW.stamp = 2",
    "CREATE TRIGGER stamp_old BEFORE UPDATE ON stamped FOR EACH ROW SET NEW.stamp = 2",
    "CREATE TABLE recoded (id INT PRIMARY KEY, name TEXT CHARSET latin1)",
    "UPDATE rental SET f = NULL WHERE id = 400",
];
const MISTAKES: [&str; 6] = [
    "DELETE FROM rental WHERE id > 50",
    "UPDATE item SET price = 0",
    "UPDATE item SET price = -1 WHERE id = 7",
    "DELETE FROM stamped",
    "ALTER TABLE recoded CONVERT TO CHARSET utf8mb4",
    "DROP TABLE dropped",
];
const CHECKSUMS: &str = "CHECKSUM TABLE rental, item, dropped";

#[tokio::test(flavor = "multi_thread")]
async fn rows_return_with_their_exact_values() {
    let (undo, mut sql) = UndoFixture::start("restore-rows", ClusterOptions::default()).await;
    sql.run_all(&SETUP).await;
    let before = sql.rows(CHECKSUMS).await.unwrap();
    sql.run_all(&MISTAKES).await;
    undo.restore_before_mistake_in("rental").await;
    let dropped = undo.find("dropped").await.to_string();
    assert!(dropped.contains("DROP TABLE"), "{dropped}");
    let warnings = undo.restore_rows("rental").unwrap()["warnings"].to_string();
    assert!(warnings.contains("dated"), "{warnings}");
    // A table lock would wait for this reader.
    sql.run_all(&["BEGIN", "SELECT COUNT(*) FROM rental"]).await;
    for (args, written) in [
        ("rental", None),
        ("rental --run-triggers --where id<=100", Some(50)),
        ("rental --run-triggers", Some(400)),
        ("item --revert price --only-if price=0", Some(499)),
        ("item --revert price", Some(1)),
        ("dropped", Some(500)),
        ("stamped --run-triggers", None),
        ("stamped --run-triggers --may-differ stamp", Some(1)),
        ("recoded", None),
    ] {
        assert_eq!(undo.written_rows(args).ok(), written, "{args}");
    }
    sql.run_all(&["COMMIT"]).await;
    assert_eq!(sql.rows(CHECKSUMS).await.unwrap(), before);
    undo.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_timestamp_columns_return_unchanged() {
    let (undo, mut sql) = UndoFixture::start("restore-timestamps", ClusterOptions::default()).await;
    sql.run_all(&[
        "CREATE TABLE bare (id INT PRIMARY KEY, at TIMESTAMP NOT NULL)",
        "CREATE TABLE labelled (id INT PRIMARY KEY, at TIMESTAMP, label TEXT AS (DATE_FORMAT(at, '%e. März')) STORED) CHARSET latin1",
        "INSERT INTO labelled (id, at) VALUES (1, '2026-03-01')",
    ])
    .await;
    let queries = ["SHOW CREATE TABLE bare", "SELECT HEX(label) FROM labelled"];
    let mut before = Vec::new();
    for query in queries {
        before.push(sql.rows(query).await.unwrap());
    }
    sql.run_all(&["DELETE FROM labelled", "DROP TABLE bare"])
        .await;
    undo.restore_before_mistake_in("labelled").await;
    sql.run_all(&["SET GLOBAL explicit_defaults_for_timestamp = 0"])
        .await;
    assert_eq!(undo.written_rows("bare"), Ok(0));
    assert_eq!(undo.written_rows("labelled"), Ok(1));
    for (query, before) in queries.into_iter().zip(before) {
        assert_eq!(sql.rows(query).await.unwrap(), before);
    }
    undo.stop();
}
