//! The demo's working directory, with the config files, secrets and data of all nodes.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_client::cluster::demo_location::{MARKER_FILE, default_dir, read_live_pid};
use quorate_client::files::ca::{self, CertificateAuthority};
use quorate_config::Secrets;

use super::network::DemoNetwork;
use super::{NodePorts, PortKind, scripts};
use crate::machine::demo_control::is_demo_running;

/// Ends each line of a config file that names a relay.
const RELAY_COMMENT: &str = " # only while the demo runs\n";

/// The demo's working directory, with one subdirectory per node.
pub(super) struct DemoDir {
    path: PathBuf,
    is_new: bool,
}

impl DemoDir {
    /// Opens or creates the demo directory. If `fresh` is set, first deletes the data of a previous
    /// demo.
    pub(super) fn open(requested: Option<&Path>, fresh: bool) -> anyhow::Result<Self> {
        let path = match requested {
            Some(path) => std::path::absolute(path)?,
            None => default_dir().context(
                "failed to determine the home directory; specify a directory with --dir",
            )?,
        };
        let occupied = path
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_some());
        let has_marker = path.join(MARKER_FILE).is_file();
        if occupied && !has_marker {
            bail!(
                "{} is not empty and was not created by `quorate demo`; choose another --dir",
                path.display()
            );
        }
        if is_demo_running(&path) {
            bail!(
                "a demo is already running in {}; stop it, or choose another --dir and --base-port",
                path.display()
            );
        }
        if has_marker && fresh {
            if let Some(id) = find_running_pid(&path) {
                bail!(
                    "process {id} is still running in {}; stop it first",
                    path.display()
                );
            }
            std::fs::remove_dir_all(&path)
                .with_context(|| format!("failed to delete {}", path.display()))?;
        }
        let is_new = fresh || !has_marker;
        std::fs::create_dir_all(&path)
            .with_context(|| format!("failed to create directory {}", path.display()))?;
        std::fs::write(
            path.join(MARKER_FILE),
            "Created by `quorate demo`. --fresh deletes this directory.\n",
        )
        .with_context(|| format!("failed to write to {}", path.display()))?;
        Ok(Self { path, is_new })
    }

    /// Returns whether the directory holds no cluster yet, so that one must be bootstrapped.
    pub(super) fn is_new(&self) -> bool {
        // A previous demo may have exited before node 1 created its Raft log. The other nodes
        // create their data directories only after they have joined a cluster, so if one exists,
        // node 1 has lost its disk and must rejoin.
        let has_joined = |id| self.node_dir(id).join("mysql").exists();
        self.is_new || !(self.node_dir(1).join("raft").exists() || (2..=9).any(has_joined))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn node_dir(&self, id: u16) -> PathBuf {
        self.path.join(format!("n{id}"))
    }

    /// Returns the PID of node `id`'s mysqld if it appears to be running, for example left over
    /// from a previous demo.
    pub(super) fn running_mysqld_pid(&self, id: u16) -> Option<u32> {
        read_live_pid(&self.node_dir(id).join("mysqld.pid"))
    }

    /// Returns the PID of node `id` if it is running, whether or not the demo started it.
    pub(super) fn running_node_pid(&self, id: u16) -> Option<u32> {
        read_live_pid(&self.node_dir(id).join("quorate.pid"))
    }

    /// Writes the config file of every node. Also generates the secrets and the application
    /// certificate if they are missing.
    pub(super) fn write_configs(
        &self,
        base: u16,
        ids: &[u16],
        mysqld: Option<&Path>,
        network: &DemoNetwork,
    ) -> anyhow::Result<()> {
        let secrets = self.path.join("secrets.toml");
        if !secrets.exists() {
            Secrets::generate()?.save(&secrets)?;
        }
        if !self.path.join("applications.pem").exists() {
            let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
            // No further certificates will be signed, so the CA key is discarded.
            let (authority, mut files) = CertificateAuthority::generate()?;
            files.retain(|(name, ..)| name == "ca.pem");
            files.extend(authority.issue_applications(hosts.into())?);
            // An interrupted first start may have left the certificate of another CA.
            let _ = std::fs::remove_file(self.path.join("ca.pem"));
            ca::write_files(&self.path, &files)?;
        }
        for id in ids {
            let dir = self.node_dir(*id);
            let text = self.render_config(base, *id, ids, mysqld, network)?;
            std::fs::create_dir_all(&dir)
                .and_then(|()| std::fs::write(dir.join("node.toml"), text))
                .with_context(|| format!("failed to write to {}", dir.display()))?;
            scripts::write_drill_password(&dir)?;
        }
        Ok(())
    }

    fn render_config(
        &self,
        base: u16,
        id: u16,
        ids: &[u16],
        mysqld: Option<&Path>,
        network: &DemoNetwork,
    ) -> anyhow::Result<String> {
        let ports = NodePorts::for_node(base, id);
        let quoted = |path: &Path| -> anyhow::Result<String> {
            let text = path.to_str().context("path is not valid UTF-8")?;
            Ok(toml::Value::from(text).to_string())
        };
        let mut text = format!(
            "# Generated by `quorate demo`, and overwritten on every start.\nnode = {id}\ndir = {}\n\
             cluster_name = \"demo\"\nsecrets = {}\n\n[listen]\n",
            quoted(&self.node_dir(id))?,
            quoted(&self.path.join("secrets.toml"))?
        );
        let listening = PortKind::ALL
            .iter()
            .filter(|(port, _)| *port != PortKind::Mysqld);
        for (purpose, name) in listening {
            writeln!(text, "{name} = \"{}\"", ports.address(*purpose))?;
        }
        writeln!(
            text,
            "\n[applications]\ncert = {}\nkey = {}\nalter_table = \"online_or_plain\"",
            quoted(&self.path.join("applications.pem"))?,
            quoted(&self.path.join("applications-key.pem"))?
        )?;
        writeln!(
            text,
            "\n[mysqld]\nport = {}",
            ports.number(PortKind::Mysqld)
        )?;
        if let Some(mysqld) = mysqld {
            writeln!(text, "binary = {}", quoted(&std::path::absolute(mysqld)?)?)?;
        }
        for peer in ids.iter().filter(|peer| **peer != id) {
            let ports = NodePorts::for_node(base, *peer);
            let (grpc, gate) = (ports.address(PortKind::Grpc), ports.address(PortKind::Gate));
            writeln!(
                text,
                "\n[peers.{peer}]\ngrpc = \"{grpc}\"\ngate = \"{gate}\""
            )?;
            if let Some([grpc, gate]) = network.ports(id, *peer) {
                write!(
                    text,
                    "dial = {{ grpc = \"127.0.0.1:{grpc}\", gate = \"127.0.0.1:{gate}\" }}{RELAY_COMMENT}"
                )?;
            }
        }
        Ok(text)
    }
}

/// Lets the nodes in `dir` reach each other directly from their next start.
pub(super) fn remove_relays(dir: &Path) -> std::io::Result<()> {
    for file in dir
        .read_dir()?
        .flatten()
        .map(|entry| entry.path().join("node.toml"))
    {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        if text.contains(RELAY_COMMENT) {
            let kept = text
                .split_inclusive('\n')
                .filter(|line| !line.ends_with(RELAY_COMMENT));
            std::fs::write(file, kept.collect::<String>())?;
        }
    }
    Ok(())
}

/// Returns the PID of any node or mysqld of a previous demo that is still running, according to the
/// PID files.
fn find_running_pid(dir: &Path) -> Option<u32> {
    let entries = dir.read_dir().ok()?.flatten();
    entries
        .flat_map(|entry| ["quorate.pid", "mysqld.pid"].map(|name| entry.path().join(name)))
        .find_map(|file| read_live_pid(&file))
}

#[cfg(test)]
mod tests {
    use quorate_config::{AlterTablePolicy, Config};

    use super::{DemoDir, DemoNetwork, remove_relays};

    #[test]
    fn never_touches_foreign_directory() {
        let dir = tempfile::tempdir().unwrap();
        let user_file = dir.path().join("precious");
        std::fs::write(&user_file, "data").unwrap();
        for fresh in [false, true] {
            assert!(DemoDir::open(Some(dir.path()), fresh).is_err());
        }
        assert!(user_file.exists());
    }

    #[test]
    fn fresh_deletes_previous_demo_unless_running() {
        let dir = tempfile::tempdir().unwrap();
        let demo = DemoDir::open(Some(dir.path()), false).unwrap();
        let data = demo.node_dir(1).join("raft");
        std::fs::create_dir_all(&data).unwrap();
        assert!(!DemoDir::open(Some(dir.path()), false).unwrap().is_new());

        let pid = demo.node_dir(1).join("mysqld.pid");
        std::fs::write(&pid, std::process::id().to_string()).unwrap();
        assert!(DemoDir::open(Some(dir.path()), true).is_err());
        std::fs::remove_file(pid).unwrap();
        assert!(DemoDir::open(Some(dir.path()), true).unwrap().is_new());
        assert!(!data.exists());
    }

    #[test]
    fn losing_the_first_nodes_disk_does_not_bootstrap_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DemoDir::open(Some(dir.path()), false).unwrap();
        let second_node = open().node_dir(2);
        std::fs::create_dir_all(second_node.join("raft")).unwrap();
        assert!(open().is_new());
        std::fs::create_dir(second_node.join("mysql")).unwrap();
        assert!(!open().is_new());
    }

    #[tokio::test]
    async fn generated_configs_are_valid() {
        let network = DemoNetwork::start(7000, &[1, 2, 3]).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let demo = DemoDir::open(Some(dir.path()), false).unwrap();
        demo.write_configs(
            7000,
            &[1, 2, 3],
            Some("/opt/my \"sql\"/mysqld".as_ref()),
            &network,
        )
        .unwrap();
        assert!(dir.path().join("ca.pem").exists());
        assert!(!dir.path().join("ca-key.pem").exists());
        for id in 1..=3 {
            let config = Config::load(&demo.node_dir(id).join("node.toml")).unwrap();
            assert_eq!(config.peers.len(), 2);
            let policy = config.applications.alter_table;
            assert_eq!(policy, AlterTablePolicy::OnlineOrPlain);
            assert!(config.applications.cert.unwrap().exists());
            assert_eq!(config.mysqld.port, 7005 + 10 * id);
            assert!(config.peers.values().all(|peer| peer.dial.is_some()));
        }
        remove_relays(dir.path()).unwrap();
        let config = Config::load(&demo.node_dir(3).join("node.toml")).unwrap();
        assert!(config.peers.values().all(|peer| peer.dial.is_none()));
    }
}
