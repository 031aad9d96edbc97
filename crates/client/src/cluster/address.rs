//! The `--addr` and `--certs` arguments, which identify the node to connect to and the client
//! certificate to use.

use std::path::PathBuf;

use anyhow::ensure;
use quorate_net::Endpoint;

/// The gRPC port that `quorate init` configures.
const DEFAULT_PORT: u16 = 7013;

#[derive(Clone, Debug, clap::Args)]
pub struct NodeAddressArgs {
    /// The gRPC address of any node; the port defaults to 7013. If the command needs a node, the default comes from
    /// QUORATE_ADDR, the client config file, this machine's node, or the running demo.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_node_address)]
    pub addr: Endpoint,
    /// For a cluster with TLS: a directory with ca.pem and the certificate and key of either a node
    /// (node-N.pem, node-N-key.pem) or an administrator (admin.pem, admin-key.pem). A node's config
    /// file also works.
    #[arg(long, value_name = "DIR")]
    pub certs: Option<PathBuf>,
}

/// Parses a node's gRPC address, whose port is optional.
pub fn parse_node_address(text: &str) -> anyhow::Result<Endpoint> {
    ensure!(
        !text.contains(','),
        "this command takes one address; to try several, list them in QUORATE_ADDR"
    );
    // A number alone is more likely a port or a node's id than a host.
    let is_host = (!text.contains([':', ' ', '/']) || text.ends_with(']'))
        && !text.bytes().all(|byte| byte.is_ascii_digit());
    Ok(match is_host {
        true => format!("{text}:{DEFAULT_PORT}").parse()?,
        false => text.parse()?,
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn port_is_optional() {
        let parse = |text| {
            super::parse_node_address(text)
                .map(|address| address.to_string())
                .unwrap_or_default()
        };
        assert_eq!(
            ["db1", "[::1]", "db1:8", "a:1,b:1", "7013", ""].map(parse),
            ["db1:7013", "[::1]:7013", "db1:8", "", "", ""]
        );
    }
}
