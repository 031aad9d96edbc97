//! Tests that another node takes over without losing a commit when the primary's disk hangs or
//! fails a sync. The old primary rejoins when its disk works again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Writer, assert_rows_survived, assert_servers_equal, build_preload,
    eventually, messages, wait_for,
};
use quorate_types::NodeId;
use std::collections::BTreeSet;
use tokio::time::Instant;

use crate::PROGRAM;

/// A failover that takes longer than this means that the fault went undetected. The node probes its
/// disk once per second, and considers it hung after 4 s.
const MOVED_MAX: Duration = Duration::from_secs(15);

/// A cluster under write load with a fault injected into the disk of its original primary.
struct Story {
    cluster: Cluster,
    primary: NodeId,
    writer: Writer,
    /// The file whose existence makes the preloaded shim inject the fault.
    fault: PathBuf,
    _shim: tempfile::TempDir,
}

impl Story {
    /// Starts the cluster, injects `fault` (`hang` or `fail`), and waits until a commit succeeds on
    /// a new primary.
    async fn begin(name: &str, fault: &str) -> Self {
        let folder = tempfile::tempdir().expect("create a temp directory");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("disk_faults/shim.c");
        let shim = build_preload(&source, folder.path()).expect("build the shim");
        let options = Options {
            environment: vec![
                ("LD_PRELOAD".to_owned(), shim.display().to_string()),
                ("FAULTS_IN".to_owned(), format!("/stories/{name}/")),
            ],
            ..Options::default()
        };
        let cluster = Cluster::start(name, PROGRAM, options).await;
        let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
        let mut sql = quorate_tests::Sql::port(cluster.node(primary).ports.read_write)
            .await
            .expect("connect");
        sql.run(Writer::TABLE).await.expect("create the table");
        let ports = cluster.others(primary).into_iter();
        let ports = ports.map(|id| cluster.node(id).ports.read_write).collect();
        let writer = Writer::start(ports, 4);
        writer
            .wait_for_more_than(100, Duration::from_secs(10))
            .await;
        let fault = cluster.node(primary).dir.join(fault);
        std::fs::write(&fault, "").expect("inject the fault");
        let from = Instant::now();
        let others = cluster.others(primary);
        let moved = wait_for(MOVED_MAX, async || {
            cluster.primary_among(&others).await.is_some()
        });
        assert!(moved.await, "no failover within {MOVED_MAX:?}");
        let since = Instant::now();
        let wrote = eventually(Duration::from_secs(5), async || {
            writer.so_far().first_after(since).is_some()
        });
        assert!(wrote.await, "no commit succeeded on the new primary");
        println!("{fault:?}: failover after {:?}", since - from);
        Self {
            cluster,
            primary,
            writer,
            fault,
            _shim: folder,
        }
    }

    /// Waits for the cluster to recover, and checks that no acknowledged row was lost.
    async fn end(self) {
        self.cluster.wait_until_whole(Duration::from_secs(60)).await;
        let outcomes = self.writer.finish().await;
        let sockets = self.cluster.sockets();
        assert_servers_equal(&sockets, Duration::from_secs(20)).await;
        assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
        self.cluster.stop();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_with_a_hung_disk_is_replaced() {
    let story = Story::begin("disk_hangs", "hang").await;
    std::fs::remove_file(&story.fault).expect("clear the fault");
    story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_log_sync_stops_the_node() {
    let mut story = Story::begin("disk_fails", "fail").await;
    let node = story.cluster.node_mut(story.primary);
    let ended = node.exited(Duration::from_secs(10)).await;
    assert_eq!(ended, Some(false), "the node must exit with an error");
    let log = std::fs::read_to_string(node.log()).expect("read the log");
    assert!(log.contains(messages::LOG_WRITE_FAILED));
    std::fs::remove_file(&story.fault).expect("clear the fault");
    story.cluster.node_mut(story.primary).start(false);
    story.end().await;
}
