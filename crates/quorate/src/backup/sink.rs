//! Destinations for the files of a backup: a directory, or a tar stream on standard output.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_mysqld::{FileLock, sync_folder};
use quorate_storage::free_bytes;

use crate::files::access::{ONLY_ITS_USER, make_folder};
use crate::store::manifest::{DATA, MANIFEST, Manifest};
use crate::store::{PARTIAL, backup_name, cluster_folder, leftovers};

/// Lock file in a cluster's backup directory, held while a backup is written or the directory is
/// pruned.
pub(super) const LOCK: &str = "backup.lock";
/// Block size of the tar format, in bytes.
const TAR_BLOCK: usize = 512;

/// Receives the files of a backup, one at a time.
pub(super) trait Sink {
    /// Starts a file of `bytes` bytes. `path` is relative to the data directory.
    fn begin(&mut self, path: &str, bytes: u64) -> anyhow::Result<()>;
    fn write(&mut self, data: &[u8]) -> anyhow::Result<()>;
    fn end(&mut self) -> anyhow::Result<()>;
    /// Writes the manifest, which completes the backup, and returns the backup's name. No other
    /// call may follow.
    fn finish(&mut self, manifest: &Manifest) -> anyhow::Result<String>;
}

/// The reserved destination of a backup: a locked directory or standard output.
pub(super) enum Place {
    Folder { folder: PathBuf, lock: FileLock },
    Pipe,
}

impl Place {
    /// Reserves the destination, so that only one backup at a time writes to a directory. Call this
    /// before asking a node to clone its data, which is expensive.
    pub(super) fn take(out: &Path, cluster: &str) -> anyhow::Result<Self> {
        if out == Path::new("-") {
            return Ok(Self::Pipe);
        }
        let folder = cluster_folder(out, cluster);
        make_folder(&folder)?;
        let lock = FileLock::try_acquire(&folder.join(LOCK));
        let lock = lock.with_context(|| format!("failed to lock backup directory {}", folder.display()))?;
        let lock = lock
            .with_context(|| format!("another backup is currently being written to {}", folder.display()))?;
        Ok(Self::Folder { folder, lock })
    }

    /// Opens a sink for a backup of `bytes` bytes. `head` is the manifest, still without its file
    /// list.
    pub(super) fn sink(self, head: &Manifest, bytes: u64) -> anyhow::Result<Box<dyn Sink>> {
        Ok(match self {
            Self::Pipe => Box::new(TarSink::new(io::stdout(), head)?),
            Self::Folder { folder, lock } => Box::new(FolderSink::new(folder, lock, head, bytes)?),
        })
    }
}

/// Writes a backup into a `*.partial` directory, which is never treated as a backup, and renames it
/// when it is complete. Dropping an unfinished sink removes the directory.
struct FolderSink {
    _lock: FileLock,
    folder: PathBuf,
    partial: PathBuf,
    open: Option<(PathBuf, File)>,
}

impl FolderSink {
    fn new(folder: PathBuf, lock: FileLock, head: &Manifest, bytes: u64) -> anyhow::Result<Self> {
        // We hold the lock, so any `*.partial` directory is left over from an earlier run.
        for leftover in leftovers(&folder)? {
            std::fs::remove_dir_all(leftover)?;
        }
        let free = free_bytes(&folder)
            .with_context(|| format!("failed to determine the free space in {}", folder.display()))?;
        ensure!(
            free > bytes,
            "not enough disk space: the backup needs {} MiB, but {} has only {} MiB free",
            bytes >> 20,
            folder.display(),
            free >> 20
        );
        let partial = folder.join(backup_name(head) + PARTIAL);
        let sink = Self {
            _lock: lock,
            folder,
            partial,
            open: None,
        };
        make_folder(&sink.partial.join(DATA))?;
        for path in &head.folders {
            make_folder(&sink.partial.join(DATA).join(path))?;
        }
        Ok(sink)
    }
}

impl Sink for FolderSink {
    fn begin(&mut self, path: &str, _: u64) -> anyhow::Result<()> {
        let path = self.partial.join(DATA).join(path);
        let file = File::create_new(&path);
        let file = file.with_context(|| format!("failed to create {}", path.display()))?;
        self.open = Some((path, file));
        Ok(())
    }

    fn write(&mut self, data: &[u8]) -> anyhow::Result<()> {
        let (path, file) = self.open.as_mut().context("no backup file is open for writing")?;
        file.write_all(data)
            .with_context(|| format!("failed to write {}", path.display()))
    }

    fn end(&mut self) -> anyhow::Result<()> {
        let (path, file) = self.open.take().context("no backup file is open for writing")?;
        file.sync_all()
            .with_context(|| format!("failed to sync {}", path.display()))
    }

    fn finish(&mut self, manifest: &Manifest) -> anyhow::Result<String> {
        let folders = manifest
            .folders
            .iter()
            .map(|path| Path::new(DATA).join(path));
        for path in folders.chain([PathBuf::from(DATA)]) {
            sync(&self.partial.join(path))?;
        }
        let text = serde_json::to_vec_pretty(manifest)?;
        quorate_mysqld::replace_file(&self.partial, MANIFEST, "manifest.new", &text)
            .context("failed to write the backup manifest")?;
        let target = self.folder.join(backup_name(manifest));
        std::fs::rename(&self.partial, &target)
            .with_context(|| format!("failed to rename the completed backup to {}", target.display()))?;
        sync(&self.folder)?;
        Ok(target.display().to_string())
    }
}

impl Drop for FolderSink {
    fn drop(&mut self) {
        // A finished backup has already been renamed.
        if self.partial.exists()
            && let Err(error) = std::fs::remove_dir_all(&self.partial)
        {
            eprintln!("quorate: failed to remove incomplete backup {}: {error}", self.partial.display());
        }
    }
}

fn sync(folder: &Path) -> anyhow::Result<()> {
    sync_folder(folder).with_context(|| format!("failed to sync {}", folder.display()))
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
    fn new(out: W, head: &Manifest) -> anyhow::Result<Self> {
        let mut tar = Self {
            out,
            name: backup_name(head),
            modified: u64::try_from(head.ended.timestamp()).unwrap_or_default(),
            open: None,
        };
        for path in &head.folders {
            tar.head(&format!("{DATA}/{path}/"), 0, tar::EntryType::Directory)?;
        }
        Ok(tar)
    }

    fn head(&mut self, path: &str, bytes: u64, kind: tar::EntryType) -> anyhow::Result<()> {
        let path = format!("{}/{path}", self.name);
        let mut header = tar::Header::new_gnu();
        header.set_mode(match kind {
            tar::EntryType::Directory => ONLY_ITS_USER,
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
        let over = usize::try_from(bytes % TAR_BLOCK as u64).unwrap_or_default();
        match over {
            0 => Ok(()),
            _ => self.out.write_all(&[0; TAR_BLOCK][over..]),
        }
    }

    fn begin_file(&mut self, path: &str, bytes: u64) -> anyhow::Result<()> {
        self.head(path, bytes, tar::EntryType::Regular)?;
        self.open = Some((bytes, bytes));
        Ok(())
    }
}

impl<W: Write> Sink for TarSink<W> {
    fn begin(&mut self, path: &str, bytes: u64) -> anyhow::Result<()> {
        self.begin_file(&format!("{DATA}/{path}"), bytes)
    }

    fn write(&mut self, data: &[u8]) -> anyhow::Result<()> {
        let (left, _) = self.open.as_mut().context("no backup file is open for writing")?;
        let less = left.checked_sub(data.len() as u64);
        *left = less.context("a backup file is larger than its announced size")?;
        self.out.write_all(data).context("failed to write the backup to standard output")
    }

    fn end(&mut self) -> anyhow::Result<()> {
        match self.open.take() {
            Some((0, bytes)) => Ok(self.pad(bytes)?),
            _ => bail!("a backup file is smaller than its announced size"),
        }
    }

    fn finish(&mut self, manifest: &Manifest) -> anyhow::Result<String> {
        let text = serde_json::to_vec_pretty(manifest)?;
        self.begin_file(MANIFEST, text.len() as u64)?;
        self.write(&text)?;
        self.end()?;
        self.out.write_all(&[0; 2 * TAR_BLOCK])?;
        self.out.flush().context("failed to write the backup to standard output")?;
        Ok(self.name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::manifest::tests::manifest;

    #[test]
    fn a_folder_counts_only_when_it_is_finished() {
        let root = tempfile::tempdir().unwrap();
        let manifest = manifest(&[("app/t.ibd", b"rows")]);
        let open = |bytes| Place::take(root.path(), &manifest.cluster)?.sink(&manifest, bytes);
        let write = || {
            let mut sink = open(4).unwrap();
            sink.begin("app/t.ibd", 4).unwrap();
            sink.write(b"rows").unwrap();
            sink.end().unwrap();
            sink
        };
        let folder = cluster_folder(root.path(), &manifest.cluster);
        let there = || crate::store::Store::open(&folder).unwrap().backups;
        let sink = write();
        assert!(open(4).is_err(), "a concurrent backup must be rejected");
        drop(sink);
        assert_eq!(
            folder.read_dir().unwrap().count(),
            1,
            "only the lock file must remain"
        );
        // A leftover from a killed backup.
        std::fs::create_dir_all(folder.join("backup-x.partial/data")).unwrap();
        assert!(there().is_empty());
        write().finish(&manifest).unwrap();
        assert_eq!(folder.read_dir().unwrap().count(), 2);
        assert_eq!(there()[0].manifest, manifest);
        assert_eq!(
            manifest.faults(&there()[0].folder, &false.into(), |_| ()),
            [""; 0]
        );
        assert!(open(u64::MAX).is_err(), "a backup larger than the free space must be rejected");
    }

    #[test]
    fn an_archive_unpacks_to_the_same_backup() {
        let long = format!("{}/{}.ibd", "s".repeat(120), "t".repeat(200));
        let large = vec![7; 1000];
        let mut manifest = manifest(&[("ibdata1", &large), (&long, b"rows")]);
        manifest.folders = vec!["app".to_owned(), "s".repeat(120)];
        let mut bytes = Vec::new();
        let mut tar = TarSink::new(&mut bytes, &manifest).unwrap();
        for (path, bytes) in [("ibdata1", &large[..]), (&long, b"rows")] {
            tar.begin(path, bytes.len() as u64).unwrap();
            tar.write(bytes).unwrap();
            tar.end().unwrap();
        }
        tar.finish(&manifest).unwrap();
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("backup.tar");
        std::fs::write(&file, bytes).unwrap();
        let mut unpack = std::process::Command::new("tar");
        unpack.arg("-xf").arg(&file).arg("-C").arg(root.path());
        assert!(unpack.status().unwrap().success());
        let backup = root.path().join(backup_name(&manifest));
        assert_eq!(Manifest::read(&backup).unwrap(), manifest);
        assert_eq!(manifest.faults(&backup, &false.into(), |_| ()), [""; 0]);
        assert!(backup.join(DATA).join("app").is_dir());
    }

    #[test]
    fn a_file_that_is_not_as_long_as_announced_ends_an_archive() {
        let manifest = manifest(&[]);
        let mut tar = TarSink::new(Vec::new(), &manifest).unwrap();
        tar.begin("x", 2).unwrap();
        assert!(tar.write(b"123").is_err());
        assert!(tar.end().is_err());
    }
}
