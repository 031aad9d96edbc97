//! The demo's standalone proxy, which runs in the demo's own process.

use anyhow::Context;
use quorate_net::{Endpoint, TokioNet};
use quorate_standalone_proxy::{ProxyConfig, ProxyListenConfig, StandaloneProxy};
use quorate_types::NodeId;

use super::dir::DemoDir;
use super::{NodePorts, PortKind, listen_on};

/// Takes the place of a node's id for the standalone proxy, which has no faults.
pub(super) const PROXY: u16 = 0;

/// Adds the port for proxies to the nodes' config files, and starts the proxy.
pub(super) async fn start(
    dir: &DemoDir,
    base: u16,
    ids: &[u16],
) -> anyhow::Result<StandaloneProxy> {
    let mut config = ProxyConfig {
        ca: None,
        cert: dir.path().join("applications.pem"),
        key: dir.path().join("applications-key.pem"),
        dir: None,
        admit_without_migration: true,
        listen: ProxyListenConfig {
            read_write: vec![Endpoint::Tcp("127.0.0.1:0".to_owned())],
            ..ProxyListenConfig::default()
        },
        nodes: [].into(),
    };
    for &id in ids {
        let (ports, file) = (
            NodePorts::for_node(base, id),
            dir.node_dir(id).join("node.toml"),
        );
        listen_on(ports.number(PortKind::Proxies))
            .await
            .context("choose other ports with --base-port")?;
        let address = ports.endpoint(PortKind::Proxies);
        let text = std::fs::read_to_string(&file)?.replacen(
            "[listen]\n",
            &format!("[listen]\nproxies = \"{address}\"\n"),
            1,
        );
        std::fs::write(file, text)?;
        config.nodes.insert(NodeId(id.into()), address);
    }
    Ok(StandaloneProxy::start(TokioNet, config, 0).await?)
}
