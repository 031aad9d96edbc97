//! The on-disk layout of backups and binlog archives.
//!
//! A backup root has one `cluster-<id>` directory per cluster. That directory holds one
//! `backup-<time>` directory per backup and an `archive` directory with binlog files.
//! `quorate backup` and `quorate archive` write this layout, and `crate::replay` reads it.

pub(crate) mod archive;
pub(crate) mod examine;
pub(crate) mod manifest;
pub(crate) mod moment;
pub(crate) mod proof;
pub(crate) mod reading;
pub(crate) mod surplus;
#[cfg(test)]
pub(crate) mod testing;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::store::manifest::{MANIFEST, Manifest};

/// Prefix of a cluster's directory name, followed by the cluster ID. Separate directories keep a
/// restored cluster's backups and archive apart from those of the original cluster.
const CLUSTER: &str = "cluster-";
pub(crate) const ARCHIVE: &str = "archive";
/// Prefix of a backup's directory name, followed by the time at which the backup ended.
const BACKUP: &str = "backup-";
/// Suffix of a backup directory that is still being written or is being deleted.
pub(crate) const PARTIAL: &str = ".partial";

/// The backups and the binlog archive of one cluster on disk.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) folder: PathBuf,
    /// The backups with a readable manifest, oldest first.
    pub(crate) backups: Vec<Backup>,
    /// The path of the archive directory, which may not exist.
    pub(crate) archive: PathBuf,
    /// Directories that are named like a backup but have no readable manifest, each with the error.
    pub(crate) unread: Vec<(PathBuf, String)>,
}

/// A backup directory and its manifest.
#[derive(Clone, Debug)]
pub(crate) struct Backup {
    pub(crate) folder: PathBuf,
    pub(crate) manifest: Manifest,
}

pub(crate) fn cluster_folder(root: &Path, cluster: &str) -> PathBuf {
    root.join(format!("{CLUSTER}{cluster}"))
}

pub(crate) fn archive_folder(root: &Path, cluster: &str) -> PathBuf {
    cluster_folder(root, cluster).join(ARCHIVE)
}

pub(crate) fn backup_name(manifest: &Manifest) -> String {
    format!("{BACKUP}{}", manifest.ended.format("%Y-%m-%dT%H-%M-%SZ"))
}

impl Store {
    /// Opens the store of every cluster under `folder`, which may be a backup root, one cluster's
    /// directory, or a single backup.
    pub(crate) fn find(folder: &Path) -> anyhow::Result<Vec<Self>> {
        if folder.join(MANIFEST).exists() {
            let backup = Backup {
                manifest: Manifest::read(folder)?,
                folder: folder.to_owned(),
            };
            let folder = folder.canonicalize()?;
            let parent = folder.parent().unwrap_or(Path::new("/")).to_owned();
            return Ok(vec![Self {
                archive: parent.join(ARCHIVE),
                folder: parent,
                backups: vec![backup],
                unread: Vec::new(),
            }]);
        }
        let names = names(folder)?;
        let of_one = |name: &String| name == ARCHIVE || is_backup(name);
        if names.iter().any(of_one) {
            return Ok(vec![Self::open(folder)?]);
        }
        let clusters = names.iter().filter(|name| name.starts_with(CLUSTER));
        let stores: Vec<_> = clusters
            .map(|name| Self::open(&folder.join(name)))
            .collect::<Result<_, _>>()?;
        if stores.is_empty() {
            bail!("no backup or archive found in {}", folder.display());
        }
        Ok(stores)
    }

    /// Opens the only cluster's store under `folder`. Fails if there are several.
    pub(crate) fn find_one(folder: &Path) -> anyhow::Result<Self> {
        let mut stores = Self::find(folder)?;
        if stores.len() > 1 {
            let name = |store: &Self| format!("\n  {}", store.folder.display());
            let names: String = stores.iter().map(name).collect();
            bail!(
                "{} contains backups of several clusters; specify one of these directories:{names}",
                folder.display()
            );
        }
        stores.pop().context("no backup found")
    }

    /// Opens one cluster's directory and reads the manifests of its backups.
    pub(crate) fn open(folder: &Path) -> anyhow::Result<Self> {
        let (mut backups, mut unread) = (Vec::new(), Vec::new());
        for name in names(folder)?.iter().filter(|name| is_backup(name)) {
            let folder = folder.join(name);
            match Manifest::read(&folder) {
                Ok(manifest) => backups.push(Backup { folder, manifest }),
                Err(error) => unread.push((folder, format!("{error:#}"))),
            }
        }
        backups.sort_by_key(|backup| backup.manifest.ended);
        Ok(Self {
            folder: folder.to_owned(),
            backups,
            archive: folder.join(ARCHIVE),
            unread,
        })
    }

    pub(crate) fn say_unread(&self) {
        for (folder, why) in &self.unread {
            eprintln!("quorate: ignoring backup {}: {why}", folder.display());
        }
    }
}

impl Backup {
    /// Returns the first backup file that is missing or has the wrong size. File contents are not
    /// read.
    pub(crate) fn lacks(&self) -> Option<PathBuf> {
        let data = Manifest::data(&self.folder);
        let files = self.manifest.files.iter();
        let mut paths = files.map(|file| (data.join(&file.path), file.bytes));
        let lacks = |(path, bytes): &(PathBuf, u64)| {
            let found = path.metadata();
            found.map_or(true, |found| found.len() != *bytes)
        };
        paths.find(lacks).map(|(path, _)| path)
    }

    /// Returns true if the backup still has the name that `quorate backup` gave it and is not a
    /// symbolic link.
    pub(crate) fn has_its_name(&self) -> bool {
        let name = self.folder.file_name();
        name.is_some_and(|name| name == &*backup_name(&self.manifest))
            && (self.folder.symlink_metadata()).is_ok_and(|found| found.is_dir())
    }

    /// Returns the path that the backup is renamed to while it is being deleted.
    pub(crate) fn hidden(&self) -> PathBuf {
        let mut path = self.folder.clone().into_os_string();
        path.push(PARTIAL);
        path.into()
    }
}

/// Returns the `*.partial` directories of backups that were not finished or not fully deleted.
pub(crate) fn leftovers(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let names = names(folder)?.into_iter();
    let leftovers = names.filter(|name| name.starts_with(BACKUP) && name.ends_with(PARTIAL));
    Ok(leftovers.map(|name| folder.join(name)).collect())
}

/// Extracts the cluster ID from the name of a `cluster-<id>` directory.
pub(crate) fn cluster_of(folder: &Path) -> anyhow::Result<String> {
    let folder = std::path::absolute(folder)?;
    let name = folder.file_name().and_then(|name| name.to_str());
    let cluster = name.and_then(|name| name.strip_prefix(CLUSTER));
    let cluster = cluster.map(str::to_owned);
    cluster.with_context(|| {
        format!(
            "{} was not created by `quorate backup`: specify the directory that was passed to \
             --out, or a cluster's subdirectory of it",
            folder.display()
        )
    })
}

fn is_backup(name: &str) -> bool {
    name.starts_with(BACKUP) && !name.ends_with(PARTIAL)
}

fn names(folder: &Path) -> anyhow::Result<Vec<String>> {
    let entries = folder.read_dir();
    let entries = entries.with_context(|| format!("failed to read directory {}", folder.display()))?;
    let names = entries.flatten().map(|entry| entry.file_name());
    let mut names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
    names.sort();
    Ok(names)
}
