//! Tests TLS on the client ports. Applications see the same certificate on all nodes, and receive
//! an error that explains why a TLS session was closed. mysqld sees their addresses, even behind a
//! load balancer.

use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use futures_util::StreamExt;
use quorate_mysqld::MysqlInstallation;
use quorate_net::{BoxIo, Endpoint, Net, TokioNet};
use quorate_tests::{Cluster, ClusterOptions, client_port_tls_config, client_tool, mysql};
use quorate_types::NodeId;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpSocket;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const BALANCER_IP: &str = "127.0.0.9";
const PROXY_HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 127.0.0.1 40000 7010\r\n";

/// A named lock exists on one server only, so it pins the session and prevents its migration.
const LOCK_AND_SLEEP: &str = "SELECT GET_LOCK('mine', 1); BEGIN; SELECT SLEEP(60)";
const CREATE_TLS_ACCOUNT: &str = "CREATE USER secure IDENTIFIED BY 'pw' REQUIRE SSL";
const CLIENT_IP_QUERY: &str = "SELECT ATTR_VALUE FROM performance_schema.session_account_connect_attrs \
                      WHERE PROCESSLIST_ID = CONNECTION_ID() AND ATTR_NAME = '_client_ip'";

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_present_the_same_certificate() {
    let mysql = mysql().await;
    let dir = tempfile::tempdir().expect("create a temp directory");
    let certs = dir.path().join("certs");
    let options = ClusterOptions {
        config: client_port_tls_config(&certs, BINARY)
            + &format!("balancers = [{BALANCER_IP:?}]\n"),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("one-certificate", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run(CREATE_TLS_ACCOUNT)
        .await
        .expect("create the account");
    cluster.wait_until_healthy(TIMEOUT).await;

    let verified = [
        "--ssl-mode=VERIFY_IDENTITY".to_owned(),
        format!("--ssl-ca={}", certs.join("ca.pem").display()),
    ];
    let plain = ["--ssl-mode=DISABLED", "--get-server-public-key"].map(str::to_owned);
    for node in cluster.nodes.values() {
        for port in [node.ports.read_write, node.ports.read_only] {
            for tls in [&verified, &plain] {
                assert_eq!(
                    query(&mysql, port, "app", tls, CLIENT_IP_QUERY),
                    "127.0.0.1\n"
                );
            }
            assert_eq!(query(&mysql, port, "secure", &verified, "SELECT 1"), "1\n");
        }
    }
    let port = start_balancer(cluster.node(primary).ports.read_write).await;
    assert_eq!(
        query(&mysql, port, "app", &verified, CLIENT_IP_QUERY),
        "192.0.2.7\n"
    );

    check_close_reason_over_tls(&cluster, primary, &mysql, &verified).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Checks that a pinned TLS session receives error 2013, with an explanation from Quorate, when a
/// switchover closes it.
async fn check_close_reason_over_tls(
    cluster: &Cluster,
    primary: NodeId,
    mysql: &MysqlInstallation,
    tls: &[String],
) {
    let node = cluster.node(primary);
    let sleeper = client_command(mysql, node.ports.read_write, "app", tls, LOCK_AND_SLEEP)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("start a client");
    let mut root = node.root().await;
    let running = "SELECT COUNT(*) FROM performance_schema.processlist WHERE INFO LIKE '%SLEEP(60)' \
                   AND ID <> CONNECTION_ID()";
    let started = quorate_tests::eventually(TIMEOUT, async || {
        root.value(running).await.is_ok_and(|count| count == "1")
    });
    assert!(started.await, "the statement did not start");
    let address = format!("127.0.0.1:{}", node.ports.grpc);
    let switched = Command::new(BINARY)
        .args(["switchover", "--addr", &address])
        .status();
    assert!(switched.expect("run quorate switchover").success());
    let output = sleeper.wait_with_output().expect("wait for the client");
    let output = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.contains("2013") && output.contains("Quorate"),
        "{output}"
    );
}

fn client_command(
    mysql: &MysqlInstallation,
    port: u16,
    user: &str,
    tls: &[String],
    sql: &str,
) -> Command {
    let password = if user == "app" { "app" } else { "pw" };
    let mut command = client_tool(mysql, "mysql", (user, password), port);
    command.arg("-N").arg(format!("--execute={sql}")).args(tls);
    command
}

/// Runs `sql` with the `mysql` client, which must succeed, and returns its output.
fn query(mysql: &MysqlInstallation, port: u16, user: &str, tls: &[String], sql: &str) -> String {
    let Output {
        status,
        stdout,
        stderr,
    } = client_command(mysql, port, user, tls, sql)
        .output()
        .expect("run a client");
    let errors = String::from_utf8_lossy(&stderr);
    assert!(status.success(), "{user} at {port} with {tls:?}: {errors}");
    String::from_utf8_lossy(&stdout).into_owned()
}

/// Starts a minimal load balancer that forwards connections to `port` with a PROXY protocol header.
/// Returns the port that it listens on.
async fn start_balancer(port: u16) -> u16 {
    let any = Endpoint::Tcp("127.0.0.1:0".to_owned());
    let mut listener = TokioNet.listen(&any).await.expect("listen");
    let listen_port = listener.local.port().expect("get the local port");
    tokio::spawn(async move {
        while let Some(Ok(client)) = listener.incoming.next().await {
            tokio::spawn(forward(client, port));
        }
    });
    listen_port
}

async fn forward(mut client: BoxIo, port: u16) -> std::io::Result<()> {
    let source: SocketAddr = format!("{BALANCER_IP}:0")
        .parse()
        .expect("parse the address");
    let socket = TcpSocket::new_v4()?;
    socket.bind(source)?;
    let mut server = socket.connect(([127, 0, 0, 1], port).into()).await?;
    server.write_all(PROXY_HEADER).await?;
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
