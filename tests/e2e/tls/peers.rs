//! Without certificates a node listens on loopback only. With certificates it admits only cluster members.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use quorate_net::{Endpoint, Net, Tls, TokioNet, node_server_name};
use quorate_node::config::Secrets;
use quorate_tests::{
    Cluster, NodeProcess, Options, Sql, Writer, assert_servers_equal, free_ports, make_certs,
    make_errant, member_tls, messages,
};
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::PROGRAM;

fn run(args: &[&str]) -> Output {
    Command::new(PROGRAM)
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
    for open in ["grpc", "gate", "feed", "http"] {
        let listen: String = ["read_write", "read_only", "feed", "grpc", "http", "gate"]
            .iter()
            .zip(&ports)
            .map(|(name, port)| {
                let host = if *name == open {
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
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{open}: {said}");
        assert!(
            said.contains(open) && said.contains("certs"),
            "{open}: {said}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_are_admitted() {
    let options = Options {
        certs: true,
        ..Options::default()
    };
    let cluster = Cluster::start("doors", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(20)).await;
    // Connect through another node, so that its proxy uses TLS to reach the primary's gate.
    let other = cluster.others(primary)[0];
    let mut sql = Sql::port(cluster.node(other).ports.read_write)
        .await
        .unwrap();
    sql.run("CREATE TABLE app.doors (id INT PRIMARY KEY)")
        .await
        .unwrap();
    sql.run("INSERT INTO app.doors VALUES (1), (2)")
        .await
        .unwrap();
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;

    let at = format!("127.0.0.1:{}", cluster.node(other).ports.grpc);
    let stranger = run(&["status", "--addr", &at]);
    assert!(!stranger.status.success(), "a client without a certificate was served");
    let certs = cluster.dir.join("certs");
    let member = run(&["status", "--addr", &at, "--certs", certs.to_str().unwrap()]);
    let said = String::from_utf8_lossy(&member.stdout).into_owned();
    assert!(
        member.status.success() && said.contains("primary"),
        "{said} {member:?}"
    );

    monitoring_may_look_and_change_nothing(&cluster, &certs, &at);

    // Generate certificates for the same names from a different CA.
    let foreign = cluster.dir.join("foreign");
    make_certs(&foreign, PROGRAM, 3);
    let stranger = run(&[
        "status",
        "--addr",
        &at,
        "--certs",
        foreign.to_str().unwrap(),
    ]);
    assert!(!stranger.status.success(), "a certificate from another CA was accepted");
    let node = cluster.node(primary);
    let (member, foreigner) = (member_tls(&certs, other), member_tls(&foreign, other));
    http_answers_members_only(node, &member, &foreigner).await;
    gate_answers_members_only(node, other, &member, &foreigner).await;
    feed_answers_members_only(node, &certs, &foreign).await;
    root_stays_out(&cluster).await;
    a_member_is_cloned(&cluster).await;
    cluster.stop();
}

/// Asserts that the monitoring certificate can read the status but cannot request a switchover.
fn monitoring_may_look_and_change_nothing(cluster: &Cluster, certs: &Path, at: &str) {
    let folder = certs.to_str().expect("the path is not valid UTF-8");
    let made = run(&["certs", "--out", folder, "--add", "monitoring"]);
    assert!(made.status.success(), "{made:?}");
    let own = cluster.dir.join("monitoring");
    std::fs::create_dir(&own).expect("failed to create the directory");
    for name in ["ca.pem", "monitoring.pem", "monitoring-key.pem"] {
        std::fs::copy(certs.join(name), own.join(name)).expect("failed to copy a certificate");
    }
    let ask = |command: &[&str]| {
        let own = own.to_str().expect("the path is not valid UTF-8");
        run(&[command, &["--addr", at, "--certs", own]].concat())
    };
    let looked = ask(&["status"]);
    assert!(looked.status.success(), "{looked:?}");
    let changed = ask(&["switchover", "--to", "1"]);
    let said = String::from_utf8_lossy(&changed.stderr).into_owned();
    assert!(
        !changed.status.success() && said.contains(messages::STATUS_ONLY_CERTIFICATE),
        "{said}"
    );
}

async fn http_answers_members_only(node: &NodeProcess, member: &Tls, foreigner: &Tls) {
    for path in ["/healthz", "/metrics", "/api/status", "/"] {
        let get = async |tls| node.http_get_as(tls, path).await;
        assert!(get(Some(member)).await.is_some(), "{path}: a member was rejected");
        assert_eq!(get(Some(foreigner)).await, None, "{path}: another CA was accepted");
        assert_eq!(get(None).await, None, "{path}: served without a certificate");
    }
}

/// Checks that cloning works with TLS. The data passes through the donor's gate, which requires a
/// certificate.
async fn a_member_is_cloned(cluster: &Cluster) {
    let primary = cluster.wait_for_primary(Duration::from_secs(20)).await;
    let replica = cluster.others(primary)[0];
    let mut sql = Sql::port(cluster.node(primary).ports.read_write)
        .await
        .expect("failed to connect");
    sql.run(Writer::TABLE).await.expect("failed to create the table");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    make_errant(cluster.node(replica)).await;
    let bound = Duration::from_secs(20);
    cluster
        .wait_for_role(replica, "cloning", messages::ERRANT_TRANSACTIONS, bound)
        .await;
    cluster.wait_until_whole(3 * bound).await;
    assert_servers_equal(&cluster.sockets(), bound).await;
}

/// Sends the gate a well-formed `Hello` with the wrong cluster ID. A member must get a response,
/// and a non-member must not.
async fn gate_answers_members_only(
    node: &NodeProcess,
    other: NodeId,
    member: &Tls,
    foreigner: &Tls,
) {
    assert!(Sql::port(node.ports.gate).await.is_err(), "the gate accepted a MySQL client");
    let exchange = async |tls: Option<&Tls>, from: NodeId| -> std::io::Result<Vec<u8>> {
        // Protocol version 1 and a 29-byte body: cluster ID 0, the sender's node ID, and fields
        // that are irrelevant here.
        let mut hello = b"QRGT\x01\x1d\x00".to_vec();
        hello.extend_from_slice(&[0; 8]);
        hello.extend_from_slice(&from.0.to_le_bytes());
        hello.extend_from_slice(&[0; 13]);
        let gate = Endpoint::Tcp(format!("127.0.0.1:{}", node.ports.gate));
        let mut io = TokioNet.connect(&gate).await?;
        if let Some(tls) = tls {
            io = tls.connect(io, &node_server_name(node.id)).await?;
        }
        io.write_all(&hello).await?;
        let mut answer = Vec::new();
        let _ = io.read_to_end(&mut answer).await;
        Ok(answer)
    };
    let answer = exchange(Some(member), other).await.expect("the gate did not respond to a member");
    assert!(answer.starts_with(b"QRGT"), "{answer:?}");
    // The last case is a member that claims another node's ID.
    for (tls, from) in [
        (Some(foreigner), other),
        (None, other),
        (Some(member), node.id),
    ] {
        let answer = exchange(tls, from).await.unwrap_or_default();
        assert!(!answer.starts_with(b"QRGT"), "{answer:?}");
    }
}

/// Checks that the feed requires a member's certificate, even from a consumer that knows the
/// password.
async fn feed_answers_members_only(node: &NodeProcess, certs: &Path, foreign: &Path) {
    let secrets = Secrets::load(&certs.join("secrets.toml")).expect("failed to read the secrets file");
    let installation = quorate_tests::mysql().await;
    let read = |tls: &[String]| {
        let mut command = installation.tool("mysqlbinlog");
        command
            .args(["--no-defaults", "--host=127.0.0.1", "--to-last-log"])
            .arg("--read-from-remote-source=BINLOG-DUMP-GTIDS")
            .args([
                format!("--port={}", node.ports.feed),
                "--user=quorate_feed".into(),
            ])
            .arg(format!("--password={}", secrets.feed.expose()))
            .args(tls)
            .arg("quorate.000000");
        let output = command.output().expect("failed to run mysqlbinlog");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), said)
    };
    let with = |set: &Path| {
        let file = |name: &str| set.join(name).display().to_string();
        [
            "--ssl-mode=REQUIRED".to_owned(),
            format!("--ssl-cert={}", file("node-2.pem")),
            format!("--ssl-key={}", file("node-2-key.pem")),
        ]
    };
    let (member, said) = read(&with(certs));
    assert!(member, "the feed rejected a member: {said}");
    for (who, tls) in [
        ("a certificate from another CA", with(foreign).to_vec()),
        ("no certificate", vec!["--ssl-mode=REQUIRED".to_owned()]),
        ("no TLS", vec!["--ssl-mode=DISABLED".to_owned()]),
    ] {
        let (served, said) = read(&tls);
        assert!(!served, "the feed served a client with {who}: {said}");
        println!("{who}: {}", said.trim());
    }
}

/// Checks that `root`, which has no password on the server's Unix socket, cannot log in over any
/// TCP port.
async fn root_stays_out(cluster: &Cluster) {
    let installation = quorate_tests::mysql().await;
    for node in cluster.nodes.values() {
        for port in [
            node.ports.read_write,
            node.ports.read_only,
            node.ports.mysql,
        ] {
            let tried = installation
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
            let said = String::from_utf8_lossy(&tried.stderr).into_owned();
            assert!(!tried.status.success(), "root logged in on port {port}");
            assert!(
                said.contains("Access denied"),
                "unexpected error for root on port {port}: {said}"
            );
        }
    }
}
