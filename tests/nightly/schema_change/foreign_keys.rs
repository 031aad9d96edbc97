//! Online schema changes of tables that have foreign keys, or that foreign keys reference.
//!
//! Each case has two sets of tables, which receive the same writes in the same transactions. One set is altered online,
//! and the other by MySQL itself.

mod cutover;
mod failures;
mod families;
mod large_cascade;
mod tables;
mod workload;

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, SqlClient, SqlError, client_port_tls_config, eventually,
};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use self::tables::TableSet;
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster whose read-write ports alter large tables online.
pub(super) async fn start_cluster(name: &str, options: ClusterOptions) -> (Cluster, TempDir) {
    let entry = EntryPoint::for_test(name);
    start_cluster_of(BINARY, name, ClusterOptions { entry, ..options }).await
}

/// Starts such a cluster with the version in `binary`.
async fn start_cluster_of(binary: &str, name: &str, options: ClusterOptions) -> (Cluster, TempDir) {
    let certs = tempfile::tempdir().expect("failed to create a temporary directory");
    let ports = client_port_tls_config(&certs.path().join("ports"), BINARY);
    let options = ClusterOptions {
        config: ports + "alter_table = \"online\"\n",
        ..options
    };
    (Cluster::start(name, binary, options).await, certs)
}

/// Returns whether a failover or a cutover explains `error`, so that an application would retry.
pub(super) fn is_transient(error: &SqlError) -> bool {
    matches!(
        error,
        SqlError::Unknown(_)
            | SqlError::Server {
                code: 1205 | 1213 | 1412 | 1927,
                ..
            }
    )
}

/// An `ALTER TABLE` that runs in the background. The task returns the info text of the response.
struct PendingAlter(JoinHandle<Result<String, SqlError>>);

impl PendingAlter {
    /// Alters `$t` through the session `sql`, and returns when all rows are copied and the cutover waits for its lock.
    /// The returned session holds a metadata lock, which blocks the cutover until its transaction ends.
    async fn start_and_block_cutover(
        cluster: &Cluster,
        mut sql: SqlClient,
        tables: &TableSet,
        change: &str,
    ) -> (Self, SqlClient) {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut blocker = cluster.node(primary).root().await;
        let read = tables.expand("SELECT 1 FROM $t LIMIT 1");
        blocker.run_all(&["BEGIN", &read]).await;
        let statement = tables.expand(&format!("ALTER TABLE $t {change}"));
        let task = tokio::spawn(async move { sql.run_for_info(&statement).await });
        let find_lock_request = tables.expand(
            "SELECT 1 FROM performance_schema.metadata_locks WHERE CONCAT(OBJECT_SCHEMA, '.', OBJECT_NAME) = '$t' \
             AND LOCK_TYPE = 'SHARED_NO_READ_WRITE' AND LOCK_STATUS = 'PENDING'",
        );
        let is_blocked = eventually(TIMEOUT, async || {
            task.is_finished() || blocker.value(&find_lock_request).await.is_ok()
        });
        assert!(is_blocked.await, "{change}: the cutover did not start");
        assert!(
            !task.is_finished(),
            "{change}: ended before the cutover: {:?}",
            task.await
        );
        (Self(task), blocker)
    }

    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    async fn result(self) -> Result<String, SqlError> {
        let joined = tokio::time::timeout(4 * TIMEOUT, self.0).await;
        let joined = joined.expect("the schema change timed out");
        joined.expect("the statement's task panicked")
    }

    async fn assert_completes_online(self) {
        let info = self.result().await.expect("the schema change failed");
        assert!(info.ends_with("Quorate: online"), "{info}");
    }
}
