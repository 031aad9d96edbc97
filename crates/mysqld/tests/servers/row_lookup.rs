//! The inspection of a table for the backlog's estimate does not wait for DDL.

use std::time::Duration;

use quorate_mysqld::{RowLookupMethod, TableName};
use tokio::time::timeout;

use crate::fixture::{ServerFixture, run};

/// mysqld would keep the connection of a query that the node has given up, for as long as it waits for the table.
#[tokio::test]
async fn ends_while_the_table_is_locked_exclusively() {
    const WAITING: &str = "SELECT 1 FROM performance_schema.processlist WHERE state = 'Waiting for table metadata lock'";
    let fixture = ServerFixture::new().await;
    let setup = [
        "CREATE DATABASE app",
        "CREATE TABLE app.a (id INT PRIMARY KEY)",
        "CREATE TABLE app.b (id INT PRIMARY KEY)",
    ];
    let (process, mut root) = fixture.start_writable(&setup).await;
    let mut reader = fixture.wait_for_root(&process).await;
    let mut dropper = fixture.wait_for_root(&process).await;
    let table = TableName {
        schema: "app".to_owned(),
        table: "a".to_owned(),
    };
    let lookup = root.row_lookup(&table).await.expect("inspect the table");
    assert_eq!(lookup, Some(RowLookupMethod::UniqueKey));

    run(&mut reader, "LOCK TABLES app.b READ").await;
    let inspect = async {
        while run(&mut root, WAITING).await.rows.is_empty() {}
        let lookup = timeout(Duration::from_secs(10), root.row_lookup(&table)).await;
        run(&mut reader, "UNLOCK TABLES").await;
        lookup
    };
    // The statement has locked the first table while it waits for the second.
    let (_, lookup) = tokio::join!(run(&mut dropper, "DROP TABLE app.a, app.b"), inspect);
    let lookup = lookup.expect("the inspection waits for the lock");
    assert_eq!(lookup.expect("inspect the locked table"), None);
}
