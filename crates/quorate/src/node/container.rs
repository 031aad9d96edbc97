//! `quorate node --container`: configures a node from its host name and environment, and does the
//! work that an operator or a service manager does on a host.

mod accounts;
mod config_file;
mod initial_data;
mod memory;
mod watchers;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use config_file::{ContainerSettings, GENERATED_DIR, MYSQLD_TMP_DIR};
use quorate_client::files::access::{create_private_dir, restrict_dir};
use quorate_client::files::ca::write_files;
use quorate_client::local_host::host_name;
use quorate_config::Config;
use quorate_mysqld::InitialAccounts;
use quorate_node::Node;

/// The default directory of the certificates and `secrets.toml`.
const SECRETS_DIR: &str = "/etc/quorate/secrets";

/// A node that is configured by environment variables.
pub(super) struct Container {
    pub(super) config: Config,
    accounts: InitialAccounts,
}

impl Container {
    /// Generates and loads the config file. Returns `None` if the user has mounted one at
    /// `mounted_config` instead of setting `QUORATE_NODES`.
    pub(super) fn prepare(mounted_config: &Path) -> anyhow::Result<Option<Self>> {
        let Some(nodes) = variable("QUORATE_NODES")? else {
            anyhow::ensure!(
                mounted_config.exists(),
                "set QUORATE_NODES to the comma-separated host names of all nodes, or mount a \
                 config file at {}",
                mounted_config.display()
            );
            return Ok(None);
        };
        let secrets_dir = variable("QUORATE_SECRETS_DIR")?;
        let settings = ContainerSettings {
            nodes,
            host_name: host_name(),
            secrets_dir: PathBuf::from(secrets_dir.as_deref().unwrap_or(SECRETS_DIR)),
            buffer_pool: memory::buffer_pool_size(
                quorate_client::local_host::container_memory_limit(),
            ),
            is_dual_stack: is_dual_stack(),
            extra_config: variable("QUORATE_EXTRA_CONFIG")?.unwrap_or_default(),
        };
        let (config, accounts) = (settings.render()?, accounts::from_variables(variable)?);
        // Platforms mount secrets with modes such as 0440 or 0444, which the node would reject.
        let secrets = read_text(&settings.secrets_dir.join("secrets.toml"))?;
        let dir = Path::new(GENERATED_DIR);
        restrict_dir(dir).context("the container needs a writable /tmp")?;
        let files = [("node.toml", config), ("secrets.toml", secrets)].map(|(name, text)| {
            // If the file of an earlier start cannot be removed, writing fails with the reason.
            let _ = std::fs::remove_file(dir.join(name));
            (name.to_owned(), text, 0o600)
        });
        write_files(dir, &files)?;
        let config = Config::load(&dir.join("node.toml"));
        let config = config.context("check QUORATE_NODES and QUORATE_EXTRA_CONFIG")?;
        create_private_dir(&config.dir.join(MYSQLD_TMP_DIR))?;
        Ok(Some(Self { config, accounts }))
    }

    /// Runs `start`, together with the background tasks. SIGHUP must already have a handler.
    pub(super) async fn start(
        self,
        start: impl Future<Output = anyhow::Result<Node>>,
    ) -> anyhow::Result<Node> {
        memory::warn_if_limit_is_low();
        tokio::spawn(watchers::reload_changed_certificates(&self.config));
        tokio::spawn(watchers::forward_log(self.config.dir.join("mysqld.log")));
        let mut node = start.await?;
        node.run_before_ready(initial_data::create_once(
            self.accounts,
            self.config,
            node.view(),
        ));
        Ok(node)
    }
}

/// Returns the environment variable `NAME`, or the contents of the file that `NAME_FILE` names. An
/// empty value counts as not set.
fn variable(name: &str) -> anyhow::Result<Option<String>> {
    let get = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let value = match (get(name), get(&format!("{name}_FILE"))) {
        (Some(_), Some(_)) => bail!("both {name} and {name}_FILE are set: remove one of them"),
        (Some(value), None) => {
            let value = value.into_string().ok();
            value.with_context(|| format!("{name} is not valid UTF-8"))?
        }
        (None, Some(file)) => {
            let text = read_text(Path::new(&file)).with_context(|| format!("check {name}_FILE"))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        (None, None) => String::new(),
    };
    Ok(Some(value).filter(|value| !value.is_empty()))
}

/// Returns whether the container has IPv6, and IPv6 listeners accept IPv4 too. Docker turns IPv6 off
/// by default.
fn is_dual_stack() -> bool {
    ["conf/lo/disable_ipv6", "bindv6only"].iter().all(|name| {
        let value = std::fs::read_to_string(format!("/proc/sys/net/ipv6/{name}"));
        value.is_ok_and(|value| value.trim() == "0")
    })
}

fn read_text(file: &Path) -> anyhow::Result<String> {
    let user = rustix::process::geteuid().as_raw();
    std::fs::read_to_string(file)
        .with_context(|| format!("failed to read {} as user {user}", file.display()))
}
