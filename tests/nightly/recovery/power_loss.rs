//! A power loss under load discards all unsynced data of the Raft logs and of the servers, which do not sync commits.
//! Every acknowledged commit survives.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Signal, Sql, Writer, assert_rows_survived, assert_servers_equal,
    build_preload, eventually, messages,
};
use quorate_types::NodeId;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::PROGRAM;

const WHOLE_MAX: Duration = Duration::from_secs(60);

/// Covers threats A14 (the binlog has transactions that the engine lost) and A35 (an old
/// `DROP TABLE IF EXISTS` runs again).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_commits_survive() {
    let mut power = Power::connect("power").await;
    let ports = power.cluster.read_write_ports();
    let writer = Writer::start(ports.clone(), 4);
    let migrations = Migrations::start(ports);
    for round in 0..5 {
        writer
            .wait_for_more_than(writer.so_far().acknowledged.len() + 300, WHOLE_MAX)
            .await;
        let primary = power.cluster.wait_for_primary(WHOLE_MAX).await;
        let nodes = match round {
            0 | 2 => vec![primary],
            1 | 3 => power.cluster.others(primary)[..1].to_vec(),
            _ => power.cluster.nodes.keys().copied().collect(),
        };
        println!("round {round}: cutting the power of nodes {nodes:?}; node {primary} is the primary");
        if round == 3 {
            // Cut the power in the middle of a clean shutdown.
            power.cluster.node(nodes[0]).signal(Signal::TERM);
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        power.fail(&nodes).await;
        let from = Instant::now();
        let serves = eventually(WHOLE_MAX, async || {
            writer.so_far().first_after(from).is_some()
        });
        assert!(serves.await, "writes did not resume in round {round}");
        power.cluster.wait_until_whole(WHOLE_MAX).await;
    }
    let mut was_named = false;
    for node in power.cluster.nodes.values() {
        let log = std::fs::read(node.log()).expect("failed to read the node's log file");
        let log = String::from_utf8_lossy(&log);
        was_named |= log.contains(messages::ENGINE_MISSING_GTIDS);
        // A clone would hide that the server had wrongly dropped tables.
        assert!(
            !log.contains(messages::CLONE_REQUIRED)
                && !log.contains(messages::RECOVERY_REQUIRES_CLONE),
            "node {} was cloned",
            node.id
        );
    }
    assert!(was_named, "no server restarted with a no-op statement missing from `gtid_executed`, \
         so the test did not cover that case");
    let outcomes = writer.finish().await;
    let migrated = migrations.finish().await;
    let sockets = power.cluster.sockets();
    assert_servers_equal(&sockets, Duration::from_secs(30)).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    assert!(migrated.len() > 20, "{migrated:?}");
    for socket in &sockets {
        let mut sql = Sql::socket(socket).await.expect("failed to connect as root on the Unix socket");
        for table in &migrated {
            let rows = sql.rows(&format!("SELECT n FROM app.{table}")).await;
            assert_eq!(rows.expect("an acknowledged table is missing").len(), 1, "{table}");
        }
    }
    power.cluster.stop();
}

/// A cluster with simulated power loss. A preloaded library maintains a durable copy of each node's
/// directory, which has only the synced data.
struct Power {
    cluster: Cluster,
    _shim: tempfile::TempDir,
}

impl Power {
    async fn connect(name: &str) -> Self {
        let options = Options {
            // The preloaded library cannot intercept writes through native AIO.
            mysqld_extra: vec!["--innodb_use_native_aio=OFF".to_owned()],
            ..Options::default()
        };
        let mut cluster = Cluster::start(name, PROGRAM, options).await;
        let primary = cluster.wait_for_primary(WHOLE_MAX).await;
        let mut sql = Sql::port(cluster.node(primary).ports.read_write).await;
        let sql = sql.as_mut().expect("failed to open a session");
        sql.run(Writer::TABLE).await.expect("failed to create the table");
        cluster.end_nodes().await;
        let folder = tempfile::tempdir().expect("failed to create a temporary directory");
        let source = "../crates/storage/tests/powerloss/shim.c";
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(source);
        let shim = build_preload(&source, folder.path()).expect("failed to build the power loss shim");
        for node in cluster.nodes.values_mut() {
            let live = node.dir.display().to_string();
            let durable = durable(&node.dir).display().to_string();
            copy_folder(&node.dir);
            node.environment = [
                ("LD_PRELOAD", shim.display().to_string()),
                ("PL_LIVE", format!("{live}/")),
                ("PL_DURABLE", format!("{durable}/")),
            ]
            .map(|(name, value)| (name.to_owned(), value))
            .to_vec();
            node.start(false);
        }
        cluster.wait_until_whole(WHOLE_MAX).await;
        Self {
            cluster,
            _shim: folder,
        }
    }

    /// Cuts the power of these nodes, and restarts them from the durable copies of their
    /// directories.
    async fn fail(&mut self, nodes: &[NodeId]) {
        for id in nodes {
            self.cluster.node_mut(*id).kill();
        }
        for id in nodes {
            self.cluster.node(*id).try_signal_mysqld(Signal::KILL);
        }
        for id in nodes {
            self.cluster.kill_node(*id).await;
            let node = self.cluster.node_mut(*id);
            let log = std::fs::read(node.log()).expect("failed to read the node's log file");
            std::fs::remove_dir_all(&node.dir).expect("failed to remove the node's directory");
            std::fs::rename(durable(&node.dir), &node.dir).expect("failed to move the durable copy into place");
            // A real power loss keeps the same files. Remove the file by which the node would
            // detect a copied Raft directory.
            std::fs::remove_file(node.dir.join("raft/birth"))
                .expect("failed to remove the Raft directory's `birth` file");
            // Keep the complete text log, which is only for diagnostics.
            std::fs::write(node.log(), log).expect("failed to write the node's log file");
            copy_folder(&node.dir);
            node.start(false);
        }
    }
}

fn durable(folder: &Path) -> PathBuf {
    folder.with_extension("durable")
}

/// Copies a node's directory to the path of its durable copy.
fn copy_folder(folder: &Path) {
    let copied = Command::new("cp")
        .args(["-a", "--reflink=auto"])
        .args([folder, &durable(folder)])
        .status();
    assert!(copied.expect("failed to run cp").success(), "failed to copy {folder:?}");
}

/// A background task that creates tables as a dump does, with `DROP TABLE IF EXISTS` first. A
/// server that executed that no-op statement a second time would drop the new table.
struct Migrations {
    stop: watch::Sender<bool>,
    tables: JoinHandle<Vec<String>>,
}

impl Migrations {
    fn start(ports: Vec<u16>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let tables = tokio::spawn(async move {
            let mut made = Vec::new();
            for number in 0_usize.. {
                if *stopped.borrow() {
                    break;
                }
                let table = format!("m{number}");
                if make_table(ports[number % ports.len()], &table).await {
                    made.push(table);
                }
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
            made
        });
        Self { stop, tables }
    }

    /// Stops the task, and returns the tables whose insert was acknowledged.
    async fn finish(self) -> Vec<String> {
        self.stop.send_replace(true);
        self.tables.await.expect("the table creation task panicked")
    }
}

async fn make_table(port: u16, table: &str) -> bool {
    let Ok(mut sql) = Sql::port(port).await else {
        return false;
    };
    for statement in [
        format!("DROP TABLE IF EXISTS app.{table}"),
        format!("CREATE TABLE app.{table} (n INT PRIMARY KEY)"),
        format!("INSERT INTO app.{table} VALUES (1)"),
    ] {
        let ran = sql.run_within(&statement, Duration::from_secs(20)).await;
        if ran.is_err() {
            return false;
        }
    }
    true
}
