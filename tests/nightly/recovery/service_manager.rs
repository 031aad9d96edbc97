//! A service manager restarts mysqld as fast as it can. The server must not start before its sidecar has discarded
//! unaccepted transactions from the binlog.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, assert_servers_equal, eventually, messages,
    wait_for_binlog_text, wait_for_server_exit,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const UNACCEPTED_ROW: &str = "a row that nobody accepted";

/// The service commands for the node's config, which log each call. `start` does nothing else,
/// because the mock units restart mysqld on their own. `stop` and `kill` send signals like a real
/// service manager.
const SERVICE_COMMANDS: &str = r#"
start = ["sh", "-c", "echo start >> $UNIT/commands"]
stop = ["sh", "-c", "echo stop >> $UNIT/commands; kill -TERM $(cat $UNIT/main.pid)"]
kill = ["sh", "-c", "echo kill >> $UNIT/commands; kill -KILL $(cat $UNIT/main.pid)"]
"#;

/// Covers threat A24 (a service manager restarts mysqld before its repair).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysqld_never_starts_before_its_repair() {
    let binary = BINARY;
    let options = ClusterOptions {
        mysqld_config: SERVICE_COMMANDS.to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("service-manager", binary, options).await;
    let mut units = BTreeMap::new();
    // Keep the units outside the cluster's directory, which is removed while they are still
    // running.
    let units_dir = Cluster::test_dir("service-manager-units");
    for (id, node) in &mut cluster.nodes {
        let unit = MockServiceUnit::start(binary, &node.dir, units_dir.join(id.to_string()));
        let variable = ("UNIT".to_owned(), unit.dir.display().to_string());
        node.environment.push(variable);
        units.insert(*id, unit);
    }
    let refused = eventually(TIMEOUT, async || {
        units
            .values()
            .all(|unit| unit.log().contains(messages::MYSQLD_START_NOT_REQUESTED))
    });
    assert!(
        refused.await,
        "a service unit did not refuse to start mysqld without a sidecar"
    );
    cluster.start_all().await;
    cluster.create_app_account().await;
    for (id, unit) in &units {
        assert_eq!(unit.pid(), cluster.node(*id).mysqld_pid(), "node {id}");
    }

    let old = cluster.wait_for_primary(TIMEOUT).await;
    check_repair_precedes_start(&mut cluster, &units, old).await;

    // After a sidecar restart, a replica's mysqld is adopted, whereas a primary's mysqld is killed.
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    let server = cluster.node(replica).mysqld_pid();
    cluster.node_mut(replica).kill();
    cluster.node_mut(replica).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_eq!(
        cluster.node(replica).mysqld_pid(),
        server,
        "the replica's mysqld was not adopted"
    );
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let server = cluster.node(primary).mysqld_pid();
    cluster.node_mut(primary).kill();
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_ne!(
        cluster.node(primary).mysqld_pid(),
        server,
        "the primary's mysqld was not killed"
    );
    assert!(
        units[&primary].commands().contains("kill"),
        "mysqld was not killed with the configured command"
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    let expected = [
        messages::LEADER_TRANSFER_FAILED,
        messages::MYSQLD_NOT_READ_ONLY,
        messages::BINLOG_TRUNCATED,
        // mysqld may already have exited when the kill command runs.
        messages::MYSQLD_STOP_COMMAND,
    ];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    let replica = cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0];
    check_clean_replica_shutdown(&mut cluster, &units[&replica], replica).await;
    cluster.stop();
    drop(units);
    std::fs::remove_dir_all(units_dir)
        .expect("failed to remove the directory of the service units");
}

/// Kills a primary that has an unaccepted transaction in its binlog. Asserts that the service unit
/// cannot start mysqld until the sidecar has discarded that transaction.
async fn check_repair_precedes_start(
    cluster: &mut Cluster,
    units: &BTreeMap<NodeId, MockServiceUnit>,
    old: NodeId,
) {
    let mut sql = cluster.connect(old).await;
    sql.run_all(&[
        "CREATE TABLE app.kept (id INT PRIMARY KEY, note VARCHAR(64))",
        "INSERT INTO app.kept VALUES (1, 'a row that was accepted')",
    ])
    .await;
    let datadir = cluster.node(old).dir.join("mysql");
    let mut waiting = cluster.node(old).root().await;
    cluster.links.isolate(old, true);
    let insert = format!("INSERT INTO app.kept VALUES (2, '{UNACCEPTED_ROW}')");
    let insert = tokio::spawn(async move { waiting.run(&insert).await });
    assert!(
        wait_for_binlog_text(&datadir, UNACCEPTED_ROW).await,
        "the insert did not reach the binlog"
    );

    let node = cluster.node_mut(old);
    node.signal(Signal::KILL);
    node.signal_mysqld(Signal::KILL);
    node.kill();
    wait_for_server_exit(&datadir).await;
    assert!(
        insert.await.expect("the insert task panicked").is_err(),
        "the unaccepted insert was acknowledged"
    );
    // mysqld creates a new binlog file at each start, so unchanged files prove that it did not run.
    let files = binlog_files(&datadir);
    let unit = &units[&old];
    let before = unit.refused_starts();
    let tried = eventually(TIMEOUT, async || unit.refused_starts() >= before + 10);
    assert!(
        tried.await,
        "the service unit stopped trying to start mysqld"
    );
    assert_eq!(
        binlog_files(&datadir),
        files,
        "mysqld ran on a data directory that was not repaired"
    );

    cluster
        .wait_for_primary_among(&cluster.others(old), TIMEOUT)
        .await;
    cluster.links.heal();
    cluster.node_mut(old).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut sql = cluster.node(old).root().await;
    let rows = sql.value("SELECT GROUP_CONCAT(id) FROM app.kept").await;
    assert_eq!(
        rows.expect("failed to read the rows"),
        "1",
        "the unaccepted row was not discarded"
    );
    assert_eq!(unit.pid(), cluster.node(old).mysqld_pid());
}

fn binlog_files(datadir: &Path) -> BTreeSet<String> {
    let files = std::fs::read_dir(datadir).expect("failed to list the data directory");
    let names = files.map(|file| file.expect("failed to read a directory entry").file_name());
    names
        .map(|name| name.to_string_lossy().into_owned())
        .filter(|name| name.starts_with("binlog."))
        .collect()
}

/// Sends SIGTERM to a replica's sidecar, and asserts that it stops mysqld with the configured
/// command and that mysqld stays down.
async fn check_clean_replica_shutdown(
    cluster: &mut Cluster,
    unit: &MockServiceUnit,
    replica: NodeId,
) {
    let node = cluster.node_mut(replica);
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(true));
    wait_for_server_exit(&node.dir.join("mysql")).await;
    let commands = unit.commands();
    assert!(commands.ends_with("stop\n"), "{commands}");
    let starts = commands.matches("start").count();
    println!(
        "{starts} starts were requested, {} start attempts were refused",
        unit.refused_starts()
    );
    let before = unit.refused_starts();
    let tried = eventually(TIMEOUT, async || unit.refused_starts() >= before + 10);
    assert!(
        tried.await,
        "the service unit stopped trying to start mysqld"
    );
    assert_eq!(cluster.node(replica).mysqld_pid(), None);
}

/// A mock service unit that restarts `quorate mysqld` almost immediately whenever it exits.
struct MockServiceUnit {
    dir: PathBuf,
    should_stop: Arc<AtomicBool>,
    child: Arc<Mutex<Option<Child>>>,
    thread: Option<JoinHandle<()>>,
}

impl MockServiceUnit {
    fn start(binary: &str, node: &Path, dir: PathBuf) -> Self {
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).expect("failed to create the service unit's directory");
        let (should_stop, child) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let (config, binary) = (node.join("node.toml"), binary.to_owned());
        let thread = std::thread::Builder::new().spawn({
            let (dir, should_stop, child) = (dir.clone(), should_stop.clone(), Arc::clone(&child));
            move || {
                while !should_stop.load(Ordering::Relaxed) {
                    run_once(&binary, &config, &dir, &child);
                    std::thread::sleep(Duration::from_millis(50));
                }
            }
        });
        Self {
            dir,
            should_stop,
            child,
            thread: Some(thread.expect("failed to spawn a thread")),
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Returns the log of the service commands that the sidecar has run, one per line.
    fn commands(&self) -> String {
        std::fs::read_to_string(self.dir.join("commands")).unwrap_or_default()
    }

    /// Returns the number of starts that were refused because no sidecar had requested them.
    fn refused_starts(&self) -> usize {
        self.log()
            .matches(messages::MYSQLD_START_NOT_REQUESTED)
            .count()
    }

    fn pid(&self) -> Option<u32> {
        let child = self.child.lock().expect("the mutex is poisoned");
        child.as_ref().map(Child::id)
    }
}

impl Drop for MockServiceUnit {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(child) = &mut *self.child.lock().expect("the mutex is poisoned") {
            let _ = child.kill();
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run_once(binary: &str, config: &Path, dir: &Path, child: &Mutex<Option<Child>>) {
    let mut log = OpenOptions::new();
    let log = log.create(true).append(true).open(dir.join("log"));
    let log: File = log.expect("failed to open the service unit's log file");
    let started = Command::new(binary)
        .args(["mysqld", "--config"])
        .arg(config)
        .stdin(Stdio::null())
        .stdout(
            log.try_clone()
                .expect("failed to duplicate the log file handle"),
        )
        .stderr(log)
        .spawn()
        .expect("failed to run the quorate binary");
    std::fs::write(dir.join("main.pid"), started.id().to_string())
        .expect("failed to write main.pid");
    *child.lock().expect("the mutex is poisoned") = Some(started);
    loop {
        let mut child = child.lock().expect("the mutex is poisoned");
        let running = child.as_mut().expect("the child process handle is missing");
        if running
            .try_wait()
            .expect("failed to wait for the child process")
            .is_some()
        {
            *child = None;
            return;
        }
        drop(child);
        std::thread::sleep(Duration::from_millis(5));
    }
}
