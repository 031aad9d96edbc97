//! The on-disk layout of backups and binlog archives.
//!
//! A backup root has one `cluster-<id>` directory per cluster. That directory holds one
//! `backup-<time>` directory per backup and an `archive` directory with binlog files.
//! `quorate backup` and `quorate archive` write this layout, and `crate::replay` reads it.

pub(crate) mod archive;
pub(crate) mod backup_file;
pub(crate) mod checksums;
pub(crate) mod expired;
pub(crate) mod locks;
pub(crate) mod manifest;
pub(crate) mod restore_target;
pub(crate) mod scan;
pub(crate) mod summary;
#[cfg(test)]
pub(crate) mod testing;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_types::GtidSet;

use crate::store::manifest::{BackupManifest, MANIFEST_FILE};

/// Prefix of a cluster's directory name, followed by the cluster ID. Separate directories keep a
/// restored cluster's backups and archive apart from those of the original cluster.
const CLUSTER_DIR_PREFIX: &str = "cluster-";
pub(crate) const ARCHIVE_DIR: &str = "archive";
/// Prefix of a backup's directory name, followed by the time at which the backup ended.
const BACKUP_DIR_PREFIX: &str = "backup-";
/// The file in a cluster's directory that each successful trial restore rewrites.
pub(crate) const VERIFIED_FILE: &str = "verified";
/// Suffix of a backup directory that is still being written or is being deleted.
pub(crate) const PARTIAL_SUFFIX: &str = ".partial";

/// The backups and the binlog archive of one cluster on disk.
#[derive(Debug)]
pub(crate) struct BackupStore {
    pub(crate) dir: PathBuf,
    /// The backups with a readable manifest, oldest first.
    pub(crate) backups: Vec<StoredBackup>,
    /// The path of the archive directory, which may not exist.
    pub(crate) archive: PathBuf,
    /// Directories that are named like a backup but have no readable manifest, each with the error.
    pub(crate) unreadable: Vec<(PathBuf, String)>,
}

/// A backup directory and its manifest.
#[derive(Clone, Debug)]
pub(crate) struct StoredBackup {
    pub(crate) dir: PathBuf,
    pub(crate) manifest: BackupManifest,
}

pub(crate) fn cluster_dir(root: &Path, cluster: &str) -> PathBuf {
    root.join(format!("{CLUSTER_DIR_PREFIX}{cluster}"))
}

pub(crate) fn archive_dir(root: &Path, cluster: &str) -> PathBuf {
    cluster_dir(root, cluster).join(ARCHIVE_DIR)
}

pub(crate) fn backup_name(manifest: &BackupManifest) -> String {
    format!(
        "{BACKUP_DIR_PREFIX}{}",
        manifest.ended.format("%Y-%m-%dT%H-%M-%SZ")
    )
}

impl BackupStore {
    /// Opens the store of every cluster under `dir`, which may be a backup root, one cluster's
    /// directory, or a single backup.
    pub(crate) fn find_all(dir: &Path) -> anyhow::Result<Vec<Self>> {
        if dir.join(MANIFEST_FILE).exists() {
            let backup = StoredBackup {
                manifest: BackupManifest::read(dir)?,
                dir: dir.to_owned(),
            };
            let dir = dir.canonicalize()?;
            let parent = dir.parent().unwrap_or(Path::new("/")).to_owned();
            return Ok(vec![Self {
                archive: parent.join(ARCHIVE_DIR),
                dir: parent,
                backups: vec![backup],
                unreadable: Vec::new(),
            }]);
        }
        let names = sorted_entry_names(dir)?;
        let is_store_entry = |name: &String| name == ARCHIVE_DIR || is_backup_name(name);
        if names.iter().any(is_store_entry) {
            return Ok(vec![Self::open(dir)?]);
        }
        let clusters = names
            .iter()
            .filter(|name| name.starts_with(CLUSTER_DIR_PREFIX));
        let stores: Vec<_> = clusters
            .map(|name| Self::open(&dir.join(name)))
            .collect::<Result<_, _>>()?;
        if stores.is_empty() {
            bail!("no backup or archive found in {}", dir.display());
        }
        Ok(stores)
    }

    /// Opens the only cluster's store under `dir`. Fails if there are several.
    pub(crate) fn find_one(dir: &Path) -> anyhow::Result<Self> {
        let mut stores = Self::find_all(dir)?;
        if stores.len() > 1 {
            let name = |store: &Self| format!("\n  {}", store.dir.display());
            let names: String = stores.iter().map(name).collect();
            bail!(
                "{} contains backups of several clusters; specify one of these directories:{names}",
                dir.display()
            );
        }
        stores.pop().context("no backup found")
    }

    /// Opens one cluster's directory and reads the manifests of its backups.
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        let (mut backups, mut unreadable) = (Vec::new(), Vec::new());
        for name in sorted_entry_names(dir)?
            .iter()
            .filter(|name| is_backup_name(name))
        {
            let dir = dir.join(name);
            match BackupManifest::read(&dir) {
                Ok(manifest) => backups.push(StoredBackup { dir, manifest }),
                Err(error) => unreadable.push((dir, format!("{error:#}"))),
            }
        }
        backups.sort_by_key(|backup| backup.manifest.ended);
        Ok(Self {
            dir: dir.to_owned(),
            backups,
            archive: dir.join(ARCHIVE_DIR),
            unreadable,
        })
    }

    pub(crate) fn warn_unreadable(&self) {
        for (dir, reason) in &self.unreadable {
            eprintln!("quorate: ignoring backup {}: {reason}", dir.display());
        }
    }
}

impl StoredBackup {
    /// Returns the first backup file that is missing or has the wrong size. File contents are not
    /// read.
    pub(crate) fn first_missing_file(&self) -> Option<PathBuf> {
        let files = self.manifest.files.iter();
        let mut paths = files.map(|file| (file.stored_path(&self.dir), file.stored_bytes()));
        let is_missing = |(path, bytes): &(PathBuf, u64)| {
            let metadata = path.metadata();
            metadata.map_or(true, |metadata| metadata.len() != *bytes)
        };
        paths.find(is_missing).map(|(path, _)| path)
    }

    /// Returns true if the backup still has the name that `quorate backup` gave it and is not a
    /// symbolic link.
    pub(crate) fn has_original_name(&self) -> bool {
        let name = self.dir.file_name();
        name.is_some_and(|name| name == &*backup_name(&self.manifest))
            && (self.dir.symlink_metadata()).is_ok_and(|metadata| metadata.is_dir())
    }

    /// Returns the path that the backup is renamed to while it is being deleted.
    pub(crate) fn partial_path(&self) -> PathBuf {
        let mut path = self.dir.clone().into_os_string();
        path.push(PARTIAL_SUFFIX);
        path.into()
    }
}

/// Returns the `*.partial` directories of backups that were not finished or not fully deleted.
pub(crate) fn partial_backups(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let names = sorted_entry_names(dir)?.into_iter();
    let partial =
        names.filter(|name| name.starts_with(BACKUP_DIR_PREFIX) && name.ends_with(PARTIAL_SUFFIX));
    Ok(partial.map(|name| dir.join(name)).collect())
}

/// Extracts the cluster ID from the name of a `cluster-<id>` directory.
pub(crate) fn cluster_id_from_dir(dir: &Path) -> anyhow::Result<String> {
    let dir = std::path::absolute(dir)?;
    let name = dir.file_name().and_then(|name| name.to_str());
    let cluster = name.and_then(|name| name.strip_prefix(CLUSTER_DIR_PREFIX));
    let cluster = cluster.map(str::to_owned);
    cluster.with_context(|| {
        format!(
            "{} was not created by `quorate backup create`: specify the directory that was passed \
             to that command, or a cluster's subdirectory of it",
            dir.display()
        )
    })
}

fn is_backup_name(name: &str) -> bool {
    name.starts_with(BACKUP_DIR_PREFIX) && !name.ends_with(PARTIAL_SUFFIX)
}

fn sorted_entry_names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let entries = dir
        .read_dir()
        .and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.with_context(|| format!("failed to read directory {}", dir.display()))?;
    let names = entries.iter().map(std::fs::DirEntry::file_name);
    let mut names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    names.sort();
    Ok(names)
}

pub(crate) fn parse_gtid_set(set: &str) -> anyhow::Result<GtidSet> {
    let parsed = set.parse().ok();
    parsed.with_context(|| format!("`{set}` is not a valid GTID set"))
}
