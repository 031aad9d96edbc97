//! Tests that a backup restarts on another replica when its source server is promoted, and then
//! completes.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{Cluster, Options, Writer, eventually, messages};
use quorate_types::NodeId;
use tokio::sync::mpsc;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
/// The backup rate limit. A server has more than 50 MB of data, so a backup takes several seconds.
const RATE: &str = "8MB";

#[tokio::test(flavor = "multi_thread")]
async fn backup_restarts_on_another_replica() {
    let cluster = Cluster::start("backup-moves", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut root = cluster.node(primary).root().await;
    root.run(Writer::TABLE).await.expect("create the table");
    let store = cluster.dir.join("backups").display().to_string();

    let address = format!("127.0.0.1:{}", cluster.node(primary).ports.grpc);
    let mut backup = Command::new(PROGRAM)
        .args([
            "backup", "--addr", &address, "--out", &store, "--rate", RATE,
        ])
        .stderr(Stdio::piped())
        .spawn()
        .expect("start the backup");
    let stderr = BufReader::new(backup.stderr.take().expect("stderr is piped"));
    let (told, mut lines) = mpsc::unbounded_channel();
    tokio::task::spawn_blocking(move || {
        for line in stderr.lines().map_while(Result::ok) {
            println!("{line}");
            let _ = told.send(line);
        }
    });
    let from = next_node(&mut lines).await;
    let copy = cluster.node(from).dir.join("backup");
    assert!(
        eventually(SOON, async || copy.exists()).await,
        "the backup did not start"
    );
    let order = ["switchover", "--to", &from.to_string()];
    cluster.ask(primary, &order).await.expect("switch over");

    assert_ne!(next_node(&mut lines).await, from, "the backup must move away from the new primary");
    let ended = tokio::task::spawn_blocking(move || backup.wait()).await;
    let ended = ended.expect("join the task").expect("wait for the backup");
    assert!(ended.success(), "{ended}");
    let list = cluster.ask(primary, &["backup", "--list", &store]).await;
    let list = list.expect("list the backups");
    assert!(list.contains("backup-"), "{list}");
    cluster.stop();
}

/// Reads the output of `quorate backup` until it names a source node, and returns that node.
async fn next_node(lines: &mut mpsc::UnboundedReceiver<String>) -> NodeId {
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
