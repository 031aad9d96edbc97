//! Tests point-in-time recovery after two minutes of mixed load: row changes, DDL, global settings,
//! accounts, XA, session clock changes and failovers. Ten points in time are restored in a
//! different time zone. Each restored cluster must have the data and the settings of that time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, SqlClient, SqlError, cluster_backup_dir, eventually,
    messages, run_quorate, test_seed,
};
use quorate_types::{NodeId, SplitMix64};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const RESTORE_POINTS: usize = 10;
/// The number of workload rounds between two restore points.
const ROUNDS_PER_POINT: u64 = 5;
/// The time after which a changed global setting has reached all servers.
const SETTING_PROPAGATION: Duration = Duration::from_millis(2500);
const SETTINGS_QUERY: &str = "SELECT @@GLOBAL.default_week_format, @@GLOBAL.div_precision_increment, \
                        @@GLOBAL.partial_revokes, @@GLOBAL.innodb_strict_mode, \
                        @@GLOBAL.block_encryption_mode, @@GLOBAL.system_time_zone";
const TABLES: [&str; 3] = ["day.one", "day.two", "day.three"];

/// The state of the primary at a restore point, recorded while no client is writing.
struct ExpectedState {
    /// The GTID of the last transaction.
    last_gtid: String,
    /// The checksum of each column, by qualified column name.
    checksums: BTreeMap<String, String>,
    settings: Vec<Vec<String>>,
}

/// The generator of the random workload.
struct MixedWorkload {
    random: SplitMix64,
    /// A counter for generating unique object names.
    name_counter: u64,
    /// The number of DDL statements that succeeded.
    ddl_count: u64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pitr_matches_checksums() {
    let seed = test_seed(1);
    let store = tempfile::tempdir().expect("create the backup directory");
    let options = ClusterOptions {
        environment: vec![("TZ".to_owned(), "America/New_York".to_owned())],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("day", BINARY, options).await;
    let archiver = Archiver::start(BINARY, &cluster, store.path());
    let mut workload = MixedWorkload {
        random: SplitMix64::new(seed),
        name_counter: 0,
        ddl_count: 0,
    };
    let mut primary = cluster.wait_for_primary(TIMEOUT).await;
    workload.create_tables(&cluster, primary).await;
    start_backup(&cluster, store.path())
        .wait_with_output()
        .expect("wait for the backup");

    let mut points = Vec::new();
    for number in 0..RESTORE_POINTS {
        // Halfway through, take a second backup while the workload runs.
        let backup = (number == RESTORE_POINTS / 2).then(|| start_backup(&cluster, store.path()));
        for _ in 0..ROUNDS_PER_POINT {
            workload.run_round(&cluster, primary).await;
        }
        if let Some(backup) = backup {
            let output = backup.wait_with_output().expect("wait for the backup");
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        points.push(workload.record_state(&cluster, primary).await);
        if workload.random.below(3) == 0 {
            primary = change_primary(&mut cluster, primary, &mut workload.random).await;
        }
    }
    assert!(
        workload.ddl_count >= 10,
        "only {} DDL statements ran",
        workload.ddl_count
    );
    wait_for_archive(&cluster, primary, store.path()).await;
    cluster.stop();
    archiver.stop();

    let mut mismatches = Vec::new();
    for (number, point) in points.iter().enumerate() {
        let mismatch = restore_and_compare(store.path(), point).await;
        mismatches
            .extend(mismatch.map(|text| format!("point {number}, {}: {text}", point.last_gtid)));
    }
    assert!(
        mismatches.is_empty(),
        "seed {seed}\n{}",
        mismatches.join("\n")
    );
    check_backup_verification(store.path());
}

fn start_backup(cluster: &Cluster, store: &Path) -> std::process::Child {
    let mut command = Command::new(BINARY);
    command
        .args(["backup", "create"])
        .args(cluster.connection_args())
        .arg(store);
    let piped = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn();
    piped.expect("start a backup")
}

async fn wait_for_archive(cluster: &Cluster, primary: NodeId, store: &Path) {
    let mut sql = cluster.node(primary).root().await;
    let now = sql
        .value("SELECT DATE_FORMAT(UTC_TIMESTAMP(3), '%Y-%m-%dT%T.%f')")
        .await;
    let (now, file) = (
        now.expect("read the time"),
        cluster_backup_dir(store).join("archive/reached"),
    );
    let caught_up = eventually(TIMEOUT, async || {
        std::fs::read_to_string(&file).is_ok_and(|reached| reached > now)
    });
    assert!(caught_up.await, "the archive did not catch up");
}

impl MixedWorkload {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    fn next_number(&mut self) -> u64 {
        self.name_counter += 1;
        self.name_counter
    }

    async fn create_tables(&mut self, cluster: &Cluster, primary: NodeId) {
        let mut sql = cluster.node(primary).root().await;
        let mut run = async |statement: &str| sql.run(statement).await.expect(statement);
        run("CREATE DATABASE day").await;
        run("CREATE TABLE day.marks (id INT AUTO_INCREMENT PRIMARY KEY)").await;
        run("CREATE TABLE day.xa (id INT PRIMARY KEY, v TEXT)").await;
        for table in TABLES {
            run(&format!(
                "CREATE TABLE {table} (id INT AUTO_INCREMENT PRIMARY KEY, d DATE NOT NULL, at TIMESTAMP NOT NULL, \
                 a INT NOT NULL, b INT NOT NULL, v VARCHAR(200) NOT NULL)"
            ))
            .await;
        }
    }

    /// Runs concurrent row changes, followed by a setting change, an XA transaction or DDL.
    async fn run_round(&mut self, cluster: &Cluster, primary: NodeId) {
        let node = cluster.node(primary);
        let mut sessions = Vec::new();
        for _ in 0..3 {
            sessions.push((node.root().await, self.random_row_changes()));
        }
        futures_util::future::join_all(sessions.into_iter().map(|(mut sql, rows)| async move {
            for statement in rows {
                match sql.run(&statement).await {
                    // The sessions lock the same rows in different orders.
                    Err(SqlError::Server { code: 1213, .. }) => {}
                    result => result.expect(&statement),
                }
            }
        }))
        .await;
        let mut sql = node.root().await;
        match self.random.below(8) {
            0 | 1 => {
                let setting = self.random_setting();
                println!("{setting}");
                sql.run(&setting).await.expect(&setting);
                tokio::time::sleep(SETTING_PROPAGATION).await;
            }
            2 => self.run_xa(&mut sql).await,
            _ => {
                for statement in self.random_ddl() {
                    match sql.run(&statement).await {
                        Ok(()) => self.ddl_count += 1,
                        // Some statements are only allowed by a setting that is not in effect right
                        // now.
                        Err(SqlError::Server { code, message }) => {
                            println!("{statement}: error {code}: {message}");
                            break;
                        }
                        Err(error) => panic!("{statement}: {error}"),
                    }
                }
            }
        }
    }

    /// Generates the row changes of one session. Half of the sessions set their own `timestamp`.
    fn random_row_changes(&mut self) -> Vec<String> {
        let mut statements = Vec::new();
        if self.random.below(2) == 0 {
            let clock_offset = self.random.below(400 * 86_400);
            statements.push(format!("SET timestamp = {}", 1_750_000_000 + clock_offset));
        }
        for _ in 0..20 {
            let (table, a, b) = (
                self.pick(&TABLES),
                self.random.below(1000),
                self.random.below(99) + 1,
            );
            statements.push(match self.random.below(6) {
                0 => format!("UPDATE {table} SET a = a + {a}, at = NOW() ORDER BY id DESC LIMIT {b}"),
                1 => format!("DELETE FROM {table} ORDER BY id LIMIT 1"),
                _ => format!(
                    "INSERT INTO {table} (d, at, a, b, v) VALUES (CURDATE() + INTERVAL {a} DAY, NOW(), {a}, {b}, UUID())"
                ),
            });
        }
        statements
    }

    fn random_setting(&mut self) -> String {
        let number = self.random.below(8);
        let setting = match self.random.below(5) {
            0 => format!("default_week_format = {number}"),
            1 => format!("div_precision_increment = {}", number * 3),
            2 => format!("innodb_strict_mode = {}", self.pick(&["ON", "OFF"])),
            3 => format!(
                "block_encryption_mode = '{}'",
                self.pick(&["aes-128-ecb", "aes-256-ecb"])
            ),
            _ => "partial_revokes = ON".to_owned(),
        };
        format!("SET GLOBAL {setting}")
    }

    /// Generates a group of DDL statements. The result of some of them depends on global settings.
    fn random_ddl(&mut self) -> Vec<String> {
        let (table, n) = (self.pick(&TABLES), self.next_number());
        match self.random.below(9) {
            0 => vec![format!(
                "ALTER TABLE {table} ADD week{n} INT AS (WEEK(d)) STORED"
            )],
            1 => vec![format!(
                "ALTER TABLE {table} ADD part{n} DECIMAL(40, 25) AS (a / b) STORED"
            )],
            2 => vec![format!(
                "ALTER TABLE {table} ADD secret{n} VARBINARY(250) AS (AES_ENCRYPT(v, 'key')) STORED"
            )],
            3 => vec![
                format!("CREATE TABLE day.zone{n} AS SELECT id, at FROM {table}"),
                format!("ALTER TABLE day.zone{n} MODIFY at DATETIME"),
            ],
            4 => vec![format!(
                "CREATE TABLE day.block{n} (id INT PRIMARY KEY) ROW_FORMAT=DYNAMIC KEY_BLOCK_SIZE=8"
            )],
            5 => vec![
                format!("CREATE DATABASE day{n}"),
                format!("CREATE TABLE day{n}.t (id INT PRIMARY KEY)"),
                format!("DROP DATABASE day{n}"),
                format!("CREATE DATABASE day{n}"),
            ],
            6 => vec![
                format!("CREATE USER day{n}"),
                format!("GRANT SELECT, INSERT ON *.* TO day{n}"),
                format!("REVOKE INSERT ON day.* FROM day{n}"),
            ],
            7 => vec![
                format!("RENAME TABLE {table} TO day.away{n}"),
                format!("CREATE TABLE {table} LIKE day.away{n}"),
                format!(
                    "INSERT INTO {table} (d, at, a, b, v) SELECT d, at, a, b, v FROM day.away{n} ORDER BY id"
                ),
            ],
            _ => vec![format!("ALTER TABLE {table} ADD INDEX key{n} (a, b)")],
        }
    }

    /// Commits or rolls back the previous XA transaction, and leaves a new one in the prepared
    /// state.
    async fn run_xa(&mut self, sql: &mut SqlClient) {
        let n = self.next_number();
        let action = self.pick(&["COMMIT", "ROLLBACK"]);
        for row in sql
            .rows("XA RECOVER")
            .await
            .expect("list prepared transactions")
        {
            let statement = format!("XA {action} '{}'", row[3]);
            sql.run(&statement).await.expect(&statement);
        }
        for statement in [
            format!("XA START 'day{n}'"),
            format!("INSERT INTO day.xa VALUES ({n}, UUID())"),
            format!("XA END 'day{n}'"),
            format!("XA PREPARE 'day{n}'"),
        ] {
            sql.run(&statement).await.expect(&statement);
        }
    }

    /// Commits a marker row, and records the state of the primary after it.
    async fn record_state(&mut self, cluster: &Cluster, primary: NodeId) -> ExpectedState {
        let node = cluster.node(primary);
        let mut sql = node.root().await;
        sql.run("INSERT INTO day.marks () VALUES ()")
            .await
            .expect("insert the marker row");
        let own = sql
            .value("SELECT @@server_uuid")
            .await
            .expect("read the UUID");
        let executed = sql.gtid_executed().await;
        let own = executed
            .iter()
            .filter(|(source, _)| source.to_string() == own);
        let (source, interval) = own.last().expect("find the marker's GTID");
        ExpectedState {
            last_gtid: format!("{source}:{}", interval.end - 1),
            checksums: column_checksums(&mut sql).await,
            settings: sql.rows(SETTINGS_QUERY).await.expect("read the settings"),
        }
    }
}

/// Switches over to a random replica, which is then killed in half of the cases. Returns the
/// resulting primary.
async fn change_primary(cluster: &mut Cluster, primary: NodeId, random: &mut SplitMix64) -> NodeId {
    let others = cluster.others(primary);
    let next = others[random.below(others.len() as u64) as usize];
    // Start with a switchover, because it waits until the values that each server computed for
    // itself during DDL are equal everywhere. If the primary crashed right after such DDL, its
    // values would be lost with it.
    let args = ["switchover", "--to", &next.to_string()];
    cluster
        .run_command(primary, &args)
        .await
        .expect("switch over");
    if random.below(2) == 0 {
        return next;
    }
    let others = cluster.others(next);
    cluster.kill_node(next).await;
    let last = cluster.wait_for_primary_among(&others, TIMEOUT).await;
    cluster.node_mut(next).start(false);
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
    last
}

/// Restores to `expected` and bootstraps a cluster from the result. Returns a description of the
/// mismatch, if there is one.
async fn restore_and_compare(store: &Path, expected: &ExpectedState) -> Option<String> {
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("day-again", BINARY, options).await;
    let first = NodeId(1);
    let datadir = cluster.node(first).dir.join("mysql").display().to_string();
    let from = store.display().to_string();
    println!(
        "{}",
        run_quorate(
            BINARY,
            &[
                "restore",
                "--from",
                &from,
                "--at",
                &expected.last_gtid,
                "--out",
                &datadir
            ]
        )
    );
    cluster.start_all().await;
    cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(first).root().await;
    let mut settings = Vec::new();
    let has_settings = eventually(Duration::from_secs(5), async || {
        settings = sql.rows(SETTINGS_QUERY).await.expect("read the settings");
        settings == expected.settings
    });
    let has_settings = has_settings.await;
    let actual = column_checksums(&mut sql).await;
    cluster.stop();
    if actual != expected.checksums {
        let all = actual.keys().chain(expected.checksums.keys());
        let differing = all.filter(|name| actual.get(*name) != expected.checksums.get(*name));
        let differing: BTreeSet<_> = differing.collect();
        return Some(format!("the checksums of {differing:?} differ"));
    }
    (!has_settings).then(|| {
        format!(
            "the settings are {settings:?}, expected {:?}",
            expected.settings
        )
    })
}

/// Returns the checksum of every column of the workload's tables.
async fn column_checksums(sql: &mut SqlClient) -> BTreeMap<String, String> {
    sql.run("SET time_zone = '+00:00'")
        .await
        .expect("set the time zone");
    let all = "SELECT CONCAT('`', TABLE_SCHEMA, '`.`', TABLE_NAME, '`'), COLUMN_NAME FROM information_schema.COLUMNS \
               WHERE TABLE_SCHEMA LIKE 'day%' ORDER BY 1, ORDINAL_POSITION";
    let mut checksums = BTreeMap::new();
    for column in sql.rows(all).await.expect("list the columns") {
        let (table, column) = (&column[0], &column[1]);
        let sum = format!(
            "SELECT CONCAT(COUNT(*), '-', COALESCE(SUM(CRC32(HEX({column}))), 0)) FROM {table}"
        );
        let sum = sql.value(&sum).await.expect("compute the checksum");
        checksums.insert(format!("{table}.{column}"), sum);
    }
    checksums
}

/// Checks that `quorate backup verify` accepts an intact backup, detects a table checksum that
/// differs from the manifest, and removes its temporary files in both cases.
fn check_backup_verification(store: &Path) {
    let dir = store.display().to_string();
    let args = ["backup", "verify", &dir];
    let message = run_quorate(BINARY, &args);
    assert!(message.contains(messages::BACKUP_VERIFIED), "{message}");
    assert!(!cluster_backup_dir(store).join("trial").exists());

    let backups = cluster_backup_dir(store)
        .read_dir()
        .expect("list the backups")
        .flatten();
    let backups = backups.map(|entry| entry.path().join("manifest.json"));
    let newest = backups
        .filter(|path| path.exists())
        .max()
        .expect("find the newest backup");
    let text = std::fs::read_to_string(&newest).expect("read the manifest");
    let (before, after) = text
        .split_once("\"rows\": \"")
        .expect("find a table checksum");
    std::fs::write(&newest, format!("{before}\"rows\": \"9{after}")).expect("change the manifest");
    let output = Command::new(BINARY)
        .args(args)
        .output()
        .expect("run quorate");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && message.contains(messages::BACKUP_TABLES_DIFFER),
        "{message}"
    );
    assert!(!cluster_backup_dir(store).join("trial").exists());
}
