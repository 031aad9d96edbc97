//! A node with an empty, outdated or foreign Raft directory takes no part in the cluster, a server with a mismatched
//! data directory is not started, and a second bootstrap is refused.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, assert_servers_equal, eventually, messages};
use quorate_types::NodeId;

use crate::BINARY;

fn rename(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
}

fn copy(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([from, to])
        .status()
        .expect("failed to run cp");
    assert!(copied.success(), "failed to copy {}", from.display());
}

fn remove(dir: &Path) {
    std::fs::remove_dir_all(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
}

/// Waits until a node's log contains `text` after the byte offset `offset`.
async fn wait_for_log(cluster: &Cluster, id: NodeId, offset: usize, text: &str) {
    wait_for_any_log(cluster, &[(id, offset)], text).await;
}

/// Waits until any of the nodes logs `text` after its byte offset. Use this for messages from the
/// leader, which may change during the wait.
async fn wait_for_any_log(cluster: &Cluster, nodes: &[(NodeId, usize)], text: &str) {
    let logged = eventually(Duration::from_secs(20), async || {
        nodes.iter().any(|(id, offset)| {
            let log =
                std::fs::read(cluster.node(*id).log()).expect("failed to read the node's log");
            String::from_utf8_lossy(&log[*offset..]).contains(text)
        })
    });
    let dir = cluster.dir.display();
    assert!(
        logged.await,
        "timed out waiting for any of {nodes:?} to log `{text}`: see {dir}"
    );
}

fn log_length(cluster: &Cluster, id: NodeId) -> usize {
    std::fs::read(cluster.node(id).log()).map_or(0, |log| log.len())
}

/// Starts a node with `--bootstrap`, and asserts that it fails with an error that contains all
/// `fragments`.
async fn assert_bootstrap_refused(cluster: &Cluster, id: NodeId, fragments: &[&str]) {
    let output = tokio::process::Command::new(BINARY)
        .arg("node")
        .arg("--bootstrap")
        .arg("--config")
        .arg(cluster.node(id).config())
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(Duration::from_secs(20), output).await;
    let output = output
        .expect("the node did not exit")
        .expect("failed to run quorate");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        !output.status.success(),
        "a second cluster was bootstrapped"
    );
    for fragment in fragments {
        assert!(
            stderr.contains(fragment),
            "expected `{fragment}` in: {stderr}"
        );
    }
}

/// Covers threat R6 in `docs/develop/threats.md`: bootstrapping twice must not create two clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn second_bootstrap_is_refused() {
    let mut cluster = Cluster::start("second_bootstrap", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let id = cluster.others(primary)[0];
    cluster.kill_node(id).await;
    let dir = cluster.node(id).dir.clone();
    let [raft, mysql] = ["raft", "mysql"].map(|name| dir.join(name));
    let [raft_aside, mysql_aside] = ["raft-aside", "mysql-aside"].map(|name| dir.join(name));

    // The node has no local state, but its peers are reachable and already in a cluster.
    rename(&raft, &raft_aside);
    rename(&mysql, &mysql_aside);
    let in_cluster = [messages::ALREADY_IN_CLUSTER, "--bootstrap"];
    assert_bootstrap_refused(&cluster, id, &in_cluster).await;
    // The peers are unreachable, but the data directory has a marker file.
    for node in cluster.nodes.keys() {
        cluster.links.isolate(*node, true);
    }
    rename(&mysql_aside, &mysql);
    let marked = [
        messages::DATADIR_HAS_MARKER,
        "--bootstrap",
        messages::REMOVE_DATADIR_ADVICE,
    ];
    assert_bootstrap_refused(&cluster, id, &marked).await;
    // The node's Raft directory already belongs to a cluster.
    remove(&raft);
    rename(&raft_aside, &raft);
    assert_bootstrap_refused(&cluster, id, &in_cluster).await;

    // The failed attempts did not damage the node.
    cluster.links.heal();
    cluster.node_mut(id).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    cluster.stop();
}

/// Copies a node's entire directory while its processes are paused, like a snapshot of its machine.
async fn take_snapshot(cluster: &Cluster, id: NodeId, to: &Path) {
    let node = cluster.node(id);
    node.signal(Signal::STOP);
    node.signal_mysqld(Signal::STOP);
    copy(&node.dir, to);
    node.signal_mysqld(Signal::CONT);
    node.signal(Signal::CONT);
    cluster.wait_until_healthy(Duration::from_secs(30)).await;
}

/// Kills a node, replaces its directory with a snapshot, and restarts it.
async fn restore_snapshot(cluster: &mut Cluster, id: NodeId, snapshot: &Path) {
    cluster.kill_node(id).await;
    let dir = cluster.node(id).dir.clone();
    remove(&dir);
    copy(snapshot, &dir);
    for stale_file in ["mysql.sock", "mysql.sock.lock", "quorate.pid", "mysqld.pid"] {
        let _ = std::fs::remove_file(dir.join(stale_file));
    }
    cluster.node_mut(id).start(false);
}

/// A commit is on two nodes. One of them is rolled back to an older snapshot, the other is killed,
/// and the third node never received the commit. The two running nodes must not elect a primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn node_restored_from_a_snapshot_rejoins_as_a_new_member() {
    let mut cluster = Cluster::start("node_put_back", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let [id, third] = cluster.others(primary)[..] else {
        panic!("expected three nodes")
    };
    let snapshot = cluster.dir.join("image");
    take_snapshot(&cluster, id, &snapshot).await;
    cluster.links.isolate(third, true);
    let mut sql = cluster.node(primary).root().await;
    sql.run("CREATE TABLE app.kept (id INT PRIMARY KEY)")
        .await
        .expect("failed to commit with two of three nodes");
    sql.run("INSERT INTO app.kept VALUES (1), (2), (3)")
        .await
        .expect("failed to insert the rows");
    cluster.kill_node(primary).await;
    restore_snapshot(&mut cluster, id, &snapshot).await;
    cluster.links.heal();
    // Depending on timing, the third node may not know that the snapshot is outdated. The restored
    // node is then still rejected because its directory is a copy.
    wait_for_any_log(&cluster, &[(id, 0), (third, 0)], messages::RAFT_DIR).await;
    for _ in 0..10 {
        let serving = cluster.primary().await;
        assert_eq!(
            serving, None,
            "the restored node voted, so acknowledged rows are lost"
        );
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    // The other two nodes form a majority again, and add the restored node as a new member.
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
    let aside = cluster.node(id).dir.join("raft.old");
    assert!(aside.is_dir(), "the old Raft directory was not kept");
    let kept = cluster
        .node(id)
        .root()
        .await
        .value("SELECT COUNT(*) FROM app.kept")
        .await;
    assert_eq!(kept.expect("failed to count the rows"), "3");

    // Restore the snapshot again, this time while the other nodes are running.
    restore_snapshot(&mut cluster, id, &snapshot).await;
    wait_for_log(&cluster, id, 0, messages::REJOINING).await;
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;
    cluster.stop();
}

/// Covers threat R20 in `docs/develop/threats.md`: a restored data directory still has the right
/// incarnation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn mismatched_datadir_is_not_started() {
    // By default the server would be cloned, which other tests cover.
    let options = ClusterOptions {
        config: "[repair]\nerrant = \"stop\"\n".to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("data_put_back", BINARY, options).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let [id, third] = cluster.others(primary)[..] else {
        panic!("expected three nodes")
    };
    let datadir = cluster.node(id).dir.join("mysql");
    let [snapshot, current] =
        ["mysql-image", "mysql-right"].map(|name| datadir.with_file_name(name));
    cluster.kill_node(id).await;
    copy(&datadir, &snapshot);
    cluster.node_mut(id).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    cluster.kill_node(id).await;
    rename(&datadir, &current);

    // Case 1: another node's data directory.
    cluster.kill_node(third).await;
    copy(&cluster.node(third).dir.join("mysql"), &datadir);
    cluster.node_mut(third).start(false);
    let offset = log_length(&cluster, id);
    cluster.node_mut(id).start(false);
    let message = format!("{}{third}", messages::DATADIR_COPIED_FROM_NODE);
    wait_for_log(&cluster, id, offset, &message).await;
    assert_eq!(cluster.node(id).mysqld_pid(), None, "mysqld was started");
    cluster.kill_node(id).await;
    remove(&datadir);

    // Case 2: the node's own data directory from before its last start, so the marker file has an
    // outdated start counter.
    rename(&snapshot, &datadir);
    let offset = log_length(&cluster, id);
    cluster.node_mut(id).start(false);
    wait_for_log(&cluster, id, offset, messages::DATADIR_RESTORED).await;
    cluster.kill_node(id).await;

    // Case 3: a new Raft directory. The node rejoins as a new member, and its data directory no
    // longer matches.
    remove(&datadir);
    rename(&current, &datadir);
    remove(&cluster.node(id).dir.join("raft"));
    let offset = log_length(&cluster, id);
    let others = [primary, third].map(|other| (other, log_length(&cluster, other)));
    cluster.node_mut(id).start(false);
    let rejoined = messages::RAFT_DIR_REPLACED;
    wait_for_any_log(&cluster, &others, rejoined).await;
    wait_for_log(&cluster, id, offset, messages::DATADIR_MISMATCH).await;
    cluster.stop();
}
