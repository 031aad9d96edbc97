//! The directories of every release open unchanged, in an upgrade with all nodes stopped. The tests in `backups` do the same
//! for the releases that have backups.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use quorate_tests::{
    Cluster, Release, RowWriter, assert_rows_survived, assert_servers_equal, fingerprint,
    released_binary,
};

use super::{TIMEOUT, assert_only_expected_warnings, wait_for_commits};
use crate::BINARY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_dcb3c58() {
    let release = Release::DCB3C58;
    let released = released_binary(release).await;
    let mut cluster = Cluster::start("upgrade-stopped", &released, release.cluster_options()).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let writer = RowWriter::start_throttled(ports, 2);
    wait_for_commits(&writer).await;
    let outcomes = writer.finish().await;

    upgrade_all_nodes_and_compare_data(&mut cluster).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;
    assert_only_expected_warnings(&cluster);
    cluster.stop();
}

pub(super) async fn upgrade_all_nodes_and_compare_data(cluster: &mut Cluster) {
    let sockets = cluster.sockets();
    assert_servers_equal(&sockets, TIMEOUT).await;
    let (executed, checksums) = fingerprint(&sockets[0])
        .await
        .expect("failed to checksum the tables");
    let inodes = tablespace_inodes(cluster);

    cluster.restart_all_with(BINARY).await;

    for socket in &sockets {
        let upgraded = fingerprint(socket)
            .await
            .expect("failed to checksum the tables");
        assert!(upgraded.0.contains_set(&executed), "{}", socket.display());
        assert_eq!(upgraded.1, checksums, "{}", socket.display());
    }
    assert_eq!(tablespace_inodes(cluster), inodes, "a server was cloned");

    // Another server must be able to continue the release's log.
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.switch_over(cluster.others(primary)[0]).await;
    cluster.wait_until_healthy(TIMEOUT).await;
}

/// Returns the inode number of `mysql.ibd` on each node. A clone replaces the data directory, and
/// so changes it.
fn tablespace_inodes(cluster: &Cluster) -> Vec<u64> {
    let nodes = cluster.nodes.values();
    let files = nodes.map(|node| node.dir.join("mysql/mysql.ibd").metadata());
    files
        .map(|file| file.expect("failed to stat mysql.ibd").ino())
        .collect()
}
