//! Partitions the local node from its peers by dropping packets with nftables, or through a demo's relays.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_config::Config;

use crate::machine::demo_control::{DemoRequest, FaultTarget, NodeFault, is_demo_running};

const TABLE: &str = "inet quorate_drill";

/// A network partition. It expires, so that it ends even if this process is killed.
#[derive(Debug)]
pub(super) enum NetworkPartition {
    Firewall {
        rules: String,
    },
    Demo {
        dir: PathBuf,
        node: u16,
        duration: Duration,
    },
}

impl NetworkPartition {
    pub(super) fn prepare(config: &Config, duration: Duration) -> anyhow::Result<Self> {
        if let Some(dir) = config.dir.parent().filter(|dir| is_demo_running(dir)) {
            let (dir, node) = (dir.to_owned(), config.node.0.try_into()?);
            return Ok(Self::Demo {
                dir,
                node,
                duration,
            });
        }
        let peers = config.peers.values();
        let peers = peers.flat_map(|peer| [peer.dial_grpc(), peer.dial_gate()]);
        let peers: Vec<_> = peers.collect();
        ensure!(
            peers.iter().any(|peer| !peer.is_local()),
            "cannot partition the node: all nodes run on this machine"
        );
        let own_ports = [&config.listen.grpc, &config.listen.gate];
        let ports = |endpoints: &[&quorate_net::Endpoint]| {
            let ports: BTreeSet<u16> = endpoints
                .iter()
                .filter_map(|endpoint| endpoint.port())
                .collect();
            ports
        };
        let rules = render_rules(&ports(&own_ports), &ports(&peers), duration);
        // Validate the rules and the permission to install them.
        run_nft(&["--check"], &rules)?;
        Ok(Self::Firewall { rules })
    }

    pub(super) fn install(&self) -> anyhow::Result<()> {
        match self {
            Self::Firewall { rules } => run_nft(&[], rules),
            Self::Demo {
                dir,
                node,
                duration,
            } => {
                let request = DemoRequest::Inject {
                    fault: NodeFault::Partition,
                    target: FaultTarget::Node(*node),
                    heal_after: Some(*duration),
                };
                request.send(dir).map(drop)
            }
        }
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        match self {
            Self::Firewall { .. } => run_nft(&[], &format!("delete table {TABLE}\n")),
            Self::Demo { dir, node, .. } => DemoRequest::Heal(Some(*node)).send(dir).map(drop),
        }
    }
}

/// Renders rules that drop both directions of connections to this node's ports and to the peers'
/// ports. Loopback traffic is not affected.
fn render_rules(
    own_ports: &BTreeSet<u16>,
    peer_ports: &BTreeSet<u16>,
    duration: Duration,
) -> String {
    let elements = |ports: &BTreeSet<u16>| {
        let timed = ports
            .iter()
            .map(|port| format!("{port} timeout {}ms", duration.as_millis()));
        timed.collect::<Vec<_>>().join(", ")
    };
    let set = |name: &str, ports: &BTreeSet<u16>| {
        format!(
            "  set {name} {{ type inet_service; flags timeout; elements = {{ {} }}; }}\n",
            elements(ports)
        )
    };
    // Declare the table first, so that `delete table` succeeds whether or not a killed drill left
    // one behind.
    format!(
        "table {TABLE} {{ }}\ndelete table {TABLE}\ntable {TABLE} {{\n{}{}  \
         chain input {{\n    type filter hook input priority -10;\n    \
         iifname != \"lo\" tcp dport @own drop\n    iifname != \"lo\" tcp sport @others drop\n  }}\n  \
         chain output {{\n    type filter hook output priority -10;\n    \
         oifname != \"lo\" tcp dport @others drop\n    oifname != \"lo\" tcp sport @own drop\n  }}\n}}\n",
        set("own", own_ports),
        set("others", peer_ports),
    )
}

fn run_nft(options: &[&str], rules: &str) -> anyhow::Result<()> {
    let child = Command::new("nft")
        .args(options)
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.context(
        "failed to run nft (`quorate drill partition` requires the nftables \
         package and root)",
    )?;
    if let Some(mut input) = child.stdin.take() {
        // nft may exit before reading all input. Its error output then gives the reason.
        let _ = input.write_all(rules.as_bytes());
    }
    let output = child.wait_with_output().context("failed to wait for nft")?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        let reason = reason.lines().next().unwrap_or("no error output");
        bail!("nft failed to apply the partition rules (root is required): {reason}");
    }
    Ok(())
}
