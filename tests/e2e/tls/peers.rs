//! Without certificates a node listens on loopback only. With certificates it admits only cluster members.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use quorate_config::Secrets;
use quorate_net::{ClusterTls, Endpoint, Net, TokioNet, node_server_name};
use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, SqlClient, assert_servers_equal, client_tool,
    free_ports, generate_certs, load_node_tls, make_errant, messages,
};
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::BINARY;

fn run(args: &[&str]) -> Output {
    Command::new(BINARY)
        .args(args)
        .output()
        .expect("failed to run quorate")
}

#[tokio::test(flavor = "multi_thread")]
async fn node_refuses_network_addresses_without_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports(7);
    let secrets = dir.path().join("secrets.toml");
    Secrets::generate().unwrap().save(&secrets).unwrap();
    for exposed in ["grpc", "gate", "feed", "http"] {
        let listen: String = ["read_write", "read_only", "feed", "grpc", "http", "gate"]
            .iter()
            .zip(&ports)
            .map(|(name, port)| {
                let host = if *name == exposed {
                    "0.0.0.0"
                } else {
                    "127.0.0.1"
                };
                format!("{name} = \"{host}:{port}\"\n")
            })
            .collect();
        let config = dir.path().join("node.toml");
        let text = format!(
            "node = 1\ndir = {:?}\nsecrets = {secrets:?}\n[listen]\n{listen}[mysqld]\nport = {}\n",
            dir.path().join("n1"),
            ports[6],
        );
        std::fs::write(&config, text).unwrap();
        let output = run(&["node", "--config", config.to_str().unwrap()]);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{exposed}: {stderr}");
        assert!(
            stderr.contains(exposed) && stderr.contains("certs"),
            "{exposed}: {stderr}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_are_admitted() {
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("doors", BINARY, options).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(20)).await;
    // Connect through another node, so that its proxy uses TLS to reach the primary's gate.
    let other = cluster.others(primary)[0];
    let mut sql = SqlClient::connect(cluster.node(other).ports.read_write)
        .await
        .unwrap();
    sql.run("CREATE TABLE app.doors (id INT PRIMARY KEY)")
        .await
        .unwrap();
    sql.run("INSERT INTO app.doors VALUES (1), (2)")
        .await
        .unwrap();
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;

    let address = format!("127.0.0.1:{}", cluster.node(other).ports.grpc);
    let outsider = run(&["status", "--addr", &address]);
    assert!(
        !outsider.status.success(),
        "a client without a certificate was served"
    );
    let certs = cluster.dir.join("certs");
    let member = run(&[
        "status",
        "--addr",
        &address,
        "--certs",
        certs.to_str().unwrap(),
    ]);
    let stdout = String::from_utf8_lossy(&member.stdout).into_owned();
    assert!(
        member.status.success() && stdout.contains("primary"),
        "{stdout} {member:?}"
    );

    check_monitoring_is_read_only(&cluster, &certs, &address);

    // Generate certificates for the same names from a different CA.
    let other_ca = cluster.dir.join("foreign");
    generate_certs(&other_ca, BINARY, 3);
    let outsider = run(&[
        "status",
        "--addr",
        &address,
        "--certs",
        other_ca.to_str().unwrap(),
    ]);
    assert!(
        !outsider.status.success(),
        "a certificate from another CA was accepted"
    );
    let node = cluster.node(primary);
    let (member, other_ca_tls) = (
        load_node_tls(&certs, other),
        load_node_tls(&other_ca, other),
    );
    check_http_members_only(node, &member, &other_ca_tls).await;
    check_gate_members_only(node, other, &member, &other_ca_tls).await;
    check_feed_members_only(node, &certs, &other_ca).await;
    check_root_is_socket_only(&cluster).await;
    check_clone_over_tls(&cluster).await;
    cluster.stop();
}

/// Asserts that the monitoring certificate can read the status but cannot request a switchover.
fn check_monitoring_is_read_only(cluster: &Cluster, certs: &Path, address: &str) {
    let certs_dir = certs.to_str().expect("the path is not valid UTF-8");
    let added = run(&["certs", "--out", certs_dir, "--add", "monitoring"]);
    assert!(added.status.success(), "{added:?}");
    let monitoring_dir = cluster.dir.join("monitoring");
    std::fs::create_dir(&monitoring_dir).expect("failed to create the directory");
    for name in ["ca.pem", "monitoring.pem", "monitoring-key.pem"] {
        std::fs::copy(certs.join(name), monitoring_dir.join(name))
            .expect("failed to copy a certificate");
    }
    let run_as_monitoring = |command: &[&str]| {
        let monitoring_dir = monitoring_dir
            .to_str()
            .expect("the path is not valid UTF-8");
        run(&[command, &["--addr", address, "--certs", monitoring_dir]].concat())
    };
    let status = run_as_monitoring(&["status"]);
    assert!(status.status.success(), "{status:?}");
    let switchover = run_as_monitoring(&["switchover", "--to", "1"]);
    let stderr = String::from_utf8_lossy(&switchover.stderr).into_owned();
    assert!(
        !switchover.status.success() && stderr.contains(messages::STATUS_ONLY_CERTIFICATE),
        "{stderr}"
    );
}

async fn check_http_members_only(
    node: &NodeProcess,
    member: &ClusterTls,
    other_ca_tls: &ClusterTls,
) {
    for path in ["/healthz", "/metrics", "/api/status", "/"] {
        let get = async |tls| node.http_get_as(tls, path).await;
        assert!(
            get(Some(member)).await.is_some(),
            "{path}: a member was rejected"
        );
        assert_eq!(
            get(Some(other_ca_tls)).await,
            None,
            "{path}: another CA was accepted"
        );
        assert_eq!(
            get(None).await,
            None,
            "{path}: served without a certificate"
        );
    }
}

/// Checks that cloning works with TLS. The data passes through the donor's gate, which requires a
/// certificate.
async fn check_clone_over_tls(cluster: &Cluster) {
    let primary = cluster.wait_for_primary(Duration::from_secs(20)).await;
    let replica = cluster.others(primary)[0];
    RowWriter::create_table(cluster.node(primary).ports.read_write).await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    make_errant(cluster.node(replica)).await;
    let timeout = Duration::from_secs(20);
    cluster
        .wait_for_role(replica, "cloning", messages::ERRANT_TRANSACTIONS, timeout)
        .await;
    cluster.wait_until_healthy(3 * timeout).await;
    assert_servers_equal(&cluster.sockets(), timeout).await;
}

/// Sends the gate a well-formed `GateHandshakeRequest` with the wrong cluster ID. A member must get a response,
/// and a non-member must not.
async fn check_gate_members_only(
    node: &NodeProcess,
    other: NodeId,
    member: &ClusterTls,
    other_ca_tls: &ClusterTls,
) {
    assert!(
        SqlClient::connect(node.ports.gate).await.is_err(),
        "the gate accepted a MySQL client"
    );
    let exchange = async |tls: Option<&ClusterTls>, from: NodeId| -> std::io::Result<Vec<u8>> {
        // Protocol version 1 and a 32-byte body: cluster ID 0, the sender's node ID, and fields
        // that are irrelevant here.
        let mut hello = b"QRGT\x01\x20\x00".to_vec();
        hello.extend_from_slice(&[0; 8]);
        hello.extend_from_slice(&from.0.to_le_bytes());
        hello.extend_from_slice(&[0; 16]);
        let gate = Endpoint::Tcp(format!("127.0.0.1:{}", node.ports.gate));
        let mut io = TokioNet.connect(&gate).await?;
        if let Some(tls) = tls {
            io = tls.connect(io, &node_server_name(node.id)).await?;
        }
        io.write_all(&hello).await?;
        let mut response = Vec::new();
        let _ = io.read_to_end(&mut response).await;
        Ok(response)
    };
    let response = exchange(Some(member), other)
        .await
        .expect("the gate did not respond to a member");
    assert!(response.starts_with(b"QRGT"), "{response:?}");
    // The last case is a member that claims another node's ID.
    for (tls, from) in [
        (Some(other_ca_tls), other),
        (None, other),
        (Some(member), node.id),
    ] {
        let response = exchange(tls, from).await.unwrap_or_default();
        assert!(!response.starts_with(b"QRGT"), "{response:?}");
    }
}

/// Checks that the feed requires a member's certificate, even from a consumer that knows the
/// password.
async fn check_feed_members_only(node: &NodeProcess, certs: &Path, other_ca: &Path) {
    let secrets =
        Secrets::load(&certs.join("secrets.toml")).expect("failed to read the secrets file");
    let installation = quorate_tests::mysql().await;
    let read = |tls: &[String]| {
        let login = ("quorate_feed", secrets.feed.expose());
        let mut command = client_tool(&installation, "mysqlbinlog", login, node.ports.feed);
        command
            .args([
                "--to-last-log",
                "--read-from-remote-source=BINLOG-DUMP-GTIDS",
            ])
            .args(tls)
            .arg("quorate.000000");
        let output = command.output().expect("failed to run mysqlbinlog");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), stderr)
    };
    let tls_args = |dir: &Path| {
        let file = |name: &str| dir.join(name).display().to_string();
        [
            "--ssl-mode=REQUIRED".to_owned(),
            format!("--ssl-cert={}", file("node-2.pem")),
            format!("--ssl-key={}", file("node-2-key.pem")),
        ]
    };
    let (member, stderr) = read(&tls_args(certs));
    assert!(member, "the feed rejected a member: {stderr}");
    for (credentials, tls) in [
        ("a certificate from another CA", tls_args(other_ca).to_vec()),
        ("no certificate", vec!["--ssl-mode=REQUIRED".to_owned()]),
        ("no TLS", vec!["--ssl-mode=DISABLED".to_owned()]),
    ] {
        let (served, stderr) = read(&tls);
        assert!(
            !served,
            "the feed served a client with {credentials}: {stderr}"
        );
        println!("{credentials}: {}", stderr.trim());
    }
}

/// Checks that `root`, which has no password on the server's Unix socket, cannot log in over any
/// TCP port.
async fn check_root_is_socket_only(cluster: &Cluster) {
    let installation = quorate_tests::mysql().await;
    for node in cluster.nodes.values() {
        for port in [
            node.ports.read_write,
            node.ports.read_only,
            node.ports.mysql,
        ] {
            let output = installation
                .tool("mysql")
                .args([
                    "--no-defaults",
                    "--protocol=TCP",
                    "--host=127.0.0.1",
                    "--user=root",
                ])
                .arg(format!("--port={port}"))
                .arg("--execute=SELECT CURRENT_USER()")
                .output()
                .expect("failed to run mysql");
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(!output.status.success(), "root logged in on port {port}");
            // For an unknown account, MySQL 8.4 may pretend that it uses a plugin that is not loaded.
            assert!(
                stderr.contains("Access denied") || stderr.contains("ERROR 1524"),
                "unexpected error for root on port {port}: {stderr}"
            );
        }
    }
}
