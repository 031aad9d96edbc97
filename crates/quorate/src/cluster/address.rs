//! Where a node is asked, and by whom.

use std::path::PathBuf;

use quorate_net::Endpoint;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Address {
    /// Any node's gRPC address; in the demo, port BASE_PORT + 10*i + 3.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) addr: Endpoint,
    /// For a cluster with TLS: a folder with ca.pem, and the certificate and key of a node
    /// (node-N.pem, node-N-key.pem) or an administrator (admin.pem, admin-key.pem).
    #[arg(long, value_name = "DIR")]
    pub(crate) certs: Option<PathBuf>,
}
