//! Replaces the data directory with a cloned directory in a crash-safe way.

pub(crate) mod retained;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use self::retained::RetainedDatadir;
use crate::files::replace::{sync_folder, unless_gone, with_suffix};
use crate::host::{Beside, Host, HostError};
use crate::run::local_host::{LocalHost, LocalHostOptions, MARKER, at};

impl LocalHost {
    fn beside_path(&self, suffix: &str) -> PathBuf {
        with_suffix(self.data_folder(), suffix)
    }

    /// Returns the path that the old data directory has between its replacement and its removal.
    fn replaced_path(&self) -> PathBuf {
        self.beside_path(".replaced")
    }

    pub(crate) fn beside_at(&self, which: Beside) -> Self {
        let suffix = match which {
            Beside::Scratch => ".scratch",
            Beside::Cloned => ".cloned",
        };
        let options = LocalHostOptions {
            data_folder: self.beside_path(suffix),
            pid_file: self.beside_path(&format!("{suffix}.pid")),
            manager: None,
            ..self.options().clone()
        };
        let mut host = Self::new(options);
        // Both hosts append to the same log file.
        host.log_from = self.log_from.clone();
        host.changing = self.changing.clone();
        host
    }

    /// Replaces the data directory with two renames: moves the old directory aside, then moves the
    /// clone into place. A crash before the first rename leaves the old directory. After a later
    /// crash, [`Self::finish_put_in_place`] completes the replacement.
    pub(crate) fn put_in_place(&self, cloned: &Self) -> Result<(), HostError> {
        self.finish_put_in_place()?;
        self.remove_old()?;
        if !self.data_folder_is_free()? || !cloned.data_folder_is_free()? {
            return Err(HostError::InUse);
        }
        let mut theirs = cloned.claim.lock().expect("mutex poisoned");
        if theirs.is_none() || cloned.read_marker()?.is_none() {
            return Err(HostError::NotOurs);
        }
        let (from, to) = (cloned.data_folder(), self.data_folder());
        sync_tree(from).map_err(at("sync", from))?;
        if self.data_folder_exists() {
            std::fs::rename(to, self.replaced_path()).map_err(at("move aside the old data directory", to))?;
        }
        std::fs::rename(from, to).map_err(at("move the cloned data directory to", to))?;
        sync_parent(to)?;
        // The clone's lock stays with its file across the rename. This assignment releases the lock
        // of the old directory.
        *self.claim.lock().expect("mutex poisoned") = theirs.take();
        self.remove_old()
    }

    pub(crate) fn finish_put_in_place(&self) -> Result<(), HostError> {
        let (replaced, to) = (self.replaced_path(), self.data_folder());
        if self.data_folder_exists() || !replaced.is_dir() {
            return Ok(());
        }
        let cloned = self.beside_at(Beside::Cloned);
        let from = match cloned.data_folder().join(MARKER).is_file() {
            true => cloned.data_folder(),
            // The clone has been removed, so restore the old directory.
            false => &replaced,
        };
        std::fs::rename(from, to).map_err(at("move the data directory into place at", to))?;
        sync_parent(to)
    }

    pub(crate) fn remove_old(&self) -> Result<(), HostError> {
        let replaced = self.replaced_path();
        // Never delete the old directory while it is the only copy of the data.
        if !self.data_folder_exists() {
            return Ok(());
        }
        let kept = RetainedDatadir::of(self.data_folder()).keep_if_requested(&replaced);
        kept.map_err(at("retain the old data directory", &replaced))?;
        unless_gone(std::fs::remove_dir_all(&replaced)).map_err(at("remove", &replaced))?;
        Ok(())
    }
}

fn sync_parent(folder: &Path) -> Result<(), HostError> {
    let parent = folder.parent().unwrap_or(Path::new("/"));
    sync_folder(parent).map_err(at("sync", parent))
}

/// Syncs all files and directories under `folder`, because mysqld may not have synced everything
/// that it wrote.
fn sync_tree(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            sync_tree(&entry.path())?;
        } else if kind.is_file() {
            File::open(entry.path())?.sync_all()?;
        }
    }
    sync_folder(folder)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_types::{ClusterId, GtidSet, Incarnation, NodeId};
    use tokio::time::timeout;

    use super::*;
    use crate::host::marker::Marker;

    fn host(folder: &Path) -> LocalHost {
        LocalHost::new(LocalHostOptions::unused(folder))
    }

    fn marker(start_counter: u64) -> Marker {
        Marker {
            cluster: ClusterId(1),
            node: NodeId(1),
            incarnation: Incarnation(1),
            start_counter,
            last_epoch: None,
            executed: None,
            owed: GtidSet::new(),
        }
    }

    /// Creates and claims a data directory, with a marker that identifies it by its start counter.
    fn make(host: &LocalHost, which: u64) {
        std::fs::create_dir(host.data_folder()).unwrap();
        assert!(host.claim().unwrap());
        host.write_marker(&marker(which)).unwrap();
    }

    #[test]
    fn a_replaced_folder_is_gone_and_the_new_one_is_claimed() {
        let folder = tempfile::tempdir().unwrap();
        let host = host(folder.path());
        make(&host, 1);
        let cloned = host.beside_at(Beside::Cloned);
        make(&cloned, 2);
        host.put_in_place(&cloned).unwrap();
        assert_eq!(host.read_marker().unwrap(), Some(marker(2)));
        assert!(!cloned.data_folder_exists());
        assert!(!host.replaced_path().exists());
        assert!(!RetainedDatadir::of(host.data_folder()).path().exists());
        let other = self::host(folder.path());
        assert!(!other.claim().unwrap(), "the claim should move with the directory");
    }

    #[test]
    fn a_crash_at_any_step_leaves_the_old_folder_or_the_new_one() {
        type Crash = fn(&LocalHost, &LocalHost);
        let steps: [(&str, Crash, u64); 3] = [
            ("before the first rename", |_, _| {}, 1),
            (
                "between the renames",
                |host, _| std::fs::rename(host.data_folder(), host.replaced_path()).unwrap(),
                2,
            ),
            (
                "after both renames",
                |host, cloned| {
                    std::fs::rename(host.data_folder(), host.replaced_path()).unwrap();
                    std::fs::rename(cloned.data_folder(), host.data_folder()).unwrap();
                },
                2,
            ),
        ];
        for (step, crash, expected) in steps {
            let folder = tempfile::tempdir().unwrap();
            let host = host(folder.path());
            make(&host, 1);
            let cloned = host.beside_at(Beside::Cloned);
            make(&cloned, 2);
            crash(&host, &cloned);
            drop((host, cloned));

            let host = self::host(folder.path());
            host.finish_put_in_place().unwrap();
            host.remove_old().unwrap();
            let found = host.read_marker().unwrap();
            assert_eq!(found, Some(marker(expected)), "{step}");
            assert!(!host.replaced_path().exists(), "{step}");
        }
    }

    #[test]
    fn a_folder_without_a_marker_replaces_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let host = host(folder.path());
        make(&host, 1);
        let cloned = host.beside_at(Beside::Cloned);
        std::fs::create_dir(cloned.data_folder()).unwrap();
        assert!(cloned.claim().unwrap());
        assert!(host.put_in_place(&cloned).is_err());
        assert_eq!(host.read_marker().unwrap(), Some(marker(1)));
    }

    #[tokio::test]
    async fn folders_settle_when_the_work_of_a_call_that_was_dropped_ends() {
        let folder = tempfile::tempdir().unwrap();
        let host = host(folder.path());
        let (begun, begins) = tokio::sync::oneshot::channel();
        let (finish, finishes) = std::sync::mpsc::channel::<()>();
        let beside = host.beside_at(Beside::Cloned);
        let call = tokio::spawn(async move {
            let work = move |_: &_| {
                begun.send(()).unwrap();
                finishes.recv().unwrap();
            };
            beside.change_binlogs(work).await;
        });
        begins.await.unwrap();
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
        let a_while = Duration::from_millis(100);
        assert!(timeout(a_while, host.settled()).await.is_err(), "should wait while the work is running");
        finish.send(()).unwrap();
        timeout(Duration::from_secs(10), host.settled())
            .await
            .unwrap();
    }
}
