//! Crash-safe writing and rotation of the archive's binlog files.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use chrono::{DateTime, Utc};
use quorate_mysqld::{FileLock, sync_folder};
use quorate_types::{Gtid, GtidSet};
use tokio::time::Instant;

use crate::files::access::make_folder;
use crate::store::archive::{ArchivedFile, LOCK, List, Reached};
use crate::store::examine::examine;

/// Size at which an archive file is closed. It is small so that closed files can soon be copied
/// elsewhere.
const FILE_BYTES: u64 = 128 << 20;
/// Age at which an archive file is closed, provided that it contains a transaction.
const FILE_AGE: Duration = Duration::from_secs(600);

/// Appends transactions to an archive. A file lock ensures that there is only one writer.
///
/// **Crash safety.** A transaction counts as archived only when all of its bytes are in the file.
/// Anything after the last complete transaction is truncated before a new stream is requested, so
/// no transaction is lost or duplicated. A file gets its final name only when it is complete and
/// synced.
pub(super) struct Writer {
    _lock: FileLock,
    folder: PathBuf,
    list: List,
    /// Transactions that no longer need to be fetched: archived, older than the archive, or
    /// skipped.
    executed: GtidSet,
    open: Option<OpenFile>,
}

/// The archive file that is currently being written.
struct OpenFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    begun: Instant,
    synced: bool,
    /// Whether the file currently ends at a transaction boundary.
    whole: bool,
}

impl Writer {
    pub(super) fn open(folder: &Path) -> anyhow::Result<Self> {
        make_folder(folder)?;
        let lock = FileLock::try_acquire(&folder.join(LOCK));
        let lock = lock.with_context(|| format!("failed to lock archive directory {}", folder.display()))?;
        let lock = lock.with_context(|| {
            format!("another `quorate archive` process is already writing to {}", folder.display())
        })?;
        let mut writer = Self {
            _lock: lock,
            folder: folder.to_owned(),
            list: List::read(folder)?,
            executed: GtidSet::new(),
            open: None,
        };
        writer.list.forget_deleted(folder)?;
        writer.list.save(folder)?;
        writer.settle()?;
        Ok(writer)
    }

    pub(super) fn executed(&self) -> &GtidSet {
        &self.executed
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Closes the current archive file, if any, and creates the next one.
    pub(super) fn begin(&mut self) -> anyhow::Result<()> {
        self.close()?;
        let path = self.list.open_path(&self.folder);
        let file = OpenOptions::new().append(true).create_new(true).open(&path);
        let file = file.with_context(|| format!("failed to create {}", path.display()))?;
        self.open = Some(OpenFile {
            path,
            file,
            bytes: 0,
            begun: Instant::now(),
            synced: false,
            whole: false,
        });
        Ok(())
    }

    /// Appends `data` to the open file. `ended` is the GTID of the transaction that these bytes
    /// complete, if any.
    pub(super) fn write(&mut self, data: &[u8], ended: Option<Gtid>) -> anyhow::Result<()> {
        let open = self.open.as_mut().context("received binlog data before the start of a file")?;
        let written = open.file.write_all(data);
        written.with_context(|| format!("failed to write {}", open.path.display()))?;
        open.bytes += data.len() as u64;
        (open.synced, open.whole) = (false, ended.is_some());
        if let Some(gtid) = ended {
            ensure!(self.executed.insert(gtid), "received duplicate transaction {gtid}");
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> anyhow::Result<()> {
        if let Some(open) = self.open.as_mut().filter(|open| !open.synced) {
            let synced = open.file.sync_data();
            synced.with_context(|| format!("failed to sync {}", open.path.display()))?;
            open.synced = true;
        }
        Ok(())
    }

    /// Records that every commit acknowledged by time `at` is archived and synced.
    pub(super) fn note_reached(&mut self, at: DateTime<Utc>) -> anyhow::Result<()> {
        // Drop pruned files from the index, because MySQL's tools stop at a listed file that is
        // missing.
        if self.list.forget_deleted(&self.folder)? {
            self.list.save(&self.folder)?;
        }
        Reached::note(&self.folder, at, &self.executed)
    }

    pub(super) fn is_full(&self) -> bool {
        let is_full = |open: &OpenFile| {
            open.whole && (open.bytes >= FILE_BYTES || open.begun.elapsed() >= FILE_AGE)
        };
        self.open.as_ref().is_some_and(is_full)
    }

    /// Truncates the `.open` file after its last complete transaction and gives it its final name.
    /// The file may have been left by an earlier process. It is removed if it has no complete
    /// transaction.
    pub(super) fn close(&mut self) -> anyhow::Result<()> {
        self.open = None;
        let path = self.list.open_path(&self.folder);
        if !path.exists() {
            return Ok(());
        }
        let found = examine(&path, |_| ())?;
        let name = self.list.next_name();
        let Some(file) = ArchivedFile::new(name.clone(), &found) else {
            let removed = std::fs::remove_file(&path);
            return removed.with_context(|| format!("failed to remove {}", path.display()));
        };
        let cut = || -> std::io::Result<()> {
            let open = OpenOptions::new().write(true).open(&path)?;
            open.set_len(file.bytes)?;
            open.sync_all()?;
            std::fs::rename(&path, self.folder.join(&name))?;
            sync_folder(&self.folder)
        };
        cut().with_context(|| format!("failed to finalize archive file {}", path.display()))?;
        self.list.files.push(file);
        self.list.save(&self.folder)
    }

    /// Closes the open file and recomputes `executed` from the catalog. Call this before requesting
    /// a stream, so that the request reflects what is on disk and not what was believed to be
    /// written.
    pub(super) fn settle(&mut self) -> anyhow::Result<()> {
        self.close()?;
        self.executed = self.list.executed()?;
        Ok(())
    }

    /// Records `gtids` as a gap in the archive, because no node's Raft log has them any more.
    pub(super) fn leave_out(&mut self, gtids: &GtidSet) -> anyhow::Result<()> {
        self.list.leave_out(gtids)?;
        self.list.save(&self.folder)
    }
}
