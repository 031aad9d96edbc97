//! TLS certificates for test clusters, generated with `quorate certs`.

use std::path::Path;

use quorate_net::ClusterTls;
use quorate_types::NodeId;

/// Runs `quorate certs` to generate a CA and certificates for `nodes` nodes in the directory `out`.
///
/// # Panics
/// If the command fails.
pub fn generate_certs(out: &Path, binary: &str, nodes: u64) {
    let hosts = vec!["127.0.0.1"; nodes as usize].join(",");
    let output = std::process::Command::new(binary)
        .arg("certs")
        .arg("--out")
        .arg(out)
        .args(["--nodes", &hosts])
        .output()
        .expect("failed to run quorate");
    assert!(
        output.status.success(),
        "`quorate certs` failed: {output:?}"
    );
}

/// Generates a certificate for the client ports and returns the `[applications]` config section
/// that uses it. Its CA is one that no node trusts.
///
/// # Panics
/// If the certificate cannot be generated.
#[must_use]
pub fn client_port_tls_config(certs: &Path, binary: &str) -> String {
    generate_certs(certs, binary, 1);
    port_tls_section(certs)
}

pub(crate) fn port_tls_section(certs: &Path) -> String {
    format!(
        "[applications]\ncert = {:?}\nkey = {:?}\n",
        certs.join("node-1.pem"),
        certs.join("node-1-key.pem"),
    )
}

/// Loads the TLS identity of node `id` from a directory that `quorate certs` generated.
///
/// # Panics
/// If the files cannot be loaded.
#[must_use]
pub fn load_node_tls(certs: &Path, id: NodeId) -> ClusterTls {
    let (cert, key) = (format!("node-{id}.pem"), format!("node-{id}-key.pem"));
    ClusterTls::load(&certs.join("ca.pem"), &certs.join(cert), &certs.join(key))
        .expect("failed to load the node's certificates")
}
