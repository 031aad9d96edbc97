//! Tests that a backup restarts on another replica when its source server is promoted, and then
//! completes.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, RowWriter, eventually, messages, run_quorate};
use quorate_types::NodeId;
use tokio::sync::mpsc;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The backup rate limit. A server has more than 50 MB of data, so a backup takes several seconds.
const RATE_LIMIT: &str = "8MB";

#[tokio::test(flavor = "multi_thread")]
async fn backup_restarts_on_another_replica() {
    let cluster = Cluster::start("backup-moves", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run(RowWriter::CREATE_TABLE)
        .await
        .expect("create the table");
    let store = cluster.dir.join("backups").display().to_string();

    let address = format!("127.0.0.1:{}", cluster.node(primary).ports.grpc);
    let mut backup = Command::new(BINARY)
        .args([
            "backup", "create", &store, "--addr", &address, "--rate", RATE_LIMIT,
        ])
        .stderr(Stdio::piped())
        .spawn()
        .expect("start the backup");
    let stderr = BufReader::new(backup.stderr.take().expect("stderr is piped"));
    let (sender, mut lines) = mpsc::unbounded_channel();
    tokio::task::spawn_blocking(move || {
        for line in stderr.lines().map_while(Result::ok) {
            println!("{line}");
            let _ = sender.send(line);
        }
    });
    let source = next_source_node(&mut lines).await;
    let copy_dir = cluster.node(source).dir.join("backup");
    assert!(
        eventually(TIMEOUT, async || copy_dir.exists()).await,
        "the backup did not start"
    );
    let args = ["switchover", "--to", &source.to_string()];
    cluster
        .run_command(primary, &args)
        .await
        .expect("switch over");

    assert_ne!(
        next_source_node(&mut lines).await,
        source,
        "the backup must move away from the new primary"
    );
    let status = tokio::task::spawn_blocking(move || backup.wait()).await;
    let status = status.expect("join the task").expect("wait for the backup");
    assert!(status.success(), "{status}");
    let list = run_quorate(BINARY, &["backup", "list", &store]);
    assert!(list.contains("backup-"), "{list}");
    cluster.stop();
}

/// Reads the output of `quorate backup` until it names a source node, and returns that node.
async fn next_source_node(lines: &mut mpsc::UnboundedReceiver<String>) -> NodeId {
    while let Some(line) = lines.recv().await {
        if let Some(rest) = line.strip_prefix(messages::BACKUP_FROM_NODE) {
            let node = rest
                .split(|c: char| !c.is_ascii_digit())
                .next()
                .expect("find the node ID");
            return NodeId(node.parse().expect("parse the node ID"));
        }
    }
    panic!("the backup exited without naming a source node");
}
