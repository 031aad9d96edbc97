//! `quorate sessions` covers all servers and proxies, and `quorate status` several clusters.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, ProxyProcess, Signal, SqlClient, SqlError, checked_output,
    client_tool, mysql, run_in_private_network,
};
use quorate_types::NodeId;
use serde_json::{Value, json};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const OWN_CLIENT_IP: &str = "SELECT ATTR_VALUE FROM performance_schema.session_account_connect_attrs \
    WHERE PROCESSLIST_ID = CONNECTION_ID() AND ATTR_NAME = '_client_ip'";

fn is_long_read(session: &Value) -> bool {
    session["statement"]
        .as_str()
        .is_some_and(|text| text.contains("STRAIGHT_JOIN"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reaches_replicas_and_names_what_is_missing() {
    let options = ClusterOptions {
        proxies: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("sessions-replicas", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let proxy = cluster.start_proxy().await;
    let mut writer = proxy.connect().await;
    writer
        .run_all(&[
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "INSERT INTO t VALUES (0), (1)",
        ])
        .await;

    check_closed_read_is_not_repeated(&cluster, &proxy, primary).await;

    let mut pinned = SqlClient::connect(proxy.read_only).await.expect("log in");
    pinned
        .run_all(&["CREATE TEMPORARY TABLE scratch (id INT)"])
        .await;
    cluster
        .wait_for_session(|it| it["pinned_by"].is_string())
        .await;

    // A lock on a replica blocks its applier, so its other readers wait for freshness.
    let mut reader = SqlClient::connect(proxy.read_only).await.expect("log in");
    let id = reader.value("SELECT @@server_id - 1000").await;
    let replica = NodeId(id.expect("read the server ID").parse().expect("a number"));
    let mut locker = cluster.node(replica).root().await;
    locker.run_all(&["LOCK TABLES app.t READ"]).await;
    writer.run_all(&["INSERT INTO t VALUES (2)"]).await;
    let observe = async {
        let is_waiting = |it: &Value| it["waits_for_freshness"] == true;
        cluster.wait_for_session(is_waiting).await;
    };
    let (count, ()) = tokio::join!(reader.value("SELECT COUNT(*) FROM t"), observe);
    assert_eq!(count.as_deref(), Ok("3"));
    let applier = cluster.wait_for_session(|it| it["internal"] == true).await;
    let blocker = cluster
        .wait_for_session(|it| it["user"] == "root" && it["blocks"] != 0)
        .await;
    assert_eq!(applier["blocked_by"], json!([blocker["id"]]));
    cluster
        .kill_session("--close", &applier)
        .await
        .expect_err("the applier is no client");
    cluster
        .kill_session("--close", &blocker)
        .await
        .expect("close");

    proxy.signal(Signal::STOP);
    cluster.node(replica).signal(Signal::STOP);
    let text = cluster.run_command(primary, &["sessions", "--all"]).await;
    proxy.signal(Signal::CONT);
    cluster.node(replica).signal(Signal::CONT);
    let text = text.expect("list the sessions");
    for part in [
        &format!("node {replica} are missing"),
        "the proxy at 127.0.0.1",
        " app ",
    ] {
        assert!(text.contains(part), "{text}");
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    check_fleet_status(&cluster);
    cluster.stop();
}

async fn check_closed_read_is_not_repeated(
    cluster: &Cluster,
    proxy: &ProxyProcess,
    primary: NodeId,
) {
    let tables = String::from_iter((1..40).map(|n| format!(" STRAIGHT_JOIN t t{n}")));
    let endless = format!("SELECT SUM(t39.id) FROM t{tables}");
    for port in [
        proxy.read_only,
        cluster.node(primary).ports.read_only,
        proxy.split,
    ] {
        let mut reader = SqlClient::connect(port).await.expect("log in");
        let close = async {
            let session = cluster.wait_for_session(is_long_read).await;
            let id = session["id"].as_str().expect("an ID");
            assert!(!id.starts_with(&format!("{primary}:")), "{session}");
            cluster
                .kill_session("--close", &session)
                .await
                .expect("close");
        };
        let read = reader.run_within(&endless, TIMEOUT);
        let (result, ()) = tokio::time::timeout(TIMEOUT / 2, async { tokio::join!(read, close) })
            .await
            .expect("the read was repeated");
        assert!(matches!(result, Err(SqlError::Unknown(_))), "{result:?}");
    }
}

fn check_fleet_status(cluster: &Cluster) {
    let dead = format!("127.0.0.1:{}", quorate_tests::free_ports(1)[0]);
    let nodes = cluster.nodes.values();
    let live = nodes.map(|node| format!(",127.0.0.1:{}", node.ports.grpc));
    let files = [
        ("live", dead.clone() + &String::from_iter(live)),
        ("dead", dead),
    ]
    .map(|(name, list)| {
        let file = cluster.dir.join(format!("{name}.toml"));
        std::fs::write(&file, format!("addr = '{list}'")).expect("write a file");
        file
    });
    let run = |files: &[_]| {
        let mut command = std::process::Command::new(BINARY);
        let output = command
            .args(["status", "--json"])
            .args(files)
            .output()
            .expect("run quorate");
        let report: Value = serde_json::from_slice(&output.stdout).expect("parse JSON");
        let clusters = report["clusters"].as_array().expect("a list").iter();
        let states = Value::from_iter(clusters.map(|it| it["state"] == "unreachable"));
        (states, output.status.code())
    };
    assert_eq!(run(&files), (json!([true, false]), Some(1)));
    assert_eq!(run(&files[..1]), (json!([false]), Some(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_client_has_its_proxys_machine_after_a_migration() {
    run_in_private_network(async {
        let options = ClusterOptions {
            machines: true,
            proxies: true,
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start("sessions-machines", BINARY, options).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let proxy = cluster.start_proxy().await;
        let on_socket = proxy.connect_to_socket("app", "app").await;
        let mut clients = [proxy.connect().await, on_socket.expect("log in")];
        cluster.switch_over(cluster.others(primary)[0]).await;
        // This client sends connection attributes, as most do.
        let mut client = client_tool(&mysql().await, "mysql", ("app", "app"), proxy.read_write);
        client.args([
            "--skip-column-names",
            "--get-server-public-key",
            "--execute",
            OWN_CLIENT_IP,
        ]);
        let address = checked_output(&mut client);
        assert!(!address.starts_with("127."), "{address}");
        for client in &mut clients {
            client.run_all(&["START TRANSACTION"]).await;
            let session = cluster
                .wait_for_session(|it| it["transaction_age_s"].is_u64())
                .await;
            assert_eq!(session["machine"], address.trim());
            client.run_all(&["COMMIT"]).await;
        }
        cluster.stop();
    })
    .await;
}
