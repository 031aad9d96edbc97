//! Clients that write as `root` on mysqld's Unix socket as soon as it accepts connections, as
//! startup scripts do. Like any other acknowledged write, these must never be lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{Cluster, SqlClient, SqlError, wait_for};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::checks::Violation;
use crate::load::{ClientHistory, StatementOutcome};

const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const WRITES_PER_START: u64 = 5;
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed for the bootstrap node to become primary. This takes a few seconds on an idle
/// machine.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates databases on a server that is about to start, and returns the names of those that were
/// acknowledged.
async fn write_during_bootstrap(socket: PathBuf, stopped: watch::Receiver<bool>) -> Vec<String> {
    let mut created = Vec::new();
    while !*stopped.borrow() && created.len() < WRITES_PER_START as usize {
        let name = format!("early_{}", created.len());
        let create = async {
            let mut sql = SqlClient::connect_root(&socket).await?;
            sql.run(&format!("CREATE DATABASE {name}")).await
        };
        match tokio::time::timeout(STATEMENT_TIMEOUT, create).await {
            Ok(Ok(())) => created.push(name),
            _ => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
    created
}

/// Handle to one writer per server, which inserts a few rows immediately after each restart of that
/// server.
pub(crate) struct StartupWriters {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl StartupWriters {
    pub(crate) fn start(sockets: &[PathBuf], history: &ClientHistory) -> Self {
        let (stop, stopped) = watch::channel(false);
        let writers = sockets.iter().map(|socket| {
            tokio::spawn(write_after_each_start(
                socket.clone(),
                history.clone(),
                stopped.clone(),
            ))
        });
        Self {
            tasks: writers.collect(),
            stop,
        }
    }

    pub(crate) async fn finish(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a startup writer panicked");
        }
    }
}

async fn write_after_each_start(
    socket: PathBuf,
    history: ClientHistory,
    stopped: watch::Receiver<bool>,
) {
    while !*stopped.borrow() {
        let session =
            tokio::time::timeout(STATEMENT_TIMEOUT, SqlClient::connect_root(&socket)).await;
        let Ok(Ok(mut sql)) = session else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        for _ in 0..WRITES_PER_START {
            let id = history.next_id();
            let insert = format!("INSERT INTO app.inserted (id) VALUES ({id})");
            let outcome = StatementOutcome::from(sql.run_within(&insert, STATEMENT_TIMEOUT).await);
            history.record_socket_insert(id, outcome);
            if outcome == StatementOutcome::Unknown {
                break;
            }
        }
        wait_for_disconnect(&mut sql, &stopped).await;
    }
}

/// Waits until the connection is lost or the writers are stopped.
async fn wait_for_disconnect(sql: &mut SqlClient, stopped: &watch::Receiver<bool>) {
    while !*stopped.borrow() {
        let alive = tokio::time::timeout(STATEMENT_TIMEOUT, sql.run("DO 1")).await;
        match alive {
            Ok(Ok(()) | Err(SqlError::Server { .. })) => {}
            _ => return,
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Bootstraps the cluster while `root` creates databases through the socket of the bootstrap node's
/// mysqld.
///
/// # Errors
/// Fails if no node becomes primary, or if an acknowledged database is lost.
pub(crate) async fn bootstrap_with_writes(
    cluster: &mut Cluster,
    timeout: Duration,
) -> Result<(), Violation> {
    let (stop, stopped) = watch::channel(false);
    let socket = cluster.sockets().swap_remove(0);
    let writer = tokio::spawn(write_during_bootstrap(socket.clone(), stopped));
    for (index, node) in cluster.nodes.values_mut().enumerate() {
        node.start(index == 0);
    }
    let has_primary = wait_for(BOOTSTRAP_TIMEOUT.min(timeout), async || {
        cluster.primary().await.is_some()
    });
    let has_primary = has_primary.await;
    stop.send_replace(true);
    let created = writer.await.expect("the bootstrap writer panicked");
    println!(
        "root created the databases {created:?} on the bootstrap node's socket during startup"
    );
    if !has_primary {
        let statuses = cluster.statuses().await;
        return Err(Violation(format!(
            "no node became primary after root created the databases {created:?} on the bootstrap \
             node's socket: {statuses:?}"
        )));
    }
    cluster.wait_until_healthy(timeout).await;
    let mut missing = Ok(Vec::new());
    // Retry, because another node may be primary by now and this server may be lagging.
    let has_all = wait_for(STATEMENT_TIMEOUT, async || {
        missing = missing_databases(&socket, &created).await;
        missing.as_ref().is_ok_and(Vec::is_empty)
    });
    match has_all.await {
        true => Ok(()),
        false => Err(Violation(format!(
            "root created the databases {created:?} on the bootstrap node's socket, but acknowledged \
             ones are missing: {missing:?}"
        ))),
    }
}

/// Returns the databases in `created` that are missing on the server.
///
/// # Errors
/// Fails if the server is unreachable.
async fn missing_databases(socket: &Path, created: &[String]) -> Result<Vec<String>, SqlError> {
    let mut sql = SqlClient::connect_root(socket).await?;
    let rows = sql.rows("SHOW DATABASES").await?;
    let is_missing = |name: &&String| !rows.iter().any(|row| row[0] == **name);
    Ok(created.iter().filter(is_missing).cloned().collect())
}
