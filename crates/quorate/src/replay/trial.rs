//! Verifies a backup by restoring it into a temporary directory.

use std::path::{Path, PathBuf};

use anyhow::Context;

use super::plan::RestoreSources;
use crate::files::access::create_private_dir;
use crate::replay::restore;
use crate::store::BackupStore;
use crate::store::manifest::BackupManifest;
use crate::store::restore_target::RestoreTarget;

/// Subdirectory for trial restores. It is next to the backups, where there is likely enough disk
/// space.
const TRIAL_DIR: &str = "trial";

/// Restores the newest backup and the archive after it, compares the table checksums, and deletes
/// the restored data. Returns the manifest of the verified backup.
pub(crate) async fn verify_newest_backup(
    store: BackupStore,
    mysqld: Option<PathBuf>,
) -> anyhow::Result<BackupManifest> {
    let newest = store.backups.last();
    let newest =
        newest.with_context(|| format!("no complete backup found in {}", store.dir.display()))?;
    let manifest = newest.manifest.clone();
    let dir = TrialRestoreDir::new(&store.dir)?;
    let sources = RestoreSources::new(store.backups, store.archive)?;
    let out = dir.0.join("data");
    let (work, result) = restore(sources, RestoreTarget::Latest, mysqld, &out).await?;
    drop(work);
    result.comparison.ensure_no_mismatch()?;
    Ok(manifest)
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
