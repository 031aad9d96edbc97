//! Verifies a backup by restoring it into a temporary directory.

use std::path::{Path, PathBuf};

use quorate_client::files::access::create_private_dir;

use super::keyring::KeyringArgs;
use super::plan::BackupsAndBinlogArchive;
use super::report::RestoredDataSummary;
use crate::replay::restore;
use crate::store::BackupStore;
use crate::store::restore_target::RestoreTarget;

/// Subdirectory for trial restores. It is next to the backups, where there is likely enough disk
/// space.
const TRIAL_DIR: &str = "trial";

/// Restores the newest backup and the archive after it, compares the table checksums, and deletes
/// the restored data. `store` must contain a backup.
pub(crate) async fn trial_restore(
    store: BackupStore,
    mysqld: Option<PathBuf>,
    keyring: &KeyringArgs,
) -> anyhow::Result<RestoredDataSummary> {
    let dir = TrialRestoreDir::new(&store.dir)?;
    let sources = BackupsAndBinlogArchive::new(store.backups, store.archive)?;
    let out = dir.0.join("data");
    let restored = restore(sources, RestoreTarget::Latest, mysqld, keyring, &out).await?;
    drop(restored.work_dir);
    Ok(restored.data)
}

/// The directory for trial restores. It is removed on drop, unless another trial restore is using
/// it.
struct TrialRestoreDir(PathBuf);

impl TrialRestoreDir {
    fn new(store: &Path) -> anyhow::Result<Self> {
        let dir = store.join(TRIAL_DIR);
        create_private_dir(&dir)?;
        Ok(Self(dir))
    }
}

impl Drop for TrialRestoreDir {
    fn drop(&mut self) {
        // This fails, as intended, if another trial restore still has files in the directory.
        let _ = std::fs::remove_dir(&self.0);
    }
}
