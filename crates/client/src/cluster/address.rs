//! The `--addr` and `--certs` arguments, which identify the node to connect to and the client
//! certificate to use.

use std::path::PathBuf;

use quorate_net::Endpoint;

#[derive(Clone, Debug, clap::Args)]
pub struct NodeAddressArgs {
    /// The gRPC address of any node. If the command needs a node, the default comes from
    /// QUORATE_ADDR, the client config file, this machine's node, or the running demo.
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Endpoint,
    /// For a cluster with TLS: a directory with ca.pem and the certificate and key of either a node
    /// (node-N.pem, node-N-key.pem) or an administrator (admin.pem, admin-key.pem). A node's config
    /// file also works.
    #[arg(long, value_name = "DIR")]
    pub certs: Option<PathBuf>,
}
