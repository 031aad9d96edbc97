//! Destinations for the files of a backup: a directory, or a tar stream on standard output.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use chrono::TimeDelta;
use quorate_client::files::access::{OWNER_ONLY_MODE, create_private_dir};
use quorate_mysqld::{FileLock, sync_dir};
use quorate_storage::free_bytes;

use crate::store::backup_file::BackupFileWriter;
use crate::store::manifest::{BackupManifest, DATA_DIR, MANIFEST_FILE};
use crate::store::{BackupStore, PARTIAL_SUFFIX, backup_name, cluster_dir, partial_backups};

/// Lock file in a cluster's backup directory, held while a backup is written or the directory is
/// pruned.
pub(super) const BACKUP_LOCK_FILE: &str = "backup.lock";
/// Block size of the tar format, in bytes.
const TAR_BLOCK_BYTES: usize = 512;

/// Receives the files of a backup, one at a time.
pub(super) trait BackupSink {
    /// Starts a file of `bytes` bytes. `path` is relative to the data directory.
    fn start_file(&mut self, path: &str, bytes: u64) -> anyhow::Result<()>;
    fn write(&mut self, data: &[u8]) -> anyhow::Result<()>;
    /// Returns the stored size of the file if it was compressed.
    fn finish_file(&mut self) -> anyhow::Result<Option<u64>>;
    /// Writes the manifest, which completes the backup, and returns the backup's name. No other
    /// call may follow. Updates `manifest` to what was stored.
    fn finish(&mut self, manifest: &mut BackupManifest) -> anyhow::Result<String>;
}

/// The reserved destination of a backup: a locked directory or standard output.
pub(super) enum BackupDestination {
    Directory {
        dir: PathBuf,
        lock: FileLock,
        compresses: bool,
    },
    Stdout,
}

impl BackupDestination {
    /// Reserves the destination, so that only one backup at a time writes to a directory. Call this
    /// before asking a node to clone its data, which is expensive.
    pub(super) fn reserve(out: &Path, cluster: &str, compresses: bool) -> anyhow::Result<Self> {
        if out == Path::new("-") {
            return Ok(Self::Stdout);
        }
        let dir = cluster_dir(out, cluster);
        create_private_dir(&dir)?;
        let lock = FileLock::try_acquire(&dir.join(BACKUP_LOCK_FILE));
        let lock =
            lock.with_context(|| format!("failed to lock backup directory {}", dir.display()))?;
        let lock = lock.with_context(|| {
            format!(
                "another backup is currently being written to {}",
                dir.display()
            )
        })?;
        Ok(Self::Directory {
            dir,
            lock,
            compresses,
        })
    }

    /// Estimates the space that a backup of `bytes` bytes of data needs. A compressed one is expected to be a tenth
    /// larger than the previous backup, plus all the data that was added since.
    pub(super) fn expected_bytes(&self, bytes: u64) -> u64 {
        let Self::Directory {
            dir,
            compresses: true,
            ..
        } = self
        else {
            return bytes;
        };
        let previous = BackupStore::open(dir)
            .ok()
            .and_then(|mut store| store.backups.pop());
        previous.map_or(bytes, |previous| {
            let stored = previous.manifest.stored_bytes();
            let added = bytes.saturating_sub(previous.manifest.total_bytes());
            bytes.min(stored + stored / 10 + added)
        })
    }

    /// Opens a sink for a backup of `bytes` bytes. `manifest` is the manifest, still without its file
    /// list.
    pub(super) fn into_sink(
        self,
        manifest: &BackupManifest,
        bytes: u64,
    ) -> anyhow::Result<Box<dyn BackupSink>> {
        let bytes = self.expected_bytes(bytes);
        Ok(match self {
            Self::Stdout => Box::new(TarSink::new(io::stdout(), manifest)?),
            Self::Directory {
                dir,
                lock,
                compresses,
            } => Box::new(DirectorySink::new(dir, lock, compresses, manifest, bytes)?),
        })
    }
}

/// Writes a backup into a `*.partial` directory, which is never treated as a backup, and renames it
/// when it is complete. Dropping an unfinished sink removes the directory.
struct DirectorySink {
    _lock: FileLock,
    dir: PathBuf,
    partial: PathBuf,
    compresses: bool,
    open: Option<BackupFileWriter>,
}

impl DirectorySink {
    fn new(
        dir: PathBuf,
        lock: FileLock,
        compresses: bool,
        manifest: &BackupManifest,
        bytes: u64,
    ) -> anyhow::Result<Self> {
        // We hold the lock, so any `*.partial` directory is left over from an earlier run.
        for leftover in partial_backups(&dir)? {
            std::fs::remove_dir_all(leftover)?;
        }
        let free = free_bytes(&dir)
            .with_context(|| format!("failed to determine the free space in {}", dir.display()))?;
        ensure!(
            free > bytes,
            "not enough disk space: the backup needs about {} MiB, but {} has only {} MiB free",
            bytes >> 20,
            dir.display(),
            free >> 20
        );
        let partial = dir.join(backup_name(manifest) + PARTIAL_SUFFIX);
        let sink = Self {
            _lock: lock,
            dir,
            partial,
            compresses,
            open: None,
        };
        create_private_dir(&sink.partial.join(DATA_DIR))?;
        for path in &manifest.folders {
            create_private_dir(&sink.partial.join(DATA_DIR).join(path))?;
        }
        Ok(sink)
    }
}

impl BackupSink for DirectorySink {
    fn start_file(&mut self, path: &str, bytes: u64) -> anyhow::Result<()> {
        self.open = Some(BackupFileWriter::create(
            &self.partial,
            path,
            bytes,
            self.compresses,
        )?);
        Ok(())
    }

    fn write(&mut self, data: &[u8]) -> anyhow::Result<()> {
        self.open
            .as_mut()
            .context("no backup file is open for writing")?
            .write(data)
    }

    fn finish_file(&mut self) -> anyhow::Result<Option<u64>> {
        self.open
            .take()
            .context("no backup file is open for writing")?
            .finish()
    }

    fn finish(&mut self, manifest: &mut BackupManifest) -> anyhow::Result<String> {
        let dirs = manifest
            .folders
            .iter()
            .map(|path| Path::new(DATA_DIR).join(path));
        for path in dirs.chain([PathBuf::from(DATA_DIR)]) {
            sync(&self.partial.join(path))?;
        }
        // A backup is named after the second of its end. A later end is safe: it only rules out earlier restore targets.
        while self.dir.join(backup_name(manifest)).exists() {
            // The end must not be in the future, or the backup could not be restored to a time right after it.
            std::thread::sleep(Duration::from_secs(1));
            manifest.ended += TimeDelta::seconds(1);
        }
        let text = serde_json::to_vec_pretty(manifest)?;
        quorate_mysqld::replace_file(&self.partial, MANIFEST_FILE, "manifest.new", &text)
            .context("failed to write the backup manifest")?;
        let target = self.dir.join(backup_name(manifest));
        std::fs::rename(&self.partial, &target).with_context(|| {
            format!(
                "failed to rename the completed backup to {}",
                target.display()
            )
        })?;
        sync(&self.dir)?;
        Ok(target.display().to_string())
    }
}

impl Drop for DirectorySink {
    fn drop(&mut self) {
        // A finished backup has already been renamed.
        if self.partial.exists()
            && let Err(error) = std::fs::remove_dir_all(&self.partial)
        {
            eprintln!(
                "quorate: failed to remove incomplete backup {}: {error}",
                self.partial.display()
            );
        }
    }
}

fn sync(dir: &Path) -> anyhow::Result<()> {
    sync_dir(dir).with_context(|| format!("failed to sync {}", dir.display()))
}

/// Writes a backup as a tar archive. The manifest is the last entry, so a truncated archive has
/// none.
struct TarSink<W> {
    out: W,
    /// The backup's name, used as the top-level directory of all entries.
    name: String,
    modified: u64,
    /// The remaining and total bytes of the file that is being written.
    open: Option<(u64, u64)>,
}

impl<W: Write> TarSink<W> {
    fn new(out: W, manifest: &BackupManifest) -> anyhow::Result<Self> {
        let mut tar = Self {
            out,
            name: backup_name(manifest),
            modified: u64::try_from(manifest.ended.timestamp()).unwrap_or_default(),
            open: None,
        };
        for path in &manifest.folders {
            tar.write_header(&format!("{DATA_DIR}/{path}/"), 0, tar::EntryType::Directory)?;
        }
        Ok(tar)
    }

    fn write_header(&mut self, path: &str, bytes: u64, kind: tar::EntryType) -> anyhow::Result<()> {
        let path = format!("{}/{path}", self.name);
        let mut header = tar::Header::new_gnu();
        header.set_mode(match kind {
            tar::EntryType::Directory => OWNER_ONLY_MODE,
            _ => 0o600,
        });
        header.set_mtime(self.modified);
        if header.set_path(&path).is_err() {
            // A path that is too long for the header goes into a preceding GNU long-name entry.
            let mut long = tar::Header::new_gnu();
            long.set_path("././@LongLink")?;
            long.set_mode(0o644);
            long.set_size(path.len() as u64 + 1);
            long.set_entry_type(tar::EntryType::GNULongName);
            long.set_cksum();
            self.out.write_all(long.as_bytes())?;
            self.out.write_all(path.as_bytes())?;
            self.out.write_all(&[0])?;
            self.pad(path.len() as u64 + 1)?;
            let short: String = path.chars().filter(char::is_ascii).take(99).collect();
            header.set_path(short.trim_end_matches('/'))?;
        }
        header.set_size(bytes);
        header.set_entry_type(kind);
        header.set_cksum();
        self.out.write_all(header.as_bytes())?;
        Ok(())
    }

    fn pad(&mut self, bytes: u64) -> io::Result<()> {
        let remainder = usize::try_from(bytes % TAR_BLOCK_BYTES as u64).unwrap_or_default();
        match remainder {
            0 => Ok(()),
            _ => self.out.write_all(&[0; TAR_BLOCK_BYTES][remainder..]),
        }
    }

    fn start_entry(&mut self, path: &str, bytes: u64) -> anyhow::Result<()> {
        self.write_header(path, bytes, tar::EntryType::Regular)?;
        self.open = Some((bytes, bytes));
        Ok(())
    }
}

impl<W: Write> BackupSink for TarSink<W> {
    fn start_file(&mut self, path: &str, bytes: u64) -> anyhow::Result<()> {
        self.start_entry(&format!("{DATA_DIR}/{path}"), bytes)
    }

    fn write(&mut self, data: &[u8]) -> anyhow::Result<()> {
        let (remaining, _) = self
            .open
            .as_mut()
            .context("no backup file is open for writing")?;
        let reduced = remaining.checked_sub(data.len() as u64);
        *remaining = reduced.context("a backup file is larger than its announced size")?;
        self.out
            .write_all(data)
            .context("failed to write the backup to standard output")
    }

    fn finish_file(&mut self) -> anyhow::Result<Option<u64>> {
        match self.open.take() {
            Some((0, bytes)) => Ok(self.pad(bytes).map(|()| None)?),
            _ => bail!("a backup file is smaller than its announced size"),
        }
    }

    fn finish(&mut self, manifest: &mut BackupManifest) -> anyhow::Result<String> {
        let text = serde_json::to_vec_pretty(manifest)?;
        self.start_entry(MANIFEST_FILE, text.len() as u64)?;
        self.write(&text)?;
        self.finish_file()?;
        self.out.write_all(&[0; 2 * TAR_BLOCK_BYTES])?;
        self.out
            .flush()
            .context("failed to write the backup to standard output")?;
        Ok(self.name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::manifest::tests::manifest;

    #[test]
    fn directory_becomes_backup_only_when_finished() {
        let root = tempfile::tempdir().unwrap();
        let manifest = manifest(&[("app/t.ibd", b"rows")]);
        let open = |bytes| {
            BackupDestination::reserve(root.path(), &manifest.cluster, false)?
                .into_sink(&manifest, bytes)
        };
        let write = || {
            let mut sink = open(4).unwrap();
            sink.start_file("app/t.ibd", 4).unwrap();
            sink.write(b"rows").unwrap();
            sink.finish_file().unwrap();
            sink
        };
        let dir = cluster_dir(root.path(), &manifest.cluster);
        let list_backups = || crate::store::BackupStore::open(&dir).unwrap().backups;
        let sink = write();
        assert!(open(4).is_err(), "a concurrent backup must be rejected");
        drop(sink);
        assert_eq!(
            dir.read_dir().unwrap().count(),
            1,
            "only the lock file must remain"
        );
        // A leftover from a killed backup.
        std::fs::create_dir_all(dir.join("backup-x.partial/data")).unwrap();
        assert!(list_backups().is_empty());
        let mut finished = manifest.clone();
        write().finish(&mut finished).unwrap();
        assert_eq!(dir.read_dir().unwrap().count(), 2);
        assert_eq!(list_backups()[0].manifest, manifest);
        assert_eq!(
            manifest.verify_files(&list_backups()[0].dir, &false.into(), |_| ()),
            [""; 0]
        );
        let started = tokio::time::Instant::now();
        write().finish(&mut finished).unwrap();
        let postponed = (finished.ended - manifest.ended).to_std().unwrap();
        assert!(postponed <= started.elapsed(), "the end is in the future");
        assert_eq!(list_backups()[1].manifest, finished);
        let are_prunable: Vec<_> = list_backups()
            .iter()
            .map(crate::store::StoredBackup::has_original_name)
            .collect();
        assert_eq!(
            are_prunable,
            [true, true],
            "two backups may end in one second"
        );
        assert!(
            open(u64::MAX).is_err(),
            "a backup larger than the free space must be rejected"
        );
    }

    #[test]
    fn tar_unpacks_to_valid_backup() {
        let long = format!("{}/{}.ibd", "s".repeat(120), "t".repeat(200));
        let large = vec![7; 1000];
        let mut manifest = manifest(&[("ibdata1", &large), (&long, b"rows")]);
        manifest.folders = vec!["app".to_owned(), "s".repeat(120)];
        let mut bytes = Vec::new();
        let mut tar = TarSink::new(&mut bytes, &manifest).unwrap();
        for (path, bytes) in [("ibdata1", &large[..]), (&long, b"rows")] {
            tar.start_file(path, bytes.len() as u64).unwrap();
            tar.write(bytes).unwrap();
            tar.finish_file().unwrap();
        }
        tar.finish(&mut manifest).unwrap();
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("backup.tar");
        std::fs::write(&file, bytes).unwrap();
        let mut unpack = std::process::Command::new("tar");
        unpack.arg("-xf").arg(&file).arg("-C").arg(root.path());
        assert!(unpack.status().unwrap().success());
        let backup = root.path().join(backup_name(&manifest));
        assert_eq!(BackupManifest::read(&backup).unwrap(), manifest);
        assert_eq!(
            manifest.verify_files(&backup, &false.into(), |_| ()),
            [""; 0]
        );
        assert!(backup.join(DATA_DIR).join("app").is_dir());
    }

    #[test]
    fn tar_rejects_file_with_wrong_size() {
        let manifest = manifest(&[]);
        let mut tar = TarSink::new(Vec::new(), &manifest).unwrap();
        tar.start_file("x", 2).unwrap();
        assert!(tar.write(b"123").is_err());
        assert!(tar.finish_file().is_err());
    }
}
