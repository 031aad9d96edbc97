//! Tests that heavy load alone causes no Raft election. For sysbench across failovers, see
//! `proxy::session_migration`.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Status, Sysbench, SysbenchReport, assert_servers_equal, undisturbed,
};

use crate::PROGRAM;

const SCRIPT: &str = "oltp_write_only";

/// Returns the current Raft term of each node.
async fn terms(cluster: &Cluster) -> Vec<u64> {
    let statuses = cluster.statuses().await;
    assert_eq!(
        statuses.len(),
        cluster.nodes.len(),
        "a node is unreachable"
    );
    let term = |status: &Status| status["term"].as_u64().expect("parse the term");
    statuses.values().map(term).collect()
}

fn print(what: &str, report: &SysbenchReport) {
    println!(
        "{what}: {} transactions, {:.0}/s, p50 {} ms, p95 {} ms, p99 {} ms, {} errors ignored, {} reconnects",
        report.transactions,
        report.transactions_per_second,
        report.percentile_ms(50.0),
        report.percentile_ms(95.0),
        report.percentile_ms(99.0),
        report.errors_ignored,
        report.reconnects,
    );
}

#[test]
fn load_alone_causes_no_election() {
    undisturbed(keeps_its_leader);
}

async fn keeps_its_leader() {
    const LENGTH: Duration = Duration::from_secs(20);
    let options = Options::with_shipped_timing();
    let cluster = Cluster::start("sysbench_no_fault", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let through = cluster.others(primary)[0];
    cluster.remember_app().await;
    let sysbench = Sysbench::port(cluster.node(through).ports.read_write).await;
    sysbench
        .prepare(SCRIPT, &cluster.dir.join("prepare.log"))
        .await;

    let before = terms(&cluster).await;
    let log = cluster.dir.join("sysbench.log");
    // sysbench ignores only conflicts between transactions, so a lost connection fails the run.
    let running = sysbench.run(SCRIPT, LENGTH, &log);
    let report = running.report(LENGTH + Duration::from_secs(30)).await;
    print("without a fault", &report);
    assert_eq!(terms(&cluster).await, before, "the leader changed");
    assert_eq!(cluster.primary().await, Some(primary));
    assert!(report.transactions > 100, "sysbench committed too few transactions");

    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_eq!(
        cluster.unexpected_log_lines_in_good_order(&[]),
        Vec::<String>::new()
    );
    cluster.stop();
}
