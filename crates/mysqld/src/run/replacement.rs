//! Replaces the data directory with a cloned directory in a crash-safe way.

pub(crate) mod retained;

use std::path::{Path, PathBuf};

use self::retained::RetainedDatadir;
use crate::files::replace::{ignore_not_found, sync_dir, sync_tree, with_suffix};
use crate::host::{CloneTempDir, DatadirOrProcessError, Host};
use crate::run::local_host::{LocalMysqldManager, LocalMysqldOptions, MARKER_FILE, io_error};

impl LocalMysqldManager {
    fn sibling_path(&self, suffix: &str) -> PathBuf {
        with_suffix(self.datadir(), suffix)
    }

    /// Returns the path that the old data directory has between its replacement and its removal.
    fn replaced_path(&self) -> PathBuf {
        self.sibling_path(".replaced")
    }

    pub(crate) fn sibling_host(&self, which: CloneTempDir) -> Self {
        let suffix = match which {
            CloneTempDir::Scratch => ".scratch",
            CloneTempDir::Cloned => ".cloned",
        };
        let options = LocalMysqldOptions {
            datadir: self.sibling_path(suffix),
            pid_file: self.sibling_path(&format!("{suffix}.pid")),
            service_manager: None,
            ..self.options().clone()
        };
        let mut host = Self::new(options);
        // Both hosts append to the same log file.
        host.log_start_offset = self.log_start_offset.clone();
        host.change_lock = self.change_lock.clone();
        host
    }

    /// Replaces the data directory with two renames: moves the old directory aside, then moves the
    /// clone into place. A crash before the first rename leaves the old directory. After a later
    /// crash, [`Self::finish_swap`] completes the replacement.
    pub(crate) fn swap_in_clone(&self, cloned: &Self) -> Result<(), DatadirOrProcessError> {
        self.finish_swap()?;
        self.remove_old_datadir()?;
        if !self.is_datadir_free()? || !cloned.is_datadir_free()? {
            return Err(DatadirOrProcessError::InUse);
        }
        let mut cloned_claim = cloned.claim.lock();
        if cloned_claim.is_none() || cloned.read_marker()?.is_none() {
            return Err(DatadirOrProcessError::NotOwned);
        }
        let (from, to) = (cloned.datadir(), self.datadir());
        sync_tree(from).map_err(io_error("sync", from))?;
        if self.datadir_exists() {
            std::fs::rename(to, self.replaced_path())
                .map_err(io_error("move aside the old data directory", to))?;
        }
        std::fs::rename(from, to).map_err(io_error("move the cloned data directory to", to))?;
        sync_parent(to)?;
        // The clone's lock stays with its file across the rename. This assignment releases the lock
        // of the old directory.
        *self.claim.lock() = cloned_claim.take();
        self.remove_old_datadir()
    }

    pub(crate) fn finish_swap(&self) -> Result<(), DatadirOrProcessError> {
        let (replaced, to) = (self.replaced_path(), self.datadir());
        if self.datadir_exists() || !replaced.is_dir() {
            return Ok(());
        }
        let cloned = self.sibling_host(CloneTempDir::Cloned);
        let from = match cloned.datadir().join(MARKER_FILE).is_file() {
            true => cloned.datadir(),
            // The clone has been removed, so restore the old directory.
            false => &replaced,
        };
        std::fs::rename(from, to).map_err(io_error("move the data directory into place at", to))?;
        sync_parent(to)
    }

    pub(crate) fn remove_old_datadir(&self) -> Result<(), DatadirOrProcessError> {
        let replaced = self.replaced_path();
        // Never delete the old directory while it is the only copy of the data.
        if !self.datadir_exists() {
            return Ok(());
        }
        let kept = RetainedDatadir::for_datadir(self.datadir()).keep_if_requested(&replaced);
        kept.map_err(io_error("retain the old data directory", &replaced))?;
        ignore_not_found(std::fs::remove_dir_all(&replaced))
            .map_err(io_error("remove", &replaced))?;
        Ok(())
    }
}

fn sync_parent(dir: &Path) -> Result<(), DatadirOrProcessError> {
    let parent = dir.parent().unwrap_or(Path::new("/"));
    sync_dir(parent).map_err(io_error("sync", parent))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_types::{ClusterId, GtidSet, Incarnation, NodeId};
    use tokio::time::timeout;

    use super::*;
    use crate::host::marker::DatadirMarker;

    fn host(dir: &Path) -> LocalMysqldManager {
        LocalMysqldManager::new(LocalMysqldOptions::placeholder(dir))
    }

    fn marker(start_counter: u64) -> DatadirMarker {
        DatadirMarker {
            cluster: ClusterId(1),
            node: NodeId(1),
            incarnation: Incarnation(1),
            start_counter,
            last_epoch: None,
            executed: None,
            missing_own_gtids: GtidSet::new(),
        }
    }

    /// Creates and claims a data directory, with a marker that identifies it by its start counter.
    fn create_claimed(host: &LocalMysqldManager, start_counter: u64) {
        std::fs::create_dir(host.datadir()).unwrap();
        assert!(host.claim().unwrap());
        host.write_marker(&marker(start_counter)).unwrap();
    }

    #[test]
    fn replacement_removes_old_datadir_and_claims_new() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        create_claimed(&host, 1);
        let cloned = host.sibling_host(CloneTempDir::Cloned);
        create_claimed(&cloned, 2);
        host.swap_in_clone(&cloned).unwrap();
        assert_eq!(host.read_marker().unwrap(), Some(marker(2)));
        assert!(!cloned.datadir_exists());
        assert!(!host.replaced_path().exists());
        assert!(!RetainedDatadir::for_datadir(host.datadir()).path().exists());
        let other = self::host(dir.path());
        assert!(
            !other.claim().unwrap(),
            "the claim should move with the directory"
        );
    }

    #[test]
    fn crash_at_any_step_leaves_old_or_new_datadir() {
        type Crash = fn(&LocalMysqldManager, &LocalMysqldManager);
        let steps: [(&str, Crash, u64); 3] = [
            ("before the first rename", |_, _| {}, 1),
            (
                "between the renames",
                |host, _| std::fs::rename(host.datadir(), host.replaced_path()).unwrap(),
                2,
            ),
            (
                "after both renames",
                |host, cloned| {
                    std::fs::rename(host.datadir(), host.replaced_path()).unwrap();
                    std::fs::rename(cloned.datadir(), host.datadir()).unwrap();
                },
                2,
            ),
        ];
        for (step, crash, expected) in steps {
            let dir = tempfile::tempdir().unwrap();
            let host = host(dir.path());
            create_claimed(&host, 1);
            let cloned = host.sibling_host(CloneTempDir::Cloned);
            create_claimed(&cloned, 2);
            crash(&host, &cloned);
            drop((host, cloned));

            let host = self::host(dir.path());
            host.finish_swap().unwrap();
            host.remove_old_datadir().unwrap();
            let found = host.read_marker().unwrap();
            assert_eq!(found, Some(marker(expected)), "{step}");
            assert!(!host.replaced_path().exists(), "{step}");
        }
    }

    #[test]
    fn rejects_clone_without_marker() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        create_claimed(&host, 1);
        let cloned = host.sibling_host(CloneTempDir::Cloned);
        std::fs::create_dir(cloned.datadir()).unwrap();
        assert!(cloned.claim().unwrap());
        assert!(host.swap_in_clone(&cloned).is_err());
        assert_eq!(host.read_marker().unwrap(), Some(marker(1)));
    }

    #[tokio::test]
    async fn waits_for_file_changes_of_cancelled_call() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        let (started_tx, started_rx) = tokio::sync::oneshot::channel();
        let (finish_tx, finish_rx) = std::sync::mpsc::channel::<()>();
        let sibling = host.sibling_host(CloneTempDir::Cloned);
        let call = tokio::spawn(async move {
            let work = move |_: &_| {
                started_tx.send(()).unwrap();
                finish_rx.recv().unwrap();
            };
            sibling.change_binlogs(work).await;
        });
        started_rx.await.unwrap();
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
        let short_wait = Duration::from_millis(100);
        assert!(
            timeout(short_wait, host.wait_for_file_changes())
                .await
                .is_err(),
            "should wait while the work is running"
        );
        finish_tx.send(()).unwrap();
        timeout(Duration::from_secs(10), host.wait_for_file_changes())
            .await
            .unwrap();
    }
}
