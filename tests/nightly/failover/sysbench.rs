//! Tests that heavy load alone causes no Raft election. For sysbench across failovers, see
//! `proxy::session_migration`.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ClusterStatus, Sysbench, SysbenchReport, TimingChecks, TimingFailure,
    assert_servers_equal, retry_on_cpu_steal,
};

use crate::BINARY;

const SCRIPT: &str = "oltp_write_only";
/// Sets another duration of the load.
const SECONDS_ENV_VAR: &str = "QUORATE_LOAD_SECONDS";

/// Returns the current Raft term of each node.
async fn raft_terms(cluster: &Cluster) -> Vec<u64> {
    let statuses = cluster.statuses().await;
    assert_eq!(statuses.len(), cluster.nodes.len(), "a node is unreachable");
    let term = |status: &ClusterStatus| status["term"].as_u64().expect("parse the term");
    statuses.values().map(term).collect()
}

fn print_report(label: &str, report: &SysbenchReport) {
    println!(
        "{label}: {} transactions, {:.0}/s, p50 {} ms, p95 {} ms, p99 {} ms, {} errors ignored, {} reconnects",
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
    retry_on_cpu_steal(check_leader_is_stable);
}

async fn check_leader_is_stable() -> Result<(), TimingFailure> {
    let seconds = std::env::var(SECONDS_ENV_VAR).map_or(Ok(20), |text| text.parse());
    let duration = Duration::from_secs(seconds.expect("parse the duration of the load"));
    // Session migration would hide a lease that expires.
    let options = ClusterOptions::with_production_timing().pass_through();
    let cluster = Cluster::start("sysbench_no_fault", BINARY, options).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let entry_node = cluster.others(primary)[0];
    cluster.cache_app_password().await;
    let sysbench = Sysbench::for_port(cluster.node(entry_node).ports.read_write).await;
    sysbench
        .prepare(SCRIPT, &cluster.dir.join("prepare.log"))
        .await;

    let before = raft_terms(&cluster).await;
    let log = cluster.dir.join("sysbench.log");
    // sysbench ignores only conflicts between transactions, so a lost connection fails the run.
    let running = sysbench.run(SCRIPT, duration, &log);
    let (status, output) = running.finish(duration + Duration::from_secs(30)).await;
    let mut timing = TimingChecks::default();
    // An election closes the connections, and so does an expired lease.
    let is_lost = ["error 2013", "errno = 2013", "error 2006", "errno = 2006"]
        .iter()
        .any(|text| output.contains(text));
    assert!(status.success() || is_lost, "sysbench failed: {output}");
    timing.check(status.success(), format!("sysbench failed: {output}"));
    timing.check(raft_terms(&cluster).await == before, "the leader changed");
    timing.check(
        cluster.primary().await == Some(primary),
        "the primary changed",
    );
    if status.success() {
        let report = SysbenchReport::parse(&output);
        print_report("without a fault", &report);
        timing.check(report.transactions > 100, "too few transactions");
    }

    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    timing.check_no_election_warnings(&cluster, &[]);
    timing.finish(cluster)
}
