//! mysqldump and mydumper give a consistent dump through every port, with their default options and
//! under writes. Each dump is restored on a plain server.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_tests::{
    Cluster, Haproxy, SqlClient, StandaloneServer, assert_servers_equal, debian_packages,
    free_ports, mysql,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const TABLES: usize = 8;
const DUMPS_PER_PORT: usize = 3;
const ACCOUNT: [&str; 2] = [
    "CREATE USER dump IDENTIFIED BY 'dump'",
    "GRANT SELECT, SHOW VIEW, TRIGGER, LOCK TABLES, RELOAD, PROCESS, REPLICATION CLIENT ON *.* TO dump",
];

#[derive(Clone, Copy, Debug)]
enum DumpTool {
    Mysqldump(&'static [&'static str]),
    Mydumper,
}

const TOOLS: [DumpTool; 3] = [
    DumpTool::Mydumper,
    DumpTool::Mysqldump(&[]),
    DumpTool::Mysqldump(&["--single-transaction"]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dumps_show_one_point_in_time() {
    mydumper().await;
    let (cluster, split_ports, _certs) =
        Cluster::start_with_split_ports("dump-tools", BINARY).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&ACCOUNT).await;
    for table in 0..TABLES {
        let create = format!("CREATE TABLE app.t{table} (id INT PRIMARY KEY, n INT)");
        root.run_all(&[&create, &format!("INSERT INTO app.t{table} VALUES (1, 0)")])
            .await;
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let target = StandaloneServer::create(&cluster.dir.join("target"), 9).await;
    let balanced = free_ports(1)[0];
    let _haproxy = Haproxy::start(&cluster.dir, &round_robin_config(balanced, &cluster)).await;

    let entry = cluster.others(primary)[0];
    let is_done = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(increment_all(cluster.connect(entry).await, is_done.clone()));
    let ports = [
        ("read-only", cluster.node(entry).ports.read_only),
        ("balanced read-only", balanced),
        ("read-write", cluster.node(entry).ports.read_write),
        ("split", split_ports[entry.0 as usize - 1]),
    ];
    let mut points = BTreeSet::new();
    for (name, port) in ports {
        for tool in TOOLS.into_iter().flat_map(|tool| [tool; DUMPS_PER_PORT]) {
            let dir = tempfile::tempdir().expect("failed to create a directory");
            dump(tool, port, dir.path()).await;
            let counters = restore(dir.path(), &target).await;
            assert_eq!(counters.len(), 1, "{tool:?}, {name} port: {counters:?}");
            points.extend(counters);
        }
    }
    is_done.store(true, Ordering::Relaxed);
    writer.await.expect("the writer failed");
    assert_eq!(
        points.len(),
        ports.len() * TOOLS.len() * DUMPS_PER_PORT,
        "writes stopped"
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.primary().await, Some(primary));
    drop(target);
    cluster.stop();
}

/// Spreads the connections of one dump over the read-only ports of all nodes.
fn round_robin_config(port: u16, cluster: &Cluster) -> String {
    let servers = cluster.read_only_ports().into_iter();
    let servers = servers.map(|port| format!("  server s{port} 127.0.0.1:{port}\n"));
    format!(
        "listen reads\n  mode tcp\n  timeout connect 5s\n  timeout client 1m\n  timeout server 1m\n  \
         balance roundrobin\n  bind 127.0.0.1:{port}\n{}",
        servers.collect::<String>()
    )
}

/// Keeps incrementing the counters of all tables in one statement.
async fn increment_all(mut session: SqlClient, is_done: Arc<AtomicBool>) {
    let list = |item: fn(usize) -> String| Vec::from_iter((0..TABLES).map(item)).join(", ");
    let tables = list(|table| format!("t{table}"));
    let update = format!(
        "UPDATE {tables} SET {}",
        list(|table| format!("t{table}.n = t{table}.n + 1"))
    );
    while !is_done.load(Ordering::Relaxed) {
        session.run_all(&[&update]).await;
    }
}

async fn mydumper() -> Command {
    let package = debian_packages("mydumper", &["mydumper"]).await;
    package.tool("mydumper")
}

/// Writes a dump of `app` to SQL files in `dir`.
async fn dump(tool: DumpTool, port: u16, dir: &Path) {
    let mut command = match tool {
        DumpTool::Mydumper => mydumper().await,
        DumpTool::Mysqldump(_) => mysql().await.tool("mysqldump"),
    };
    match tool {
        DumpTool::Mydumper => command.args(["--database=app", "--outputdir"]).arg(dir),
        DumpTool::Mysqldump(options) => {
            let file = format!("--result-file={}", dir.join("app.sql").display());
            command
                .args(["--no-defaults", "--databases", "app", &file])
                .args(options)
        }
    };
    command.args(["--host=127.0.0.1", "--user=dump", "--password=dump"]);
    run(command.arg(format!("--port={port}")).stdin(Stdio::null()));
}

/// Loads the files in `dir` into an empty server, and returns the distinct values of the counters.
async fn restore(dir: &Path, target: &StandaloneServer) -> BTreeSet<String> {
    let mut root = SqlClient::connect_root(&target.socket)
        .await
        .expect("failed to connect");
    root.run_all(&["DROP DATABASE IF EXISTS app", "CREATE DATABASE app"])
        .await;
    let files = dir.read_dir().expect("failed to list the dump");
    // A table's definition sorts before its rows.
    let names: BTreeSet<_> = files
        .flatten()
        .map(|file| file.file_name().to_string_lossy().into_owned())
        .collect();
    let mut script = String::new();
    for name in names
        .iter()
        .filter(|name| name.ends_with(".sql") && !name.ends_with("-create.sql"))
    {
        script += &std::fs::read_to_string(dir.join(name)).expect("failed to read the dump");
    }
    // The server has the GTIDs of the previous dump.
    let lines = script
        .lines()
        .filter(|line| !line.starts_with("SET @@GLOBAL.GTID_PURGED"));
    let path = dir.join("script");
    std::fs::write(&path, Vec::from_iter(lines).join("\n")).expect("failed to write the script");
    let mut load = mysql().await.tool("mysql");
    load.args(["--no-defaults", "--user=root", "--database=app", "--socket"])
        .arg(&target.socket);
    run(load.stdin(std::fs::File::open(path).expect("failed to open the script")));
    let mut counters = BTreeSet::new();
    for table in 0..TABLES {
        let query = format!("SELECT n FROM app.t{table}");
        counters.insert(root.value(&query).await.expect(&query));
    }
    counters
}

fn run(command: &mut Command) {
    let output = command.output().expect("failed to start the tool");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
}
