//! A read-only mysqld on the result of a restore, which runs only as long as one command.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::files::access::OWNER_ONLY_MODE;
use quorate_client::output::interrupt::unless_interrupted;
use quorate_mysqld::{
    Host, LocalMysqldManager, LocalMysqldOptions, MysqldSettings, TemplateDatadir, TemporaryServer,
    ensure_stopped, is_node_datadir, temporary_socket,
};
use quorate_net::{Endpoint, TokioNet};
use quorate_types::Secret;
use serde::{Deserialize, Serialize};

use super::find_mysqld;

const START_FILE: &str = "quorate-restored.json";
const SERVER_OPTIONS: [&str; 4] = [
    "skip-grant-tables",
    "super-read-only=ON",
    "default-time-zone=+00:00",
    "max-allowed-packet=1G",
];

/// The mysqld and the options that a restored data directory needs. It is stored in that directory.
#[derive(Serialize, Deserialize)]
pub(super) struct RestoredStartOptions {
    pub(super) server_version: String,
    pub(super) mysqld: Option<PathBuf>,
    pub(super) options: Vec<String>,
    /// The zone that `SYSTEM` stands for in the cluster. Release 0.4.0 did not record it.
    pub(super) system_time_zone: Option<String>,
}

impl RestoredStartOptions {
    pub(super) fn save(&self, datadir: &Path) -> anyhow::Result<()> {
        std::fs::write(datadir.join(START_FILE), serde_json::to_vec(self)?)
            .context("failed to write to the restored data directory")
    }

    fn load(datadir: &Path) -> anyhow::Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(
            datadir.join(START_FILE),
        )?)?)
    }
}

/// Starts mysqld on restored data, runs `work` with its socket, and stops it.
///
/// The server checks no passwords. Only the owner of the data, who can read its files anyway, can reach the socket.
pub async fn with_restored_server<T>(
    datadir: &Path,
    work: impl AsyncFnOnce(Endpoint) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let name = datadir.display();
    let start = RestoredStartOptions::load(datadir).with_context(|| {
        format!("failed to open {name} as the --out directory of `quorate restore`")
    })?;
    let datadir = datadir.canonicalize()?;
    ensure!(
        !is_node_datadir(&datadir),
        "{name} belongs to a node: use `quorate sql --local`"
    );
    let scratch = tempfile::Builder::new()
        .permissions(Permissions::from_mode(OWNER_ONLY_MODE))
        .tempdir()?;
    let file = |name| scratch.path().join(name);
    ensure!(
        datadir.metadata()?.uid() == scratch.path().metadata()?.uid(),
        "run this command as the owner of {name}"
    );
    let mysqld = std::env::var_os("QUORATE_MYSQLD")
        .map(PathBuf::from)
        .or(start.mysqld);
    let mut installation = find_mysqld(mysqld, &start.server_version).await?;
    let mut keyring = datadir.clone().into_os_string();
    keyring.push(".keyring");
    if Path::new(&keyring).exists() {
        installation = installation
            .with_keyring_file(keyring.as_ref(), &file("links"))
            .await?;
    }
    let host = LocalMysqldManager::new(LocalMysqldOptions {
        installation,
        seed: TemplateDatadir::from_dir(file("no-seed")),
        launcher: std::env::current_exe().context("failed to locate the quorate binary")?,
        datadir: datadir.clone(),
        discarded_dir: file("discarded"),
        log_file: file("mysqld.log"),
        pid_file: file("mysqld.pid"),
        service_manager: None,
    });
    ensure!(
        host.claim()?,
        "another command is using {name}; wait for it, or leave its SQL shell"
    );
    if let Some(zone) = &start.system_time_zone {
        host.set_time_zone(zone);
    }
    // A command that was killed has left its server running.
    ensure_stopped(&host).await?;
    let mut settings = MysqldSettings::new(1, 0, file("mysqld.sock"));
    settings.extra = start.options;
    settings.extra.extend(SERVER_OPTIONS.map(str::to_owned));
    let server = TemporaryServer::start(&host, &settings).await?;
    let login = async { Ok(server.log_in(&TokioNet, "root", &Secret::default()).await?) };
    let result = match unless_interrupted("interrupted", Box::pin(login))
        .await
        .map(drop)
    {
        Ok(()) => work(temporary_socket(&settings)).await,
        Err(error) => Err(error),
    };
    let stopped = server.shut_down().await;
    // Each copy of the data must generate its own `server_uuid`.
    let _ = std::fs::remove_file(datadir.join("auto.cnf"));
    result.and_then(|value| Ok(stopped.map(|()| value)?))
}
