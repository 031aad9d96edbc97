//! The configuration that a node of a new cluster starts with.

use std::fmt::Write;
use std::net::IpAddr;

use crate::files::hosts::{Host, Machine};

/// The start of the first line of a generated `node.toml`, a comment that names the node.
///
/// Part of the file format: `quorate init --add` replaces the first line of a copied file only if it starts
/// like this, and leaves an operator's own first line alone. Released versions wrote it, so it must not change.
pub(super) const HEADER_PREFIX: &str = "# Node ";

/// `node.toml` for one of the machines, in the folder where the Debian package looks for it.
pub(super) fn text(own: &Machine, all: &[Machine], prometheus: bool) -> String {
    // On its own machine a name often leads to loopback, where nobody else gets to.
    let (every, address) = match &own.host {
        Host::Name(_) => ("0.0.0.0", "0.0.0.0".to_owned()),
        host @ Host::Address(IpAddr::V4(_)) => ("0.0.0.0", host.before_port()),
        host @ Host::Address(IpAddr::V6(_)) => ("[::]", host.before_port()),
    };
    let http = match prometheus {
        true => format!(
            r#"# Dashboard and metrics: HTTPS for those with a certificate. On "127.0.0.1:7014" they are HTTP.
http = "{address}:7014""#
        ),
        false => format!(
            r#"# Dashboard and metrics. With "{address}:7014" they are HTTPS, for those with a certificate.
http = "127.0.0.1:7014""#
        ),
    };
    let mut text = format!(
        r#"{HEADER_PREFIX}{id} of {count}, on {host}. The node reads this at its start.
node = {id}
dir = "/var/lib/quorate"
secrets = "secrets.toml"
{witness}
[listen]
# For applications, on every node: writes go to the primary, reads to a replica.
read_write = "{every}:7010"
read_only = "{every}:7011"
# For other nodes, commands, and consumers of changes. They need a certificate of this cluster.
feed = "{address}:7012"
grpc = "{address}:7013"
gate = "{address}:7016"
{http}

[tls]
ca = "ca.pem"
cert = "node-{id}.pem"
key = "node-{id}-key.pem"

[applications]
# What applications meet at every node. They can check it by ca.pem, and keep their connections when the
# primary changes.
cert = "applications.pem"
key = "applications-key.pem"
# ALTER TABLE changes a large table in small steps, so that a replica can take over at any time. Where that cannot
# be, "steps" refuses the statement, and "steps_or_plain" leaves it to the server.
alter_table = "steps_or_plain"
"#,
        id = own.id,
        count = all.len(),
        host = own.host,
        witness = match own.witness {
            true => "# It only votes, and has no server.\nwitness = true\n",
            false => "",
        },
    );
    if !own.witness {
        text.push_str(MYSQLD);
    }
    text.push_str("\n# How the nodes reach each other, the same on all of them.\n");
    for (number, peer) in all.iter().enumerate() {
        if number > 0 {
            text.push('\n');
        }
        let (id, host) = (peer.id, peer.host.before_port());
        let _ = write!(
            text,
            "[peers.{id}]\ngrpc = \"{host}:7013\"\ngate = \"{host}:7016\"\n"
        );
    }
    text
}

const MYSQLD: &str = r#"
[mysqld]
port = 7015
# About two thirds of the memory, on a machine for nothing else.
buffer_pool = "1G"
# To run mysqld in a unit of its own, with its own limits and journal:
# start = ["systemctl", "start", "--no-block", "quorate-mysqld"]
"#;
