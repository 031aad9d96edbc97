//! Clients that write as `root` on mysqld's Unix socket as soon as it accepts connections, as
//! startup scripts do. Like any other acknowledged write, these must never be lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{Cluster, Sql, SqlError, wait_for};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::checks::Violation;
use crate::load::{Fate, Shared};

const LOOK: Duration = Duration::from_millis(5);
const WRITES: u64 = 5;
const PATIENCE: Duration = Duration::from_secs(20);
/// Time allowed for the bootstrap node to become primary. This takes a few seconds on an idle
/// machine.
const FOUNDED: Duration = Duration::from_secs(60);

/// Creates databases on a server that is about to start, and returns the names of those that were
/// acknowledged.
async fn write_while_founded(socket: PathBuf, stopped: watch::Receiver<bool>) -> Vec<String> {
    let mut made = Vec::new();
    while !*stopped.borrow() && made.len() < WRITES as usize {
        let name = format!("early_{}", made.len());
        let create = async {
            let mut sql = Sql::socket(&socket).await?;
            sql.run(&format!("CREATE DATABASE {name}")).await
        };
        match tokio::time::timeout(PATIENCE, create).await {
            Ok(Ok(())) => made.push(name),
            _ => tokio::time::sleep(LOOK).await,
        }
    }
    made
}

/// Handle to one writer per server, which inserts a few rows immediately after each restart of that
/// server.
pub(crate) struct Early {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Early {
    pub(crate) fn start(sockets: &[PathBuf], shared: &Shared) -> Self {
        let (stop, stopped) = watch::channel(false);
        let writers = sockets.iter().map(|socket| {
            tokio::spawn(write_early(socket.clone(), shared.clone(), stopped.clone()))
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

async fn write_early(socket: PathBuf, shared: Shared, stopped: watch::Receiver<bool>) {
    while !*stopped.borrow() {
        let session = tokio::time::timeout(PATIENCE, Sql::socket(&socket)).await;
        let Ok(Ok(mut sql)) = session else {
            tokio::time::sleep(LOOK).await;
            continue;
        };
        for _ in 0..WRITES {
            let id = shared.next_id();
            let insert = format!("INSERT INTO app.inserted (id) VALUES ({id})");
            let fate = Fate::from(sql.run_within(&insert, PATIENCE).await);
            shared.end_row_on_socket(id, fate);
            if fate == Fate::Unknown {
                break;
            }
        }
        wait_for_end(&mut sql, &stopped).await;
    }
}

/// Waits until the connection is lost or the writers are stopped.
async fn wait_for_end(sql: &mut Sql, stopped: &watch::Receiver<bool>) {
    while !*stopped.borrow() {
        let alive = tokio::time::timeout(PATIENCE, sql.run("DO 1")).await;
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
pub(crate) async fn found(cluster: &mut Cluster, patience: Duration) -> Result<(), Violation> {
    let (stop, stopped) = watch::channel(false);
    let socket = cluster.sockets().swap_remove(0);
    let writer = tokio::spawn(write_while_founded(socket.clone(), stopped));
    for (at, node) in cluster.nodes.values_mut().enumerate() {
        node.start(at == 0);
    }
    let serves = wait_for(FOUNDED.min(patience), async || {
        cluster.primary().await.is_some()
    });
    let serves = serves.await;
    stop.send_replace(true);
    let made = writer.await.expect("the bootstrap writer panicked");
    println!("root created the databases {made:?} on the bootstrap node's socket during startup");
    if !serves {
        let statuses = cluster.statuses().await;
        return Err(Violation(format!(
            "no node became primary after root created the databases {made:?} on the bootstrap \
             node's socket: {statuses:?}"
        )));
    }
    cluster.wait_until_whole(patience).await;
    let mut lacks = Ok(Vec::new());
    // Retry, because another node may be primary by now and this server may be lagging.
    let has_all = wait_for(PATIENCE, async || {
        lacks = lost(&socket, &made).await;
        lacks.as_ref().is_ok_and(Vec::is_empty)
    });
    match has_all.await {
        true => Ok(()),
        false => Err(Violation(format!(
            "root created the databases {made:?} on the bootstrap node's socket, but acknowledged \
             ones are missing: {lacks:?}"
        ))),
    }
}

/// Returns the databases in `created` that are missing on the server.
///
/// # Errors
/// Fails if the server is unreachable.
async fn lost(socket: &Path, made: &[String]) -> Result<Vec<String>, SqlError> {
    let mut sql = Sql::socket(socket).await?;
    let rows = sql.rows("SHOW DATABASES").await?;
    let is_gone = |name: &&String| !rows.iter().any(|row| row[0] == **name);
    Ok(made.iter().filter(is_gone).cloned().collect())
}
