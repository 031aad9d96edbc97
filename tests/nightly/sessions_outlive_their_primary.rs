//! Applications keep their connections when the primary changes: sessions go on as they were, a lost transaction is
//! called one, and a switchover under load costs a pool no error.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::Installation;
use quorate_tests::{
    Cluster, Options, Sql, Sysbench, SysbenchReport, assert_servers_equal, eventually, mysql,
    port_certificate, python_with,
};
use quorate_types::NodeId;
use tempfile::TempDir;
use tokio::time::Instant;

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-under-test");
const SOON: Duration = Duration::from_secs(30);
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];
const WEB: (&str, &str) = ("web", "pw");
const POOL: usize = 1000;
/// For everybody's logins, and the servers' own.
const CONNECTIONS_MAX: &str = "--max_connections=2000";
/// Of a switchover, on a machine that does other things too. The goal is 150 ms.
const PAUSE_MAX: u64 = 1000;
/// For transactions that run when a switchover begins: longer than anybody else may wait for them.
const DRAIN: &str = "switchover_drain_ms = 3000\n";
const KILLS: usize = 4;
const SCRIPT: &str = "oltp_write_only";
const THREADS: u32 = 64;
const LENGTH: Duration = Duration::from_secs(600);

/// A script of ours, to which one says a line at a time.
pub(crate) struct Script {
    child: Child,
    says: BufReader<std::process::ChildStdout>,
}

impl Script {
    fn start(python: &Path, name: &str, words: &[String]) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("nightly/carried_sessions");
        Self::run(Command::new(python).arg(folder.join(name)).args(words))
    }

    pub(crate) fn run(command: &mut Command) -> Self {
        let mut script = Self::begin(command);
        script.until_ready();
        script
    }

    /// Of a program that says nothing by itself.
    pub(crate) fn begin(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("start a program");
        let says = BufReader::new(child.stdout.take().expect("its output"));
        Self { child, says }
    }

    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.says.read_line(&mut line).expect("read what it says");
        line.trim_end().to_owned()
    }

    pub(crate) fn until_ready(&mut self) {
        loop {
            let line = self.line();
            assert_ne!(line, "", "it failed");
            if line == "ready" {
                return;
            }
        }
    }

    pub(crate) fn say(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("its input");
        writeln!(input, "{line}").expect("say a line");
    }

    /// Ends its input; gives its last line.
    pub(crate) fn end(mut self) -> String {
        drop(self.child.stdin.take());
        let last = self.line();
        assert!(self.child.wait().expect("wait for it").success());
        last
    }
}

/// Deals with threat A37.
#[tokio::test(flavor = "multi_thread")]
async fn sessions_outlive_their_primary() {
    let mysql = mysql().await;
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let (mut cluster, certs) = start("carried").await;
    let ca = certs.path().join("certs/ca.pem");
    let primary = cluster.wait_for_primary(SOON).await;
    let mut root = cluster.node(primary).root().await;
    for table in [
        "CREATE TABLE app.numbered (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
        "CREATE TABLE app.pooled (id INT AUTO_INCREMENT PRIMARY KEY, writer INT, v INT)",
    ] {
        root.run(table).await.expect(table);
    }
    cluster.wait_until_whole(SOON).await;

    // The applications' node stays; the primary goes from one of the others to the next.
    let home = cluster.others(primary)[0];
    let other = cluster.others(primary)[1];
    let words = [
        cluster.node(home).ports.read_write.to_string(),
        cluster.node(primary).ports.read_write.to_string(),
        ca.display().to_string(),
    ];
    let mut clients = Script::start(&python, "clients.py", &words);
    root.run("CREATE USER web IDENTIFIED BY 'pw'")
        .await
        .expect("make an account");
    assert!(logs_in(
        &mysql,
        WEB,
        cluster.node(home).ports.read_write,
        "REQUIRED"
    ));
    // A moment later all servers know it.
    let read_only = cluster.nodes.values().map(|node| node.ports.read_only);
    let read_only: Vec<_> = read_only.collect();
    let known = eventually(SOON, async || {
        read_only
            .iter()
            .all(|port| logs_in(&mysql, WEB, *port, "DISABLED"))
    });
    assert!(known.await, "a client without TLS cannot log in");
    switch_over(&cluster, other).await;
    for port in cluster.read_write_ports() {
        assert!(logs_in(&mysql, WEB, port, "DISABLED"), "at port {port}");
    }
    clients.say("again");
    clients.until_ready();
    cluster.kill_node(other).await;
    clients.say("again");
    clients.until_ready();
    drop(clients.end());
    cluster.node_mut(other).start(false);
    cluster.wait_until_whole(SOON).await;

    a_pool_meets_no_error(&cluster, &python, home, &ca).await;
    a_pool_learns_what_became_of_its_commits(&mut cluster, &python, home, &ca).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// A cluster whose ports show a certificate, in a folder of its own.
pub(crate) async fn start(name: &str) -> (Cluster, TempDir) {
    start_with(name, "").await
}

pub(crate) async fn start_with(name: &str, config: &str) -> (Cluster, TempDir) {
    let folder = tempfile::tempdir().expect("make a folder");
    let certs = folder.path().join("certs");
    let patient = Options::default().timing;
    let options = Options {
        config: config.to_owned() + &port_certificate(&certs, PROGRAM),
        mysqld_extra: vec![CONNECTIONS_MAX.to_owned()],
        timing: patient + DRAIN,
        relays: false,
        ..Options::default()
    };
    let cluster = Cluster::start(name, PROGRAM, options).await;
    (cluster, folder)
}

/// It ends with any error but 1213, after which it begins the transaction anew.
#[tokio::test(flavor = "multi_thread")]
async fn sysbench_goes_on_through_every_change_of_the_primary() {
    let (mut cluster, _certs) = start("carried-sysbench").await;
    let primary = cluster.wait_for_primary(SOON).await;
    let home = cluster.others(primary)[0];
    let port = cluster.node(home).ports.read_write;
    // Its connections have no TLS, so it encrypts its password with a key that it asks for.
    let mut sysbench = Sysbench::port(port).await;
    sysbench
        .prepare(SCRIPT, &cluster.dir.join("prepare.log"))
        .await;
    sysbench.threads = THREADS;
    let mut running = sysbench.run(SCRIPT, LENGTH, &cluster.dir.join("run.log"));
    let begun = Instant::now();
    let mut changes = 0;
    while begun.elapsed() + SOON < LENGTH && !running.has_ended() {
        let primary = cluster.wait_for_primary(SOON).await;
        if primary == home || changes % 2 == 0 {
            let next = cluster
                .others(primary)
                .into_iter()
                .find(|node| *node != home);
            switch_over(&cluster, next.expect("a third node")).await;
        } else {
            cluster.kill_node(primary).await;
            cluster
                .wait_for_primary_among(&cluster.others(primary), SOON)
                .await;
            cluster.node_mut(primary).start(false);
        }
        cluster.wait_until_whole(2 * SOON).await;
        changes += 1;
    }
    let (status, text) = running.finish(LENGTH).await;
    let report = SysbenchReport::parse(&text);
    println!(
        "{THREADS} threads through {changes} changes of the primary: {} transactions, {} begun anew",
        report.transactions, report.errors_ignored
    );
    assert!(status.success() && !text.contains("FATAL"), "{text}");
    assert!(changes > 2 && report.transactions > 1000, "{text}");
    assert_servers_equal(&cluster.sockets(), SOON).await;
    cluster.stop();
}

async fn a_pool_meets_no_error(cluster: &Cluster, python: &Path, home: NodeId, ca: &Path) {
    let pool = start_pool(cluster, python, home, ca);
    let primary = cluster.wait_for_primary(SOON).await;
    let mut open = Sql::port(cluster.node(home).ports.read_write)
        .await
        .expect("a session");
    open.run("BEGIN").await.expect("begin");
    let row = "INSERT INTO pooled (writer, v) VALUES (-1, 0)";
    open.run(row).await.expect("a row of a long transaction");
    for to in [cluster.others(primary)[0], primary] {
        switch_over(cluster, to).await;
        cluster.wait_until_whole(SOON).await;
    }
    let cut_off = open.run("COMMIT").await.expect_err("it was open too long");
    assert!(cut_off.to_string().contains("rolled back"), "{cut_off}");
    let [rows, pause, longest, errors @ ..] = numbers(pool);
    println!(
        "{POOL} connections through two switchovers: {rows} rows, no write ended for {pause} ms, the longest \
         took {longest} ms"
    );
    assert_eq!(errors, [0, 0]);
    assert!(pause < PAUSE_MAX, "writes paused too long");
    assert_eq!(count_rows(cluster, home).await, [rows, rows]);
}

async fn a_pool_learns_what_became_of_its_commits(
    cluster: &mut Cluster,
    python: &Path,
    home: NodeId,
    ca: &Path,
) {
    let mut sql = Sql::port(cluster.node(home).ports.read_write)
        .await
        .expect("a session");
    sql.run("TRUNCATE app.pooled").await.expect("begin anew");
    let pool = start_pool(cluster, python, home, ca);
    for _ in 0..KILLS {
        let primary = cluster.wait_for_primary(SOON).await;
        if primary == home {
            switch_over(cluster, cluster.others(home)[0]).await;
            continue;
        }
        cluster.kill_node(primary).await;
        cluster
            .wait_for_primary_among(&cluster.others(primary), SOON)
            .await;
        cluster.node_mut(primary).start(false);
        cluster.wait_until_whole(SOON).await;
    }
    let [rows, _, longest, rolled_back, told] = numbers(pool);
    println!(
        "{POOL} connections through killed primaries: {rows} rows, the longest took {longest} ms, \
         {rolled_back} transactions were rolled back, {told} commits lost their answer"
    );
    assert_eq!(count_rows(cluster, home).await, [rows, rows]);
}

fn start_pool(cluster: &Cluster, python: &Path, home: NodeId, ca: &Path) -> Script {
    let words = [
        cluster.node(home).ports.read_write.to_string(),
        ca.display().to_string(),
        POOL.to_string(),
    ];
    Script::start(python, "pool.py", &words)
}

fn numbers(pool: Script) -> [u64; 5] {
    let said = pool.end();
    let numbers = said.split(' ').map(|word| word.parse().expect(&said));
    numbers
        .collect::<Vec<u64>>()
        .try_into()
        .expect("five numbers")
}

/// All, and without those that are there twice.
async fn count_rows(cluster: &Cluster, home: NodeId) -> [u64; 2] {
    let mut sql = Sql::port(cluster.node(home).ports.read_write)
        .await
        .expect("a session");
    let mut counts = [0; 2];
    for (count, what) in counts.iter_mut().zip(["*", "DISTINCT writer, v"]) {
        let found = sql
            .value(&format!("SELECT COUNT({what}) FROM app.pooled"))
            .await;
        *count = found.expect("count the rows").parse().expect("a number");
    }
    counts
}

/// A client that sends no password without TLS can log in where the server knows its account.
pub(crate) fn logs_in(
    mysql: &Installation,
    (user, password): (&str, &str),
    port: u16,
    tls: &str,
) -> bool {
    let mut client = mysql.tool("mysql");
    client.args(["--no-defaults", "--protocol=TCP", "--host=127.0.0.1"]);
    client.args([format!("--user={user}"), format!("--password={password}")]);
    client.args([format!("--port={port}"), format!("--ssl-mode={tls}")]);
    client.arg("--execute=SELECT 1");
    let output = client.output().expect("run a client");
    print!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success()
}

pub(crate) async fn switch_over(cluster: &Cluster, to: NodeId) {
    let ordered = cluster
        .ask(to, &["switchover", "--to", &to.to_string()])
        .await;
    ordered.expect("order a switchover");
    assert_eq!(cluster.wait_for_primary(SOON).await, to);
}
