//! Logins, reads and resource use with standalone proxies.

use std::process::Command;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{ChangeUserOpts, Conn, OptsBuilder};
use quorate_tests::{Cluster, ClusterOptions, ProxyProcess, SqlClient, SqlError, eventually};
use serde_json::{Value, json};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn start_cluster(name: &str) -> Cluster {
    let options = ClusterOptions {
        certs: true,
        proxies: true,
        relays: false,
        ..ClusterOptions::default()
    };
    Cluster::start(name, BINARY, options).await
}

#[tokio::test]
async fn socket_logins_work_with_any_cache_and_migrate() {
    let cluster = start_cluster("proxy-sockets").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["CREATE USER other IDENTIFIED BY 'secret'"])
        .await;
    let (proxies, mut sessions) = (
        [cluster.start_proxy().await, cluster.start_proxy().await],
        Vec::new(),
    );
    // The password is known to nobody, to mysqld, to the proxy, and to both.
    for _ in 0..2 {
        root.run_all(&["FLUSH PRIVILEGES"]).await;
        for proxy in &proxies {
            assert!(matches!(
                proxy.connect_to_socket("app", "wrong").await,
                Err(SqlError::Server { code: 1045, .. })
            ));
            sessions.push(proxy.connect_to_socket("app", "app").await.unwrap());
        }
    }
    for password in ["wrong", "secret", "secret", "wrong"] {
        let login = OptsBuilder::default()
            .socket(proxies[0].socket.to_str())
            .user(Some("app"))
            .pass(Some("app"));
        let mut client = Conn::new(login).await.unwrap();
        let other = ChangeUserOpts::new()
            .with_user(Some("other".to_owned()))
            .with_pass(Some(password.to_owned()));
        let result = client.change_user(other).await.map_err(SqlError::from);
        if password == "wrong" {
            assert!(
                matches!(result, Err(SqlError::Server { code: 1045, .. })),
                "{result:?}"
            );
        } else {
            assert_eq!(result, Ok(()));
            assert_eq!(
                client.query_first("SELECT CURRENT_USER()").await.unwrap(),
                Some("other@%".to_owned())
            );
        }
    }
    cluster.switch_over(cluster.others(primary)[0]).await;
    for mut sql in sessions {
        assert_eq!(sql.value("SELECT @@read_only").await.unwrap(), "0");
    }
    cluster.stop();
}

#[tokio::test]
async fn reads_see_the_commits_of_another_proxy() {
    let cluster = start_cluster("proxy-freshness").await;
    let (first, second) = (cluster.start_proxy().await, cluster.start_proxy().await);
    let mut writer = first.connect().await;
    writer
        .run_all(&["CREATE TABLE t (id INT PRIMARY KEY)"])
        .await;
    for (port, ids) in [(second.read_only, 0..300), (second.split, 300..600)] {
        let mut reader = SqlClient::connect(port).await.unwrap();
        for id in ids {
            writer
                .run_all(&[&format!("INSERT INTO t VALUES ({id})")])
                .await;
            assert_eq!(
                reader.value("SELECT MAX(id) FROM t").await,
                Ok(id.to_string())
            );
        }
        assert!(port == second.split || reader.value("SELECT @@read_only").await.unwrap() == "1");
    }
    assert!(
        second
            .metric("quorate_proxy_reads_total{server=\"replica\"}")
            .await
            > Some(0.0)
    );
    cluster.stop();
}

#[tokio::test]
async fn status_lists_the_proxy_and_check_tests_its_nodes() {
    let mut cluster = start_cluster("proxy-status").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let proxy = cluster.spawn_proxy(&[primary]).await;
    proxy.wait_until_ready().await;
    let (_idle, mut pinned) = (proxy.connect().await, proxy.connect().await);
    pinned.run_all(&["CREATE TEMPORARY TABLE t (n INT)"]).await;
    let listed = json!([{"address": "127.0.0.1", "version": env!("CARGO_PKG_VERSION"), "sessions": 2, "pinned_sessions": {"a temporary table": 1}}]);
    let lists = async |cluster: &Cluster, expected: &Value| {
        let command = cluster
            .run_command(primary, &["status", "--json"])
            .await
            .ok();
        let texts = [command, cluster.node(primary).http_get("/api/status").await];
        texts
            .map(|text| text.unwrap().parse::<Value>().unwrap())
            .iter()
            .all(|status| status["proxies"] == *expected)
    };
    assert!(eventually(TIMEOUT, async || lists(&cluster, &listed).await).await);
    assert!(
        cluster
            .run_command(primary, &["status"])
            .await
            .unwrap()
            .contains("PROXY")
    );

    check_config_file(&mut cluster, &proxy).await;
    drop(proxy);
    assert!(eventually(TIMEOUT, async || lists(&cluster, &Value::Null).await).await);
    cluster.stop();
}

async fn check_config_file(cluster: &mut Cluster, proxy: &ProxyProcess) {
    // The exit code, the number of nodes that respond, and the worst finding.
    let check = || {
        let output = Command::new(BINARY)
            .args(["check", "--json", "--config"])
            .arg(&proxy.config_file)
            .output()
            .expect("run `quorate check`");
        let report: Value = serde_json::from_slice(&output.stdout).expect("run `quorate check`");
        json!([
            output.status.code(),
            report["reached_nodes"]
                .as_object()
                .expect("run `quorate check`")
                .len(),
            report["findings"][0]["severity"]
        ])
    };
    assert_eq!(check(), json!([0, 3, null]));
    let replica = cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0];
    let config = std::fs::read_to_string(&proxy.config_file).expect("edit the config file");
    std::fs::write(
        &proxy.config_file,
        format!("{config}{replica} = '127.0.0.1:{}'", proxy.http),
    )
    .expect("edit the config file");
    assert_eq!(check(), json!([0, 3, "warning"]));
    cluster.kill_node(replica).await;
    assert!(eventually(TIMEOUT, async || check() == json!([0, 2, "warning"])).await);
    let replace = |file: &std::path::Path, old, new| {
        std::fs::write(
            file,
            std::fs::read_to_string(file)
                .expect("edit the config file")
                .replace(old, new),
        )
        .expect("edit the config file")
    };
    replace(&cluster.node(replica).config(), "\nprox", "\n# prox");
    cluster.node_mut(replica).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_eq!(check(), json!([1, 2, "error"]));
    for (old, new) in [
        ("'ca.pem'", "'proxy-ca.pem'"),
        ("proxy-key", "missing"),
        ("[nodes]", "[node]"),
    ] {
        replace(&proxy.config_file, old, new);
        assert_eq!(check(), json!([1, 0, "error"]), "{new}");
    }
}

/// Returns the CPU time of a process in hundredths of a second.
fn cpu_ticks(pid: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .expect("read the process's statistics");
    stat.split(' ')
        .skip(13)
        .take(2)
        .map(|ticks| ticks.parse::<u64>().expect("a number"))
        .sum()
}

#[tokio::test]
async fn hundred_sessions_and_hundred_proxies_cost_little() {
    let cluster = start_cluster("proxy-costs").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let pid = cluster.node(primary).pid().unwrap();
    let cpu_percent = async || {
        let before = cpu_ticks(pid);
        tokio::time::sleep(Duration::from_secs(10)).await;
        (cpu_ticks(pid) - before) as f64 / 10.0
    };
    let (alone, mut proxies, mut sessions) = (cpu_percent().await, Vec::new(), Vec::new());
    for _ in 0..100 {
        proxies.push(cluster.start_proxy().await);
    }
    let watched = cpu_percent().await;
    for _ in 0..100 {
        let mut sql = proxies[0].connect().await;
        sql.run_all(&["SELECT REPEAT('x', 1000)"]).await;
        sessions.push(sql);
    }
    let [own_kib, peak_kib] = ["RssAnon", "VmHWM"].map(|name| proxies[0].memory_kib(name));
    println!(
        "node: {alone} % of a core alone, {watched} % with proxies; proxy: {own_kib} KiB, {peak_kib} KiB with its code"
    );
    // The code of a debug build is much larger than that of a release.
    assert!(watched - alone < 5.0 && own_kib < 30 << 10);
    cluster.switch_over(cluster.others(primary)[0]).await;
    for mut sql in sessions {
        sql.run_all(&["DO 1"]).await;
    }
    cluster.stop();
}
