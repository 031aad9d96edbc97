//! The name of this machine, and the installation, settings and directories of its mysqld.

use std::net::Ipv6Addr;
use std::path::PathBuf;

use procfs::{Current, Meminfo};
use quorate_config::Config;
use quorate_mysqld::{InstallationSearchOptions, MysqlInstallation, MysqldSettings, default_cache};
use quorate_net::{Net, TokioNet};
use quorate_types::NodeId;

/// Returns the working directory of `quorate follow copy`. It is next to the data directory, so
/// that a rename can move the finished copy into place.
pub fn initial_copy_dir(config: &Config) -> PathBuf {
    config.dir.join("first-copy")
}

/// Returns where to search for the mysqld binary: `mysqld.binary`, then `$QUORATE_MYSQLD`, then
/// the default locations.
pub fn find_options(config: &Config) -> InstallationSearchOptions {
    let configured = config.mysqld.binary.clone();
    InstallationSearchOptions {
        explicit: configured.or_else(|| std::env::var_os("QUORATE_MYSQLD").map(PathBuf::from)),
        cache: default_cache(),
    }
}

/// Gives the installation the keyring file of `mysqld.keyring`, if that is set.
pub async fn with_keyring(
    config: &Config,
    installation: MysqlInstallation,
) -> anyhow::Result<MysqlInstallation> {
    let Some(keyring) = &config.mysqld.keyring else {
        return Ok(installation);
    };
    let (keyring, links) = (
        std::path::absolute(keyring)?,
        config.dir.join("keyring-links"),
    );
    anyhow::ensure!(
        !keyring.starts_with(config.mysql_dir()) && !keyring.starts_with(&links),
        "mysqld.keyring is {}, in a directory that the node replaces: choose another path",
        keyring.display()
    );
    Ok(installation.with_keyring_file(&keyring, &links).await?)
}

/// Returns the settings that the node's mysqld is started with.
pub fn settings(config: &Config) -> anyhow::Result<MysqldSettings> {
    let mut settings = MysqldSettings::new(
        server_id(config),
        config.mysqld.port,
        config.mysqld.socket.clone(),
    );
    // mysqld would not start on a machine that has IPv6 disabled.
    let has_ipv6 = || {
        TokioNet
            .interface_addresses()
            .contains(&Ipv6Addr::LOCALHOST.into())
    };
    settings.listens_on_ipv6 = config.serves_ipv6_clients() && has_ipv6();
    settings.buffer_pool_bytes = config.mysqld.buffer_pool;
    settings.replica_parallel_workers = config.mysqld.parallel_workers();
    settings.extra.clone_from(&config.mysqld.extra);
    let free_bytes = config
        .dir
        .ancestors()
        .find_map(|dir| quorate_storage::free_bytes(dir).ok());
    settings.fit_redo_log(free_bytes.unwrap_or_default());
    if let Some(option) = settings.first_reserved_option() {
        anyhow::bail!("mysqld.extra: {option} is managed by Quorate and cannot be overridden");
    }
    Ok(settings)
}

/// Returns the memory limit of the container in bytes, with cgroup v2 or v1.
pub fn container_memory_limit() -> Option<u64> {
    let files = [
        "/sys/fs/cgroup/memory.max",
        "/sys/fs/cgroup/memory/memory.limit_in_bytes",
    ];
    let mut texts = files.iter().flat_map(std::fs::read_to_string);
    // Without a limit, cgroup v2 shows `max`, and v1 a number close to `i64::MAX`.
    texts
        .next()?
        .trim()
        .parse()
        .ok()
        .filter(|bytes| *bytes < 1 << 60)
}

/// Returns the bytes of memory that no process uses at present, but at most the container's limit.
pub fn available_memory() -> u64 {
    let available = Meminfo::current()
        .ok()
        .and_then(|memory| memory.mem_available);
    available
        .unwrap_or_default()
        .min(container_memory_limit().unwrap_or(u64::MAX))
}

/// Returns the kernel's host name.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// Returns the MySQL `server_id` of this node. It is unique within the cluster, and IDs below 1000
/// are left to existing external servers.
pub fn server_id(config: &Config) -> u32 {
    server_id_of(config.node)
}

pub fn server_id_of(node: NodeId) -> u32 {
    1000 + node.0 as u32
}
