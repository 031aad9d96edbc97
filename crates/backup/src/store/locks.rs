//! Directory locks that keep pruning from deleting backups and archive files while a restore reads
//! them.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::store::BackupStore;

/// Shared locks that block pruning. They lock the directories themselves, so they create no files
/// and need only read permission.
#[derive(Debug)]
pub(crate) struct StoreReadLock {
    _dirs: Vec<File>,
}

impl StoreReadLock {
    /// Takes a shared lock on each directory that can be opened, waiting for a running prune to
    /// finish.
    pub(crate) fn acquire<'a>(dirs: impl IntoIterator<Item = &'a Path>) -> Self {
        let open = dirs.into_iter().filter_map(|dir| File::open(dir).ok());
        // Ignore lock failures: on a file system without locks, pruning cannot run either.
        let locked = open.filter(|dir| dir.lock_shared().is_ok());
        Self {
            _dirs: locked.collect(),
        }
    }
}

impl BackupStore {
    /// Opens the store that `find` returns and locks it against pruning for as long as the returned
    /// lock lives. `archive` overrides the store's archive directory.
    pub(crate) fn open_locked(
        find: impl Fn() -> anyhow::Result<Self>,
        archive: Option<&Path>,
    ) -> anyhow::Result<(Self, StoreReadLock)> {
        let store = find()?;
        let archive = archive.unwrap_or(&store.archive);
        let read_lock = StoreReadLock::acquire([store.dir.as_path(), archive]);
        // Open the store again, because something may have been deleted before the lock was taken.
        Ok((find()?, read_lock))
    }
}

/// Exclusive directory locks, which guarantee that no restore is reading while files are deleted.
#[derive(Debug)]
pub(crate) struct StoreDeleteLock {
    _dirs: Vec<File>,
}

impl StoreDeleteLock {
    /// Locks the directories, skipping those that do not exist. Returns `None` if one of them is
    /// already locked.
    pub(crate) fn try_acquire(dirs: &[PathBuf]) -> anyhow::Result<Option<Self>> {
        let mut locked = Vec::new();
        for path in dirs.iter().filter(|path| path.exists()) {
            let message = || format!("failed to lock directory {}", path.display());
            let dir = File::open(path).with_context(message)?;
            match dir.try_lock() {
                Ok(()) => locked.push(dir),
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error).with_context(message),
            }
        }
        Ok(Some(Self { _dirs: locked }))
    }
}
