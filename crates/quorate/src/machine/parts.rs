//! Builds the production network, mysqld host and log disk that a node runs on.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use quorate_client::local_host::{
    find_options, host_name, initial_copy_dir, server_id, settings, with_keyring,
};
use quorate_client::output::time::{now, to_unix_ms};
use quorate_config::Config;
use quorate_mysqld::{
    Host as _, LocalMysqldManager, LocalMysqldOptions, MysqlInstallation, MysqldSettings,
    PreflightFinding, Severity, TemplateDatadir, check_apparmor, default_cache, prepare_seed_with,
};
use quorate_net::TokioNet;
use quorate_node::{NodeDependencies, NodeRuntimes};
use quorate_storage::{SledDisk, SledOptions};

use crate::machine::{open_files, peer_mysql, time_zone};

/// Returns a problem for which a node must not start, or write anything to its directory.
pub(crate) fn check_before_start(config: &Config) -> Option<PreflightFinding> {
    let wrong_dir = config.dir.join("mysql.ibd").exists().then(|| {
        PreflightFinding::new(
            Severity::Blocking,
            format!("`dir` is {}, a MySQL data directory", config.dir.display()),
            "choose another `dir`, and move this directory into it as its subdirectory `mysql`",
        )
    });
    let zone = config.mysqld.initial_time_zone.as_deref();
    let unknown_zone = zone
        .filter(|zone| time_zone::find(zone).is_none())
        .map(|zone| {
            PreflightFinding::new(
                Severity::Blocking,
                format!("mysqld.initial_time_zone is {zone}, which this machine does not know"),
                "correct the name, or install the package tzdata",
            )
        });
    wrong_dir.or(unknown_zone).or(check_initial_copy(config))
}

/// Returns a finding if an initial copy has not finished. Starting without it would create an empty
/// cluster that accepts writes.
fn check_initial_copy(config: &Config) -> Option<PreflightFinding> {
    let copy_dir = initial_copy_dir(config);
    (copy_dir.exists() && !config.mysql_dir().exists()).then(|| {
        PreflightFinding::new(
            Severity::Blocking,
            "an initial copy is running or was interrupted",
            format!(
                "let `quorate follow copy` finish, or remove {}",
                copy_dir.display()
            ),
        )
    })
}

/// Builds the components of a witness: the real network and disk, but no mysqld.
pub(crate) fn witness_parts(
    config: &Config,
    runtimes: &NodeRuntimes,
) -> anyhow::Result<NodeDependencies<TokioNet, LocalMysqldManager, SledDisk>> {
    let host = LocalMysqldManager::without_server(&config.dir);
    let settings = MysqldSettings::new(server_id(config), 0, config.mysqld.socket.clone());
    let parts = assemble_parts(config, runtimes, host, settings, String::new())?;
    Ok(NodeDependencies {
        disk_probe: None,
        ..parts
    })
}

/// Returns a finding if AppArmor denies mysqld access to the node's directory or to the cache,
/// where new data directories are initialized.
pub(crate) fn check_confinement(
    config: &Config,
    installation: &MysqlInstallation,
) -> Option<PreflightFinding> {
    let dirs = [config.dir.as_path(), &default_cache()];
    check_apparmor(Path::new("/"), installation.executable(), &dirs)
}

/// Creates the `LocalMysqldManager` that manages this node's mysqld process and files.
pub(crate) fn host(
    config: &Config,
    installation: MysqlInstallation,
    seed: TemplateDatadir,
) -> anyhow::Result<LocalMysqldManager> {
    let host = LocalMysqldManager::new(LocalMysqldOptions {
        installation,
        seed,
        launcher: std::env::current_exe().context("failed to locate the quorate binary")?,
        datadir: config.mysql_dir(),
        discarded_dir: config.dir.join("cut"),
        log_file: config.dir.join("mysqld.log"),
        pid_file: config.mysqld_pid_file(),
        service_manager: config.service_manager(),
    });
    if let Some(zone) = &config.mysqld.initial_time_zone {
        host.set_time_zone(zone);
    }
    Ok(host)
}

/// Builds the components of a node that runs mysqld, downloading MySQL first if necessary.
pub(crate) async fn server_parts(
    config: &Config,
    runtimes: &NodeRuntimes,
) -> anyhow::Result<NodeDependencies<TokioNet, LocalMysqldManager, SledDisk>> {
    let cache = default_cache();
    let search = find_options(config);
    let installation = peer_mysql::find_copy_or_fetch(config, &search).await?;
    let settings = settings(config)?;
    let seed = prepare_seed_with(&installation, &cache, &settings.options_fixed_at_init()).await;
    let seed = seed.map_err(|error| match check_confinement(config, &installation) {
        Some(finding) => anyhow::Error::new(error).context(finding.to_string()),
        None => error.into(),
    })?;
    let server_version = installation.version.to_string();
    let host = host(config, with_keyring(config, installation).await?, seed)?;
    assemble_parts(config, runtimes, host, settings, server_version)
}

fn assemble_parts(
    config: &Config,
    runtimes: &NodeRuntimes,
    host: LocalMysqldManager,
    settings: MysqldSettings,
    server_version: String,
) -> anyhow::Result<NodeDependencies<TokioNet, LocalMysqldManager, SledDisk>> {
    let raft_dir = config.raft_dir();
    let options = SledOptions {
        cache_bytes: config.log.cache_bytes,
        reserve: Some(config.reserve_file()),
        ..SledOptions::default()
    };
    std::fs::create_dir_all(&raft_dir)
        .with_context(|| format!("failed to create directory {}", raft_dir.display()))?;
    Ok(NodeDependencies {
        net: TokioNet,
        downloaded_mysql: (host.options().installation.downloaded_dir(&default_cache()))
            .map(Path::to_owned),
        host,
        open_log: Box::new(move || SledDisk::open(&raft_dir, &options)),
        exec: quorate_consensus::LogWriterExecutionMode::WriterThread,
        runtimes: runtimes.clone(),
        seed: random_seed()?,
        settings,
        server_version,
        wall_clock: Arc::new(|| to_unix_ms(now())),
        sessions_max: open_files::sessions_max(),
        capture: quorate_node::CaptureOptions::default(),
        disk_probe: Some(config.mysql_dir().join("disk-probe")),
        history: Some(config.dir.join("history")),
        host_name: host_name(),
    })
}

fn random_seed() -> anyhow::Result<u64> {
    use std::io::Read;
    let mut seed = [0; 8];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut seed))
        .context("failed to read /dev/urandom")?;
    Ok(u64::from_le_bytes(seed))
}
