//! The host part of an account restricts the real address of a client, as it does on mysqld's own port.
//!
//! The test runs itself again in a new network namespace, which has only a loopback interface and the routing rules
//! from the manual. Clients can use any address there, and no packet leaves the namespace.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use quorate_mysqld::UnpackedPackageDir;
use quorate_tests::{
    Cluster, ClusterOptions, client_port_tls_config, debian_packages, free_ports, mysql,
    python_with, run_as_root,
};
use serde_json::json;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const TEST_NAME: &str = "proxy::host_restrictions::ports_match_accounts_like_mysqld";
/// The environment variable that is set in the namespace.
const IN_NAMESPACE: &str = "QUORATE_TEST_IN_NAMESPACE";
const PACKAGES: [&str; 2] = ["pymysql==1.2.4", "cryptography"];
const BALANCERS: &str = "balancers = [\"127.0.0.200\"]\n";
const MANUAL: &str = include_str!("../../../docs/operations/host-restrictions.md");

#[tokio::test(flavor = "multi_thread")]
async fn ports_match_accounts_like_mysqld() {
    // Download these while there is a network.
    mysql().await;
    let python = python_with("pymysql", &PACKAGES, "pymysql").await;
    let iproute = debian_packages("iproute2", &["iproute2"]).await;
    if std::env::var_os(IN_NAMESPACE).is_none() {
        return rerun_in_namespace();
    }
    set_up_network(&iproute);
    let dir = tempfile::tempdir().expect("create a directory");
    let with_certificate = client_port_tls_config(&dir.path().join("certs"), BINARY) + BALANCERS;

    // The default of a new cluster, with session migration.
    let cluster = prepare("hosts", 3, with_certificate.clone()).await;
    let split_ports = free_ports(cluster.nodes.len());
    for (node, port) in cluster.nodes.values().zip(&split_ports) {
        node.add_listener("read_write_split", *port);
    }
    Box::pin(compare(cluster, &python, &split_ports, false)).await;

    // TLS passthrough. The primary also serves the read-only port.
    let config = format!("[applications]\n{BALANCERS}");
    let cluster = prepare("hosts-passthrough", 1, config).await;
    Box::pin(compare(cluster, &python, &[], false)).await;

    let config = with_certificate + "host_restrictions = \"transparent\"\n";
    let cluster = prepare("hosts-transparent", 1, config).await;
    for node in cluster.nodes.values() {
        // With an application port on an IPv6 address, mysqld listens on `::1` too.
        let port = free_ports(1)[0];
        let listen = format!("[listen]\nread_write_split = \"[::1]:{port}\"\n");
        let config = std::fs::read_to_string(node.config()).expect("read the config file");
        let config = config.replacen("[listen]\n", &listen, 1);
        std::fs::write(node.config(), config).expect("write the config file");
    }
    Box::pin(compare(cluster, &python, &[], true)).await;
}

fn rerun_in_namespace() {
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net"])
        .arg(std::env::current_exe().expect("locate the test binary"))
        .args(["--exact", TEST_NAME, "--nocapture"])
        .env(IN_NAMESPACE, "1")
        .output()
        .expect("failed to run unshare");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{stdout}\n{stderr}"
    );
}

/// Gives the namespace's nodes the address 10.0.0.1, and runs the `ip` commands from the manual.
fn set_up_network(iproute: &UnpackedPackageDir) {
    let lines = MANUAL.lines().map(str::trim);
    let documented = lines.filter_map(|line| line.strip_prefix("ExecStart=/usr/bin/env ip "));
    let mut commands = vec!["link set lo up", "address add 10.0.0.1/32 dev lo"];
    commands.extend(documented);
    assert_eq!(commands.len(), 6, "{commands:?}");
    for command in commands {
        run_as_root(iproute.tool("ip").args(command.split(' ')));
    }
}

async fn prepare(name: &str, nodes: u64, config: String) -> Cluster {
    let options = ClusterOptions {
        nodes,
        config,
        port_certificate: false,
        ..ClusterOptions::default()
    };
    Box::pin(Cluster::prepare(name, BINARY, options)).await
}

/// Starts the cluster, and runs the comparison against the ports of its last node.
async fn compare(mut cluster: Cluster, python: &Path, split_ports: &[u16], is_transparent: bool) {
    cluster.start_all().await;
    cluster.create_app_account().await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let servers = std::iter::once(primary).chain(cluster.others(primary));
    let sockets: Vec<_> = servers.map(|id| cluster.node(id).socket()).collect();
    let node = cluster.nodes.values().next_back().expect("a node");
    let mut ports = vec![node.ports.read_write, node.ports.read_only];
    ports.extend(split_ports.last().copied());
    let grpc = format!("127.0.0.1:{}", node.ports.grpc);
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("read the clock");
    let description = json!({
        "seed": now.as_secs(),
        "sockets": sockets,
        "server_port": cluster.node(primary).ports.mysql,
        "ports": ports,
        "is_transparent": is_transparent,
        "switchover": [BINARY, "switchover", "--addr", grpc],
    });
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/host_restrictions/compare.py");
    let mut command = Command::new(python);
    command.arg(script).arg(description.to_string());
    // The relays between the nodes run on this runtime.
    let status = tokio::task::spawn_blocking(move || command.status()).await;
    let status = status.expect("join the task").expect("run the script");
    assert!(status.success(), "the comparison failed: {description}");
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
