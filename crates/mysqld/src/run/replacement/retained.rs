//! Keeps the data directory of a server that was cloned because its tables differed.
//!
//! A marker file inside the data directory requests this, so the request survives a crash and moves with the directory.
//! At most one directory is kept, next to the data directory.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use crate::files::replace::{ignore_not_found, replace_file, with_suffix};

/// The file that requests retention of a data directory. It holds the time of the request, in Unix
/// milliseconds.
const REQUEST_FILE: &str = "quorate-retain";
/// A retained directory must leave a tenth of the file system free, or this much if that is less.
const RESERVE_BYTES_MAX: u64 = 10 << 30;

/// Serializes the changes of the retained directory. Otherwise the periodic check could see an earlier one half deleted,
/// and delete its successor.
static CHANGE_LOCK: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub enum RetainDatadirError {
    #[error(
        "a clone next to the current data directory needs {needed_bytes} bytes, and only {free_bytes} are free"
    )]
    NoSpace { needed_bytes: u64, free_bytes: u64 },
    #[error("failed to prepare the data directory for retention")]
    Io(#[from] io::Error),
}

/// Why a retained directory was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatadirRemovalReason {
    Expired,
    LowDiskSpace,
}

#[derive(Clone, Copy, Debug)]
struct DiskSpace {
    free_bytes: u64,
    reserve_bytes: u64,
}

/// Manages the copy of a diverged data directory that is kept for inspection after a clone. All
/// methods do blocking I/O.
#[derive(Clone, Debug)]
pub struct RetainedDatadir {
    datadir: PathBuf,
}

impl RetainedDatadir {
    #[must_use]
    pub fn for_datadir(datadir: &Path) -> Self {
        let datadir = datadir.to_owned();
        Self { datadir }
    }

    #[must_use]
    pub fn path(&self) -> PathBuf {
        with_suffix(&self.datadir, ".diverged")
    }

    /// Makes the next clone keep the current data directory. Deletes an earlier retained directory if the clone needs
    /// its space.
    ///
    /// # Errors
    /// If the disk has no room for both the current data and a clone, or cannot be written.
    pub fn request(&self, now_ms: u64) -> Result<(), RetainDatadirError> {
        let _lock = CHANGE_LOCK.lock();
        self.request_with(now_ms, self.disk_space()?)
    }

    fn request_with(&self, now_ms: u64, space: DiskSpace) -> Result<(), RetainDatadirError> {
        let needed_bytes = tree_bytes(&self.datadir)? + space.reserve_bytes;
        if space.free_bytes < needed_bytes {
            let free_bytes = space.free_bytes + tree_bytes(&self.path())?;
            if free_bytes < needed_bytes {
                return Err(RetainDatadirError::NoSpace {
                    needed_bytes,
                    free_bytes,
                });
            }
            self.remove()?;
        }
        let (temporary, time) = (format!("{REQUEST_FILE}.new"), now_ms.to_string());
        Ok(replace_file(
            &self.datadir,
            REQUEST_FILE,
            &temporary,
            time.as_bytes(),
        )?)
    }

    /// Moves `replaced` into place if its retention was requested. It supersedes an earlier retained directory.
    pub(super) fn keep_if_requested(&self, replaced: &Path) -> io::Result<()> {
        if replaced.join(REQUEST_FILE).is_file() {
            let _lock = CHANGE_LOCK.lock();
            self.remove()?;
            std::fs::rename(replaced, self.path())?;
            tracing::info!(path = %self.path().display(), "kept the replaced data directory");
        }
        Ok(())
    }

    /// Deletes the retained directory if it is older than `age_max`, or if the disk is nearly full.
    ///
    /// # Errors
    /// If the directory cannot be read or deleted.
    pub fn remove_if_due(
        &self,
        now_ms: u64,
        age_max: Duration,
    ) -> io::Result<Option<DatadirRemovalReason>> {
        let _lock = CHANGE_LOCK.lock();
        match self.path().is_dir() {
            true => self.remove_if_due_with(now_ms, age_max, self.disk_space()?),
            false => Ok(None),
        }
    }

    fn remove_if_due_with(
        &self,
        now_ms: u64,
        age_max: Duration,
        space: DiskSpace,
    ) -> io::Result<Option<DatadirRemovalReason>> {
        // A directory without its marker file is left over from an interrupted deletion.
        let marker = ignore_not_found(std::fs::read_to_string(self.path().join(REQUEST_FILE)))?;
        let since_ms: u64 = marker.and_then(|text| text.parse().ok()).unwrap_or(0);
        let reason = if Duration::from_millis(now_ms.saturating_sub(since_ms)) >= age_max {
            DatadirRemovalReason::Expired
        } else if space.free_bytes < space.reserve_bytes {
            DatadirRemovalReason::LowDiskSpace
        } else {
            return Ok(None);
        };
        self.remove()?;
        Ok(Some(reason))
    }

    fn remove(&self) -> io::Result<()> {
        ignore_not_found(std::fs::remove_dir_all(self.path())).map(drop)
    }

    fn disk_space(&self) -> io::Result<DiskSpace> {
        let disk = rustix::fs::statvfs(self.datadir.parent().unwrap_or(Path::new("/")))?;
        Ok(DiskSpace {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            reserve_bytes: (disk.f_blocks.saturating_mul(disk.f_frsize) / 10)
                .min(RESERVE_BYTES_MAX),
        })
    }
}

/// Returns the total size of the files under `dir`. Tolerates files that a running server deletes
/// during the scan.
fn tree_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in ignore_not_found(std::fs::read_dir(dir))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        match ignore_not_found(entry.metadata())? {
            Some(metadata) if metadata.is_dir() => bytes += tree_bytes(&entry.path())?,
            Some(metadata) => bytes += metadata.len(),
            None => {}
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const DAY_MS: u64 = 86_400_000;

    fn free(free_bytes: u64) -> DiskSpace {
        DiskSpace {
            free_bytes,
            reserve_bytes: 100,
        }
    }

    /// Creates a data directory of 1,000 bytes, and one of the same size that was retained on day
    /// 5.
    fn with_earlier_copy(dir: &Path) -> RetainedDatadir {
        let retained = RetainedDatadir::for_datadir(&dir.join("mysql"));
        let create = || {
            std::fs::create_dir_all(retained.datadir.join("app")).unwrap();
            std::fs::write(retained.datadir.join("app/t.ibd"), [0; 1000]).unwrap();
        };
        create();
        retained.request_with(5 * DAY_MS, free(1100)).unwrap();
        retained.keep_if_requested(&retained.datadir).unwrap();
        create();
        retained
    }

    #[test]
    fn earlier_copy_is_deleted_only_if_that_makes_enough_room() {
        let dir = tempfile::tempdir().unwrap();
        let retained = with_earlier_copy(dir.path());
        let refused = retained.request_with(0, free(50));
        assert!(matches!(
            refused,
            Err(RetainDatadirError::NoSpace {
                needed_bytes: 1100,
                ..
            })
        ));
        assert!(retained.path().is_dir() && !retained.datadir.join(REQUEST_FILE).exists());
        retained.request_with(0, free(1100)).unwrap();
        assert!(retained.path().is_dir());
        retained.request_with(0, free(500)).unwrap();
        assert!(!retained.path().exists());
    }

    #[test]
    fn periodic_check_spares_a_copy_that_replaces_another() {
        let dir = tempfile::tempdir().unwrap();
        let retained = with_earlier_copy(dir.path());
        std::thread::scope(|scope| {
            let replacing = scope.spawn(|| {
                for _ in 0..50 {
                    std::fs::create_dir_all(&retained.datadir).unwrap();
                    std::fs::write(retained.datadir.join(REQUEST_FILE), DAY_MS.to_string())
                        .unwrap();
                    retained.keep_if_requested(&retained.datadir).unwrap();
                }
            });
            while !replacing.is_finished() {
                let removed = retained.remove_if_due(DAY_MS, DAY).unwrap();
                assert_ne!(removed, Some(DatadirRemovalReason::Expired));
            }
        });
    }

    #[test]
    fn copy_is_deleted_when_it_expires_or_the_disk_fills() {
        for (now_ms, free_bytes, expected) in [
            (6 * DAY_MS - 1, 100, None),
            (6 * DAY_MS, 100, Some(DatadirRemovalReason::Expired)),
            (5 * DAY_MS, 99, Some(DatadirRemovalReason::LowDiskSpace)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let retained = with_earlier_copy(dir.path());
            let removed = retained.remove_if_due_with(now_ms, DAY, free(free_bytes));
            assert_eq!(removed.unwrap(), expected);
            assert_eq!(retained.path().is_dir(), expected.is_none());
        }
    }
}
