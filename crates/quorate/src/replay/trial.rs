//! Verifies a backup by restoring it into a temporary directory.

use std::path::{Path, PathBuf};

use anyhow::Context;

use super::plan::Sources;
use crate::files::access::make_folder;
use crate::replay::restore;
use crate::store::Store;
use crate::store::manifest::Manifest;
use crate::store::moment::Moment;

/// Subdirectory for trial restores. It is next to the backups, where there is likely enough disk
/// space.
const FOLDER: &str = "trial";

/// Restores the newest backup and the archive after it, compares the table checksums, and deletes
/// the restored data. Returns the manifest of the verified backup.
pub(crate) async fn prove(store: Store, mysqld: Option<PathBuf>) -> anyhow::Result<Manifest> {
    let newest = store.backups.last();
    let newest =
        newest.with_context(|| format!("no complete backup found in {}", store.folder.display()))?;
    let manifest = newest.manifest.clone();
    let folder = Trial::new(&store.folder)?;
    let sources = Sources::new(store.backups, store.archive)?;
    let out = folder.0.join("data");
    let (work, applied) = restore(sources, Moment::Latest, mysqld, &out).await?;
    drop(work);
    applied.compared.judge()?;
    Ok(manifest)
}

/// The directory for trial restores. It is removed on drop, unless another trial restore is using
/// it.
struct Trial(PathBuf);

impl Trial {
    fn new(store: &Path) -> anyhow::Result<Self> {
        let folder = store.join(FOLDER);
        make_folder(&folder)?;
        Ok(Self(folder))
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        // This fails, as intended, if another trial restore still has files in the directory.
        let _ = std::fs::remove_dir(&self.0);
    }
}
