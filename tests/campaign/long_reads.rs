//! Long read transactions on replicas, like those of backups or reports. Their metadata locks block
//! replicated DDL.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_tests::{Cluster, SqlClient, SqlError};
use quorate_types::{NodeId, SplitMix64};
use tokio::sync::watch;

/// Timeout for starting a read transaction, because the server may be paused.
const BEGIN_READ_TIMEOUT: Duration = Duration::from_secs(10);
const PROCESSLIST_TIMEOUT: Duration = Duration::from_millis(300);

/// Keeps opening long read transactions on random replicas. It blocks only one replica at a time,
/// so that the other can still take over: a new primary must first apply all transactions.
pub(crate) async fn run_long_reads(
    sockets: Vec<PathBuf>,
    mut random: SplitMix64,
    mut stopped: watch::Receiver<bool>,
) {
    while !*stopped.borrow() {
        let duration = Duration::from_millis(200 + random.below(8000));
        let socket = &sockets[random.below(sockets.len() as u64) as usize];
        let opened =
            tokio::time::timeout(BEGIN_READ_TIMEOUT, begin_read(socket, &mut random)).await;
        let pause = if matches!(opened, Ok(Ok(Some(_)))) {
            duration
        } else {
            Duration::from_millis(100)
        };
        let _ = tokio::time::timeout(pause, stopped.wait_for(|stopped| *stopped)).await;
        // Closing the connection releases its locks.
        drop(opened);
    }
}

async fn begin_read(socket: &Path, random: &mut SplitMix64) -> Result<Option<SqlClient>, SqlError> {
    let mut sql = SqlClient::connect_root(socket).await?;
    let is_replica = sql.value("SELECT @@GLOBAL.super_read_only").await? == "1";
    let tables = "SELECT CONCAT('`', table_schema, '`.`', table_name, '`') FROM information_schema.tables \
                  WHERE table_schema LIKE 'w_\\_%' AND table_type = 'BASE TABLE' ORDER BY 1";
    let tables = sql.rows(tables).await?;
    if !is_replica || tables.is_empty() {
        return Ok(None);
    }
    sql.run("SET SESSION lock_wait_timeout = 2").await?;
    sql.run("START TRANSACTION").await?;
    let (chosen, reads_all) = (random.below(tables.len() as u64), random.below(3) != 0);
    for (index, table) in tables.iter().enumerate() {
        if reads_all || index as u64 == chosen {
            // Ignore errors: the table may have been dropped or be unusable.
            let _ = sql
                .rows(&format!("SELECT 1 FROM {} LIMIT 1", table[0]))
                .await;
        }
    }
    Ok(Some(sql))
}

/// Returns the nodes whose applier is waiting for a table metadata lock.
pub(crate) async fn blocked_appliers(cluster: &Cluster) -> Vec<NodeId> {
    const COUNT_BLOCKED: &str = "SELECT COUNT(*) FROM performance_schema.processlist \
                        WHERE user = 'system user' AND state = 'Waiting for table metadata lock'";
    let queries = cluster.nodes.values().map(async |node| {
        let blocked = async {
            let mut sql = SqlClient::connect_root(&node.socket()).await?;
            sql.value(COUNT_BLOCKED).await
        };
        let blocked = tokio::time::timeout(PROCESSLIST_TIMEOUT, blocked).await;
        matches!(blocked, Ok(Ok(count)) if count != "0").then_some(node.id)
    });
    join_all(queries).await.into_iter().flatten().collect()
}
