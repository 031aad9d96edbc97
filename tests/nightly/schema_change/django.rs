//! Django's migrations of large related tables run online, under writes and across failovers, and give the same schema
//! and rows as on a plain server. The project is in `tests/clients/django_migrations`.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, SqlError, StandaloneServer, assert_servers_equal,
    eventually, python_with,
};
use quorate_types::NodeId;
use serde_json::Value;
use tokio::process::Command;
use tokio::task::JoinHandle;

use super::foreign_keys::{is_transient, start_cluster};

const TIMEOUT: Duration = Duration::from_secs(120);
const PYTHON_PACKAGES: [&str; 2] = ["Django==5.2.20", "PyMySQL==1.2.4"];
const ROWS: u64 = 200_000;
const FILL_BATCH_ROWS: u64 = 10_000;
/// The pause between the application's transactions, which limits its CPU use.
const PAUSE: Duration = Duration::from_millis(50);

/// Writes that must fail at any time, and their error codes. The application never deletes the first customer.
const VIOLATIONS: [(&str, u16); 2] = [
    ("DELETE FROM shop_customer WHERE id = 1", 1451),
    ("UPDATE shop_order SET customer_id = -1 WHERE id = 1", 1452),
];

struct Migration {
    name: &'static str,
    /// The number of its statements that must run online.
    online_statements: usize,
    /// The table during whose copy the primary is killed.
    kill_during: Option<&'static str>,
    /// Whether the application sets `payer_id` by the time of this migration.
    sets_payer: bool,
}

const ONE_COPY: Migration = Migration {
    name: "",
    online_statements: 1,
    kill_during: None,
    sets_payer: false,
};

const MIGRATIONS: [Migration; 7] = [
    Migration {
        name: "0002_index_total",
        ..ONE_COPY
    },
    Migration {
        name: "0003_unique_number",
        kill_during: Some("shop_order"),
        ..ONE_COPY
    },
    Migration {
        name: "0004_widen_name",
        kill_during: Some("shop_customer"),
        ..ONE_COPY
    },
    Migration {
        name: "0005_widen_total",
        ..ONE_COPY
    },
    Migration {
        name: "0006_add_payer",
        kill_during: Some("shop_order"),
        ..ONE_COPY
    },
    Migration {
        name: "0007_fill_payer",
        online_statements: 0,
        sets_payer: true,
        ..ONE_COPY
    },
    // Django drops the foreign key, modifies the column, and adds the foreign key again.
    Migration {
        name: "0008_require_payer",
        online_statements: 2,
        kill_during: Some("shop_order"),
        sets_payer: true,
    },
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrations_run_online_across_failovers_and_match_a_plain_server() {
    let python = python_with("django", &PYTHON_PACKAGES, "django, pymysql").await;
    let options = ClusterOptions {
        buffer_pool: "256M".to_owned(),
        ..ClusterOptions::default()
    };
    let (mut cluster, _certs) = start_cluster("alter-django", options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    create_shop(&python, cluster.node(primary).ports.read_write).await;
    let mut rounds: Vec<Range<u64>> = Vec::new();
    for migration in &MIGRATIONS {
        let first_round = rounds.last().map_or(0, |last| last.end);
        rounds.push(migrate_under_writes(&mut cluster, &python, migration, first_round).await);
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    let expected = replay_on_plain_server(&cluster.dir, &python, rounds).await;
    for node in cluster.nodes.values() {
        let actual = read_shop(&mut node.root().await).await;
        assert_eq!(actual, expected, "node {}", node.id);
    }
    cluster.stop();
}

/// Runs one migration while the application writes, and returns the application's rounds.
async fn migrate_under_writes(
    cluster: &mut Cluster,
    python: &Path,
    migration: &Migration,
    first_round: u64,
) -> Range<u64> {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let port = cluster.node(cluster.others(primary)[0]).ports.read_write;
    let is_stopped = Arc::new(AtomicBool::new(false));
    let application = run_application(port, first_round, migration.sets_payer, is_stopped.clone());
    let application = tokio::spawn(application);
    let django = tokio::spawn(migrate(python.to_owned(), port, migration.name));
    if let Some(table) = migration.kill_during {
        kill_during_copy(cluster, primary, table, &django).await;
    }
    let statements = django.await.expect("the migration failed");
    is_stopped.store(true, Ordering::Relaxed);
    let next_round = application.await.expect("the application failed");
    assert!(next_round > first_round + 1, "the application was stalled");

    // Dropping a foreign key changes only metadata.
    let copying = statements.iter();
    let copying: Vec<_> = copying
        .filter(|(sql, _)| !sql.contains("DROP FOREIGN KEY"))
        .collect();
    assert_eq!(copying.len(), migration.online_statements, "{statements:?}");
    for (sql, info) in copying {
        assert!(info.ends_with("Quorate: online"), "{sql}: {info}");
    }
    if migration.kill_during.is_some() {
        cluster.node_mut(primary).start(false);
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    first_round..next_round
}

/// Kills the primary when the shadow table of `table` has rows, and before its cutover.
async fn kill_during_copy<T>(
    cluster: &mut Cluster,
    primary: NodeId,
    table: &str,
    django: &JoinHandle<T>,
) {
    let mut root = cluster.node(primary).root().await;
    let read_original = format!("SELECT 1 FROM app.{table} LIMIT 1");
    let read_shadow = format!("SELECT 1 FROM quorate_alter.{table} LIMIT 1");
    let is_copying = eventually(TIMEOUT, async || {
        assert!(!django.is_finished(), "the migration ended before the kill");
        root.value(&read_shadow).await.is_ok()
    });
    assert!(is_copying.await, "the copy of {table} did not start");
    // This transaction's metadata lock prevents the cutover until the server is dead.
    root.run_all(&["BEGIN", &read_original]).await;
    let shadow_row = root.value(&read_shadow).await;
    shadow_row.expect("the cutover came before the kill");
    cluster.kill_node(primary).await;
}

/// Migrates up to `name`, and returns each DDL statement with the info text of its response.
async fn migrate(python: PathBuf, port: u16, name: &'static str) -> Vec<(String, String)> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/django_migrations/migrate.py");
    let mut command = Command::new(python);
    // `-B` keeps compiled modules out of the source tree.
    command.arg("-B").arg(script).arg(port.to_string());
    command.arg(name).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(4 * TIMEOUT, command.output()).await;
    let output = output.expect("the migration timed out");
    let output = output.expect("failed to run Python");
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{name} on port {port}:\n{stdout}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name}: {stderr}");
    let parse = |line: &str| {
        let statement: Value = serde_json::from_str(line).expect(line);
        let text = |key: &str| statement[key].as_str().expect(line).to_owned();
        (text("sql"), text("info"))
    };
    stdout.lines().map(parse).collect()
}

/// Runs the initial migration, and inserts [`ROWS`] customers with one order each.
async fn create_shop(python: &Path, port: u16) {
    let mut sql = SqlClient::connect(port).await.expect("failed to connect");
    migrate(python.to_owned(), port, "0001_initial").await;
    for batch in 0..ROWS / FILL_BATCH_ROWS {
        let filled = batch * FILL_BATCH_ROWS;
        let customers = format!(
            "INSERT INTO shop_customer (id, name) \
             WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 99) \
             SELECT {filled} + a.i * 100 + b.i + 1, CONCAT('customer ', b.i) FROM s a, s b ORDER BY 1"
        );
        let orders = format!(
            "INSERT INTO shop_order (id, customer_id, number, total) \
             SELECT id, id, id % 7, id % 1000 FROM shop_customer WHERE id > {filled}"
        );
        sql.run_all(&[&customers, &orders]).await;
    }
    sql.run_all(&["ANALYZE TABLE shop_customer, shop_order"])
        .await;
}

/// Returns the application's transaction of a round. Repeating it has no further effect, so it can be retried if its
/// outcome is unknown.
fn transaction(round: u64, sets_payer: bool) -> Vec<String> {
    // A prime factor spreads the rounds over both tables.
    let deleted = 2 + round * 7919 % (ROWS - 1);
    let updated = 2 + round * 104_729 % (ROWS - 1);
    let new = ROWS + 1 + round;
    let (payer_column, payer) = match sets_payer {
        true => (", payer_id", format!(", {new}")),
        false => ("", String::new()),
    };
    vec![
        "BEGIN".to_owned(),
        format!("UPDATE shop_order SET total = {round} WHERE id = {updated}"),
        format!("UPDATE shop_customer SET name = 'round {round}' WHERE id = {updated}"),
        format!("DELETE FROM shop_order WHERE id = {deleted}"),
        format!("DELETE FROM shop_customer WHERE id = {deleted}"),
        format!(
            "INSERT INTO shop_customer (id, name) VALUES ({new}, 'new') ON DUPLICATE KEY UPDATE id = id"
        ),
        format!(
            "INSERT INTO shop_order (id, customer_id, number, total{payer_column}) \
             VALUES ({new}, {new}, 1, {round}{payer}) ON DUPLICATE KEY UPDATE id = id"
        ),
        "COMMIT".to_owned(),
    ]
}

/// Runs rounds from `round` on, retrying each until it has committed. Returns the first round that it did not run.
async fn run_application(
    port: u16,
    mut round: u64,
    sets_payer: bool,
    is_stopped: Arc<AtomicBool>,
) -> u64 {
    let mut session = None;
    loop {
        match run_round(port, session.take(), round, sets_payer).await {
            Ok(_) if is_stopped.load(Ordering::Relaxed) => return round + 1,
            Ok(sql) => (session, round) = (Some(sql), round + 1),
            Err(error) => assert!(is_transient(&error), "round {round}: {error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Commits the round's transaction, and asserts that the foreign key is enforced. An error closes the session.
async fn run_round(
    port: u16,
    session: Option<SqlClient>,
    round: u64,
    sets_payer: bool,
) -> Result<SqlClient, SqlError> {
    let mut sql = match session {
        Some(sql) => sql,
        None => SqlClient::connect(port).await?,
    };
    for statement in transaction(round, sets_payer) {
        sql.run_within(&statement, TIMEOUT).await?;
    }
    for (statement, expected) in VIOLATIONS {
        match sql.run_within(statement, TIMEOUT).await {
            Err(SqlError::Server { code, .. }) if code == expected => {}
            Err(error) => return Err(error),
            Ok(()) => panic!("the foreign key was not enforced: {statement}"),
        }
    }
    Ok(sql)
}

/// Repeats each migration, preceded by its rounds of the application, on a plain server. Returns the resulting tables.
async fn replay_on_plain_server(dir: &Path, python: &Path, rounds: Vec<Range<u64>>) -> Vec<String> {
    let server = StandaloneServer::create(&dir.join("plain"), 100).await;
    let root = SqlClient::connect_root(&server.socket).await;
    let mut root = root.expect("failed to connect as root");
    root.run_all(&[
        "SET GLOBAL sync_binlog = 0, GLOBAL innodb_flush_log_at_trx_commit = 0",
        "CREATE DATABASE app",
        "CREATE USER app IDENTIFIED BY 'app'",
        "GRANT ALL ON app.* TO app",
        "USE app",
    ])
    .await;
    create_shop(python, server.port).await;
    for (migration, rounds) in MIGRATIONS.iter().zip(rounds) {
        for round in rounds {
            for statement in transaction(round, migration.sets_payer) {
                root.run_all(&[&statement]).await;
            }
        }
        migrate(python.to_owned(), server.port, migration.name).await;
    }
    read_shop(&mut root).await
}

/// Returns the definition, the row count and a checksum of each table, and the names of the applied migrations.
async fn read_shop(root: &mut SqlClient) -> Vec<String> {
    let mut state = Vec::new();
    for query in [
        "SHOW CREATE TABLE app.shop_customer",
        "SHOW CREATE TABLE app.shop_order",
        "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, name))) FROM app.shop_customer",
        "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, customer_id, payer_id, number, total))) FROM app.shop_order",
        "SELECT name FROM app.django_migrations ORDER BY id",
    ] {
        state.extend(root.rows(query).await.expect(query).concat());
    }
    state
}
