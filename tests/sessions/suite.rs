//! Runs MySQL's own regression tests through the read-write port during continuous switchovers.
//! Each test must print the same output as on the reference server, up to the point where its
//! session or transaction is aborted.

use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysqld::PackageTree;
use quorate_tests::{Sql, mysql_tests};
use quorate_types::SplitMix64;
use tokio::time::Instant;

use crate::client::Client;
use crate::play::{Change, Game};
use crate::stage::STAGE;

/// Names of the tests that use a single connection, finish within seconds, and change no global
/// server state.
const NAMES: &str = include_str!("mysql_tests.txt");
const FOLDER: &str = "usr/lib/mysql-test";
const LONGEST: Duration = Duration::from_secs(60);
/// Fragments of mysqltest's error output that mean its session or transaction was aborted. If its
/// very first query fails, mysqltest prints only the last of these, without the cause.
const ENDED: [&str; 4] = [
    "Lost connection",
    "gone away",
    "Quorate",
    "Failed to get optimizer_switch",
];
/// Drops the databases that a previous test may have left behind, and recreates `test`.
const CLEAN: &str = "DROP DATABASE IF EXISTS test; DROP DATABASE IF EXISTS mysqltest; \
     DROP DATABASE IF EXISTS mysqltest1; CREATE DATABASE test";
const ACCOUNT: [&str; 2] = [
    "CREATE USER root@'%' IDENTIFIED BY ''",
    "GRANT ALL ON *.* TO root@'%' WITH GRANT OPTION",
];

/// Runs the tests for up to `duration`, starting at a position chosen by the seed. Returns the
/// number of tests with wrong output.
pub(crate) async fn play(game: &mut Game, lasts: Duration, seed: u64) -> Result<usize, String> {
    let tests = mysql_tests().await;
    let folder = game.cluster.dir.join("tests");
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    let primary = game.cluster.wait_for_primary(LONGEST).await;
    for socket in [
        game.bare.socket.clone(),
        game.cluster.node(primary).socket(),
    ] {
        let mut root = Sql::socket(&socket).await.map_err(|e| e.to_string())?;
        for statement in ACCOUNT {
            root.run(statement).await.map_err(|e| e.to_string())?;
        }
    }
    let bare = game.bare.port;
    let port = game.cluster.node(game.home).ports.read_write;
    let is_over = AtomicBool::new(false);
    let changes = async {
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) {
            game.change(Change::Planned).await;
            count += 1;
        }
        count
    };
    let run = async {
        let result = run_all(&tests, &folder, [bare, port], lasts, seed).await;
        is_over.store(true, Ordering::Relaxed);
        result
    };
    let (result, changes) = tokio::join!(run, changes);
    let [whole, ended, wrong] = result?;
    println!(
        "{whole} tests completed, {ended} lost their session, during {changes} switchovers"
    );
    Ok(wrong)
}

async fn run_all(
    tests: &PackageTree,
    folder: &Path,
    ports: [u16; 2],
    lasts: Duration,
    seed: u64,
) -> Result<[usize; 3], String> {
    let names: Vec<_> = NAMES.lines().collect();
    let first = SplitMix64::new(seed).below(names.len() as u64) as usize;
    let (begun, mut counts) = (Instant::now(), [0; 3]);
    for name in names.iter().cycle().skip(first).take(names.len()) {
        if begun.elapsed() > lasts {
            break;
        }
        let [bare, port] = ports.map(|target| run(tests, folder, target, name));
        let (bare, port) = tokio::join!(bare, port);
        let (bare, port) = (bare?, port?);
        if !bare.status.success() {
            println!("skipping {name}: it fails on the reference server");
            continue;
        }
        let said = String::from_utf8_lossy(&port.stderr);
        let has_ended = ENDED.iter().any(|word| said.contains(word));
        // When a test fails, mysqltest appends "not ok" to the server's output.
        let until = port.stdout.strip_suffix(b"not ok\n").map(before_the_loss);
        let what = match until {
            None if port.stdout == bare.stdout => 0,
            Some(until) if has_ended && bare.stdout.starts_with(until) => 1,
            _ => 2,
        };
        counts[what] += 1;
        if what == 2 {
            println!("\nMISMATCH in test {name}: {said}");
            show_difference(&bare.stdout, &port.stdout);
        }
    }
    Ok(counts)
}

/// Removes a trailing "Lost connection" error from the output. A test that expects an error also
/// prints the one with which Quorate closes its session.
fn before_the_loss(printed: &[u8]) -> &[u8] {
    let mut lines = printed.split_inclusive(|byte| *byte == b'\n');
    let last = lines.next_back().unwrap_or_default();
    match last.starts_with(b"ERROR 08S01: Lost connection") {
        true => &printed[..printed.len() - last.len()],
        false => printed,
    }
}

/// Prints the first line that differs between the two outputs, and a few preceding lines.
fn show_difference(bare: &[u8], port: &[u8]) {
    const BEFORE: usize = 6;
    let lines = |text: &[u8]| -> Vec<String> {
        let text = String::from_utf8_lossy(text);
        text.lines().map(str::to_owned).collect()
    };
    let (bare, port) = (lines(bare), lines(port));
    let same = bare.iter().zip(&port).take_while(|(a, b)| a == b).count();
    for line in &bare[same.saturating_sub(BEFORE)..same] {
        println!("        {line}");
    }
    for (who, lines) in [("reference", bare), ("cluster", port)] {
        let line = lines.get(same).map_or("(end of output)", String::as_str);
        println!("  {who}: {line}");
    }
}

async fn run(tests: &PackageTree, folder: &Path, port: u16, name: &str) -> Result<Output, String> {
    let mut stage = Client::open(port, STAGE, "mysql", 0).await?;
    stage.query(CLEAN).await;
    let suite = tests.root().join(FOLDER);
    let mut program = tests
        .argv(&Path::new(FOLDER).join("bin/mysqltest"))
        .into_iter();
    let own = folder.join(port.to_string());
    std::fs::create_dir_all(&own).map_err(|error| error.to_string())?;
    let ran = tokio::process::Command::new(program.next().expect("the mysqltest command line is empty"))
        .args(program)
        .args(["--no-defaults", "--protocol=tcp", "--host=127.0.0.1"])
        .args(["--user=root", "--database=test"])
        .arg(format!("--port={port}"))
        .arg(format!("--test-file=t/{name}.test"))
        .arg(format!("--tmpdir={}", own.display()))
        .arg(format!("--logdir={}", own.display()))
        .current_dir(&suite)
        .env("MYSQL_TEST_DIR", &suite)
        .env("MYSQLTEST_VARDIR", &own)
        .env("MYSQL_TMP_DIR", &own)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let ran = tokio::time::timeout(LONGEST, ran).await;
    let ran = ran.map_err(|_| format!("the MySQL test {name} timed out"))?;
    ran.map_err(|error| error.to_string())
}
