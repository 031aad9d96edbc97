//! On SIGTERM under load, the primary's node transfers leadership, shuts mysqld down and exits successfully, without
//! losing a commit. It notifies the service manager when it is ready again.

use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, PEER_LOST, RowWriter, Signal, assert_rows_survived,
    assert_servers_equal, eventually,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(15);
const LOAD_DURATION: Duration = Duration::from_secs(2);
const CLIENTS: u64 = 6;
/// The time for which mysqld waits for idle sessions during shutdown, unless they are killed first.
const IDLE_SESSION_WAIT: Duration = Duration::from_secs(10);
/// The last message that mysqld logs in a clean shutdown.
const CLEAN_SHUTDOWN: &str = "Shutdown complete";
/// Messages that InnoDB logs when it starts after a crash.
const CRASH_RECOVERY: [&str; 2] = ["Starting crash recovery", "crash recovery finished"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn node_hands_over_before_it_exits() {
    let binary = BINARY;
    let mut cluster = Cluster::start("sigterm", binary, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(TIMEOUT).await;
    cluster
        .node(old)
        .root()
        .await
        .run(RowWriter::CREATE_TABLE)
        .await
        .expect("failed to create the table");
    let mysqld_log = cluster.node(old).dir.join("mysqld.log");
    let log = || std::fs::read_to_string(&mysqld_log).expect("failed to read the log");
    // Connect the clients to the other nodes, because the stopping node's port closes with it.
    let others = cluster.others(old);
    let ports = others.iter().map(|id| cluster.node(*id).ports.read_write);
    let writer = RowWriter::start(ports.collect(), CLIENTS);
    tokio::time::sleep(LOAD_DURATION).await;

    let mut idle = cluster.node(old).root().await;
    let (before, start) = (log().len(), Instant::now());
    cluster.node(old).signal(Signal::TERM);
    let mut new = None;
    let moved = eventually(TIMEOUT, async || {
        new = cluster.primary().await.filter(|id| *id != old);
        new.is_some()
    })
    .await;
    assert!(moved, "no new primary after SIGTERM");
    let handed_over = start.elapsed();
    let success = cluster
        .node_mut(old)
        .wait_for_exit(Duration::from_secs(30))
        .await;
    let elapsed = start.elapsed();
    assert_eq!(success, Some(true), "the node did not exit cleanly");
    assert!(elapsed < IDLE_SESSION_WAIT, "the shutdown took {elapsed:?}");
    assert!(idle.value("SELECT 1").await.is_err(), "mysqld is still up");
    assert_eq!(cluster.node(old).mysqld_pid(), None, "mysqld did not exit");
    let stop_log = log().split_off(before);
    assert!(stop_log.contains(CLEAN_SHUTDOWN), "{stop_log}");

    tokio::time::sleep(LOAD_DURATION / 2).await;
    let stopped = log().len();
    restart_with_notify_socket(&mut cluster, old).await;
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let outcomes = writer.finish().await;
    let start_log = log().split_off(stopped);
    assert!(
        !CRASH_RECOVERY.iter().any(|text| start_log.contains(text)),
        "mysqld ran crash recovery: {start_log}"
    );
    assert_ne!(
        cluster.primary().await,
        Some(old),
        "the restarted node is the primary again"
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;
    println!(
        "sigterm: new primary after {handed_over:?}, process exited after {elapsed:?}; {} \
         acknowledged, {} rejected, {} unknown, longest pause {:?}",
        outcomes.acknowledged.len(),
        outcomes.rejected.len(),
        outcomes.unknown.len(),
        outcomes.longest_gap()
    );
    let unexpected = cluster.unexpected_log_lines_strict(PEER_LOST);
    assert_eq!(unexpected, Vec::<String>::new());
    cluster.stop();
}

/// Restarts a node with a fake service manager. Checks that the node sends `READY=1` once it is
/// healthy, and that mysqld does not inherit `NOTIFY_SOCKET` or send notifications.
async fn restart_with_notify_socket(cluster: &mut Cluster, id: NodeId) {
    let node = cluster.node_mut(id);
    let address = node.dir.join("notify");
    let manager = UnixDatagram::bind(&address).expect("failed to bind the notification socket");
    manager
        .set_nonblocking(true)
        .expect("failed to make the socket non-blocking");
    let variable = ("NOTIFY_SOCKET".to_owned(), address.display().to_string());
    node.environment.push(variable);
    node.start(false);
    let mut buffer = [0; 64];
    let mut receive = || {
        manager
            .recv(&mut buffer)
            .map(|len| buffer[..len].to_vec())
            .ok()
    };
    let mut first = None;
    let notified = eventually(Duration::from_secs(50), async || {
        first = receive();
        first.is_some()
    });
    assert!(
        notified.await,
        "timed out waiting for the readiness notification"
    );
    assert_eq!(first.as_deref(), Some(&b"READY=1"[..]));
    let status = cluster
        .node(id)
        .status()
        .await
        .expect("failed to get the status");
    assert_eq!(status.node(id)["healthy"], true, "{status}");
    let pid = cluster
        .node(id)
        .mysqld_pid()
        .expect("mysqld is not running");
    let environment =
        std::fs::read(format!("/proc/{pid}/environ")).expect("failed to read mysqld's environment");
    let environment = String::from_utf8_lossy(&environment).into_owned();
    assert!(!environment.contains("NOTIFY_SOCKET"), "{environment}");
    assert_eq!(
        receive(),
        None,
        "received an unexpected second notification"
    );
}
