//! The search for stale tablespaces opens the tables whose file names MySQL encodes, and never blocks a start.

use std::collections::BTreeSet;

use quorate_mysqld::AdminSession;

use crate::fixture::{ServerFixture, run};

const PLAIN_NAMES: [&str; 4] = ["orders", "Order_items2", "config", "bacon"];
/// A case-insensitive pattern would take `ſ` for `s`.
const ENCODED_NAMES: [&str; 7] = ["größe", "order-items", "t 5", "a$b", "AUX", "com1", "ſ"];
const TABLES_WITH_ENCODED_FILES: &str = "SELECT DISTINCT SUBSTRING_INDEX(NAME, '#', 1) \
    FROM information_schema.INNODB_TABLESPACES JOIN information_schema.INNODB_DATAFILES USING (SPACE) \
    WHERE PATH LIKE '%@%'";

#[tokio::test]
async fn opens_tables_with_encoded_file_names() {
    let fixture = ServerFixture::new().await;
    let (_process, mut root) = fixture.start_writable(&["CREATE DATABASE app"]).await;
    for (number, name) in PLAIN_NAMES.iter().chain(&ENCODED_NAMES).enumerate() {
        for sql in [
            format!("CREATE DATABASE `{name}`"),
            format!("CREATE TABLE `{name}`.t (id INT PRIMARY KEY)"),
            format!("CREATE TABLE app.`{name}` (id INT PRIMARY KEY)"),
            format!(
                "CREATE TABLE app.p{number} (id INT PRIMARY KEY) PARTITION BY KEY () (PARTITION `{name}`)"
            ),
            format!(
                "CREATE TABLE app.s{number} (id INT PRIMARY KEY) PARTITION BY LIST (id) \
                 SUBPARTITION BY HASH (id) (PARTITION p VALUES IN (1) (SUBPARTITION `{name}`))"
            ),
        ] {
            run(&mut root, &sql).await;
        }
    }
    let encoded = run(&mut root, TABLES_WITH_ENCODED_FILES).await.rows;
    let encoded: BTreeSet<String> = encoded.iter().flat_map(|row| row.texts::<1>()).collect();
    assert_eq!(encoded.len(), 4 * ENCODED_NAMES.len(), "{encoded:?}");
    assert_eq!(search(&mut root).await, encoded);

    // The server now refuses to list the tables.
    run(&mut root, "SET SESSION max_join_size=1").await;
    assert_eq!(search(&mut root).await, BTreeSet::new());
}

/// Runs the search, which must find nothing, and returns the tables that it opened as `schema/table`.
async fn search(root: &mut AdminSession) -> BTreeSet<String> {
    root.close_all_tables().await.expect("close the tables");
    let stale = root.find_stale_tablespace().await.expect("search");
    assert_eq!(stale, None);
    run(root, "SET SESSION sql_big_selects=1").await;
    let sql = "SHOW OPEN TABLES WHERE `Database` NOT IN ('mysql', 'information_schema')";
    let open = run(root, sql).await.rows;
    open.iter().map(|row| row.texts::<2>().join("/")).collect()
}
