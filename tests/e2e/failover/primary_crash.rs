//! When the primary's sidecar or mysqld is killed or paused, another server takes over with every
//! row that was acknowledged or read. The old primary rejoins without operator action.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ClusterStatus, RowReader, RowWriter, Signal, TimingChecks,
    TimingFailure, assert_rows_survived, assert_servers_equal, retry_on_cpu_steal, wait_for,
    written_rows,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const CLIENTS: u64 = 6;
/// The maximum time from the fault to the first new commit. The design goal is a third of this.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(3);

/// The lag in transactions below which a replica counts as caught up. Under load, the lag is never
/// reliably zero.
const MAX_LAG: u64 = 50;

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillSidecar,
    KillMysqld,
    KillBoth,
    StopSidecar,
    StopMysqld,
}

const FAULTS: [Fault; 5] = [
    Fault::KillSidecar,
    Fault::KillMysqld,
    Fault::KillBoth,
    Fault::StopSidecar,
    Fault::StopMysqld,
];

#[test]
#[ignore = "long tier"]
fn primary_is_replaced_and_rejoins() {
    retry_on_cpu_steal(run_all_faults);
}

async fn run_all_faults() -> Result<(), TimingFailure> {
    let mut timing = TimingChecks::default();
    let options = ClusterOptions::with_production_timing();
    let mut cluster = Cluster::start("killed-primary", BINARY, options).await;
    let read_write = cluster.read_write_ports();
    RowWriter::create_table(read_write[0]).await;
    let ports = [read_write.clone(), cluster.read_only_ports()].concat();
    let reader = RowReader::start(&ports, &cluster.sockets());
    let writer = RowWriter::start(read_write, CLIENTS);

    for fault in FAULTS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let old = cluster.wait_for_primary(Duration::from_secs(10)).await;
        let old_mysqld_pid = cluster.node(old).mysqld_pid();
        let acknowledged = writer.snapshot().acknowledged;
        inject_fault(&mut cluster, old, fault);
        // Start the clock only now, because the old primary may still commit while its PID is being
        // looked up.
        let start = Instant::now();

        let mut first = None;
        wait_for(Duration::from_secs(30), async || {
            first = writer.snapshot().first_commit_after(start);
            first.is_some()
        })
        .await;
        let first = first.unwrap_or_else(|| panic!("{fault:?}: no new commit in 30 s"));
        let report = format!("{fault:?} of node {old}: first new commit after {first:?}");
        println!("{report}");
        timing.check(first < MAX_FAILOVER_TIME, report);
        let new = cluster.wait_for_primary(Duration::from_secs(5)).await;
        assert_ne!(new, old, "{fault:?}: the primary did not change");
        let mut sql = cluster.node(new).root().await;
        let rows = written_rows(&mut sql)
            .await
            .expect("failed to read the new primary's rows");
        let lost: Vec<_> = acknowledged.difference(&rows).collect();
        assert!(
            lost.is_empty(),
            "{fault:?}: rows lost in failover: {lost:?}"
        );

        tokio::time::sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        undo_fault(&mut cluster, old, fault, old_mysqld_pid);
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
        println!("{fault:?}: node {old} rejoined after {:?}", start.elapsed());
        wait_until_caught_up(&cluster).await;
    }

    let outcomes = writer.finish().await;
    let seen = reader.finish().await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &seen).await;
    assert!(seen.len() > 100, "the readers saw too few rows");
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    timing.finish(cluster)
}

/// Waits until all replicas have caught up. Otherwise the next failover time would include applying
/// the backlog of the node that was down.
async fn wait_until_caught_up(cluster: &Cluster) {
    let caught_up = wait_for(Duration::from_secs(30), async || {
        let statuses = cluster.statuses().await;
        let mut nodes = statuses.values().flat_map(ClusterStatus::nodes);
        nodes.all(|node| {
            node["lag_transactions"]
                .as_u64()
                .is_some_and(|lag| lag < MAX_LAG)
        })
    })
    .await;
    assert!(caught_up, "timed out waiting for the replicas to catch up");
}

fn inject_fault(cluster: &mut Cluster, node: NodeId, fault: Fault) {
    let node = cluster.node_mut(node);
    match fault {
        Fault::KillSidecar => node.kill(),
        Fault::KillMysqld => node.signal_mysqld(Signal::KILL),
        Fault::KillBoth => {
            node.signal(Signal::KILL);
            node.signal_mysqld(Signal::KILL);
            node.kill();
        }
        Fault::StopSidecar => node.signal(Signal::STOP),
        Fault::StopMysqld => node.signal_mysqld(Signal::STOP),
    }
}

/// Restarts or resumes the process that the fault affected. The node must do the rest of the
/// recovery by itself.
fn undo_fault(cluster: &mut Cluster, node: NodeId, fault: Fault, old_mysqld_pid: Option<u32>) {
    let node = cluster.node_mut(node);
    match fault {
        Fault::KillSidecar | Fault::KillBoth => node.start(false),
        Fault::KillMysqld => {}
        Fault::StopSidecar => node.signal(Signal::CONT),
        // The sidecar may already have killed the paused mysqld and started a new one.
        Fault::StopMysqld => {
            if node.mysqld_pid() == old_mysqld_pid && old_mysqld_pid.is_some() {
                node.signal_mysqld(Signal::CONT);
            }
        }
    }
}
