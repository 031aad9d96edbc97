//! A backup and the archive, taken while clients write, a primary dies and returns, give every moment since: a new
//! cluster begins with the rows of the chosen transaction, another one with those of the chosen second.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Signal, Sql, Writer, assert_servers_equal, eventually, mysql,
};
use quorate_types::{Gtid, GtidSet, NodeId};

const SOON: Duration = Duration::from_secs(20);
/// The archive is to be no further behind while nodes answer.
const BEHIND_MAX: Duration = Duration::from_secs(3);
/// Never runs here: what counts is whether it would.
pub(crate) const EVENT: &str = "CREATE EVENT app.later ON SCHEDULE EVERY 1 YEAR STARTS '2090-01-01' DO DELETE FROM app.written";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_archive_give_any_moment() {
    let program = env!("CARGO_BIN_EXE_quorate-under-test");
    let store = tempfile::tempdir().expect("a folder for backups");
    let mut cluster = Cluster::start("backup", program, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = cluster.node(primary).root().await;
    for statement in [Writer::TABLE, EVENT] {
        sql.run(statement).await.expect(statement);
    }
    let writer = Writer::steady(cluster.read_write_ports(), 2);
    let archive = Archive::start(program, &cluster, store.path());
    writer.wait_for_more_than(50, SOON).await;
    let out = store.path().display().to_string();
    let nodes = nodes(&cluster);
    let nodes = nodes.iter().map(String::as_str);
    let backup: Vec<_> = ["backup", "--out", &out].into_iter().chain(nodes).collect();
    println!("{}", quorate(program, &backup));
    assert!(!cluster.node(primary).dir.join("backup").exists());

    define_with_own_settings(&cluster, primary).await;
    // The restore can replay this UPDATE only row by row.
    for statement in [
        "CREATE TABLE app.list (pos INT, UNIQUE (pos))",
        "INSERT INTO app.list VALUES (1), (2), (3)",
        "UPDATE app.list SET pos = pos + 1 ORDER BY pos DESC",
    ] {
        sql.run(statement).await.expect(statement);
    }
    let before = Held::at(&cluster, primary).await;
    cluster.kill_node(primary).await;
    let next = cluster
        .wait_for_primary_among(&cluster.others(primary), SOON)
        .await;
    let acknowledged = writer.so_far().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 50, SOON).await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    // There and back: each server's own transactions are in several places of the archive.
    let back = ["switchover", "--to", &primary.to_string()];
    cluster.ask(next, &back).await.expect("switch back");
    let acknowledged = writer.so_far().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 50, SOON).await;
    let after = Held::at(&cluster, primary).await;
    writer.wait_for_more_than(acknowledged + 100, SOON).await;
    let outcomes = writer.finish().await;
    println!(
        "{} rows, longest pause {:?}",
        outcomes.acknowledged.len(),
        outcomes.longest_gap()
    );

    let all = executed(&mut cluster.node(next).root().await).await;
    let files = store_of(store.path()).join("archive");
    let caught_up = eventually(BEHIND_MAX, async || open_and_closed(&files).await == all);
    assert!(caught_up.await, "the archive is behind");
    archive.end();
    // Ended at any moment, and started again.
    let archive = Archive::start(program, &cluster, store.path());
    let closed = eventually(SOON, async || gtids_of_the_tool(&files).await == all);
    assert!(
        closed.await,
        "the tool reads other transactions than the servers have"
    );
    archive.end();
    cluster.stop();

    println!("{}", quorate(program, &["backup", "--list", &out]));
    let gtid = before.last.to_string();
    is_restored(program, store.path(), &gtid, &before).await;
    let time = format!("{} UTC", after.time);
    is_restored(program, store.path(), &time, &after).await;
}

/// The values of the new column depend on what only this session has.
pub(crate) async fn define_with_own_settings(cluster: &Cluster, primary: NodeId) {
    let mut sql = cluster.node(primary).root().await;
    for statement in [
        "CREATE TABLE app.parts (id INT PRIMARY KEY)",
        "INSERT INTO app.parts VALUES (1), (2)",
        "SET SESSION div_precision_increment = 9",
        "ALTER TABLE app.parts ADD part DECIMAL(40, 20) AS (id / 7) STORED",
    ] {
        sql.run(statement).await.expect(statement);
    }
}

/// The rows at a moment at which nobody writes them.
pub(crate) struct Held {
    pub(crate) last: Gtid,
    time: String,
    rows: Vec<Vec<String>>,
}

impl Held {
    pub(crate) async fn at(cluster: &Cluster, primary: NodeId) -> Self {
        let mut sql = cluster.node(primary).root().await;
        sql.run("LOCK TABLES app.written READ, app.parts READ")
            .await
            .expect("lock the tables");
        // Commits that are under way end; the moment is between two that are half a second apart.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let time = sql
            .value("SELECT CAST(UTC_TIMESTAMP(3) AS CHAR)")
            .await
            .expect("a time");
        let rows = rows(&mut sql).await;
        let own = sql.value("SELECT @@server_uuid").await.expect("a uuid");
        let executed = executed(&mut sql).await;
        let own = executed
            .iter()
            .filter(|(source, _)| source.to_string() == own);
        let (source, interval) = own.last().expect("it wrote something");
        tokio::time::sleep(Duration::from_millis(300)).await;
        sql.run("UNLOCK TABLES").await.expect("unlock it");
        let last = Gtid {
            source,
            sequence: interval.end - 1,
        };
        println!("{} rows at {time}, {last}", rows.len());
        Self { last, time, rows }
    }
}

/// Makes a cluster of the moment.
pub(crate) async fn is_restored(program: &str, store: &Path, at: &str, expected: &Held) {
    let options = Options {
        nodes: 2,
        ..Options::default()
    };
    let mut cluster = Cluster::lay_out("backup-restored", program, options).await;
    let data = cluster
        .node(NodeId(1))
        .dir
        .join("mysql")
        .display()
        .to_string();
    let from = store.display().to_string();
    let words = ["restore", "--from", &from, "--at", at, "--out", &data];
    println!("{}", quorate(program, &words));
    cluster.start_all().await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    let mut sql = cluster.node(NodeId(1)).root().await;
    assert_eq!(rows(&mut sql).await, expected.rows, "{at}");
    let old = store_of(store).display().to_string();
    let status = cluster.node(NodeId(1)).status().await.expect("a status");
    let id = status["cluster"].as_str().expect("an id");
    assert!(!old.ends_with(id), "the new cluster has the old one's id");
    // The primary runs events, and nobody else does.
    let state = "SELECT STATUS FROM information_schema.EVENTS";
    let runs = eventually(SOON, async || {
        sql.value(state).await.is_ok_and(|state| state == "ENABLED")
    });
    assert!(runs.await, "the event is not enabled");
    cluster.stop();
}

async fn rows(sql: &mut Sql) -> Vec<Vec<String>> {
    let all = "SELECT id, note FROM app.written UNION ALL SELECT id, part FROM app.parts ORDER BY id, note";
    sql.rows(all).await.expect("rows")
}

async fn executed(sql: &mut Sql) -> GtidSet {
    let set = sql.value("SELECT @@GLOBAL.gtid_executed").await;
    let set = set.expect("its set").replace('\n', "");
    set.parse().expect("a set")
}

/// The folder of the only cluster.
pub(crate) fn store_of(store: &Path) -> PathBuf {
    let mut folders = store.read_dir().expect("a folder").flatten();
    folders.next().expect("a cluster's folder").path()
}

/// How commands reach the cluster.
pub(crate) fn nodes(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.nodes.values();
    let addresses: Vec<_> = nodes
        .map(|node| format!("127.0.0.1:{}", node.ports.grpc))
        .collect();
    let mut words = vec!["--addr".to_owned(), addresses.join(",")];
    let certs = cluster.dir.join("certs");
    if certs.exists() {
        words.extend(["--certs".to_owned(), certs.display().to_string()]);
    }
    words
}

pub(crate) fn quorate(program: &str, words: &[&str]) -> String {
    let output = Command::new(program)
        .args(words)
        .output()
        .expect("run quorate");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    assert!(output.status.success(), "{words:?}: {said}");
    said
}

/// `quorate archive`, as a service runs it.
pub(crate) struct Archive(Child);

impl Archive {
    pub(crate) fn start(program: &str, cluster: &Cluster, store: &Path) -> Self {
        let mut command = Command::new(program);
        command.arg("archive").args(nodes(cluster)).arg("--out");
        Self(
            command
                .arg(store)
                .stdin(Stdio::null())
                .spawn()
                .expect("start the archive"),
        )
    }

    pub(crate) fn end(mut self) {
        let pid = i32::try_from(self.0.id()).ok();
        let pid = pid.and_then(rustix::process::Pid::from_raw);
        let pid = pid.expect("a process id");
        rustix::process::kill_process(pid, Signal::TERM).expect("end the archive");
        assert!(self.0.wait().expect("it ends").success());
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The transactions of the archive with those of the file that still grows.
async fn open_and_closed(archive: &Path) -> GtidSet {
    let files = archive
        .read_dir()
        .expect("an archive")
        .flatten()
        .map(|file| file.path());
    let is_binlog = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("binlog.0"))
    };
    let mut files: Vec<_> = files.filter(is_binlog).collect();
    files.sort();
    gtids(files).await
}

/// The transactions of the files in the index.
async fn gtids_of_the_tool(archive: &Path) -> GtidSet {
    let index = std::fs::read_to_string(archive.join("binlog.index")).unwrap_or_default();
    gtids(index.lines().map(|line| archive.join(line)).collect()).await
}

/// As MySQL's own tool reads them, each once, and with right checksums.
async fn gtids(files: Vec<PathBuf>) -> GtidSet {
    let mut set = GtidSet::new();
    if files.is_empty() {
        return set;
    }
    let mut tool = mysql().await.tool("mysqlbinlog");
    tool.args(["--verify-binlog-checksum", "--base64-output=DECODE-ROWS"]);
    let output = tool.args(files).output().expect("run mysqlbinlog");
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let next = line.split("GTID_NEXT= '").nth(1);
        let gtid = next.and_then(|rest| rest.split('\'').next());
        if let Some(gtid) = gtid.filter(|gtid| *gtid != "AUTOMATIC") {
            let new = set.insert(gtid.parse().expect("a GTID"));
            assert!(new, "{gtid} comes twice");
        }
    }
    set
}
