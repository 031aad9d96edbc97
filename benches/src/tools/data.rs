//! The inputs of the `tools` benchmark: few large tables, many small ones, and a stream of small commits.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{Cluster, SqlClient};
use quorate_types::SplitMix64;
use tempfile::TempDir;
use tokio::task::JoinSet;

pub(super) const TIMEOUT: Duration = Duration::from_secs(900);
const ROWS_PER_INSERT: u64 = 20_000;
const WRITERS: u64 = 8;
pub(super) const STREAM_SETUP: [&str; 5] = [
    "DROP DATABASE IF EXISTS d",
    "CREATE DATABASE d",
    "CREATE TABLE d.log (id BIGINT AUTO_INCREMENT PRIMARY KEY, k INT, v CHAR(128), KEY (k))",
    "CREATE TABLE d.rare (id INT PRIMARY KEY)",
    "CREATE PROCEDURE d.fill(n INT) WHILE n > 0 DO \
     INSERT INTO d.log (k, v) VALUES (RAND() * 1e6, SHA2(RAND(), 512)); SET n = n - 1; END WHILE",
];

/// The statements that create the schema `d`.
pub(super) struct DataSet {
    pub(super) label: String,
    /// The name of its dump files, without an extension.
    pub(super) file: String,
    pub(super) statements: Vec<String>,
}

pub(super) struct Inputs {
    pub(super) sets: Vec<DataSet>,
    /// The lengths of the streams of commits.
    pub(super) streams: [u64; 2],
    dir: TempDir,
}

impl Inputs {
    pub(super) fn new(seed: u64, percent: u64) -> anyhow::Result<Self> {
        let rows = [300, 3000].map(|rows| large_tables(rows * percent, SplitMix64::new(seed)));
        let tables =
            [percent / 2, percent * 5].map(|count| small_tables(count, SplitMix64::new(seed)));
        // Use the same disk as Quorate's nodes.
        let parent = Cluster::test_dir("");
        std::fs::create_dir_all(&parent)?;
        Ok(Self {
            sets: rows.into_iter().chain(tables).collect(),
            streams: [50, 500].map(|commits| commits * percent),
            dir: tempfile::tempdir_in(parent.canonicalize()?)?,
        })
    }

    /// Returns the directory in which all commands run.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl DataSet {
    fn new(label: String) -> Self {
        let start = [
            "DROP DATABASE IF EXISTS d",
            "CREATE DATABASE d",
            "USE d",
            "SET cte_max_recursion_depth = 100000",
        ];
        Self {
            file: label.replace(' ', "-"),
            label,
            statements: start.map(str::to_owned).to_vec(),
        }
    }

    /// Adds a table whose row number `i` has the `values`.
    fn add_table(&mut self, name: &str, definition: &str, rows: u64, values: &str) {
        self.statements
            .push(format!("CREATE TABLE {name} ({definition})"));
        for first in (1..=rows).step_by(ROWS_PER_INSERT as usize) {
            let last = rows.min(first + ROWS_PER_INSERT - 1);
            self.statements.push(format!(
                "INSERT INTO {name} WITH RECURSIVE s (i) AS \
                 (SELECT {first} UNION ALL SELECT i + 1 FROM s WHERE i < {last}) SELECT {values} FROM s"
            ));
        }
    }
}

/// Returns an expression for a text of `count` words, out of 3,000 different ones.
fn words(count: u64) -> String {
    let word = |at| format!("LEFT(SHA2(CRC32(CONCAT(i, 'w{at}')) % 3000, 224), 7)");
    format!(
        "CONCAT_WS(' ', {})",
        Vec::from_iter((0..count).map(word)).join(", ")
    )
}

/// Returns the definitions and the values of `count` further columns, each after a comma.
fn further_columns(count: u64, random: &mut SplitMix64) -> (String, String) {
    const KINDS: [(&str, &str); 5] = [
        ("INT", "CRC32(-i) % 1000000"),
        ("DECIMAL(12, 2)", "CRC32(i) % 100000 / 100"),
        ("DATETIME", "'2026-01-01' + INTERVAL i SECOND"),
        ("VARCHAR(20)", "CONCAT('kind', i % 30)"),
        ("BIGINT", "i * 7"),
    ];
    let column = |at| {
        let (kind, value) = KINDS[random.below(KINDS.len() as u64) as usize];
        (format!(", c{at} {kind}"), format!(", {value}"))
    };
    (0..count).map(column).unzip()
}

/// An ordinary table, one with a UUID key and three indexes, and a wide one with a composite key.
fn large_tables(rows: u64, mut random: SplitMix64) -> DataSet {
    let mut set = DataSet::new(format!("{} rows", rows + rows / 4 + rows / 50));
    let (columns, values) = further_columns(2 + random.below(4), &mut random);
    let definition =
        format!("id BIGINT PRIMARY KEY, customer INT, memo VARCHAR(200){columns}, KEY (customer)");
    set.add_table(
        "orders",
        &definition,
        rows,
        &format!(
            "i, CRC32(i) % 50000, {}{values}",
            words(4 + random.below(9))
        ),
    );
    let (columns, values) = further_columns(2 + random.below(3), &mut random);
    let definition = format!(
        "id CHAR(36) PRIMARY KEY, who CHAR(36){columns}, KEY (who), KEY (c0), KEY (c1, c0)"
    );
    let uuid = |of| format!("BIN_TO_UUID(UNHEX(LEFT(SHA2({of}, 224), 32)))");
    set.add_table(
        "events",
        &definition,
        rows / 4,
        &format!("{}, {}{values}", uuid("i"), uuid("-i % 20000")),
    );
    let (columns, values) = further_columns(20 + random.below(21), &mut random);
    let definition =
        format!("tenant INT, name VARCHAR(64), body TEXT{columns}, PRIMARY KEY (tenant, name)");
    set.add_table(
        "docs",
        &definition,
        rows / 50,
        &format!("i % 100, SHA2(i, 224), REPEAT({}, 4){values}", words(60)),
    );
    set
}

fn small_tables(count: u64, mut random: SplitMix64) -> DataSet {
    let mut set = DataSet::new(format!("{count} tables"));
    for number in 0..count {
        let (columns, values) = further_columns(1 + random.below(8), &mut random);
        let index = if random.below(3) == 0 {
            ""
        } else {
            ", KEY (c0)"
        };
        let definition = format!("id INT PRIMARY KEY, v VARCHAR(100){columns}{index}");
        set.add_table(
            &format!("t{number}"),
            &definition,
            random.below(21),
            &format!("i, SHA2(i, 256){values}"),
        );
    }
    set
}

/// Commits `count` single inserts from several sessions, and then one to the rare table.
pub(super) async fn write_stream(socket: &Path, count: u64) -> anyhow::Result<()> {
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let (mut sql, call) = (
            SqlClient::connect_root(socket).await?,
            format!("CALL d.fill({})", count / WRITERS),
        );
        writers.spawn(async move { sql.run_within(&call, TIMEOUT).await });
    }
    writers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<(), _>>()?;
    execute(socket, &["INSERT INTO d.rare VALUES (1)"]).await
}

pub(super) async fn execute(socket: &Path, statements: &[impl AsRef<str>]) -> anyhow::Result<()> {
    let mut sql = SqlClient::connect_root(socket).await?;
    for statement in statements {
        sql.run_within(statement.as_ref(), TIMEOUT).await?;
    }
    Ok(())
}

/// Waits until `replicas` have executed the present transactions of `source`.
pub(super) async fn catch_up(source: &Path, replicas: &[PathBuf]) -> anyhow::Result<()> {
    let executed = SqlClient::connect_root(source).await?.gtid_executed().await;
    for replica in replicas {
        execute(
            replica,
            &[format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}')")],
        )
        .await?;
    }
    Ok(())
}
