//! When the response to an autocommit statement is lost with the primary, the proxy returns the same response or names
//! the statement's GTID.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{Cluster, Flow, Options, Sql, eventually, port_certificate, python_with};
use tempfile::TempDir;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
/// An error that names the transaction.
const TOLD: &str = "[2013, 'committed']";
/// For an id the port asks the new primary, which may take too long on a busy machine.
const UNCLEAR_MAX: usize = 2;
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];

#[tokio::test(flavor = "multi_thread")]
async fn response_is_reconstructed_from_the_log() {
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let (mut cluster, certs) = start().await;
    let primary = cluster.wait_for_primary(SOON).await;
    let home = cluster.others(primary)[0];
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/lost_responses/answers.py");
    let mut script = Command::new(&python)
        .arg(script)
        .arg(cluster.node(home).ports.read_write.to_string())
        .arg(certs.path().join("certs/ca.pem"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("start Python");
    let mut says = BufReader::new(script.stdout.take().expect("its output")).lines();
    let ready = says.next().and_then(Result::ok).expect("it says something");
    let count = ready.strip_prefix("ready ").expect(&ready);
    let count: u64 = count.parse().expect("a number");

    // What the primary's node says does not reach the port any more; with the third node it is a majority.
    let mut root = cluster.node(primary).root().await;
    let before = executed(&mut root).await;
    cluster.links.flow(primary, home, Flow::Hold);
    let mut input = script.stdin.take().expect("its input");
    input.write_all(b"go\n").expect("say a line");
    let all = eventually(SOON, async || executed(&mut root).await >= before + count);
    assert!(all.await, "not all statements were committed");
    cluster.links.cut(primary, home, true);
    cluster.kill_node(primary).await;
    cluster.links.heal();

    let lines: Vec<String> = says.map(|line| line.expect("read what it says")).collect();
    assert!(script.wait().expect("wait for it").success());
    println!("{} statements, {count} transactions", lines.len());
    let unclear = lines
        .iter()
        .filter(|line| line.starts_with("same") && line.ends_with(TOLD));
    let unclear: Vec<_> = unclear.collect();
    println!("of those that are known, these were not: {unclear:#?}");
    assert!(unclear.len() <= UNCLEAR_MAX);
    let wrong: Vec<_> = lines.iter().filter(|line| !is_right(line)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(lines.len() > 50, "{lines:#?}");
    cluster.stop();
}

/// A cluster whose ports show a certificate, in a folder of its own, and whose user may do everything.
async fn start() -> (Cluster, TempDir) {
    let folder = tempfile::tempdir().expect("make a folder");
    let certs = folder.path().join("certs");
    let options = Options {
        config: port_certificate(&certs, PROGRAM),
        ..Options::default()
    };
    let cluster = Cluster::start("lost-answers", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut root = cluster.node(primary).root().await;
    for sql in [
        "SET GLOBAL log_bin_trust_function_creators = ON",
        "GRANT ALL ON *.* TO app WITH GRANT OPTION",
    ] {
        root.run(sql).await.expect(sql);
    }
    (cluster, folder)
}

/// Either the second answer is the first one, or it names the transaction.
fn is_right(line: &str) -> bool {
    match line.split('\t').collect::<Vec<_>>()[..] {
        ["same", _, given, lost] => given == lost || lost == TOLD,
        ["told", _, _, lost] => lost == TOLD,
        _ => false,
    }
}

/// How many transactions a server has.
async fn executed(root: &mut Sql) -> u64 {
    root.gtid_executed().await.count()
}
