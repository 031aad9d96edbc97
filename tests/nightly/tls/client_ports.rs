//! Tests TLS on the client ports. Applications see the same certificate on all nodes, and receive
//! an error that explains why a TLS session was closed. mysqld sees their addresses, even behind a
//! load balancer.

use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use futures_util::StreamExt;
use quorate_mysqld::Installation;
use quorate_net::{BoxIo, Endpoint, Net, TokioNet};
use quorate_tests::{Cluster, Options, mysql, port_certificate};
use quorate_types::NodeId;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpSocket;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
const BALANCER: &str = "127.0.0.9";
const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 127.0.0.1 40000 7010\r\n";

/// A named lock exists on one server only, so it pins the session and prevents its migration.
const HOLDS_A_LOCK: &str = "SELECT GET_LOCK('mine', 1); SELECT SLEEP(60)";
const SECURE_ACCOUNT: &str = "CREATE USER secure IDENTIFIED BY 'pw' REQUIRE SSL";
const CLIENT: &str = "SELECT ATTR_VALUE FROM performance_schema.session_account_connect_attrs \
                      WHERE PROCESSLIST_ID = CONNECTION_ID() AND ATTR_NAME = '_client_ip'";

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_present_the_same_certificate() {
    let mysql = mysql().await;
    let folder = tempfile::tempdir().expect("create a temp directory");
    let certs = folder.path().join("certs");
    let options = Options {
        config: port_certificate(&certs, PROGRAM) + &format!("balancers = [{BALANCER:?}]\n"),
        ..Options::default()
    };
    let cluster = Cluster::start("one-certificate", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut root = cluster.node(primary).root().await;
    root.run(SECURE_ACCOUNT).await.expect("create the account");
    cluster.wait_until_whole(SOON).await;

    let verified = [
        "--ssl-mode=VERIFY_IDENTITY".to_owned(),
        format!("--ssl-ca={}", certs.join("ca.pem").display()),
    ];
    let plain = ["--ssl-mode=DISABLED", "--get-server-public-key"].map(str::to_owned);
    for node in cluster.nodes.values() {
        for port in [node.ports.read_write, node.ports.read_only] {
            for tls in [&verified, &plain] {
                assert_eq!(ask(&mysql, port, "app", tls, CLIENT), "127.0.0.1\n");
            }
            assert_eq!(ask(&mysql, port, "secure", &verified, "SELECT 1"), "1\n");
        }
    }
    let port = balance(cluster.node(primary).ports.read_write).await;
    assert_eq!(ask(&mysql, port, "app", &verified, CLIENT), "192.0.2.7\n");

    a_session_in_tls_hears_why_it_ends(&cluster, primary, &mysql, &verified).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Checks that a pinned TLS session receives error 2013, with an explanation from Quorate, when a
/// switchover closes it.
async fn a_session_in_tls_hears_why_it_ends(
    cluster: &Cluster,
    primary: NodeId,
    mysql: &Installation,
    tls: &[String],
) {
    let node = cluster.node(primary);
    let sleeps = client(mysql, node.ports.read_write, "app", tls, HOLDS_A_LOCK)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("start a client");
    let mut root = node.root().await;
    let running = "SELECT COUNT(*) FROM performance_schema.processlist WHERE INFO LIKE '%SLEEP(60)' \
                   AND ID <> CONNECTION_ID()";
    let begun = quorate_tests::eventually(SOON, async || {
        root.value(running).await.is_ok_and(|count| count == "1")
    });
    assert!(begun.await, "the statement did not start");
    let address = format!("127.0.0.1:{}", node.ports.grpc);
    let ordered = Command::new(PROGRAM)
        .args(["switchover", "--addr", &address])
        .status();
    assert!(ordered.expect("run quorate switchover").success());
    let said = sleeps.wait_with_output().expect("wait for the client");
    let said = String::from_utf8_lossy(&said.stderr).into_owned();
    assert!(said.contains("2013") && said.contains("Quorate"), "{said}");
}

fn client(mysql: &Installation, port: u16, user: &str, tls: &[String], sql: &str) -> Command {
    let password = if user == "app" { "app" } else { "pw" };
    let mut command = mysql.tool("mysql");
    command
        .args(["--no-defaults", "--protocol=TCP", "--host=127.0.0.1", "-N"])
        .args([format!("--port={port}"), format!("--user={user}")])
        .args([format!("--password={password}"), format!("--execute={sql}")])
        .args(tls);
    command
}

/// Runs `sql` with the `mysql` client, which must succeed, and returns its output.
fn ask(mysql: &Installation, port: u16, user: &str, tls: &[String], sql: &str) -> String {
    let Output {
        status,
        stdout,
        stderr,
    } = client(mysql, port, user, tls, sql)
        .output()
        .expect("run a client");
    let said = String::from_utf8_lossy(&stderr);
    assert!(status.success(), "{user} at {port} with {tls:?}: {said}");
    String::from_utf8_lossy(&stdout).into_owned()
}

/// Starts a minimal load balancer that forwards connections to `port` with a PROXY protocol header.
/// Returns the port that it listens on.
async fn balance(port: u16) -> u16 {
    let any = Endpoint::Tcp("127.0.0.1:0".to_owned());
    let mut listener = TokioNet.listen(&any).await.expect("listen");
    let own = listener.local.port().expect("get the local port");
    tokio::spawn(async move {
        while let Some(Ok(client)) = listener.incoming.next().await {
            tokio::spawn(pass(client, port));
        }
    });
    own
}

async fn pass(mut client: BoxIo, port: u16) -> std::io::Result<()> {
    let own: SocketAddr = format!("{BALANCER}:0").parse().expect("parse the address");
    let socket = TcpSocket::new_v4()?;
    socket.bind(own)?;
    let mut server = socket.connect(([127, 0, 0, 1], port).into()).await?;
    server.write_all(HEADER).await?;
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
