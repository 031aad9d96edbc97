//! A cluster of the oldest supported release is upgraded node by node under load, downgraded, and upgraded again. Each version
//! opens the other's directories, and a mixed cluster survives the loss of a primary of either version. The status
//! names the nodes with the older version. Commands of each version work with nodes of both.

use std::collections::BTreeSet;

use quorate_tests::{
    Cluster, ClusterOptions, ClusterStatus, Release, RowReader, RowWriter, assert_rows_survived,
    assert_servers_equal, eventually, released_binary, run_quorate,
};
use quorate_types::NodeId;
use quorate_types::release::{VERSION, is_older};

use super::{TIMEOUT, assert_only_expected_warnings, wait_for_commits};
use crate::BINARY;

const CLIENTS: u64 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_0_5_0_and_back() {
    let release = Release::V0_5_0;
    let released = released_binary(release).await;
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let name = format!("upgrade-{}", release.commit);
    let mut cluster = Cluster::start(&name, &released, options).await;
    let ports = cluster.read_write_ports();
    RowWriter::create_table(ports[0]).await;
    let reader = RowReader::start(&cluster.read_only_ports(), &cluster.sockets());
    let writer = RowWriter::start_throttled(ports, CLIENTS);

    let mut upgrade = RollingUpgrade {
        release,
        binaries: [BINARY, &released],
        cluster: &mut cluster,
        writer: &writer,
        upgraded: BTreeSet::new(),
    };
    for binary in [BINARY, &released, BINARY] {
        println!("replacing the binary of all nodes with {binary}");
        upgrade.replace_each_node(binary).await;
    }

    let outcomes = writer.finish().await;
    println!(
        "longest time without a commit: {:?}",
        outcomes.longest_gap()
    );
    let seen = reader.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &seen).await;
    assert_only_expected_warnings(&cluster);
    cluster.stop();
}

struct RollingUpgrade<'a> {
    release: Release,
    binaries: [&'a str; 2],
    cluster: &'a mut Cluster,
    writer: &'a RowWriter,
    /// The nodes that run the current version.
    upgraded: BTreeSet<NodeId>,
}

impl RollingUpgrade<'_> {
    /// Replaces the binary of each node, the primary last. After the first node the primary is killed, so that the
    /// failover has one candidate of each version.
    async fn replace_each_node(&mut self, binary: &str) {
        let primary = self.cluster.wait_for_primary(TIMEOUT).await;
        let others = self.cluster.others(primary);
        self.replace(others[0], binary).await;

        self.cluster.kill_node(primary).await;
        let new = self.cluster.wait_for_primary_among(&others, TIMEOUT).await;
        println!("node {primary} died, node {new} is primary");
        wait_for_commits(self.writer).await;
        self.assert_versions_reported(Some(primary)).await;
        self.cluster.node_mut(primary).start(false);
        self.cluster.wait_until_healthy(TIMEOUT).await;

        for node in self.cluster.upgrade_order().await {
            if node != others[0] {
                self.replace(node, binary).await;
            }
        }
    }

    async fn replace(&mut self, id: NodeId, binary: &str) {
        self.cluster.restart_with(id, binary).await;
        wait_for_commits(self.writer).await;
        match binary == BINARY {
            true => self.upgraded.insert(id),
            false => self.upgraded.remove(&id),
        };
        self.assert_versions_reported(None).await;
        self.export_binlog_with_both_versions(id);
    }

    /// Exports the binlog from a node with the commands of both versions, which declare the purpose
    /// of their connection differently.
    fn export_binlog_with_both_versions(&self, id: NodeId) {
        let address = format!("127.0.0.1:{}", self.cluster.node(id).ports.grpc);
        let certs = self.cluster.dir.join("certs").display().to_string();
        let out = self.cluster.dir.join("exported").display().to_string();
        let args = [
            "binlog", "export", "--addr", &address, "--certs", &certs, "--out", &out,
        ];
        for binary in self.binaries {
            println!("exporting from node {id} with {binary}");
            run_quorate(binary, &args);
            std::fs::remove_dir_all(&out).expect("failed to remove the exported binlog files");
        }
    }

    /// Asserts that an upgraded node reports each node's version and whether it is
    /// outdated, even for a `dead` node.
    async fn assert_versions_reported(&self, dead: Option<NodeId>) {
        let Some(reporter) = self.upgraded.iter().find(|id| Some(**id) != dead) else {
            return;
        };
        let mut status = None;
        let is_reported = eventually(TIMEOUT, async || {
            status = self.cluster.node(*reporter).status().await;
            status.as_ref().is_some_and(|status| {
                let mut ids = self.cluster.nodes.keys();
                ids.all(|id| self.is_version_reported(status, *id))
                    && dead.is_none_or(|id| status.node(id)["role"] == "down")
            })
        });
        let is_reported = is_reported.await;
        let status = status.map(|status| status.to_string());
        assert!(
            is_reported,
            "node {reporter} reports wrong versions (upgraded nodes: {:?}, killed node: {dead:?}): \
             {status:?}",
            self.upgraded
        );
    }

    fn is_version_reported(&self, status: &ClusterStatus, id: NodeId) -> bool {
        let mut outdated = status["held_up"].as_array().into_iter().flatten();
        let is_outdated = outdated.any(|node| node["id"] == id.0);
        let version = status.node(id)["version"].as_str().unwrap_or_default();
        if self.upgraded.contains(&id) {
            return !is_outdated && version == VERSION;
        }
        version == self.release.version && is_outdated == is_older(version, VERSION)
    }
}
