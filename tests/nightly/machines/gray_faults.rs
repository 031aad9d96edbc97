//! A primary that answers heartbeats but cannot commit is replaced, unless the other nodes have the same problem. The
//! status tells the truth meanwhile.

use quorate_tests::{
    Cluster, ClusterOptions, CommitMonitor, DiskFaultShim, GrayFault, assert_servers_equal,
    run_in_private_network,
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
