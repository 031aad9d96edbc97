//! The commands for routine administration.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, eventually};
use quorate_types::NodeId;
use serde_json::Value;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command through `node`, and returns its JSON if it succeeds.
fn run(cluster: &Cluster, node: NodeId, args: &[&str]) -> Option<Value> {
    let address = format!("--addr=127.0.0.1:{}", cluster.node(node).ports.grpc);
    let output = tokio::task::block_in_place(|| {
        Command::new(BINARY)
            .args(args)
            .args(["--json", &address])
            .output()
    });
    let output = output.expect("failed to run quorate");
    println!("{}", String::from_utf8_lossy(&output.stderr));
    output
        .status
        .success()
        .then(|| serde_json::from_slice(&output.stdout).expect("invalid JSON"))
}

fn set_option(cluster: &Cluster, node: NodeId, option: &str) {
    let file = cluster.node(node).config();
    let mut table: toml::Table = std::fs::read_to_string(&file)
        .expect("failed to edit the config")
        .parse()
        .expect("failed to edit the config");
    table["mysqld"]
        .as_table_mut()
        .expect("failed to edit the config")
        .insert("extra".to_owned(), vec![option].into());
    std::fs::write(file, table.to_string()).expect("failed to edit the config");
}

fn events(cluster: &Cluster, node: NodeId, kind: &str) -> Vec<Value> {
    let history = run(cluster, node, &["history"]).expect("no history");
    let all = history["events"].as_array().expect("no events").iter();
    all.filter(|event| event["kind"] == kind).cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_primary_learns_of_its_failover() {
    let mut cluster = Cluster::start("history", BINARY, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(TIMEOUT).await;
    let started = tokio::time::Instant::now();
    cluster.node_mut(old).kill();
    cluster
        .wait_for_primary_among(&cluster.others(old), TIMEOUT)
        .await;
    let outage_ms = started.elapsed().as_millis() as u64;
    cluster.node_mut(old).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert!(
        eventually(TIMEOUT, async || {
            run(&cluster, old, &["status"]).unwrap()["last_failover"]["cause"].is_string()
        })
        .await
    );
    let failovers = events(&cluster, old, "failover");
    assert_eq!(failovers.len(), 1, "{failovers:?}");
    // The last heartbeat precedes the kill by less than an election timeout.
    assert!(
        (1..outage_ms + 1000).contains(&failovers[0]["write_pause_ms"].as_u64().unwrap()),
        "{failovers:?}"
    );
    for node in cluster.others(old) {
        assert_eq!(events(&cluster, node, "failover"), failovers);
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_lists_each_period_without_a_primary() {
    const DOWNTIME: Duration = Duration::from_secs(6);
    let mut cluster = Cluster::start("history-outages", BINARY, ClusterOptions::default()).await;
    for (number, is_total) in [(1, false), (2, true)] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut victims = cluster.others(primary);
        victims.extend(is_total.then_some(primary));
        let started = tokio::time::Instant::now();
        victims
            .iter()
            .for_each(|node| cluster.node_mut(*node).kill());
        tokio::time::sleep(DOWNTIME).await;
        if !is_total {
            let history = run(&cluster, primary, &["history"]).unwrap();
            assert_eq!(history["missing_nodes"].as_array().unwrap().len(), 2);
            assert_eq!(events(&cluster, primary, "outage").len(), 1);
        }
        victims
            .iter()
            .for_each(|node| cluster.node_mut(*node).start(false));
        cluster.wait_until_healthy(TIMEOUT).await;
        let elapsed_ms = started.elapsed().as_millis() as u64;
        let has_recorded = async || events(&cluster, primary, "outage").len() == number;
        assert!(eventually(TIMEOUT, has_recorded).await);
        let outages = events(&cluster, primary, "outage");
        let last = &outages[number - 1];
        // The lease outlasts the kill, and the saved time is up to a second old.
        let expected_ms = DOWNTIME.as_millis() as u64 - 2000..elapsed_ms + 2000;
        assert!(
            expected_ms.contains(&last["write_pause_ms"].as_u64().unwrap()),
            "{last}"
        );
        assert_eq!(last["is_estimated"] == true, is_total, "{last}");
        assert_eq!(
            last["cause"].as_str().unwrap().contains("majority"),
            !is_total,
            "{last}"
        );
        for node in cluster.others(primary) {
            assert_eq!(events(&cluster, node, "outage"), outages);
            let status = run(&cluster, node, &["status"]).unwrap();
            assert_eq!(status["last_outage"]["at_ms"], last["at_ms"]);
        }
    }
    // Neither a restart of one node nor a switchover is an outage.
    let next = cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0];
    cluster.node_mut(next).kill();
    cluster.node_mut(next).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.switch_over(next).await;
    assert!(
        eventually(TIMEOUT, async || !events(&cluster, next, "switchover")
            .is_empty())
        .await
    );
    assert_eq!(events(&cluster, next, "outage").len(), 2);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_checks_all_files_and_moves_the_primary_once() {
    let cluster = Cluster::start("restart-command", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [edited, unchanged] = cluster.others(primary)[..] else {
        panic!("expected two replicas")
    };
    let servers = || [edited, unchanged, primary].map(|node| cluster.node(node).mysqld_pid());
    let before = servers();
    set_option(&cluster, edited, "--back-log=77");
    set_option(&cluster, primary, "--back-logg=77");
    assert_eq!(run(&cluster, edited, &["restart"]), None);
    assert_eq!(servers(), before);

    set_option(&cluster, primary, "--back-log=77");
    let report = run(&cluster, edited, &["restart", "--pending", "--wait=90s"]).unwrap();
    assert_eq!(
        report["restarted"],
        serde_json::json!([edited.0, primary.0])
    );
    assert_eq!(servers()[1], before[1]);
    for node in [edited, primary] {
        assert_eq!(
            cluster
                .node(node)
                .root()
                .await
                .rows("SELECT @@back_log")
                .await
                .unwrap(),
            [["77"]]
        );
    }
    assert!(
        eventually(TIMEOUT, async || events(&cluster, primary, "switchover")
            .len()
            == 1)
        .await
    );
    assert_eq!(events(&cluster, primary, "failover").len(), 0);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_setting_overrides_the_files_until_it_is_reset() {
    let cluster = Cluster::start("settings-command", BINARY, ClusterOptions::default()).await;
    let replica = cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0];
    edit_all_files(&cluster);
    cluster
        .node(replica)
        .root()
        .await
        .run_all(&["SET SESSION net_write_timeout = 7, GLOBAL net_read_timeout = 7"])
        .await;
    let shown = run(&cluster, replica, &["settings", "show"])
        .unwrap()
        .to_string();
    assert!(
        shown.contains("net_read_timeout") && !shown.contains("net_write_timeout"),
        "{shown}"
    );
    let text = "DO 'it''s \\\\'";
    for (args, value, origin) in [
        (
            &["set", "max-allowed-packet", "4M"][..],
            "4194304",
            "cluster",
        ),
        (&["reset", "max_allowed_packet"], "8388608", "file"),
        (&["set", "init_connect", text], text, "cluster"),
        (&["set", "tmp_table_size", "2M"], "2097152", "cluster"),
        (&["set", "sort_buffer_size", "1M"], "1048576", "cluster"),
        (&["reset", "sort_buffer_size"], "262144", "default"),
        (&["reset", "max_connections"], "1000", "default"),
        (&["reset", "time_zone"], "SYSTEM", "default"),
    ] {
        let report = run(&cluster, replica, &[&["settings"], args].concat()).unwrap();
        let row = &report["settings"][0];
        assert_eq!(
            (&row["origin"], &row["nodes"]),
            (&origin.into(), &serde_json::json!([1, 2, 3]))
        );
        for node in cluster.nodes.values() {
            let query = format!("SELECT @@global.{}", row["name"].as_str().unwrap());
            assert_eq!(node.root().await.rows(&query).await.unwrap(), [[value]]);
        }
    }
    for [name, value] in [
        ["sql_mode", "nonsense"],
        ["back_log", "7"],
        ["innodb_io_capacity", "4000000"],
        ["nothing", "1"],
        ["max_connections", "5"],
        ["wait_timeout", "0"],
        ["wait_timeout", "10m"],
        ["init_connect", "DEFAULT"],
        ["init_connect", "DO 1; SET NAMS utf8mb4"],
        ["general_log_file", "/tmp/x"],
    ] {
        assert_eq!(
            run(&cluster, replica, &["settings", "set", name, value]),
            None
        );
    }
    let report = run(
        &cluster,
        replica,
        &["settings", "set", "tmp_table_size", "3M"],
    );
    assert_eq!(report.unwrap()["old_value"], "2097152");
    let history = run(&cluster, replica, &["history"]).unwrap().to_string();
    assert!(history.contains("2097152 to 3145728") && !history.contains("DO '"));
    expect_lockout_to_be_reverted(&cluster).await;
    cluster.stop();
}

async fn expect_lockout_to_be_reverted(cluster: &Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["SET GLOBAL max_connections = 1"]).await;
    let is_reverted = eventually(TIMEOUT, async || {
        let limit = root.rows("SELECT @@max_connections").await;
        limit.expect("failed to read the limit") == [["1000"]]
    });
    assert!(is_reverted.await, "the limit still locks clients out");
}

/// Edits one file after the other. A reset is refused until they agree.
fn edit_all_files(cluster: &Cluster) {
    for node in cluster.nodes.keys() {
        if node.0 > 1 {
            assert_eq!(
                run(cluster, *node, &["settings", "reset", "max_allowed_packet"]),
                None
            );
        }
        set_option(cluster, *node, "--max-allowed-packet=8M");
    }
}
