//! Changes that are refused or that fail leave all related tables as they were.

use quorate_tests::{Cluster, ClusterOptions, SqlError, eventually};
use quorate_types::NodeId;

use super::tables::{CHILD_KEY, Layout, PARENT_KEY, TwinTables};
use super::{PendingAlter, TIMEOUT, start_cluster};

/// The only node of the cluster.
const NODE: NodeId = NodeId(1);

const ADD_INDEX: &str = "ADD INDEX (n)";
const ADD_PARENT_KEY: &str = "ADD FOREIGN KEY (p_id) REFERENCES $p (id)";
/// Gives `$t` a unique column, which is not its primary key, and which the child references.
const REFERENCED_CODE: &[&str] = &[
    "ALTER TABLE $t ADD code VARCHAR(10), ADD UNIQUE by_code (code)",
    "ALTER TABLE $c ADD code VARCHAR(10), ADD FOREIGN KEY (code) REFERENCES $t (code)",
];

/// The setup and the change for each refusal. MySQL itself accepts all of these changes.
const REFUSALS: &[(&[&str], &str)] = &[
    (
        &[
            "ALTER TABLE $p ADD FOREIGN KEY (root_id) REFERENCES $root (id) ON DELETE CASCADE",
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE CASCADE",
        ],
        ADD_INDEX,
    ),
    (
        &[
            "ALTER TABLE $p ADD FOREIGN KEY (root_id) REFERENCES $root (id) ON DELETE CASCADE",
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE SET NULL",
        ],
        ADD_INDEX,
    ),
    (
        &[
            "ALTER TABLE $p ADD FOREIGN KEY (id) REFERENCES $root (id) ON UPDATE CASCADE",
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON UPDATE CASCADE",
        ],
        ADD_INDEX,
    ),
    // Deleting a row of `$root` updates the column that `$t` references.
    (
        &[
            "ALTER TABLE $p ADD UNIQUE (root_id), ADD FOREIGN KEY (root_id) REFERENCES $root (id) ON DELETE SET NULL",
            "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (root_id) ON UPDATE CASCADE",
        ],
        ADD_INDEX,
    ),
    (
        &["ALTER TABLE $t ADD FOREIGN KEY (up) REFERENCES $t (id) ON DELETE CASCADE"],
        ADD_INDEX,
    ),
    (REFERENCED_CODE, "MODIFY code VARCHAR(20), ADD INDEX (n)"),
    (
        REFERENCED_CODE,
        "RENAME COLUMN code TO label, ADD INDEX (n)",
    ),
    // Setting `root_id` to NULL together with `id` would move a row to a key that no query finds.
    (
        &[
            "ALTER TABLE $p ADD UNIQUE (id, root_id)",
            "ALTER TABLE $t ADD root_id INT, ADD FOREIGN KEY (id, root_id) REFERENCES $p (id, root_id) ON UPDATE CASCADE",
        ],
        ADD_INDEX,
    ),
    // InnoDB compares a `CHAR` with a `VARCHAR` differently than a query does.
    (
        &[
            "ALTER TABLE $p ADD code VARCHAR(10), ADD UNIQUE (code)",
            "ALTER TABLE $t ADD code CHAR(10), ADD FOREIGN KEY (code) REFERENCES $p (code) ON DELETE CASCADE",
        ],
        ADD_INDEX,
    ),
];

async fn start_single_node(name: &str) -> (Cluster, tempfile::TempDir) {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    start_cluster(name, options).await
}

/// Returns the error code of a change that must fail.
fn error_code(result: Result<String, SqlError>) -> u16 {
    match result {
        Err(SqlError::Server { code, message }) => {
            println!("error {code}: {message}");
            code
        }
        other => panic!("expected an error from the server: {other:?}"),
    }
}

async fn alter(cluster: &Cluster, tables: &TwinTables, change: &str) -> Result<String, SqlError> {
    let statement = tables.online.expand(&format!("ALTER TABLE $t {change}"));
    println!("{statement}");
    cluster.connect(NODE).await.run_for_info(&statement).await
}

/// Starts `change`, and runs `statement` on both sets of tables after all rows have been copied and checked.
async fn alter_with_interference(
    cluster: &Cluster,
    tables: &TwinTables,
    change: &str,
    statement: &str,
) -> Result<String, SqlError> {
    println!("{change}, interrupted by {statement}");
    let sql = cluster.connect(NODE).await;
    let (alter, mut blocker) =
        PendingAlter::start_and_block_cutover(cluster, sql, &tables.online, change).await;
    // DDL on a parent locks its children, so it would wait for the blocking transaction.
    let paused = cluster.run_command(NODE, &["alter", "--pause"]).await;
    paused.expect("failed to pause the schema change");
    blocker.run_all(&["COMMIT"]).await;
    tables.run_on_both(&mut blocker, &[statement]).await;
    // A paused change still reads the log, so it may fail before it is resumed.
    let is_resumed = eventually(TIMEOUT, async || {
        let resumed = cluster.run_command(NODE, &["alter", "--resume"]).await;
        resumed.is_ok() || alter.is_finished()
    });
    assert!(is_resumed.await, "failed to resume the schema change");
    alter.result().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chained_cascades_and_changes_of_referenced_keys_are_refused() {
    let (cluster, _certs) = start_single_node("alter-fk-refused").await;
    let mut root = cluster.node(NODE).root().await;
    for (number, (setup, change)) in REFUSALS.iter().enumerate() {
        let tables = TwinTables::create(&mut root, number, Layout::OneSchema, setup).await;
        assert_eq!(error_code(alter(&cluster, &tables, change).await), 1846);
        tables.assert_equivalent(&cluster).await;
        // MySQL can report 1846 too. This shows that it has no objection to the change.
        tables.alter_plain(&mut root, change).await;
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adding_a_foreign_key_over_an_orphan_fails() {
    let (cluster, _certs) = start_single_node("alter-fk-orphans").await;
    let mut root = cluster.node(NODE).root().await;
    let orphaning_writes = [
        "DELETE FROM $p WHERE id = 150",
        "UPDATE $p SET id = -id WHERE id = 150",
        "INSERT INTO $t (id, p_id) VALUES (1000, 1000)",
    ];
    let setup = [CHILD_KEY, orphaning_writes[0]];
    let tables = TwinTables::create(&mut root, 0, Layout::OneSchema, &setup).await;
    let result = alter(&cluster, &tables, ADD_PARENT_KEY).await;
    assert_eq!(error_code(result), 1452);
    // The command has no client session, and uses the global value of `foreign_key_checks`.
    let (table, change) = (
        tables.online.expand("$t"),
        tables.online.expand(ADD_PARENT_KEY),
    );
    let result = cluster
        .run_command(NODE, &["alter", "--table", &table, &change])
        .await;
    let error = result.expect_err("the command added the key over an orphan");
    assert!(error.contains("FOREIGN KEY"), "{error}");
    tables.assert_equivalent(&cluster).await;

    for (number, write) in (1..).zip(orphaning_writes) {
        let tables = TwinTables::create(&mut root, number, Layout::OneSchema, &[CHILD_KEY]).await;
        let result = alter_with_interference(&cluster, &tables, ADD_PARENT_KEY, write).await;
        assert_eq!(error_code(result), 1452);
        tables.assert_equivalent(&cluster).await;
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ddl_on_a_parent_aborts_the_change() {
    const CASCADING_KEY: &str =
        "ALTER TABLE $t ADD FOREIGN KEY (p_id) REFERENCES $p (id) ON DELETE CASCADE";
    let (cluster, _certs) = start_single_node("alter-fk-parent-ddl").await;
    let mut root = cluster.node(NODE).root().await;
    let cases = [
        (
            PARENT_KEY,
            ADD_INDEX,
            "ALTER TABLE $p RENAME COLUMN id TO number",
        ),
        (
            CASCADING_KEY,
            ADD_INDEX,
            "ALTER TABLE $p ADD FOREIGN KEY (root_id) REFERENCES $root (id) ON DELETE CASCADE",
        ),
        // Removes the future parents without any row event.
        (CHILD_KEY, ADD_PARENT_KEY, "TRUNCATE TABLE $p"),
    ];
    for (number, (key, change, ddl)) in cases.into_iter().enumerate() {
        let tables = TwinTables::create(&mut root, number, Layout::ThreeSchemas, &[key]).await;
        error_code(alter_with_interference(&cluster, &tables, change, ddl).await);
        tables.assert_equivalent(&cluster).await;
    }
    cluster.stop();
}
