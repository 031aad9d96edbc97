//! A server replicates from its sidecar's feed on any loopback address.

use std::fs;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, assert_servers_equal};

use crate::BINARY;

/// The feed addresses of the bootstrap node, which becomes the primary, and of the two replicas.
const HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "[::1]"];

#[tokio::test(flavor = "multi_thread")]
async fn any_loopback_address_works() {
    let mut cluster = Cluster::prepare("feed-address", BINARY, ClusterOptions::default()).await;
    for (node, host) in cluster.nodes.values().zip(HOSTS) {
        let config = fs::read_to_string(node.config()).expect("failed to read the config file");
        let feed = format!("feed = \"{host}:");
        let changed = config.replace("feed = \"127.0.0.1:", &feed);
        assert!(changed.contains(&feed), "{config}");
        fs::write(node.config(), changed).expect("failed to write the config file");
    }
    cluster.start_all().await;
    cluster.create_app_account().await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
