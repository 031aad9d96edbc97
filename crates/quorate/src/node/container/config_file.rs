//! Generates the config file of a node in a container.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use toml::{Table, Value};

/// The directory of the generated files. The image links `/etc/quorate/node.toml` to it.
pub(super) const GENERATED_DIR: &str = "/tmp/quorate";

/// The settings that do not depend on the environment. `dir` is a subdirectory of the volume,
/// because the volume itself may belong to root.
const FIXED_SETTINGS: &str = r#"
dir = "/var/lib/quorate/node"
secrets = "/tmp/quorate/secrets.toml"
auto_bootstrap = true
mysqld.port = 7015
applications.alter_table = "online_or_plain"
"#;

/// The port of each key in `[listen]`.
const PORTS: [(&str, u16); 7] = [
    ("read_write", 7010),
    ("read_only", 7011),
    ("feed", 7012),
    ("grpc", 7013),
    ("http", 7014),
    ("gate", 7016),
    ("health", 7017),
];

/// The subdirectory of the node directory for mysqld's temporary files. They can be as large as a
/// table, and Kubernetes evicts a pod that fills the worker's disk through `/tmp`.
pub(super) const MYSQLD_TMP_DIR: &str = "tmp";

/// The inputs from which the config file is generated.
pub(super) struct ContainerSettings {
    /// The comma-separated host names of all nodes, in the order of their ids.
    pub(super) nodes: String,
    pub(super) host_name: String,
    pub(super) secrets_dir: PathBuf,
    pub(super) buffer_pool: u64,
    /// Whether a listener on `[::]` accepts both IPv4 and IPv6.
    pub(super) is_dual_stack: bool,
    /// TOML text whose keys override the generated ones.
    pub(super) extra_config: String,
}

impl ContainerSettings {
    pub(super) fn render(&self) -> anyhow::Result<String> {
        let hosts: Vec<_> = self.nodes.split(',').map(str::trim).collect();
        let id = node_id(&hosts, &self.host_name)?;
        let mut config: Table = FIXED_SETTINGS.parse()?;
        let mut set = |key: &str, value: Value| {
            let nest = |value, name: &str| Table::from_iter([(name.to_owned(), value)]).into();
            if let Value::Table(table) = key.rsplit('.').fold(value, nest) {
                merge(&mut config, table);
            }
        };
        set("node", id.into());
        let any = if self.is_dual_stack {
            "[::]"
        } else {
            "0.0.0.0"
        };
        for (name, port) in PORTS {
            set(&format!("listen.{name}"), format!("{any}:{port}").into());
        }
        set(
            "mysqld.buffer_pool",
            format!("{}M", self.buffer_pool >> 20).into(),
        );
        for (key, file) in [
            ("tls.ca", "ca.pem"),
            ("tls.cert", &format!("node-{id}.pem")),
            ("tls.key", &format!("node-{id}-key.pem")),
            ("applications.cert", "applications.pem"),
            ("applications.key", "applications-key.pem"),
        ] {
            let path = std::path::absolute(self.secrets_dir.join(file))?;
            set(key, path.display().to_string().into());
        }
        let proxy_ca = std::path::absolute(self.secrets_dir.join("proxy-ca.pem"))?;
        if proxy_ca.exists() {
            set("tls.proxy_ca", proxy_ca.display().to_string().into());
            set("listen.proxies", format!("{any}:7019").into());
        }
        for (peer, host) in (1..).zip(hosts) {
            set(&format!("peers.{peer}.grpc"), format!("{host}:7013").into());
            set(&format!("peers.{peer}.gate"), format!("{host}:7016").into());
        }
        // The parser's full error quotes the line, which may hold the credentials of a webhook.
        let extra = self.extra_config.parse::<Table>().map_err(|error| {
            anyhow!(
                "QUORATE_EXTRA_CONFIG is not valid TOML: {}",
                error.message()
            )
        })?;
        merge(&mut config, extra);
        add_tmpdir_option(&mut config);
        Ok(config.to_string())
    }
}

/// Puts `--tmpdir` first in `mysqld.extra`, where a user's own option overrides it. Values of a wrong
/// type are left for the config parser to report.
fn add_tmpdir_option(config: &mut Table) -> Option<()> {
    let option = format!("--tmpdir={}/{MYSQLD_TMP_DIR}", config.get("dir")?.as_str()?);
    let mysqld = config.get_mut("mysqld")?.as_table_mut()?;
    let extra = mysqld.entry("extra").or_insert(Value::Array(Vec::new()));
    extra.as_array_mut()?.insert(0, option.into());
    Some(())
}

/// Returns the position of this host in the list, starting at 1. Domains are ignored.
fn node_id(hosts: &[&str], host_name: &str) -> anyhow::Result<u32> {
    let short = |host: &str| host.split('.').next().unwrap_or(host).to_ascii_lowercase();
    let mut names = BTreeSet::new();
    for host in hosts {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        ensure!(
            !host.is_empty() && host.chars().all(is_allowed),
            "QUORATE_NODES contains `{host}`, but must be a comma-separated list of host names \
             without ports"
        );
        ensure!(
            names.insert(short(host)),
            "the host names in QUORATE_NODES must differ before the first dot, but `{host}` does not"
        );
    }
    let own = (1..)
        .zip(hosts)
        .find(|(_, host)| short(host) == short(host_name));
    own.map(|(id, _)| id).with_context(|| {
        format!(
            "the host name `{host_name}` is not in QUORATE_NODES: set the container's host name to \
             one of {}",
            hosts.join(", ")
        )
    })
}

fn merge(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(overrides)) => merge(base, overrides),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quorate_config::Config;

    use super::*;

    #[test]
    fn generates_valid_config_with_overrides() {
        let settings = ContainerSettings {
            nodes: "db-0.db.svc, db-1.db.svc,db-2.db.svc".to_owned(),
            host_name: "DB-1".to_owned(),
            secrets_dir: "/a \"b\"".into(),
            buffer_pool: 256 << 20,
            is_dual_stack: true,
            extra_config: "[mysqld]\nextra = ['--max-connections=5']".to_owned(),
        };
        let config = Config::parse(&settings.render().unwrap(), Path::new("/")).unwrap();
        assert_eq!((config.node.0, config.peers.len()), (2, 2));
        assert_eq!(config.advertised.grpc.to_string(), "db-1.db.svc:7013");
        assert_eq!(
            config.tls.unwrap().key,
            Path::new("/a \"b\"/node-2-key.pem")
        );
        assert_eq!(config.secrets.parent(), Some(Path::new(GENERATED_DIR)));
        assert_eq!(config.mysqld.buffer_pool, 256 << 20);
        let extra = ["--tmpdir=/var/lib/quorate/node/tmp", "--max-connections=5"];
        assert_eq!(config.mysqld.extra, extra);
        assert_eq!(config.listen.read_write.to_string(), "[::]:7010");
    }

    #[test]
    fn rejects_lists_that_do_not_identify_the_host() {
        for hosts in [
            ["db10", "db2"],
            ["db1", ""],
            ["db1.a", "db1.b"],
            ["db1", "db2:7013"],
        ] {
            assert!(node_id(&hosts, "db1").is_err(), "{hosts:?}");
        }
    }
}
