//! A cutover that stopped between two of its statements is finished or undone, so that all foreign keys hold again.

use quorate_mysqld::AdminSession;
use quorate_schema_change::{AlterTempSchemaSql, ForeignKeyCutover, ShadowTableCopy};
use quorate_types::SchemaChangeSpec;

use crate::fixture::{ServerFixture, run, run_all};

const MANUAL: &str = include_str!("../../../../docs/operations/online-schema-change.md");

/// Creates the table of the manual's example. It has a parent, references itself, and has children in two schemas.
const SHOP: &[&str] = &[
    "CREATE DATABASE shop",
    "CREATE DATABASE billing",
    "CREATE TABLE shop.customers (id INT PRIMARY KEY)",
    "CREATE TABLE shop.orders (id INT PRIMARY KEY, customer_id INT, previous_id INT, n INT, \
     FOREIGN KEY (customer_id) REFERENCES shop.customers (id), \
     CONSTRAINT to_previous FOREIGN KEY (previous_id) REFERENCES shop.orders (id))",
    "CREATE TABLE shop.items (id INT PRIMARY KEY, order_id INT, \
     FOREIGN KEY (order_id) REFERENCES shop.orders (id))",
    "CREATE TABLE billing.invoices (id INT PRIMARY KEY, order_id INT, \
     CONSTRAINT to_order FOREIGN KEY (order_id) REFERENCES shop.orders (id) ON DELETE CASCADE)",
    "INSERT INTO shop.customers VALUES (1)",
    "INSERT INTO shop.orders VALUES (1, 1, NULL, 1), (2, 1, NULL, 2), (3, 1, 2, 3)",
    "INSERT INTO shop.items VALUES (1, 1)",
    "INSERT INTO billing.invoices VALUES (1, 3)",
];

/// The foreign keys of [`SHOP`], in the format of [`list_foreign_keys`].
const SHOP_KEYS: [&str; 4] = [
    "billing.invoices to_order shop.orders",
    "shop.items items_ibfk_1 shop.orders",
    "shop.orders orders_ibfk_1 shop.customers",
    "shop.orders to_previous shop.orders",
];

/// Writes that violate a foreign key of [`SHOP`], and their error codes.
const VIOLATIONS: [(&str, u16); 7] = [
    ("INSERT INTO shop.orders VALUES (9, 8, NULL, 9)", 1452),
    ("INSERT INTO shop.orders VALUES (9, 1, 8, 9)", 1452),
    ("INSERT INTO shop.items VALUES (9, 8)", 1452),
    ("INSERT INTO billing.invoices VALUES (9, 8)", 1452),
    ("DELETE FROM shop.customers", 1451),
    ("DELETE FROM shop.orders WHERE id = 1", 1451),
    ("DELETE FROM shop.orders WHERE id = 2", 1451),
];

/// Writes that fail if a key references the wrong table, or if a leftover table still references `customers`.
const VALID_WRITES: &[&str] = &[
    "INSERT INTO shop.orders VALUES (4, 1, 3, 4), (5, 1, 4, 5)",
    "INSERT INTO shop.items VALUES (5, 5)",
    "INSERT INTO billing.invoices VALUES (5, 5)",
    "DELETE FROM shop.items",
    "DELETE FROM shop.orders ORDER BY id DESC",
    "DELETE FROM shop.customers",
];

/// The last step of the cutover that a server has executed. Decision 12 describes the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastStep {
    CreateMarker,
    AddKeys,
    Swap,
    DropOriginal,
    ReattachChildren,
}

/// Starts a change that makes the column `n` a `BIGINT`, and performs all steps before the cutover.
pub(crate) async fn copy_until_cutover(
    copier: &mut AdminSession,
    schema: &str,
    table: &str,
) -> ShadowTableCopy {
    let alteration = SchemaChangeSpec {
        schema: schema.to_owned(),
        table: table.to_owned(),
        change: "MODIFY n BIGINT".to_owned(),
        settings: [("sql_mode".to_owned(), "STRICT_ALL_TABLES".to_owned())].into(),
    };
    let prepared = ShadowTableCopy::prepare_session(copier).await;
    prepared.expect("prepare the copy session");
    let copy = ShadowTableCopy::begin(copier, &alteration, 0, "").await;
    let mut copy = copy.expect("create the shadow table");
    let copied = copy.copy_chunk(copier, None, 100).await;
    copied.expect("copy the rows");
    let prepared = copy.prepare_cutover(copier).await;
    prepared.expect("prepare the cutover");
    let prepared = copy.prepare_lock(copier).await;
    prepared.expect("find the related tables");
    copy
}

#[tokio::test]
async fn interrupted_cutover_is_finished_before_clients_can_write() {
    const FAMILY: [&str; 4] = [
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE app.c (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES app.t (id))",
        "INSERT INTO app.t VALUES (1, 1)",
    ];
    let fixture = ServerFixture::new().await;
    let (process, mut reader) = fixture.start_writable(&FAMILY).await;
    let mut copier = fixture.wait_for_root(&process).await;
    let copy = copy_until_cutover(&mut copier, "app", "t").await;
    copy.cut_over(&mut copier).await.expect("swap the tables");
    let parent = "SELECT UNIQUE_CONSTRAINT_SCHEMA FROM information_schema.REFERENTIAL_CONSTRAINTS \
                  WHERE TABLE_NAME = 'c'";
    let schema = run(&mut reader, parent).await.scalar();
    assert_eq!(schema.as_deref(), Some("quorate_altered"));

    // A cluster that follows the failed one is read-only, and has clients that read.
    run(&mut reader, "SET GLOBAL super_read_only=ON").await;
    run_all(&mut reader, &["BEGIN", "SELECT * FROM app.c"]).await;
    let mut node = fixture.wait_for_root(&process).await;
    let settled = ForeignKeyCutover::settle_before_writes(&mut node).await;
    settled.expect("finish the cutover");
    let schema = run(&mut node, parent).await.scalar();
    assert_eq!(schema.as_deref(), Some("app"));
    assert!(node.is_read_only().await.expect("read the variable"));
    fixture.kill(&process).await;
}

/// Changes `shop.orders`, and stops its cutover after `last`.
async fn interrupt_cutover(copier: &mut AdminSession, last: LastStep) {
    let copy = copy_until_cutover(copier, "shop", "orders").await;
    let drop_retired = "DROP TABLE quorate_altered.orders";
    match last {
        LastStep::CreateMarker => {}
        LastStep::AddKeys => {
            // A table that already has the target name makes the swap fail.
            run(
                copier,
                "CREATE TABLE quorate_altered.orders (id INT PRIMARY KEY)",
            )
            .await;
            let result = copy.cut_over(copier).await;
            assert!(result.is_err(), "the tables were swapped");
            run(copier, drop_retired).await;
        }
        LastStep::Swap => copy.cut_over(copier).await.expect("swap the tables"),
        LastStep::DropOriginal => {
            copy.cut_over(copier).await.expect("swap the tables");
            run_all(copier, &["SET foreign_key_checks = 0", drop_retired]).await;
        }
        LastStep::ReattachChildren => {
            copy.cut_over(copier).await.expect("swap the tables");
            let settled = ForeignKeyCutover::settle(copier).await;
            settled.expect("finish the cutover");
        }
    }
    run(copier, "COMMIT").await;
}

/// Follows the manual's instructions for a plain replica, with the statements from its code block.
async fn repair_as_in_manual(operator: &mut AdminSession) {
    let find_marker = "SELECT TABLE_SCHEMA FROM information_schema.TABLES WHERE TABLE_NAME = 'quorate_alter_swap'";
    let schema = run(operator, find_marker).await.scalar();
    let statements = match schema.as_deref() {
        Some("quorate_alter") => "DROP DATABASE quorate_alter",
        Some("quorate_altered") => {
            let (_, text) = MANUAL
                .split_once("`quorate_alter_swap`")
                .expect("find the instructions");
            let (_, block) = text.split_once("```sql").expect("find the code block");
            block
                .split_once("```")
                .expect("find the end of the code block")
                .0
        }
        other => panic!("unexpected schema of the marker table: {other:?}"),
    };
    for sql in statements.split(';').map(str::trim) {
        if !sql.is_empty() {
            run(operator, sql).await;
        }
    }
}

/// Returns the table, name and parent of each foreign key on the server, except that of the marker table.
async fn list_foreign_keys(session: &mut AdminSession) -> Vec<String> {
    let sql = "SELECT CONSTRAINT_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, UNIQUE_CONSTRAINT_SCHEMA, REFERENCED_TABLE_NAME \
               FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE TABLE_NAME <> 'quorate_alter_swap'";
    let mut keys = Vec::new();
    for row in run(session, sql).await.rows {
        let [schema, table, name, parent_schema, parent] = row.texts();
        keys.push(format!("{schema}.{table} {name} {parent_schema}.{parent}"));
    }
    keys.sort();
    keys
}

/// Asserts that the keys of [`SHOP`] reject violations, allow valid writes, and cascade. Deletes all rows.
async fn assert_keys_are_enforced(client: &mut AdminSession) {
    for (sql, code) in VIOLATIONS {
        let result = client.run("violate a foreign key", sql).await;
        assert_eq!(result.expect_err(sql).server_code(), Some(code), "{sql}");
    }
    run_all(client, VALID_WRITES).await;
    let invoices = run(client, "SELECT id FROM billing.invoices").await;
    assert!(invoices.rows.is_empty(), "the delete did not cascade");
}

#[tokio::test]
#[ignore = "long tier"]
async fn statements_in_the_manual_repair_each_interrupted_cutover() {
    const COLUMN_TYPE: &str = "SELECT DATA_TYPE FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA = 'shop' AND TABLE_NAME = 'orders' AND COLUMN_NAME = 'n'";
    let fixture = ServerFixture::new().await;
    let (process, mut client) = fixture.start_writable(&[]).await;
    // Each case has the number of keys from or to a temporary schema before the repair, and the type of `n` after it.
    for (last, stray_keys, column_type) in [
        (LastStep::CreateMarker, 0, "int"),
        (LastStep::AddKeys, 2, "int"),
        (LastStep::Swap, 4, "bigint"),
        (LastStep::DropOriginal, 2, "bigint"),
        (LastStep::ReattachChildren, 0, "bigint"),
    ] {
        println!("the cutover stops after {last:?}");
        run_all(&mut client, SHOP).await;
        let mut copier = fixture.wait_for_root(&process).await;
        interrupt_cutover(&mut copier, last).await;
        let keys = list_foreign_keys(&mut client).await;
        let stray = keys.iter().filter(|key| key.contains("quorate_alter"));
        assert_eq!(stray.count(), stray_keys, "{keys:#?}");

        // The manual's statements turn `foreign_key_checks` off, so they get their own session.
        let mut operator = fixture.wait_for_root(&process).await;
        repair_as_in_manual(&mut operator).await;
        assert_eq!(list_foreign_keys(&mut client).await, SHOP_KEYS);
        let actual_type = run(&mut client, COLUMN_TYPE).await.scalar();
        assert_eq!(actual_type.as_deref(), Some(column_type));
        let orders = run(&mut client, "SELECT id FROM shop.orders").await;
        assert_eq!(orders.rows.len(), 3);
        assert_keys_are_enforced(&mut client).await;

        let dropped = AlterTempSchemaSql::drop_all(&mut client).await;
        dropped.expect("drop the temporary schemas");
        run_all(
            &mut client,
            &["DROP DATABASE billing", "DROP DATABASE shop"],
        )
        .await;
    }
    fixture.kill(&process).await;
}
