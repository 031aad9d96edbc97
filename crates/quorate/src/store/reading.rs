//! Directory locks that keep pruning from deleting backups and archive files while a restore reads
//! them.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::store::Store;

/// Shared locks that block pruning. They lock the directories themselves, so they create no files
/// and need only read permission.
#[derive(Debug)]
pub(crate) struct Reading {
    _folders: Vec<File>,
}

impl Reading {
    /// Takes a shared lock on each directory that can be opened, waiting for a running prune to
    /// finish.
    pub(crate) fn begin<'a>(folders: impl IntoIterator<Item = &'a Path>) -> Self {
        let open = folders
            .into_iter()
            .filter_map(|folder| File::open(folder).ok());
        // Ignore lock failures: on a file system without locks, pruning cannot run either.
        let locked = open.filter(|folder| folder.lock_shared().is_ok());
        Self {
            _folders: locked.collect(),
        }
    }
}

impl Store {
    /// Opens the store that `find` returns and locks it against pruning for as long as the returned
    /// lock lives. `archive` overrides the store's archive directory.
    pub(crate) fn to_read(
        find: impl Fn() -> anyhow::Result<Self>,
        archive: Option<&Path>,
    ) -> anyhow::Result<(Self, Reading)> {
        let store = find()?;
        let archive = archive.unwrap_or(&store.archive);
        let reading = Reading::begin([store.folder.as_path(), archive]);
        // Open the store again, because something may have been deleted before the lock was taken.
        Ok((find()?, reading))
    }
}

/// Exclusive directory locks, which guarantee that no restore is reading while files are deleted.
#[derive(Debug)]
pub(crate) struct Deleting {
    _folders: Vec<File>,
}

impl Deleting {
    /// Locks the directories, skipping those that do not exist. Returns `None` if one of them is
    /// already locked.
    pub(crate) fn begin(folders: &[PathBuf]) -> anyhow::Result<Option<Self>> {
        let mut locked = Vec::new();
        for path in folders.iter().filter(|path| path.exists()) {
            let why = || format!("failed to lock directory {}", path.display());
            let folder = File::open(path).with_context(why)?;
            match folder.try_lock() {
                Ok(()) => locked.push(folder),
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error).with_context(why),
            }
        }
        Ok(Some(Self { _folders: locked }))
    }
}
