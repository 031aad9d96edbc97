//! When the primary's sidecar or mysqld is killed or paused, another server takes over with every
//! row that was acknowledged or read. The old primary rejoins without operator action.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Reader, Signal, Sql, Status, Writer, assert_rows_survived,
    assert_servers_equal, undisturbed, wait_for, written_rows,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const CLIENTS: u64 = 6;
/// The maximum time from the fault to the first new commit. The design goal is a third of this.
const FAILOVER_MAX: Duration = Duration::from_secs(3);

/// The lag in transactions below which a replica counts as caught up. Under load, the lag is never
/// reliably zero.
const LAG_MAX: u64 = 50;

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
fn primary_is_replaced_and_rejoins() {
    undisturbed(each_fault);
}

async fn each_fault() {
    let program = PROGRAM;
    let options = Options::with_shipped_timing();
    let mut cluster = Cluster::start("killed-primary", program, options).await;
    let read_write = cluster.read_write_ports();
    let mut sql = Sql::port(read_write[0]).await.expect("failed to connect");
    sql.run(Writer::TABLE).await.expect("failed to create the table");
    let ports = [read_write.clone(), cluster.read_only_ports()].concat();
    let reader = Reader::start(&ports, &cluster.sockets());
    let writer = Writer::start(read_write, CLIENTS);

    for fault in FAULTS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let old = cluster.wait_for_primary(Duration::from_secs(10)).await;
        let stopped = cluster.node(old).mysqld_pid();
        let acknowledged = writer.so_far().acknowledged;
        strike(&mut cluster, old, fault);
        // Start the clock only now, because the old primary may still commit while its PID is being
        // looked up.
        let moment = Instant::now();

        let mut first = None;
        wait_for(Duration::from_secs(30), async || {
            first = writer.so_far().first_after(moment);
            first.is_some()
        })
        .await;
        let first = first.unwrap_or_else(|| panic!("{fault:?}: no new commit in 30 s"));
        println!("{fault:?} of node {old}: first new commit after {first:?}");
        assert!(first < FAILOVER_MAX, "{fault:?}: {first:?}");
        let new = cluster.wait_for_primary(Duration::from_secs(5)).await;
        assert_ne!(new, old, "{fault:?}: the primary did not change");
        let mut sql = cluster.node(new).root().await;
        let rows = written_rows(&mut sql)
            .await
            .expect("failed to read the new primary's rows");
        let lost: Vec<_> = acknowledged.difference(&rows).collect();
        assert!(lost.is_empty(), "{fault:?}: rows lost in failover: {lost:?}");

        tokio::time::sleep(Duration::from_secs(1)).await;
        let moment = Instant::now();
        relieve(&mut cluster, old, fault, stopped);
        cluster.wait_until_whole(Duration::from_secs(60)).await;
        println!(
            "{fault:?}: node {old} rejoined after {:?}",
            moment.elapsed()
        );
        wait_until_caught_up(&cluster).await;
    }

    let outcomes = writer.finish().await;
    let seen = reader.finish().await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &seen).await;
    assert!(seen.len() > 100, "the readers saw too few rows");
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Waits until all replicas have caught up. Otherwise the next failover time would include applying
/// the backlog of the node that was down.
async fn wait_until_caught_up(cluster: &Cluster) {
    let caught_up = wait_for(Duration::from_secs(30), async || {
        let statuses = cluster.statuses().await;
        let mut nodes = statuses.values().flat_map(Status::nodes);
        nodes.all(|node| {
            node["lag_transactions"]
                .as_u64()
                .is_some_and(|lag| lag < LAG_MAX)
        })
    })
    .await;
    assert!(caught_up, "timed out waiting for the replicas to catch up");
}

fn strike(cluster: &mut Cluster, node: NodeId, fault: Fault) {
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
fn relieve(cluster: &mut Cluster, node: NodeId, fault: Fault, stopped: Option<u32>) {
    let node = cluster.node_mut(node);
    match fault {
        Fault::KillSidecar | Fault::KillBoth => node.start(false),
        Fault::KillMysqld => {}
        Fault::StopSidecar => node.signal(Signal::CONT),
        // The sidecar may already have killed the paused mysqld and started a new one.
        Fault::StopMysqld => {
            if node.mysqld_pid() == stopped && stopped.is_some() {
                node.signal_mysqld(Signal::CONT);
            }
        }
    }
}
