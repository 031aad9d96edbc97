//! Creates the directories of a test cluster's nodes from the files that `quorate init` generates.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_types::NodeId;

use crate::commands::run_quorate;
use crate::layout::ClusterLayout;
use crate::machines::Machines;
use crate::node_process::NodeProcess;

impl ClusterLayout<'_> {
    /// Runs `quorate init` for separate machines, and installs each node's files in its directory.
    pub(crate) fn init_nodes(self, machines: &Machines) -> BTreeMap<NodeId, NodeProcess> {
        assert_eq!(self.options.witness, None, "witnesses are not supported");
        let ids = (1..=self.options.nodes).map(NodeId);
        let hosts: Vec<_> = ids.clone().map(Machines::host_name).collect();
        let (hosts, out) = (hosts.join(","), self.certs_dir().display().to_string());
        run_quorate(self.binary, &["init", "--hosts", &hosts, "--out", &out]);
        let applications = format!("applications={hosts},{}", Machines::BALANCER_HOST);
        run_quorate(
            self.binary,
            &["certs", "--out", &out, "--add", &applications],
        );
        if self.options.proxies {
            run_quorate(self.binary, &["add-proxy", "app", "--out", &out]);
        }
        ids.map(|id| (id, self.install_node(id, machines)))
            .collect()
    }

    fn install_node(self, id: NodeId, machines: &Machines) -> NodeProcess {
        let (dir, generated) = (self.dir.join(format!("n{id}")), self.certs_dir());
        std::fs::rename(generated.join(format!("node-{id}")), &dir)
            .expect("failed to move the node's files");
        for name in ["applications.pem", "applications-key.pem"] {
            std::fs::copy(generated.join(name), dir.join(name))
                .expect("failed to copy the certificate");
        }
        let ports = Machines::forwarded_ports(id);
        let mut node = NodeProcess::new(id, dir, ports, self.binary.into());
        node.environment.clone_from(&self.options.environment);
        node.network_namespace = Some(machines.namespace_file(id));
        let config =
            std::fs::read_to_string(node.config()).expect("failed to read the config file");
        std::fs::write(node.config(), self.adapt_config(config, &node.dir))
            .expect("failed to write the config file");
        node
    }

    /// Applies the test's options to a generated config file, and turns the health checks on.
    fn adapt_config(self, mut config: String, dir: &Path) -> String {
        let options = self.options;
        let (pool, extra) = (&options.buffer_pool, &options.mysqld_extra);
        for (old, new) in [
            ("\"/var/lib/quorate\"", format!("{dir:?}")),
            (
                "[listen]",
                format!("[listen]\nhealth = \"0.0.0.0:{}\"", Machines::HEALTH_PORT),
            ),
            (
                "\"1G\"",
                format!("{pool:?}\nextra = {extra:?}\n{}", options.mysqld_config),
            ),
        ] {
            assert!(config.contains(old), "the generated config has no {old}");
            config = config.replacen(old, &new, 1);
        }
        format!("{config}\n[timing]\n{}\n{}", options.timing, options.config)
    }
}
