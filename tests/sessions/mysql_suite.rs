//! Runs MySQL's own regression tests through the read-write port during continuous switchovers.
//! Each test must print the same output as on the reference server, up to the point where its
//! session or transaction is aborted.

use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysqld::UnpackedPackageDir;
use quorate_tests::{SqlClient, mysql_test_suite};
use quorate_types::SplitMix64;
use tokio::time::Instant;

use crate::client::RawClient;
use crate::fixtures::ADMIN_ACCOUNT;
use crate::testbed::{PrimaryChange, Testbed};

/// Names of the tests that use a single connection, finish within seconds, and change no global
/// server state.
const TEST_NAMES: &str = include_str!("mysql_tests.txt");
const SUITE_DIR: &str = "usr/lib/mysql-test";
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Fragments of mysqltest's error output that mean its session or transaction was aborted. If its
/// very first query fails, mysqltest prints only the last of these, without the cause.
const ABORT_MESSAGES: [&str; 4] = [
    "Lost connection",
    "gone away",
    "Quorate",
    "Failed to get optimizer_switch",
];
/// Drops the databases that a previous test may have left behind, and recreates `test`.
const RESET_DATABASES: &str = "DROP DATABASE IF EXISTS test; DROP DATABASE IF EXISTS mysqltest; \
     DROP DATABASE IF EXISTS mysqltest1; CREATE DATABASE test";
/// Runs before each test. The tests mask the optimizer's unstable estimates by column, which works only in this format.
const PREAMBLE: &str = "SET explain_format = TRADITIONAL_STRICT;\n";
const CREATE_ROOT_ACCOUNT: [&str; 2] = [
    "CREATE USER root@'%' IDENTIFIED BY ''",
    "GRANT ALL ON *.* TO root@'%' WITH GRANT OPTION",
];

/// Runs the tests for up to `duration`, starting at a position chosen by the seed. Returns the
/// number of tests with wrong output.
pub(crate) async fn run_suite(
    testbed: &mut Testbed,
    duration: Duration,
    seed: u64,
) -> Result<usize, String> {
    let tests = mysql_test_suite().await;
    let dir = testbed.cluster.dir.join("tests");
    std::fs::create_dir_all(&dir).map_err(|error| error.to_string())?;
    let primary = testbed.cluster.wait_for_primary(TEST_TIMEOUT).await;
    for socket in [
        testbed.reference.socket.clone(),
        testbed.cluster.node(primary).socket(),
    ] {
        let mut root = SqlClient::connect_root(&socket)
            .await
            .map_err(|e| e.to_string())?;
        for statement in CREATE_ROOT_ACCOUNT {
            root.run(statement).await.map_err(|e| e.to_string())?;
        }
    }
    let reference = testbed.reference.port;
    let port = testbed.read_write_port();
    let is_done = AtomicBool::new(false);
    let changes = async {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            testbed.change_primary(PrimaryChange::Switchover).await;
            count += 1;
        }
        count
    };
    let run = async {
        let result = run_all(&tests, &dir, [reference, port], duration, seed).await;
        is_done.store(true, Ordering::Relaxed);
        result
    };
    let (result, changes) = tokio::join!(run, changes);
    let [completed, aborted, mismatches] = result?;
    println!(
        "{completed} tests completed, {aborted} lost their session, during {changes} switchovers"
    );
    match completed {
        0 => Err("no test kept its session until its end".to_owned()),
        _ => Ok(mismatches),
    }
}

async fn run_all(
    tests: &UnpackedPackageDir,
    dir: &Path,
    ports: [u16; 2],
    duration: Duration,
    seed: u64,
) -> Result<[usize; 3], String> {
    let names: Vec<_> = TEST_NAMES.lines().collect();
    let first = SplitMix64::new(seed).below(names.len() as u64) as usize;
    let (start, mut counts) = (Instant::now(), [0; 3]);
    for name in names.iter().cycle().skip(first).take(names.len()) {
        if start.elapsed() > duration {
            break;
        }
        let [reference, cluster] = ports.map(|target| run_mysqltest(tests, dir, target, name));
        let (reference, cluster) = tokio::join!(reference, cluster);
        let (reference, cluster) = (reference?, cluster?);
        if !reference.status.success() {
            println!("skipping {name}: it fails on the reference server");
            continue;
        }
        let stderr = String::from_utf8_lossy(&cluster.stderr);
        let was_aborted = ABORT_MESSAGES
            .iter()
            .any(|fragment| stderr.contains(fragment));
        // When a test fails, mysqltest appends "not ok" to the server's output.
        let partial_output = cluster
            .stdout
            .strip_suffix(b"not ok\n")
            .map(strip_lost_connection);
        let category = match partial_output {
            None if cluster.stdout == reference.stdout => 0,
            Some(partial_output) if was_aborted && reference.stdout.starts_with(partial_output) => {
                1
            }
            _ => 2,
        };
        counts[category] += 1;
        if category == 2 {
            println!("\nMISMATCH in test {name}: {stderr}");
            print_first_difference(&reference.stdout, &cluster.stdout);
        }
    }
    Ok(counts)
}

/// Removes a trailing "Lost connection" error from the output. A test that expects an error also
/// prints the one with which Quorate closes its session.
fn strip_lost_connection(output: &[u8]) -> &[u8] {
    let mut lines = output.split_inclusive(|byte| *byte == b'\n');
    let last = lines.next_back().unwrap_or_default();
    match last.starts_with(b"ERROR 08S01: Lost connection")
        || last.starts_with(b"ERROR 08007: Quorate")
    {
        true => &output[..output.len() - last.len()],
        false => output,
    }
}

/// Prints the first line that differs between the two outputs, and a few preceding lines.
fn print_first_difference(reference: &[u8], cluster: &[u8]) {
    const CONTEXT_LINES: usize = 6;
    let lines = |text: &[u8]| -> Vec<String> {
        let text = String::from_utf8_lossy(text);
        text.lines().map(str::to_owned).collect()
    };
    let (reference, cluster) = (lines(reference), lines(cluster));
    let same = reference
        .iter()
        .zip(&cluster)
        .take_while(|(a, b)| a == b)
        .count();
    for line in &reference[same.saturating_sub(CONTEXT_LINES)..same] {
        println!("        {line}");
    }
    for (source, lines) in [("reference", reference), ("cluster", cluster)] {
        let line = lines.get(same).map_or("(end of output)", String::as_str);
        println!("  {source}: {line}");
    }
}

async fn run_mysqltest(
    tests: &UnpackedPackageDir,
    dir: &Path,
    port: u16,
    name: &str,
) -> Result<Output, String> {
    let mut admin = RawClient::connect(port, ADMIN_ACCOUNT, "mysql", 0).await?;
    admin.query(RESET_DATABASES).await;
    let suite = tests.root().join(SUITE_DIR);
    let mut argv = tests
        .argv(&Path::new(SUITE_DIR).join("bin/mysqltest"))
        .into_iter();
    let work_dir = dir.join(port.to_string());
    std::fs::create_dir_all(&work_dir).map_err(|error| error.to_string())?;
    let preamble = work_dir.join("preamble.inc");
    std::fs::write(&preamble, PREAMBLE).map_err(|error| error.to_string())?;
    let output =
        tokio::process::Command::new(argv.next().expect("the mysqltest command line is empty"))
            .args(argv)
            .args(["--no-defaults", "--protocol=tcp", "--host=127.0.0.1"])
            .args(["--user=root", "--database=test"])
            .arg(format!("--port={port}"))
            .arg(format!("--include={}", preamble.display()))
            .arg(format!("--test-file=t/{name}.test"))
            .arg(format!("--tmpdir={}", work_dir.display()))
            .arg(format!("--logdir={}", work_dir.display()))
            .current_dir(&suite)
            .env("MYSQL_TEST_DIR", &suite)
            .env("MYSQLTEST_VARDIR", &work_dir)
            .env("MYSQL_TMP_DIR", &work_dir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
    let output = tokio::time::timeout(TEST_TIMEOUT, output).await;
    let output = output.map_err(|_| format!("the MySQL test {name} timed out"))?;
    output.map_err(|error| error.to_string())
}
