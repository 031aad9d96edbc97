//! Tests that another node takes over without losing a commit when the primary's disk hangs or
//! fails a sync. The old primary rejoins when its disk works again.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, DiskFault, DiskFaultShim, RowWriter, assert_rows_survived,
    assert_servers_equal, eventually, messages, wait_for,
};
use quorate_types::NodeId;
use std::collections::BTreeSet;
use tokio::time::Instant;

use crate::BINARY;

/// A failover that takes longer than this means that the fault went undetected.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// A cluster under write load with a fault injected into the disk of its original primary.
struct DiskFaultTest {
    cluster: Cluster,
    primary: NodeId,
    writer: RowWriter,
    _shim: DiskFaultShim,
}

impl DiskFaultTest {
    /// Starts the cluster, injects `fault`, and waits until a commit succeeds on
    /// a new primary.
    async fn start(name: &str, fault: DiskFault) -> Self {
        let shim = DiskFaultShim::build(name);
        let options = ClusterOptions {
            environment: shim.environment.clone(),
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start(name, BINARY, options).await;
        let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
        RowWriter::create_table(cluster.node(primary).ports.read_write).await;
        let ports = cluster.others(primary).into_iter();
        let ports = ports.map(|id| cluster.node(id).ports.read_write).collect();
        let writer = RowWriter::start(ports, 4);
        writer
            .wait_for_more_than(100, Duration::from_secs(10))
            .await;
        cluster.node(primary).set_disk_fault(fault, true);
        let injected_at = Instant::now();
        let others = cluster.others(primary);
        let failed_over = wait_for(FAILOVER_TIMEOUT, async || {
            cluster.primary_among(&others).await.is_some()
        });
        assert!(failed_over.await, "no failover within {FAILOVER_TIMEOUT:?}");
        let promoted_at = Instant::now();
        let wrote = eventually(Duration::from_secs(5), async || {
            writer.snapshot().first_commit_after(promoted_at).is_some()
        });
        assert!(wrote.await, "no commit succeeded on the new primary");
        println!("{fault:?}: failover after {:?}", promoted_at - injected_at);
        Self {
            cluster,
            primary,
            writer,
            _shim: shim,
        }
    }

    /// Waits for the cluster to recover, and checks that no acknowledged row was lost.
    async fn finish(self) {
        self.cluster
            .wait_until_healthy(Duration::from_secs(60))
            .await;
        let outcomes = self.writer.finish().await;
        let sockets = self.cluster.sockets();
        assert_servers_equal(&sockets, Duration::from_secs(20)).await;
        assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
        self.cluster.stop();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_with_a_hung_disk_is_replaced() {
    let test = DiskFaultTest::start("disk_hangs", DiskFault::Hang).await;
    test.cluster
        .node(test.primary)
        .set_disk_fault(DiskFault::Hang, false);
    test.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_log_sync_stops_the_node() {
    let mut test = DiskFaultTest::start("disk_fails", DiskFault::Fail).await;
    let node = test.cluster.node_mut(test.primary);
    let exit = node.wait_for_exit(Duration::from_secs(10)).await;
    assert_eq!(exit, Some(false), "the node must exit with an error");
    let log = std::fs::read_to_string(node.log()).expect("read the log");
    assert!(log.contains(messages::LOG_WRITE_FAILED));
    node.set_disk_fault(DiskFault::Fail, false);
    test.cluster.node_mut(test.primary).start(false);
    test.finish().await;
}
