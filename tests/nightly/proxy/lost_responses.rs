//! When the primary fails after committing an autocommit statement but before its response arrives,
//! the proxy either reconstructs the same response or returns an error that names the statement's
//! GTID.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, TrafficMode, client_port_tls_config, eventually,
    python_with,
};
use tempfile::TempDir;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The client script's notation for a lost-connection error that names the committed GTID.
const COMMITTED_ERROR: &str = "[2013, 'committed']";
/// The same for an error that reports an unknown outcome.
const UNKNOWN_ERROR: &str = "[2013, 'unknown']";
/// The number of responses that may be less precise than expected. The proxy gets the columns and
/// the insert ID from the new primary, which may time out on a busy machine.
const MAX_NOT_RECONSTRUCTED: usize = 2;
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];

#[tokio::test(flavor = "multi_thread")]
async fn response_is_reconstructed_from_the_log() {
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let (mut cluster, certs) = start_cluster().await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/lost_responses/answers.py");
    let mut script = Command::new(&python)
        .arg(script)
        .arg(cluster.node(client_node).ports.read_write.to_string())
        .arg(certs.path().join("certs/ca.pem"))
        .arg(quorate_tests::test_seed(1).to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("failed to start the Python client");
    let mut output = BufReader::new(
        script
            .stdout
            .take()
            .expect("the child's stdout is not piped"),
    )
    .lines();
    let ready = output
        .next()
        .and_then(Result::ok)
        .expect("the client script printed nothing");
    let count = ready.strip_prefix("ready ").expect(&ready);
    let count: u64 = count.parse().expect("expected a number");

    // Hold back all traffic from the primary to the client's node. The primary can still commit
    // with the third node.
    let mut root = cluster.node(primary).root().await;
    let before = executed_count(&mut root).await;
    cluster
        .links
        .set_traffic(primary, client_node, TrafficMode::Hold);
    let mut input = script.stdin.take().expect("the child's stdin is not piped");
    input
        .write_all(b"go\n")
        .expect("failed to write to the client script");
    let all_committed = eventually(TIMEOUT, async || {
        executed_count(&mut root).await >= before + count
    });
    assert!(all_committed.await, "not all statements were committed");
    cluster.links.cut(primary, client_node, true);
    cluster.kill_node(primary).await;
    cluster.links.heal();

    let lines: Vec<String> = output
        .map(|line| line.expect("failed to read the client script's output"))
        .collect();
    assert!(
        script
            .wait()
            .expect("failed to wait for the child process")
            .success()
    );
    println!("{} statements, {count} transactions", lines.len());
    let not_reconstructed = lines.iter().filter(|line| {
        (line.starts_with("same") && line.ends_with(COMMITTED_ERROR))
            || (!line.starts_with("unknown")
                && !line.starts_with("any")
                && line.ends_with(UNKNOWN_ERROR))
    });
    let not_reconstructed: Vec<_> = not_reconstructed.collect();
    println!("reconstructible responses that were returned as errors: {not_reconstructed:#?}");
    assert!(not_reconstructed.len() <= MAX_NOT_RECONSTRUCTED);
    let wrong: Vec<_> = lines.iter().filter(|line| !is_acceptable(line)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    let is_rebuilt = |line: &&String| line.starts_with("any") && !line.contains("[2013");
    assert!(lines.iter().filter(is_rebuilt).count() > 20, "{lines:#?}");
    cluster.stop();
}

/// Starts a cluster whose proxy ports have a TLS certificate and whose `app` user has all
/// privileges. Also returns the temporary directory with the certificates.
async fn start_cluster() -> (Cluster, TempDir) {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let certs = dir.path().join("certs");
    let options = ClusterOptions {
        config: client_port_tls_config(&certs, BINARY),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("lost-answers", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "SET GLOBAL log_bin_trust_function_creators = ON",
        "SET GLOBAL max_connections = 500",
        "GRANT ALL ON *.* TO app WITH GRANT OPTION",
    ])
    .await;
    (cluster, dir)
}

/// Returns whether a line of the script's output is acceptable: the response after the crash names
/// the GTID or an unknown outcome, or it is reconstructible and equals the recorded one.
fn is_acceptable(line: &str) -> bool {
    match line.split('\t').collect::<Vec<_>>()[..] {
        [_, _, _, UNKNOWN_ERROR] => true,
        ["same" | "any", _, recorded, after_crash] => {
            recorded == after_crash || after_crash == COMMITTED_ERROR
        }
        ["told", _, _, after_crash] => after_crash == COMMITTED_ERROR,
        _ => false,
    }
}

/// Returns the number of transactions that the server has executed.
async fn executed_count(root: &mut SqlClient) -> u64 {
    root.gtid_executed().await.count()
}
