//! Gives the mysqld of a restore the keys of encrypted tables.
//!
//! mysqld may add keys while it applies the archive, so it works on a copy of the keyring. That copy
//! is kept away from the backups, which must never contain keys.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_mysqld::MysqlInstallation;
use tempfile::TempDir;

use crate::store::manifest::BackupManifest;

const COPY_NAME: &str = "keyring";

/// The options that give the mysqld of a restore its keyring.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct KeyringArgs {
    /// A copy of a node's keyring file, for encrypted tables. It is not changed. May be repeated:
    /// the file with the backup's keys is used.
    #[arg(
        long,
        env = "QUORATE_KEYRING",
        value_name = "FILE",
        value_delimiter = ','
    )]
    pub(crate) keyring: Vec<PathBuf>,
    /// An additional option for mysqld, such as one that loads another kind of keyring. May be
    /// repeated.
    #[arg(long, value_name = "--NAME=VALUE", allow_hyphen_values = true)]
    pub(crate) mysqld_option: Vec<String>,
}

/// The private copy of a keyring file, which is deleted on drop.
pub(crate) struct KeyringCopy(TempDir);

impl KeyringArgs {
    /// Returns the installation with the keyring that the backup needs. Fails before anything is
    /// copied if that keyring is certainly missing.
    pub(super) async fn apply(
        &self,
        mut installation: MysqlInstallation,
        manifest: &BackupManifest,
    ) -> anyhow::Result<(MysqlInstallation, Option<KeyringCopy>)> {
        let mut copy = None;
        if let Some(keys) = self.read_matching_file(manifest)? {
            let dir =
                tempfile::tempdir().context("failed to create a directory for the keyring")?;
            let (keyring, links) = (dir.path().join(COPY_NAME), dir.path().join("links"));
            write_private(&keyring, &keys)?;
            installation = installation.with_keyring_file(&keyring, &links).await?;
            copy = Some(KeyringCopy(dir));
        } else if self.mysqld_option.is_empty() && !installation.has_component_manifest() {
            ensure_has_keys(manifest, &BTreeSet::new())?;
        }
        installation
            .options
            .extend(self.mysqld_option.iter().map(Into::into));
        Ok((installation, copy))
    }

    /// Returns the contents of the first file that has all keys of the backup. Both file formats
    /// store the IDs as plain text.
    fn read_matching_file(&self, manifest: &BackupManifest) -> anyhow::Result<Option<Vec<u8>>> {
        for path in &self.keyring {
            let keys = std::fs::read(path);
            let keys =
                keys.with_context(|| format!("failed to read keyring {}", path.display()))?;
            let text = String::from_utf8_lossy(&keys);
            if manifest.key_ids.iter().all(|id| text.contains(id)) {
                return Ok(Some(keys));
            }
        }
        if !self.keyring.is_empty() {
            bail!(
                "no --keyring file has all keys of the backup: {}",
                missing_keys_advice(manifest)
            );
        }
        Ok(None)
    }
}

impl KeyringCopy {
    /// Saves the keyring, including any keys that the restore has added, in the new file `path`.
    pub(crate) fn save_as(&self, path: &Path) -> anyhow::Result<()> {
        let keys = std::fs::read(self.0.path().join(COPY_NAME));
        write_private(
            path,
            &keys.context("failed to read the keyring of the restore")?,
        )
    }
}

/// Fails unless `available` includes the backup's keys. mysqld itself would start without them, and
/// only refuse to open the encrypted tables.
pub(super) fn ensure_has_keys(
    manifest: &BackupManifest,
    available: &BTreeSet<String>,
) -> anyhow::Result<()> {
    ensure!(
        manifest.key_ids.iter().all(|id| available.contains(id)),
        "the backup has encrypted data, and mysqld does not have its keys: {}",
        missing_keys_advice(manifest)
    );
    Ok(())
}

/// Adds advice to the error of a mysqld that did not start, if its keyring is missing.
pub(super) fn with_keyring_advice(
    error: anyhow::Error,
    manifest: &BackupManifest,
) -> anyhow::Error {
    match !manifest.key_ids.is_empty() && format!("{error:#}").contains("keyring") {
        true => error.context(format!(
            "the backup has encrypted data: {}",
            missing_keys_advice(manifest)
        )),
        false => error,
    }
}

fn missing_keys_advice(manifest: &BackupManifest) -> String {
    format!(
        "pass --keyring with a copy of the keyring file of node {}, which has the keys {}",
        manifest.node,
        manifest.key_ids.join(", ")
    )
}

/// Creates a file that only its owner can read. Never replaces one, which could hold other keys.
fn write_private(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let written = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    written.with_context(|| format!("failed to write keyring {}", path.display()))
}
