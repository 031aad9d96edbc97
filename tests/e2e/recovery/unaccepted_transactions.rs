//! Transactions that an isolated primary wrote to its binlog, but that were never accepted, are gone after it is killed
//! and rejoins. Without the binlog truncation, MySQL's crash recovery would commit them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::{FindOptions, Settings, default_cache, find_or_fetch};
use quorate_tests::{
    Cluster, Options, Signal, Sql, SqlError, assert_servers_equal, binlog_comes_to_hold,
    copy_folder, eventually, free_ports, wait_until_server_ended,
};
use tokio::task::JoinHandle;

use crate::PROGRAM;

const ROW: &str = "a row that nobody accepted";
const TABLE: &str = "a_table_that_nobody_accepted";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn are_discarded_when_the_primary_rejoins() {
    let program = PROGRAM;
    let mut cluster = Cluster::start("tail", program, Options::default()).await;
    let old = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let mut sql = Sql::port(cluster.node(old).ports.read_write)
        .await
        .expect("failed to connect");
    for statement in [
        "CREATE TABLE app.kept (id INT PRIMARY KEY, note VARCHAR(64))",
        "INSERT INTO app.kept VALUES (1, 'a row that was accepted')",
    ] {
        sql.run(statement).await.expect(statement);
    }

    // Start two transactions that reach the primary's binlog but no other node.
    let (socket, data) = (
        cluster.node(old).socket(),
        cluster.node(old).dir.join("mysql"),
    );
    let sessions = [
        Sql::socket(&socket).await.expect("failed to connect"),
        Sql::socket(&socket).await.expect("failed to connect"),
    ];
    cluster.links.isolate(old, true);
    let [first, second] = sessions;
    let insert = hang(first, format!("INSERT INTO app.kept VALUES (2, '{ROW}')"));
    assert!(
        binlog_comes_to_hold(&data, ROW).await,
        "no row logged"
    );
    let create = hang(
        second,
        format!("CREATE TABLE app.{TABLE} (id INT PRIMARY KEY)"),
    );
    assert!(
        binlog_comes_to_hold(&data, TABLE).await,
        "no DDL logged"
    );

    // The other nodes elect a new primary that has neither transaction.
    let survivor = cluster.others(old)[0];
    let mut sql = Sql::port(cluster.node(survivor).ports.read_write)
        .await
        .expect("failed to connect to another node");
    sql.run("INSERT INTO app.kept VALUES (3, 'a row of the next primary')")
        .await
        .expect("failed to commit on the new primary");
    assert!(!insert.is_finished() && !create.is_finished(), "a pending statement returned");

    let node = cluster.node_mut(old);
    node.signal(Signal::KILL);
    node.signal_mysqld(Signal::KILL);
    node.kill();
    for hung in [insert, create] {
        let outcome = hung.await.expect("the client task panicked");
        assert!(matches!(outcome, Err(SqlError::Unknown(_))), "{outcome:?}");
    }
    let copy = cluster.dir.join("copy");
    wait_until_server_ended(&data).await;
    copy_folder(&data, &copy);
    cluster.links.heal();
    cluster.node_mut(old).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;

    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_only_accepted(&cluster).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);

    // Control experiment: start a stock server on a copy whose binlog was not truncated.
    let server = Uncut::start(&copy).await;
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

fn hang(mut session: Sql, statement: String) -> JoinHandle<Result<(), SqlError>> {
    tokio::spawn(async move { session.run(&statement).await })
}

/// Returns the row IDs of `app.kept` and the names of the tables in `app`, each as a
/// comma-separated list.
async fn contents(socket: &Path) -> (String, String) {
    let mut sql = Sql::socket(socket).await.expect("failed to connect as root");
    let rows = sql
        .value("SELECT GROUP_CONCAT(id ORDER BY id) FROM app.kept")
        .await;
    let tables = sql
        .value(
            "SELECT GROUP_CONCAT(table_name ORDER BY table_name) FROM information_schema.tables \
             WHERE table_schema = 'app'",
        )
        .await;
    (rows.expect("failed to list the rows"), tables.expect("failed to list the tables"))
}

/// A stock mysqld that runs on a data directory as it is, without Quorate's binlog repair.
struct Uncut {
    child: Child,
    socket: PathBuf,
}

impl Uncut {
    async fn start(data: &Path) -> Self {
        let find = FindOptions {
            explicit: std::env::var_os("QUORATE_MYSQLD").map(PathBuf::from),
            cache: default_cache(),
        };
        let installation = find_or_fetch(&find, &|_| {}).await.expect("failed to find MySQL");
        let socket = data.with_extension("sock");
        let settings = Settings::new(99, free_ports(1)[0], socket.clone());
        let log = std::fs::File::create(data.with_extension("log")).expect("failed to create the log file");
        let mut command = Command::new(installation.executable());
        command
            .args(&installation.mysqld[1..])
            .arg("--no-defaults")
            .args(&installation.options)
            .args(settings.argv(installation.version, data))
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
        let up = eventually(Duration::from_secs(60), async || {
            Sql::socket(&server.socket).await.is_ok()
        })
        .await;
        assert!(up, "mysqld did not start on {}", data.display());
        server
    }
}

impl Drop for Uncut {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
