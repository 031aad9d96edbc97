use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

/// How often a waiting caller asks again. Polling, unlike a blocking `flock`, can be cancelled.
const RETRY: Duration = Duration::from_millis(100);

/// An exclusive lock of the machine, held until dropped or until the process ends.
///
/// The file stays when the lock goes: removing it would let two holders lock two files of one name.
#[derive(Debug)]
pub struct FileLock {
    file: File,
}

impl Drop for FileLock {
    /// Closing alone would not do: a process that is being started has the file open until it runs its program.
    fn drop(&mut self) {
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

impl FileLock {
    /// Takes the lock, or gives `None` if another process (or another open of it here) holds it.
    pub fn try_acquire(path: &Path) -> io::Result<Option<Self>> {
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        let file = open_lock_file(path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self { file })),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the lock without a bound; dropping the future gives up.
    pub async fn acquire(path: &Path) -> io::Result<Self> {
        loop {
            if let Some(lock) = Self::try_acquire(path)? {
                return Ok(lock);
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Opens a file that is only there to be locked, and makes it if it is missing.
pub(crate) fn open_lock_file(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path)
}

/// The lock that tests and benchmarks with real servers share, so that only one cluster at a time
/// uses the machine.
///
/// Each user has a lock file of their own, since a file in the temp folder of another user could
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
    async fn only_one_holder_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        let held = FileLock::acquire(&path).await.unwrap();
        assert!(FileLock::try_acquire(&path).unwrap().is_none());
        // As a process has it that is being started.
        let _copy = held.file.try_clone().unwrap();
        drop(held);
        assert!(FileLock::try_acquire(&path).unwrap().is_some());
    }
}
