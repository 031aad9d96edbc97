//! Tests that the `on_primary_change` hook runs once for each new primary, in order, on that node.
//! A hook that hangs does not delay a failover.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, eventually, messages};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
/// A hook that appends the primary change to a file, and then sleeps for longer than a failover may
/// take.
const SLOW_HOOK: &str =
    "echo \"$QUORATE_OLD_PRIMARY>$QUORATE_NEW_PRIMARY $QUORATE_EPOCH\" >> \"$1\"; sleep 600";

/// Returns the primary changes that the hook has recorded, each in the form `OLD>NEW`.
fn recorded_changes(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let changes = text.lines().filter_map(|line| line.split_once(' '));
    changes.map(|(change, _)| change.to_owned()).collect()
}

async fn wait_for_changes(file: &Path, expected: &[String]) {
    let matched = eventually(TIMEOUT, async || recorded_changes(file) == expected).await;
    assert!(
        matched,
        "the hook recorded {:?}, expected {expected:?}",
        recorded_changes(file)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hook_runs_once_per_primary_and_never_blocks() {
    let binary = BINARY;
    let file: PathBuf = Cluster::test_dir("hooks").join("heard");
    let options = ClusterOptions {
        config: format!(
            "[hooks]\non_primary_change = [\"sh\", \"-c\", {SLOW_HOOK:?}, \"hook\", {file:?}]\ntimeout_s = 2\n"
        ),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("hooks", binary, options).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let hook_ran = eventually(TIMEOUT, async || !recorded_changes(&file).is_empty()).await;
    assert!(hook_ran, "the hook did not run for the first primary");
    let mut expected = recorded_changes(&file);
    // Any node may have been the first primary, so there may be several changes already.
    assert!(expected[0].starts_with('>'), "{expected:?}");
    assert!(expected[expected.len() - 1].ends_with(&format!(">{first}")));

    let mut old = first;
    for _ in 0..3 {
        let new = cluster.others(old)[0];
        let started_at = Instant::now();
        let to = new.to_string();
        let switched = cluster.run_command(old, &["switchover", "--to", &to]).await;
        switched.expect("switch over");
        assert!(
            started_at.elapsed() < TIMEOUT,
            "the switchover waited for a hook"
        );
        expected.push(format!("{old}>{new}"));
        wait_for_changes(&file, &expected).await;
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
        old = new;
    }
    cluster.kill_node(old).await;
    let others = cluster.others(old);
    let new: NodeId = cluster.wait_for_primary_among(&others, TIMEOUT).await;
    let port = cluster.node(new).ports.read_write;
    let mut sql = SqlClient::connect(port).await.expect("connect");
    sql.run("CREATE TABLE app.goes_on (id INT PRIMARY KEY)")
        .await
        .expect("write to the new primary");
    expected.push(format!("{old}>{new}"));
    wait_for_changes(&file, &expected).await;
    cluster.node_mut(old).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_eq!(
        recorded_changes(&file),
        expected,
        "a rejoining node must not run the hook"
    );
    cluster.node(new).wait_for_log(messages::HOOK_FAILED).await;
    let unexpected = cluster.unexpected_log_lines(&[messages::HOOK_FAILED]);
    assert_eq!(unexpected, [] as [String; 0]);
    cluster.stop();
}
