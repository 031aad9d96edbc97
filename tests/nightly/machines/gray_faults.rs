//! A primary that answers heartbeats but cannot commit is replaced, unless the other nodes have the same problem. The
//! status tells the truth meanwhile.

use quorate_tests::{
    Cluster, ClusterOptions, CommitMonitor, DiskFault, DiskFaultShim, GrayFault,
    assert_servers_equal, change_without_logging, eventually, run_in_private_network,
};

use super::TIMEOUT;
use crate::BINARY;

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_gets_its_documented_reaction() {
    run_in_private_network(async {
        let shim = DiskFaultShim::build("gray-faults");
        let options = ClusterOptions {
            environment: shim.environment.clone(),
            ..ClusterOptions::on_machines()
        };
        let cluster = Cluster::start("gray-faults", BINARY, options).await;
        let mut sql = cluster
            .connect(cluster.wait_for_primary(TIMEOUT).await)
            .await;
        sql.run_all(&[CommitMonitor::CREATE_TABLE]).await;
        let mut failures = Vec::new();
        for fault in GrayFault::ALL {
            let result = fault.check(&cluster).await;
            println!("{fault:?}: {result:.1?}");
            failures.extend(result.err().map(|error| (fault, error)));
            cluster.wait_until_healthy(TIMEOUT).await;
            assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        }
        assert_eq!(failures, []);
        cluster.stop();
    })
    .await;
}

/// The unmarked replica is preferred, but its promotion cannot finish.
#[tokio::test(flavor = "multi_thread")]
async fn marked_replica_takes_over_if_the_other_disks_are_full() {
    run_in_private_network(async {
        let shim = DiskFaultShim::build("marked-and-full");
        let options = ClusterOptions {
            environment: shim.environment.clone(),
            config: "[verify]\nrepair = false\n".to_owned(),
            ..ClusterOptions::on_machines()
        };
        let cluster = Cluster::start("marked-and-full", BINARY, options).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let (full, marked) = (cluster.others(primary)[0], cluster.others(primary)[1]);
        let mut sql = cluster.connect(primary).await;
        let create = "CREATE TABLE t (id INT PRIMARY KEY)";
        sql.run_all(&[CommitMonitor::CREATE_TABLE, create]).await;
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        change_without_logging(cluster.node(marked), "INSERT INTO app.t VALUES (1)").await;
        let is_marked = eventually(TIMEOUT, async || {
            let verified = cluster.run_command(primary, &["verify"]).await;
            verified.expect_err("verify missed the row");
            let status = cluster.node(marked).status().await;
            status.is_some_and(|status| status.node(marked)["differs"][0] == "app.t")
        });
        assert!(is_marked.await, "the replica was not marked");
        // The clients' first commits then remain for this replica to apply.
        cluster.node(full).set_disk_fault(DiskFault::Full, true);

        let result = GrayFault::MajorityOfDisksFull.check(&cluster).await;
        println!("{:.1?}", result.expect("writes did not resume"));
        assert_eq!(cluster.primary().await, Some(marked));
        cluster.stop();
    })
    .await;
}
