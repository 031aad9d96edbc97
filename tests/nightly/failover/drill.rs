//! Tests `quorate drill`, which injects a fault into the primary, undoes it and reports the outage.
//! It refuses to run on a degraded cluster, and undoes the fault even if it is interrupted or
//! killed.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, eventually, messages, process_state,
};
use quorate_types::NodeId;
use rustix::process::{Pid, kill_process};
use tokio::process::{Child, Command};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const DRILL_TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_reports_the_outage_and_always_heals() {
    let mut cluster = Cluster::start("drill", BINARY, ClusterOptions::default()).await;
    let password = write_password_file(&cluster);
    for fault in ["kill", "hang"] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let output = run_drill(&cluster, primary, &password, fault, "2s").await;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("{stdout}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{fault}: {stdout}{stderr}");
        assert!(
            stdout.contains(messages::DRILL_FAILED_PRIMARY)
                && stdout.contains(&format!("{}0", messages::DRILL_LOST)),
            "{stdout}"
        );
        assert_ne!(
            cluster.primary().await,
            Some(primary),
            "the drill caused no failover"
        );
        cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
        reclaim_node_process(&mut cluster, primary).await;
    }
    check_external_restart(&mut cluster, &password).await;
    check_interrupted_drill(&cluster, &password).await;
    check_refusals(&mut cluster, &password).await;
    cluster.stop();
}

/// Replaces a node process that the drill started with one that the test harness controls.
async fn reclaim_node_process(cluster: &mut Cluster, id: NodeId) {
    let file = cluster.node(id).dir.join("quorate.pid");
    let pid = std::fs::read_to_string(file).expect("read the PID file");
    let pid: u32 = pid.trim().parse().expect("parse the PID");
    if cluster.node(id).pid() == Some(pid) {
        return;
    }
    kill_process(
        Pid::from_raw(pid.cast_signed()).expect("the PID is valid"),
        Signal::KILL,
    )
    .expect("kill the node");
    cluster.kill_node(id).await;
    cluster.node_mut(id).start(false);
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
}

/// Acts as a service manager that restarts the killed node early. The drill must notice this, and
/// report the actual times instead of the planned duration.
async fn check_external_restart(cluster: &mut Cluster, password: &Path) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let pid = cluster.node(primary).pid().expect("the node is running");
    let output = start_drill(cluster, primary, password, "kill", "600s");
    let killed = eventually(TIMEOUT, async || {
        process_state(pid).is_none_or(|state| state == 'Z')
    });
    assert!(killed.await, "the drill did not kill the node");
    cluster.node_mut(primary).kill();
    cluster.node_mut(primary).start(false);
    let output = tokio::time::timeout(DRILL_TIMEOUT, output.wait_with_output()).await;
    let output = output
        .expect("the drill exits once the node is back")
        .expect("wait for the drill");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("{stdout}");
    assert!(
        output.status.success() && stdout.contains(messages::DRILL_NODE_RESTARTED),
        "{stdout}"
    );
    cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
}

fn write_password_file(cluster: &Cluster) -> PathBuf {
    let file = cluster.dir.join("password");
    std::fs::write(&file, "app\n").expect("write the password file");
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600))
        .expect("restrict the file's permissions");
    file
}

/// Starts a drill that applies the fault `fault` to `node` for the duration `duration`, and writes
/// through another node.
fn start_drill(
    cluster: &Cluster,
    node: NodeId,
    password: &Path,
    fault: &str,
    duration: &str,
) -> Child {
    let other = cluster.others(node)[0];
    Command::new(BINARY)
        .args([
            "drill",
            fault,
            "--for",
            duration,
            "--user",
            "app",
            "--database",
            "app",
            "--config",
        ])
        .arg(cluster.node(node).config())
        .arg("--password-file")
        .arg(password)
        .arg("--write")
        .arg(format!(
            "127.0.0.1:{}",
            cluster.node(other).ports.read_write
        ))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("start a drill")
}

async fn run_drill(
    cluster: &Cluster,
    node: NodeId,
    password: &Path,
    fault: &str,
    duration: &str,
) -> Output {
    let output = start_drill(cluster, node, password, fault, duration).wait_with_output();
    let output = tokio::time::timeout(DRILL_TIMEOUT, output).await;
    output
        .expect("the drill exits in time")
        .expect("wait for the drill")
}

fn is_stopped(pid: u32) -> bool {
    process_state(pid) == Some('T')
}

/// Checks that a frozen node is resumed even if the drill is interrupted or killed.
async fn check_interrupted_drill(cluster: &Cluster, password: &Path) {
    for (signal, duration) in [(Signal::INT, "600s"), (Signal::KILL, "3s")] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mysqld = cluster
            .node(primary)
            .mysqld_pid()
            .expect("mysqld is running");
        let child = start_drill(cluster, primary, password, "hang", duration);
        let stopped = eventually(TIMEOUT, async || is_stopped(mysqld)).await;
        assert!(stopped, "the drill did not freeze mysqld");
        let id = Pid::from_raw(child.id().expect("the drill is running").cast_signed())
            .expect("the PID is valid");
        kill_process(id, signal).expect("signal the drill");
        let output = child.wait_with_output().await.expect("wait for the drill");
        assert!(!output.status.success());
        let resumed = eventually(TIMEOUT, async || !is_stopped(mysqld)).await;
        assert!(resumed, "the node is still frozen after {signal:?}");
        cluster.wait_until_healthy(RECOVERY_TIMEOUT).await;
    }
}

/// Checks that a drill is refused while another one appears to be running, and when the cluster
/// could not survive a failure.
async fn check_refusals(cluster: &mut Cluster, password: &Path) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let assert_refused = async |cluster: &Cluster, reason: &str| {
        let output = run_drill(cluster, primary, password, "kill", "1s").await;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            !output.status.success() && stderr.contains(reason),
            "{stderr}"
        );
        assert_eq!(
            cluster.primary().await,
            Some(primary),
            "{reason}: the refused drill caused a failover"
        );
    };
    // The drill that was killed left a row that marks it as running for an hour.
    assert_refused(cluster, messages::DRILL_IN_PROGRESS).await;
    let port = cluster.node(primary).ports.read_write;
    let mut sql = SqlClient::connect(port).await.expect("connect");
    sql.run("DROP TABLE app.quorate_drill")
        .await
        .expect("drop the table");
    let other = cluster.others(primary)[1];
    cluster.kill_node(other).await;
    let noticed = eventually(TIMEOUT, async || {
        let status = cluster.node(primary).status().await;
        status.is_some_and(|status| status["survives"] == 0)
    });
    assert!(noticed.await, "the status did not reflect the killed node");
    assert_refused(cluster, messages::DRILL_UNSAFE).await;
    let leftover = sql.value("SHOW TABLES FROM app LIKE 'quorate_drill'").await;
    assert!(
        leftover.is_err(),
        "the drill left its table behind: {leftover:?}"
    );
}
