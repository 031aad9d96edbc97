//! Runs the production standalone proxy on a host of its own.

use quorate_standalone_proxy::{ProxyConfig, StandaloneProxy};

use super::Cluster;
use super::links::set_local_latency;
use crate::network::{MachineNet, address, sidecar_host};
use crate::node::{PROXIES_PORT, PROXY_MACHINE, READ_WRITE_PORT, enable_session_migration};
use crate::workload::CLIENTS_HOST;

impl Cluster {
    /// Call this before time advances. The link faults accept [`PROXY_MACHINE`] like a node.
    pub(crate) fn add_proxy(&mut self) {
        let dir = self.world.with(|state| {
            state.has_proxy = true;
            state
                .nets
                .insert(PROXY_MACHINE, MachineNet::new(PROXY_MACHINE));
            state.temp_dir.clone()
        });
        let mut text = format!(
            "cert = 'ports.pem'\nkey = 'ports-key.pem'\nlisten.read_write = '{}'\n",
            address(PROXY_MACHINE, READ_WRITE_PORT)
        );
        text.extend(
            self.nodes()
                .into_iter()
                .map(|node| format!("nodes.{node} = '{}'\n", address(node, PROXIES_PORT))),
        );
        let host = sidecar_host(PROXY_MACHINE);
        self.sim.host(host.as_str(), move || {
            let (text, dir) = (text.clone(), dir.clone());
            async move {
                enable_session_migration(&dir)?;
                let config = ProxyConfig::parse(&text, &dir)?;
                StandaloneProxy::start(MachineNet::new(PROXY_MACHINE), config, 0)
                    .await?
                    .failed()
                    .await;
                Err("a task of the proxy has failed".into())
            }
        });
        set_local_latency(&self.sim, &host, CLIENTS_HOST);
    }
}
