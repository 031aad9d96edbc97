//! Exclusive advisory file locks (`flock`) that coordinate processes on one machine.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

/// The interval between attempts to take a contended lock. Unlike a blocking `flock`, polling can
/// be cancelled.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// An exclusive `flock` on a file, held until this value is dropped or the process exits.
///
/// The file is not deleted on release. Otherwise two processes could lock two different files with
/// the same name.
#[derive(Debug)]
pub struct FileLock {
    file: File,
}

impl Drop for FileLock {
    /// Unlocks explicitly. Closing the file is not enough, because a forked child process shares
    /// the descriptor until it calls `exec`.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl FileLock {
    /// Takes the lock. Returns `None` if another process, or another `FileLock` in this process,
    /// holds it.
    pub fn try_acquire(path: &Path) -> io::Result<Option<Self>> {
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        let file = open_lock_file(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Waits for the lock without a timeout. Dropping the future cancels the wait.
    pub async fn acquire(path: &Path) -> io::Result<Self> {
        loop {
            if let Some(lock) = Self::try_acquire(path)? {
                return Ok(lock);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Opens a lock file, and creates it if it does not exist.
pub(crate) fn open_lock_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path)
}

/// Acquires the lock that tests and benchmarks with real servers share, so that only one cluster
/// runs on the machine at a time. The long tests run a second one under another lock.
///
/// Each user has a separate lock file, because another user's file in the temporary directory could
/// not be opened.
pub async fn machine_lock() -> io::Result<FileLock> {
    let user = rustix::process::getuid().as_raw();
    let name = format!("quorate-real-servers-{user}.lock");
    FileLock::acquire(&std::env::temp_dir().join(name)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let held = FileLock::acquire(&path).await.unwrap();
        assert!(FileLock::try_acquire(&path).unwrap().is_none());
        // Simulate a forked child process that still has the descriptor.
        let _copy = held.file.try_clone().unwrap();
        drop(held);
        assert!(FileLock::try_acquire(&path).unwrap().is_some());
    }

    /// Released binaries call `flock` directly, and the standard library does not promise to.
    #[test]
    fn standard_library_locks_conflict_with_flock() {
        use rustix::fs::{FlockOperation, flock};

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let other = open_lock_file(&path).unwrap();
        let held = FileLock::try_acquire(&path).unwrap();
        let result = flock(&other, FlockOperation::NonBlockingLockShared);
        assert_eq!(result, Err(rustix::io::Errno::WOULDBLOCK));
        drop(held);
        flock(&other, FlockOperation::NonBlockingLockExclusive).unwrap();
        assert!(FileLock::try_acquire(&path).unwrap().is_none());
    }
}
