//! A sidecar's memory depends on its sessions, and not on how often the primary has changed.

use std::time::Duration;

use quorate_tests::Cluster;
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS: usize = 400;
/// The gate needs about 35 KiB for each session, so this is less than a second copy of them.
const GROWTH_MAX_KIB: u64 = 25 * SESSIONS as u64;

#[tokio::test(flavor = "multi_thread")]
async fn promotions_reuse_the_memory_of_sessions() {
    let (cluster, _certs) =
        Cluster::start_with_session_migration("session-memory", BINARY, "").await;
    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        sessions.push(cluster.connect(NodeId(3)).await);
    }
    let mut memory_kib = Vec::new();
    for _ in 0..10 {
        for primary in [NodeId(2), NodeId(1)] {
            cluster.switch_over(primary).await;
            for session in &mut sessions {
                session.run_all(&["DO 0"]).await;
            }
            cluster.wait_until_healthy(TIMEOUT).await;
        }
        memory_kib.push(cluster.node(NodeId(1)).memory_kib("RssAnon"));
    }
    println!("memory of node 1 after each promotion, in KiB: {memory_kib:?}");
    assert!(memory_kib[9] < memory_kib[0] + GROWTH_MAX_KIB);
    drop(sessions);
    cluster.stop();
}
