//! Transactions that an isolated primary wrote to its binlog, but that were never accepted, are gone after it is killed
//! and rejoins. Without the binlog truncation, MySQL's crash recovery would commit them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{InstallationSearchOptions, MysqldSettings, default_cache, find_or_fetch};
use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, SqlError, assert_servers_equal, copy_dir,
    eventually, free_ports, wait_for_binlog_text, wait_for_server_exit,
};
use tokio::task::JoinHandle;

use crate::BINARY;

const ROW: &str = "a row that nobody accepted";
const TABLE: &str = "a_table_that_nobody_accepted";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn are_discarded_when_the_primary_rejoins() {
    let binary = BINARY;
    let mut cluster = Cluster::start("tail", binary, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let mut sql = cluster.connect(old).await;
    sql.run_all(&[
        "CREATE TABLE app.kept (id INT PRIMARY KEY, note VARCHAR(64))",
        "INSERT INTO app.kept VALUES (1, 'a row that was accepted')",
    ])
    .await;

    // Start two transactions that reach the primary's binlog but no other node.
    let (socket, datadir) = (
        cluster.node(old).socket(),
        cluster.node(old).dir.join("mysql"),
    );
    let sessions = [
        SqlClient::connect_root(&socket)
            .await
            .expect("failed to connect"),
        SqlClient::connect_root(&socket)
            .await
            .expect("failed to connect"),
    ];
    cluster.links.isolate(old, true);
    let [first, second] = sessions;
    let insert = spawn_statement(first, format!("INSERT INTO app.kept VALUES (2, '{ROW}')"));
    assert!(wait_for_binlog_text(&datadir, ROW).await, "no row logged");
    let create = spawn_statement(
        second,
        format!("CREATE TABLE app.{TABLE} (id INT PRIMARY KEY)"),
    );
    assert!(wait_for_binlog_text(&datadir, TABLE).await, "no DDL logged");

    // The other nodes elect a new primary that has neither transaction.
    let survivor = cluster.others(old)[0];
    let mut sql = cluster.connect(survivor).await;
    sql.run("INSERT INTO app.kept VALUES (3, 'a row of the next primary')")
        .await
        .expect("failed to commit on the new primary");
    assert!(
        !insert.is_finished() && !create.is_finished(),
        "a pending statement returned"
    );

    let node = cluster.node_mut(old);
    node.signal(Signal::KILL);
    node.signal_mysqld(Signal::KILL);
    node.kill();
    for pending in [insert, create] {
        let outcome = pending.await.expect("the client task panicked");
        assert!(matches!(outcome, Err(SqlError::Unknown(_))), "{outcome:?}");
    }
    let copy = cluster.dir.join("copy");
    wait_for_server_exit(&datadir).await;
    copy_dir(&datadir, &copy);
    cluster.links.heal();
    cluster.node_mut(old).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;

    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_only_accepted(&cluster).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);

    // Control experiment: start a stock server on a copy whose binlog was not truncated.
    let server = UnrepairedServer::start(&copy).await;
    let (rows, tables) = contents(&server.socket).await;
    assert_eq!(rows, "1,2", "crash recovery did not commit the row");
    assert_eq!(tables, format!("{TABLE},kept"), "expected both tables");
    drop(server);
    cluster.stop();
}

async fn assert_only_accepted(cluster: &Cluster) {
    for socket in cluster.sockets() {
        let (rows, tables) = contents(&socket).await;
        assert_eq!(
            (rows.as_str(), tables.as_str()),
            ("1,3", "kept"),
            "{}",
            socket.display()
        );
    }
}

fn spawn_statement(mut session: SqlClient, statement: String) -> JoinHandle<Result<(), SqlError>> {
    tokio::spawn(async move { session.run(&statement).await })
}

/// Returns the row IDs of `app.kept` and the names of the tables in `app`, each as a
/// comma-separated list.
async fn contents(socket: &Path) -> (String, String) {
    let mut sql = SqlClient::connect_root(socket)
        .await
        .expect("failed to connect as root");
    let rows = sql
        .value("SELECT GROUP_CONCAT(id ORDER BY id) FROM app.kept")
        .await;
    let tables = sql
        .value(
            "SELECT GROUP_CONCAT(table_name ORDER BY table_name) FROM information_schema.tables \
             WHERE table_schema = 'app'",
        )
        .await;
    (
        rows.expect("failed to list the rows"),
        tables.expect("failed to list the tables"),
    )
}

/// A stock mysqld that runs on a data directory as it is, without Quorate's binlog repair.
struct UnrepairedServer {
    child: Child,
    socket: PathBuf,
}

impl UnrepairedServer {
    async fn start(datadir: &Path) -> Self {
        let find = InstallationSearchOptions {
            explicit: std::env::var_os("QUORATE_MYSQLD").map(PathBuf::from),
            cache: default_cache(),
        };
        let installation = find_or_fetch(&find, &|_| {})
            .await
            .expect("failed to find MySQL");
        let socket = datadir.with_extension("sock");
        let settings = MysqldSettings::new(99, free_ports(1)[0], socket.clone());
        let log = std::fs::File::create(datadir.with_extension("log"))
            .expect("failed to create the log file");
        let mut command = Command::new(installation.executable());
        command
            .args(&installation.mysqld[1..])
            .arg("--no-defaults")
            .args(&installation.options)
            .args(settings.argv(installation.version, datadir))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("failed to clone the file handle"))
            .stderr(log);
        if rustix::process::geteuid().is_root() {
            command.arg("--user=root");
        }
        let server = Self {
            child: command.spawn().expect("failed to start mysqld"),
            socket,
        };
        let is_ready = eventually(Duration::from_secs(60), async || {
            SqlClient::connect_root(&server.socket).await.is_ok()
        })
        .await;
        assert!(is_ready, "mysqld did not start on {}", datadir.display());
        server
    }
}

impl Drop for UnrepairedServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
