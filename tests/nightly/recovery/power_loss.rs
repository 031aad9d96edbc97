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

/// Deals with threats A14, A35.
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
        println!("round {round}: the power of {nodes:?} fails; {primary} was the primary");
        if round == 3 {
            // It was just being stopped.
            power.cluster.node(nodes[0]).signal(Signal::TERM);
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        power.fail(&nodes).await;
        let from = Instant::now();
        let serves = eventually(WHOLE_MAX, async || {
            writer.so_far().first_after(from).is_some()
        });
        assert!(serves.await, "no commit in round {round}");
        power.cluster.wait_until_whole(WHOLE_MAX).await;
    }
    let mut was_named = false;
    for node in power.cluster.nodes.values() {
        let log = std::fs::read(node.log()).expect("read the log");
        let log = String::from_utf8_lossy(&log);
        was_named |= log.contains(messages::ENGINE_MISSING_GTIDS);
        // A copy would hide that the server had dropped tables.
        assert!(
            !log.contains(messages::CLONE_REQUIRED)
                && !log.contains(messages::RECOVERY_REQUIRES_CLONE),
            "node {}",
            node.id
        );
    }
    assert!(was_named, "no statement was without an effect");
    let outcomes = writer.finish().await;
    let migrated = migrations.finish().await;
    let sockets = power.cluster.sockets();
    assert_servers_equal(&sockets, Duration::from_secs(30)).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
    assert!(migrated.len() > 20, "{migrated:?}");
    for socket in &sockets {
        let mut sql = Sql::socket(socket).await.expect("root on the socket");
        for table in &migrated {
            let rows = sql.rows(&format!("SELECT n FROM app.{table}")).await;
            assert_eq!(rows.expect("the table is there").len(), 1, "{table}");
        }
    }
    power.cluster.stop();
}

/// A cluster whose nodes each have a second folder, with what a loss of power leaves of the first.
struct Power {
    cluster: Cluster,
    _shim: tempfile::TempDir,
}

impl Power {
    async fn connect(name: &str) -> Self {
        let options = Options {
            // What it writes otherwise, no library sees.
            mysqld_extra: vec!["--innodb_use_native_aio=OFF".to_owned()],
            ..Options::default()
        };
        let mut cluster = Cluster::start(name, PROGRAM, options).await;
        let primary = cluster.wait_for_primary(WHOLE_MAX).await;
        let mut sql = Sql::port(cluster.node(primary).ports.read_write).await;
        let sql = sql.as_mut().expect("a session");
        sql.run(Writer::TABLE).await.expect("make the table");
        cluster.end_nodes().await;
        let folder = tempfile::tempdir().expect("make a folder");
        let source = "../crates/storage/tests/powerloss/shim.c";
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(source);
        let shim = build_preload(&source, folder.path()).expect("build the shim");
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

    /// Cuts the power of these nodes, and switches it on again.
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
            let log = std::fs::read(node.log()).expect("read the log");
            std::fs::remove_dir_all(&node.dir).expect("take the folder away");
            std::fs::rename(durable(&node.dir), &node.dir).expect("put the other there");
            // A machine that lost its power has the same files, and these would be taken for copies.
            std::fs::remove_file(node.dir.join("raft/birth"))
                .expect("let the folder pass for the same");
            // For people only.
            std::fs::write(node.log(), log).expect("write the log");
            copy_folder(&node.dir);
            node.start(false);
        }
    }
}

fn durable(folder: &Path) -> PathBuf {
    folder.with_extension("durable")
}

fn copy_folder(folder: &Path) {
    let copied = Command::new("cp")
        .args(["-a", "--reflink=auto"])
        .args([folder, &durable(folder)])
        .status();
    assert!(copied.expect("run cp").success(), "copy {folder:?}");
}

/// Makes tables as a dump is loaded, which first drops what is not there. A server that executed that
/// again would drop the table.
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

    /// The tables whose row was acknowledged.
    async fn finish(self) -> Vec<String> {
        self.stop.send_replace(true);
        self.tables.await.expect("it does not panic")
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
