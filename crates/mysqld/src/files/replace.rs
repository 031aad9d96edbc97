//! Atomic file replacement, and small functions for paths and directories.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work`, which may wait for a slow or hanging disk, while the runtime's other tasks continue on another thread.
/// Those tasks include the watchdog and the health checks, and a small machine has only one thread for them.
pub fn wait_for_disk<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Syncs a file with [`wait_for_disk`].
pub(crate) fn sync_file(file: &File) -> io::Result<()> {
    wait_for_disk(|| file.sync_all())
}

/// Replaces the file `name` atomically and durably: after a crash it has either the old or the new
/// content.
///
/// # Errors
/// If writing, syncing or renaming fails.
pub fn replace_file(dir: &Path, name: &str, temporary: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(temporary);
    wait_for_disk(|| {
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&temporary, dir.join(name))?;
        sync_dir(dir)
    })
}

/// Creates a file that only its owner can access. An existing file is truncated.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)
}

/// Returns `path` with `suffix` appended to its last component.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Converts a `NotFound` error to `Ok(None)`.
pub(crate) fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Syncs a directory, so that the creation, renaming and deletion of its entries are durable.
///
/// # Errors
/// If the directory cannot be opened or synced.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    sync_file(&File::open(dir)?)
}

/// Syncs all files and directories under `dir`. mysqld may not have synced everything that it wrote.
///
/// # Errors
/// If an entry cannot be opened or synced.
pub fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            sync_tree(&entry.path())?;
        } else if kind.is_file() {
            sync_file(&File::open(entry.path())?)?;
        }
    }
    sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn waiting_for_the_disk_does_not_block_other_tasks() {
        let waiter = tokio::spawn(async {
            let (done, is_done) = std::sync::mpsc::channel();
            tokio::spawn(async move { done.send(()) });
            wait_for_disk(|| is_done.recv_timeout(std::time::Duration::from_secs(10)))
        });
        assert_eq!(waiter.await.unwrap(), Ok(()));
    }
}
