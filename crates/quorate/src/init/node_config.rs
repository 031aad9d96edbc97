//! Generates the initial `node.toml` for each node of a new cluster.

use std::fmt::Write;
use std::net::IpAddr;

use quorate_client::files::hosts::{NodeHost, NodeIdHostAndRole};

use super::ClusterPlan;
use super::source::SourceServer;

/// The start of the first line of a generated `node.toml`, a comment that names the node.
///
/// Part of the file format: `quorate init --add` replaces the first line of a copied file only if it starts
/// like this, and leaves an operator's own first line alone. Released versions wrote it, so it must not change.
pub(super) const HEADER_PREFIX: &str = "# Node ";

/// Renders `node.toml` for one machine, with the paths that the Debian package uses.
pub(super) fn render(machine: &NodeIdHostAndRole, plan: &ClusterPlan<'_>) -> String {
    let (machines, source) = (plan.machines, plan.source.map(|(source, _)| source));
    // On the machine itself, its host name often resolves to loopback, so listen on all interfaces
    // instead.
    let (wildcard, address) = match &machine.host {
        NodeHost::Name(_) => ("0.0.0.0", "0.0.0.0".to_owned()),
        host @ NodeHost::Address(IpAddr::V4(_)) => ("0.0.0.0", host.bracketed()),
        host @ NodeHost::Address(IpAddr::V6(_)) => ("[::]", host.bracketed()),
    };
    let read_write = source.and_then(|source| source.read_write_address(machine, wildcard));
    let read_write = read_write.unwrap_or_else(|| format!("{wildcard}:7010"));
    let http = match plan.prometheus {
        true => format!(
            r#"# Dashboard and metrics, over HTTPS with client certificates. Use "127.0.0.1:7014" for local HTTP.
http = "{address}:7014""#
        ),
        false => format!(
            r#"# Dashboard and metrics, over local HTTP. Use "{address}:7014" for HTTPS with client certificates.
http = "127.0.0.1:7014""#
        ),
    };
    let mut text = format!(
        r#"{HEADER_PREFIX}{id} of {count}, on {host}. Changes take effect when the node is restarted.
node = {id}
cluster_name = "{name}"
dir = "/var/lib/quorate"
secrets = "secrets.toml"
{witness}
[listen]
# Application ports, on every node: read_write routes to the primary, read_only to a replica.
read_write = "{read_write}"
read_only = "{wildcard}:7011"
# For other nodes, admin commands and CDC consumers, which need a certificate from this cluster's CA.
feed = "{address}:7012"
grpc = "{address}:7013"
gate = "{address}:7016"
{http}

[tls]
ca = "ca.pem"
cert = "node-{id}.pem"
key = "node-{id}-key.pem"

[applications]
# The TLS certificate that every node presents to applications. They can verify it with ca.pem, and their
# connections survive a change of primary.
cert = "applications.pem"
key = "applications-key.pem"
# Run ALTER TABLE on large tables as an online schema change, so that a replica can take over at any time. If
# that is not possible, "online" rejects the statement, and "online_or_plain" lets MySQL execute it directly.
alter_table = "online_or_plain"
"#,
        id = machine.id,
        name = plan.name(),
        count = machines.len(),
        host = machine.host,
        witness = match machine.witness {
            true => "# A witness only votes, and runs no MySQL server.\nwitness = true\n",
            false => "",
        },
    );
    if !machine.witness {
        text.push_str(&render_mysqld(source));
    }
    if let Some(priority) = plan.priorities.get(&machine.id) {
        let _ = write!(
            text,
            "\n[placement]\n# Used when the node first joins. Change it later with `quorate members set`.\ninitial_priority = {priority}\n"
        );
    }
    text + &render_peers(machines)
}

fn render_peers(machines: &[NodeIdHostAndRole]) -> String {
    let mut text =
        "\n# How the first nodes reach each other. They learn of later ones from the cluster.\n"
            .to_owned();
    for (index, peer) in machines.iter().enumerate() {
        if index > 0 {
            text.push('\n');
        }
        let (id, host) = (peer.id, peer.host.bracketed());
        let _ = write!(
            text,
            "[peers.{id}]\ngrpc = \"{host}:7013\"\ngate = \"{host}:7016\"\n"
        );
    }
    text
}

fn render_mysqld(source: Option<&SourceServer>) -> String {
    let bytes = source.and_then(|source| source.options.buffer_pool_bytes);
    let buffer_pool = bytes.map_or("1G".to_owned(), |bytes| format!("{}M", bytes >> 20));
    let mut text = format!(
        r#"
[mysqld]
port = 7015
# InnoDB buffer pool size. Use about two thirds of the memory on a dedicated machine.
buffer_pool = "{buffer_pool}"
# To run mysqld in a separate systemd unit, with its own resource limits and journal:
# start = ["systemctl", "start", "--no-block", "quorate-mysqld"]
"#
    );
    let Some(source) = source else { return text };
    text.push_str("# From the existing server. Remove initial_version to migrate live to a newer MySQL series.\n");
    let version = source.server.version.to_string();
    for (key, value) in [
        ("initial_version", Some(version.as_str())),
        ("initial_time_zone", source.system_zone.as_deref()),
        ("keyring", source.keyring().map(|(_, path)| path)),
    ] {
        text.extend(value.map(|value| format!("{key} = {}\n", toml::Value::from(value))));
    }
    let options = source.options.extra.iter();
    let lines = options.map(|option| format!("  {},\n", toml::Value::from(option.as_str())));
    text + &format!("extra = [\n{}]\n", String::from_iter(lines))
}
