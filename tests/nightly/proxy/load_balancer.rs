//! HAProxy, configured as in the manual, routes clients to the primary before and after a failover.
//! A node that cannot prove its leadership fails the health check. PROXY protocol headers pass the
//! clients' addresses to the server.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_net::{BoxIo, Endpoint, Net, TokioNet};
use quorate_tests::{
    Cluster, ClusterOptions, Haproxy, NodeProcess, SqlClient, client_tool, eventually, free_ports,
    mysql,
};
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The number of idle connections to open per HTTP port: more than dashboards and monitoring would
/// ever use.
const IDLE_CONNECTIONS: usize = 100;
/// The source address of HAProxy's connections. It differs from that of other local clients, which
/// send no PROXY header.
const BALANCER_ADDRESS: &str = "127.0.0.9";
/// A query for the client IP address that the proxy added to the current session's connection
/// attributes.
const CLIENT_IP_QUERY: &str = "SELECT ATTR_VALUE FROM performance_schema.session_account_connect_attrs \
    WHERE PROCESSLIST_ID = CONNECTION_ID() AND ATTR_NAME = '_client_ip'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_finds_the_primary_and_passes_client_addresses() {
    let binary = BINARY;
    let mut cluster = Cluster::prepare("balancer", binary, ClusterOptions::default()).await;
    let health = add_health_listeners(&cluster);
    cluster.start_all().await;
    cluster.create_app_account().await;
    let frontends = free_ports(2);
    let _haproxy = start_haproxy(&cluster, &health, &frontends).await;

    let old = cluster.wait_for_primary(TIMEOUT).await;
    assert_health_checks(&cluster, &health, old).await;
    let create = "CREATE TABLE app.found (id INT PRIMARY KEY)";
    run_with_retry(frontends[0], create).await;
    run_with_retry(frontends[0], "INSERT INTO app.found VALUES (1)").await;
    run_with_retry(frontends[1], "SELECT COUNT(*) FROM app.found").await;
    for frontend in &frontends {
        assert_eq!(reported_client_ip(*frontend).await, "127.0.0.1\n");
    }
    assert_idle_clients_harmless(cluster.node(old), health[&old]).await;

    // An isolated node cannot know whether it is still the leader.
    cluster.links.isolate(old, true);
    let all_fail = eventually(TIMEOUT, async || {
        let paths = ["/primary", "/read-write", "/replica?max-lag=1s"];
        let mut all = true;
        for path in paths {
            let response = http_get(health[&old], path).await;
            // Only the checks of a port name their cause, in a second line.
            let lines = if path == "/read-write" { 2 } else { 1 };
            all &= response.starts_with("503 no") && response.lines().count() == lines;
        }
        all
    });
    assert!(
        all_fail.await,
        "the isolated primary still passes a health check"
    );
    let new = cluster
        .wait_for_primary_among(&cluster.others(old), TIMEOUT)
        .await;
    assert_health_checks_on(&cluster.others(old), &health, new).await;
    run_with_retry(frontends[0], "INSERT INTO app.found VALUES (2)").await;
    cluster.links.heal();
    cluster.wait_until_healthy(Duration::from_secs(60)).await;

    let old = cluster.wait_for_primary(TIMEOUT).await;
    cluster.kill_node(old).await;
    run_with_retry(frontends[0], "INSERT INTO app.found VALUES (3)").await;
    let new = cluster
        .wait_for_primary_among(&cluster.others(old), TIMEOUT)
        .await;
    assert_health_checks_on(&cluster.others(old), &health, new).await;
    cluster.node_mut(old).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let mut sql = SqlClient::connect(frontends[0])
        .await
        .expect("failed to open a session");
    let rows = sql.value("SELECT GROUP_CONCAT(id ORDER BY id) FROM app.found");
    assert_eq!(rows.await.expect("failed to read the rows"), "1,2,3");
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Adds a health check listener to each node's config file, and returns the ports.
///
/// Quorate treats the address `127.1` as non-loopback, so this also shows that the listener needs
/// no certificate there.
pub(super) fn add_health_listeners(cluster: &Cluster) -> BTreeMap<NodeId, u16> {
    let ports = free_ports(cluster.nodes.len());
    for (node, port) in cluster.nodes.values().zip(&ports) {
        let text = std::fs::read_to_string(node.config()).expect("failed to read the config file");
        let listen = format!("[listen]\nhealth = \"127.1:{port}\"\n");
        let mut text = text.replacen("[listen]\n", &listen, 1);
        if !text.contains("[applications]\n") {
            text.push_str("\n[applications]\n");
        }
        let balancers = format!("[applications]\nbalancers = [\"{BALANCER_ADDRESS}\"]\n");
        let text = text.replacen("[applications]\n", &balancers, 1);
        std::fs::write(node.config(), text).expect("failed to write the config file");
    }
    cluster.nodes.keys().copied().zip(ports).collect()
}

/// Starts HAProxy with the example configuration from the manual, adapted to this cluster's ports.
pub(super) async fn start_haproxy(
    cluster: &Cluster,
    health: &BTreeMap<NodeId, u16>,
    frontends: &[u16],
) -> Haproxy {
    let mut text = Haproxy::manual_config().to_owned();
    let mut substitute = |old: String, new: String| {
        assert!(
            text.contains(&old),
            "the manual's HAProxy example does not contain `{old}`"
        );
        text = text.replace(&old, &new);
    };
    substitute(
        "bind :3306".to_owned(),
        format!("bind 127.0.0.1:{}", frontends[0]),
    );
    substitute(
        "bind :3307".to_owned(),
        format!("bind 127.0.0.1:{}", frontends[1]),
    );
    for (id, node) in &cluster.nodes {
        for (port, node_port) in [(7010, node.ports.read_write), (7011, node.ports.read_only)] {
            substitute(
                format!("10.0.0.{id}:{port} check port 7017"),
                format!(
                    "127.0.0.1:{node_port} check port {} send-proxy-v2 check-send-proxy source {BALANCER_ADDRESS}",
                    health[id]
                ),
            );
        }
    }
    Haproxy::start(&cluster.dir, &text).await
}

/// Runs a statement on a new connection, and retries until it succeeds.
async fn run_with_retry(port: u16, statement: &str) {
    let mut last_error = None;
    let done = eventually(TIMEOUT, async || {
        let run = async {
            let mut sql = SqlClient::connect(port).await?;
            sql.run_within(statement, TIMEOUT).await
        };
        last_error = run.await.err();
        last_error.is_none()
    });
    assert!(done.await, "{statement}: {last_error:?}");
}

/// Returns the client address that the server sees for a connection through `port`. Uses the
/// `mysql` client, which sends connection attributes like most clients.
async fn reported_client_ip(port: u16) -> String {
    let mut client = client_tool(&mysql().await, "mysql", ("app", "app"), port);
    client.args(["--skip-column-names", "--execute", CLIENT_IP_QUERY]);
    // The proxy cannot add attributes if TLS terminates at mysqld.
    client.args(["--ssl-mode=DISABLED", "--get-server-public-key"]);
    let output = client.output();
    let output = output.expect("failed to run the mysql client");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn assert_health_checks(cluster: &Cluster, health: &BTreeMap<NodeId, u16>, primary: NodeId) {
    let all: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    assert_health_checks_on(&all, health, primary).await;
}

async fn assert_health_checks_on(
    nodes: &[NodeId],
    health: &BTreeMap<NodeId, u16>,
    primary: NodeId,
) {
    for id in nodes {
        let (yes, no) = ("200 yes", "503 no");
        let is_primary = *id == primary;
        for (path, expected) in [
            ("/primary", if is_primary { yes } else { no }),
            ("/replica?max-lag=5s", if is_primary { no } else { yes }),
            ("/read-write", yes),
            ("/read-only", yes),
            ("/", "404"),
        ] {
            let mut response = String::new();
            let is_expected = eventually(TIMEOUT, async || {
                response = http_get(health[id], path).await;
                response.starts_with(expected)
            });
            assert!(
                is_expected.await,
                "node {id} responded to {path} with `{response}`, expected {expected}"
            );
        }
    }
}

/// Asserts that idle connections to the health and dashboard ports do not delay a health check.
async fn assert_idle_clients_harmless(node: &NodeProcess, health: u16) {
    let mut idle = Vec::new();
    for port in [health, node.ports.http] {
        for _ in 0..IDLE_CONNECTIONS {
            idle.push(connect(port).await);
        }
    }
    let response = timeout(Duration::from_secs(1), http_get(health, "/primary")).await;
    assert_eq!(
        response.as_deref(),
        Ok("200 yes"),
        "the health check did not succeed within a second"
    );
    drop(idle);
}

async fn connect(port: u16) -> BoxIo {
    let endpoint = Endpoint::Tcp(format!("127.0.0.1:{port}"));
    TokioNet
        .connect(&endpoint)
        .await
        .expect("failed to connect to the node")
}

/// Sends an HTTP GET request, and returns the status code and the body, separated by a space.
pub(super) async fn http_get(port: u16, path: &str) -> String {
    let mut io = connect(port).await;
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    let mut response = String::new();
    let exchange = async {
        io.write_all(request.as_bytes()).await?;
        io.read_to_string(&mut response).await
    };
    exchange.await.expect("the HTTP request failed");
    let code = response.split(' ').nth(1).unwrap_or_default();
    let text = response.split("\r\n\r\n").nth(1).unwrap_or_default();
    format!("{code} {}", text.trim())
}
