//! Tests that the `on_primary_change` hook runs once for each new primary, in order, on that node.
//! A hook that hangs does not delay a failover.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{Cluster, Options, Sql, eventually, messages};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
/// A hook that appends the primary change to a file, and then sleeps for longer than a failover may
/// take.
const SLOW: &str =
    "echo \"$QUORATE_OLD_PRIMARY>$QUORATE_NEW_PRIMARY $QUORATE_EPOCH\" >> \"$1\"; sleep 600";

/// Returns the primary changes that the hook has recorded, each in the form `OLD>NEW`.
fn heard(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let changes = text.lines().filter_map(|line| line.split_once(' '));
    changes.map(|(change, _)| change.to_owned()).collect()
}

async fn hears(file: &Path, wanted: &[String]) {
    let right = eventually(SOON, async || heard(file) == wanted).await;
    assert!(right, "the hook recorded {:?}, expected {wanted:?}", heard(file));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hook_runs_once_per_primary_and_never_blocks() {
    let program = PROGRAM;
    let file: PathBuf = Cluster::story_folder("hooks").join("heard");
    let options = Options {
        config: format!(
            "[hooks]\non_primary_change = [\"sh\", \"-c\", {SLOW:?}, \"hook\", {file:?}]\ntimeout_s = 2\n"
        ),
        ..Options::default()
    };
    let mut cluster = Cluster::start("hooks", program, options).await;
    let first = cluster.wait_for_primary(SOON).await;
    let told = eventually(SOON, async || !heard(&file).is_empty()).await;
    assert!(told, "the hook did not run for the first primary");
    let mut wanted = heard(&file);
    // Any node may have been the first primary, so there may be several changes already.
    assert!(wanted[0].starts_with('>'), "{wanted:?}");
    assert!(wanted[wanted.len() - 1].ends_with(&format!(">{first}")));

    let mut old = first;
    for _ in 0..3 {
        let new = cluster.others(old)[0];
        let asked = Instant::now();
        let to = new.to_string();
        let switched = cluster.ask(old, &["switchover", "--to", &to]).await;
        switched.expect("switch over");
        assert!(asked.elapsed() < SOON, "the switchover waited for a hook");
        wanted.push(format!("{old}>{new}"));
        hears(&file, &wanted).await;
        cluster.wait_until_whole(Duration::from_secs(60)).await;
        old = new;
    }
    cluster.kill_node(old).await;
    let others = cluster.others(old);
    let new: NodeId = cluster.wait_for_primary_among(&others, SOON).await;
    let port = cluster.node(new).ports.read_write;
    let mut sql = Sql::port(port).await.expect("connect");
    sql.run("CREATE TABLE app.goes_on (id INT PRIMARY KEY)")
        .await
        .expect("write to the new primary");
    wanted.push(format!("{old}>{new}"));
    hears(&file, &wanted).await;
    cluster.node_mut(old).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    assert_eq!(heard(&file), wanted, "a rejoining node must not run the hook");
    cluster.node(new).says(messages::HOOK_FAILED).await;
    let unexpected = cluster.unexpected_log_lines(&[messages::HOOK_FAILED]);
    assert_eq!(unexpected, [] as [String; 0]);
    cluster.stop();
}
