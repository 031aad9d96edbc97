//! Thousands of idle and slow connections delay neither health checks nor the node's other
//! listeners, and use a bounded number of file descriptors.

use std::time::Duration;

use quorate_net::{BoxIo, Endpoint, Net, TokioNet};
use quorate_tests::{Cluster, ClusterOptions, NodeProcess, eventually, free_ports};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECTIONS: usize = 3000;
/// The most file descriptors that the pending connections of one listener may use, with a margin
/// for the node's other files.
const FILES_MAX: usize = 700;
/// The start of a TLS record that announces more bytes than follow.
const PARTIAL_TLS_RECORD: &[u8] = &[22, 3, 1, 2, 0, 1];

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_respond_within_a_second() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("failed to raise the open file limit");
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("idle-connections", BINARY, options).await;
    let health = free_ports(cluster.nodes.len());
    for (node, port) in cluster.nodes.values().zip(&health) {
        node.add_listener("health", *port);
    }
    cluster.start_all().await;
    let node = cluster.nodes.values().next().expect("no nodes");
    let (health, ports) = (health[0], node.ports);
    assert!(eventually(TIMEOUT, async || passes_check(health).await).await);

    let files_before = open_files(node);
    let floods: [(u16, &[u8]); 7] = [
        (health, b""),
        (health, b"GET /primary HTTP/1.1\r\nHo"),
        (ports.http, b""),
        (ports.http, PARTIAL_TLS_RECORD),
        (ports.grpc, b""),
        (ports.grpc, PARTIAL_TLS_RECORD),
        (ports.feed, b""),
    ];
    for (port, sent) in floods {
        let mut open = Vec::new();
        for _ in 0..CONNECTIONS {
            let mut io = connect(port).await;
            // The node may already have closed the connection.
            let _ = io.write_all(sent).await;
            open.push(io);
        }
        assert!(passes_check(health).await, "flood of port {port}");
        // The harness waits one second for the response.
        let healthz = node.http_get("/healthz").await.unwrap_or_default();
        assert!(healthz.starts_with("ok"), "port {port}: {healthz}");
        let files = open_files(node);
        assert!(files < files_before + FILES_MAX, "port {port}: {files}");
        // This opens a new gRPC connection.
        let status = cluster.run_command(node.id, &["status"]).await;
        status.expect("quorate status failed");
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.stop();
}

async fn connect(port: u16) -> BoxIo {
    let endpoint = Endpoint::Tcp(format!("127.0.0.1:{port}"));
    let connected = TokioNet.connect(&endpoint).await;
    connected.expect("failed to connect to the node")
}

async fn passes_check(port: u16) -> bool {
    let exchange = async {
        let (mut io, mut response) = (connect(port).await, String::new());
        io.write_all(b"GET /read-write HTTP/1.0\r\n\r\n").await?;
        io.read_to_string(&mut response).await.map(|_| response)
    };
    let response = timeout(RESPONSE_TIMEOUT, exchange).await;
    matches!(response, Ok(Ok(response)) if response.contains(" 200 "))
}

fn open_files(node: &NodeProcess) -> usize {
    let pid = node.pid().expect("the node is not running");
    let files = std::fs::read_dir(format!("/proc/{pid}/fd"));
    files.expect("failed to list the node's files").count()
}
