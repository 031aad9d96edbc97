//! Fixtures for tests of backups, the binlog archive and point-in-time recovery.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_types::{Gtid, GtidSet, NodeId};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::commands::run_quorate;
use crate::equality::assert_servers_equal;
use crate::options::ClusterOptions;
use crate::polling::eventually;
use crate::sql::SqlClient;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The pause that separates the timestamp of a restore point from the commits before and after it.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// The subdirectory that holds the backups and the archive of the only cluster in `backup_dir`.
#[must_use]
pub fn cluster_backup_dir(backup_dir: &Path) -> PathBuf {
    let mut entries = backup_dir.read_dir().expect("list the backups").flatten();
    entries
        .next()
        .expect("the backup directory is empty")
        .path()
}

/// Waits until the archive in `backup_dir` has all of `gtids`.
///
/// # Panics
/// If the wait times out.
pub async fn wait_until_archived(backup_dir: &Path, gtids: &GtidSet, timeout: Duration) {
    let progress_file = cluster_backup_dir(backup_dir).join("archive/reached.json");
    let archived = || -> Option<GtidSet> {
        let progress: Value = serde_json::from_slice(&std::fs::read(&progress_file).ok()?).ok()?;
        progress["gtid_set"].as_str()?.parse().ok()
    };
    let caught_up = eventually(timeout, async || {
        archived().is_some_and(|set| set.contains_set(gtids))
    });
    assert!(
        caught_up.await,
        "the archive has {:?}, but not all of {gtids}",
        archived()
    );
}

/// A running `quorate archive`.
pub struct Archiver(Child);

impl Archiver {
    #[must_use]
    pub fn start(binary: &str, cluster: &Cluster, backup_dir: &Path) -> Self {
        let mut command = Command::new(binary);
        command.arg("archive").args(cluster.connection_args());
        command.arg("--out").arg(backup_dir).stdin(Stdio::null());
        Self(command.spawn().expect("start the archiver"))
    }

    /// Sends SIGTERM and expects a successful exit.
    pub fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("signal the archiver");
        assert!(self.0.wait().expect("wait for the archiver").success());
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The rows of `app.written` and `app.parts` at a known GTID and time.
pub struct RestorePoint {
    pub last: Gtid,
    /// The time of the restore point, in UTC.
    pub time: String,
    rows: Vec<Vec<String>>,
    /// The status of each scheduled event, in the format of [`EVENT_STATUSES`].
    pub events: String,
}

/// Selects the first letter of each event's status, ordered by name, or `?` if it is replica-side disabled.
pub const EVENT_STATUSES: &str = "SELECT GROUP_CONCAT(IF(STATUS LIKE '%SIDE%', '?', LEFT(STATUS, 1)) \
                                  ORDER BY EVENT_NAME SEPARATOR '') FROM information_schema.EVENTS";

impl RestorePoint {
    /// An event that never runs during a test. [`assert_restores`] checks its status.
    pub const EVENT: &str = "CREATE EVENT app.later ON SCHEDULE EVERY 1 YEAR STARTS '2090-01-01' DO DELETE FROM app.written";

    /// An event that would delete the restored rows at once.
    pub const DISABLED_EVENT: &str =
        "CREATE EVENT app.never ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM app.written";

    /// Creates `app.parts`, with a column whose values depend on a session setting that the binlog does not record.
    pub async fn create_tables(cluster: &Cluster, primary: NodeId) {
        let mut sql = cluster.node(primary).root().await;
        sql.run_all(&[
            "CREATE TABLE app.parts (id INT PRIMARY KEY)",
            "INSERT INTO app.parts VALUES (1), (2)",
            "SET SESSION div_precision_increment = 9",
            "ALTER TABLE app.parts ADD part DECIMAL(40, 20) AS (id / 7) STORED",
        ])
        .await;
    }

    /// Blocks writers briefly and records the current state.
    pub async fn record(cluster: &Cluster, primary: NodeId) -> Self {
        let mut sql = cluster.node(primary).root().await;
        let lock = "LOCK TABLES app.written READ, app.parts READ";
        sql.run(lock).await.expect("lock the tables");
        tokio::time::sleep(QUIET_PERIOD).await;
        let time = sql.value("SELECT CAST(UTC_TIMESTAMP(3) AS CHAR)").await;
        let time = time.expect("read the time");
        let rows = read_rows(&mut sql).await;
        let uuid = sql
            .value("SELECT @@server_uuid")
            .await
            .expect("failed to read the server UUID");
        let executed = sql.gtid_executed().await;
        let primary_gtids = executed.iter();
        let primary_gtids = primary_gtids.filter(|(source, _)| source.to_string() == uuid);
        let (source, interval) = primary_gtids
            .last()
            .expect("the primary has no GTID of its own");
        tokio::time::sleep(QUIET_PERIOD).await;
        sql.run("UNLOCK TABLES").await.expect("unlock the tables");
        let last = Gtid {
            source,
            sequence: interval.end - 1,
        };
        println!("{} rows at {time}, {last}", rows.len());
        let events = sql.value(EVENT_STATUSES).await.expect("read the events");
        Self {
            last,
            time,
            rows,
            events,
        }
    }
}

/// Restores to `at`, bootstraps a new cluster from the result, and compares it with `expected`.
pub async fn assert_restores(binary: &str, backup_dir: &Path, at: &str, expected: &RestorePoint) {
    let options = ClusterOptions {
        nodes: 2,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("backup-restored", binary, options).await;
    let datadir = cluster.node(NodeId(1)).dir.join("mysql");
    let (from, out) = (backup_dir.display(), datadir.display());
    let (from, out) = (from.to_string(), out.to_string());
    let args = ["restore", "--from", &from, "--at", at, "--out", &out];
    println!("{}", run_quorate(binary, &args));
    cluster.start_all().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut sql = cluster.node(NodeId(1)).root().await;
    assert_eq!(read_rows(&mut sql).await, expected.rows, "{at}");
    let old_dir = cluster_backup_dir(backup_dir).display().to_string();
    let status = cluster
        .node(NodeId(1))
        .status()
        .await
        .expect("failed to get the status");
    let id = status["cluster"]
        .as_str()
        .expect("the status has no cluster ID");
    assert!(!old_dir.ends_with(id), "the new cluster has the old ID");
    let is_settled = async || {
        let status = cluster.node(NodeId(1)).http_get("/api/status").await;
        let is_listed = status.is_some_and(|status| status.contains(r#""kind":"events_disabled""#));
        let statuses = sql.value(EVENT_STATUSES).await.expect("read the events");
        statuses == expected.events && is_listed == statuses.contains('?')
    };
    assert!(
        eventually(TIMEOUT, is_settled).await,
        "{:?}, expected {}",
        sql.value(EVENT_STATUSES).await,
        expected.events
    );
    cluster.stop();
}

async fn read_rows(sql: &mut SqlClient) -> Vec<Vec<String>> {
    let query = "SELECT id, note FROM app.written UNION ALL SELECT id, part FROM app.parts ORDER BY id, note";
    sql.rows(query).await.expect("read the rows")
}
