//! Runs `quorate` commands against a cluster.

use std::process::Command;
use std::time::Duration;

use quorate_types::NodeId;

use crate::cluster::Cluster;

const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command that must succeed. Returns its standard output, followed by its standard error.
#[expect(clippy::must_use_candidate, reason = "the output is often irrelevant")]
pub fn run_quorate(binary: &str, args: &[&str]) -> String {
    let output = Command::new(binary).args(args).output();
    let output = output.expect("run quorate");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{args:?}: {text}");
    text
}

impl Cluster {
    /// Returns the command-line arguments that let a `quorate` command connect to any node.
    #[must_use]
    pub fn connection_args(&self) -> Vec<String> {
        let nodes = self.nodes.values();
        let addresses: Vec<_> = nodes
            .map(|node| format!("127.0.0.1:{}", node.ports.grpc))
            .collect();
        let mut args = vec!["--addr".to_owned(), addresses.join(",")];
        let certs = self.dir.join("certs");
        if certs.exists() {
            args.extend(["--certs".to_owned(), certs.display().to_string()]);
        }
        args
    }

    /// Runs `quorate members COMMAND --id NODE`, where `command` may include options.
    pub async fn change_member(&self, node: NodeId, command: &str) -> Result<String, String> {
        let line = format!("members {command} --id {node}");
        self.run_command(node, &Vec::from_iter(line.split(' ')))
            .await
    }

    /// Starts a new node, and makes it a learner.
    pub async fn add_learner(&mut self, id: NodeId) {
        let primary = self.wait_for_primary(PROMOTION_TIMEOUT).await;
        self.add_node(id);
        let ports = self.node(id).ports;
        let add = format!(
            "members add --id {id} --grpc 127.0.0.1:{} --gate 127.0.0.1:{}",
            ports.grpc, ports.gate
        );
        let added = self
            .run_command(primary, &Vec::from_iter(add.split(' ')))
            .await;
        added.expect("failed to add the node");
        self.learners.insert(id);
    }

    /// Switches the primary over to the node `to`, and waits until that node is the primary.
    pub async fn switch_over(&self, to: NodeId) {
        let target = to.to_string();
        let result = self.run_command(to, &["switchover", "--to", &target]).await;
        result.expect("the switchover failed");
        assert_eq!(self.wait_for_primary(PROMOTION_TIMEOUT).await, to);
    }
}
