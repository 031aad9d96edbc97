//! Makes a server diverge from the cluster: errant transactions, unlogged changes and replaced
//! directories.

use std::path::Path;
use std::time::Duration;

use crate::node_process::{NodeProcess, Signal};
use crate::polling::eventually;
use crate::sql::SqlClient;

/// The ID of the row that [`make_errant`] inserts. No test writer reaches this ID.
pub const ERRANT_ID: u64 = 999_000_000;

/// Creates an errant transaction, as an overprivileged user could: inserts a row on this server
/// only. The row is durable before the sidecar can notice it.
///
/// # Panics
/// If a statement fails.
pub async fn make_errant(node: &NodeProcess) {
    make_errant_while_paused(node).await;
    node.signal(Signal::CONT);
}

/// Creates an errant transaction like [`make_errant`], but leaves the sidecar paused with SIGSTOP.
///
/// # Panics
/// If a statement fails.
pub async fn make_errant_while_paused(node: &NodeProcess) {
    let mut sql = SqlClient::connect_root(&node.socket())
        .await
        .expect("failed to connect as root");
    // Commits do not wait for replicas to apply them, so the table may not exist here yet.
    let query = "SELECT COUNT(*) FROM app.written";
    let table_exists = eventually(Duration::from_secs(10), async || {
        sql.value(query).await.is_ok()
    });
    assert!(
        table_exists.await,
        "timed out waiting for app.written to reach the replica"
    );
    // The sidecar polls its server ten times a second, and stops it as soon as it finds an errant
    // write.
    node.signal(Signal::STOP);
    for statement in [
        "SET GLOBAL read_only=OFF",
        &format!("INSERT INTO app.written VALUES ({ERRANT_ID}, 'by hand')"),
        // Without this flush, the row might be only in the binlog after a kill. Repair would then
        // discard it from the binlog, and InnoDB would roll it back.
        "FLUSH LOCAL ENGINE LOGS",
        "SET GLOBAL super_read_only=ON",
    ] {
        sql.run(statement).await.expect(statement);
    }
}

/// Asserts that no temporary directory of a clone remains next to the data directory.
///
/// # Panics
/// If one remains.
pub fn assert_no_clone_leftovers(node: &NodeProcess) {
    for name in ["mysql.scratch", "mysql.cloned", "mysql.replaced"] {
        assert!(
            !node.dir.join(name).exists(),
            "the temporary directory {name} was not removed"
        );
    }
}

/// Replaces the directory `to` with a copy of `from`. Both must belong to the calling test.
///
/// # Panics
/// If removing or copying fails.
pub fn replace_dir(from: &Path, to: &Path) {
    std::fs::remove_dir_all(to).expect("failed to remove the directory");
    copy_dir(from, to);
}

/// Recursively copies the directory `from` to `to`. Both must belong to the calling test.
///
/// # Panics
/// If copying fails.
pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("failed to create the directory");
    for entry in std::fs::read_dir(from).expect("failed to list the directory") {
        let entry = entry.expect("failed to read a directory entry");
        let target = to.join(entry.file_name());
        let kind = entry.file_type().expect("failed to read the file type");
        if kind.is_dir() {
            copy_dir(&entry.path(), &target);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target).expect("failed to copy a file");
        }
    }
}

/// Changes a replica's data without a binlog entry or a GTID, so that only a table comparison can notice.
pub async fn change_without_logging(node: &NodeProcess, statement: &str) {
    let statements = [
        "SET SESSION sql_log_bin=0",
        "SET GLOBAL read_only=OFF",
        statement,
        "SET GLOBAL super_read_only=ON",
    ];
    node.root().await.run_all(&statements).await;
}
