//! Crash-safe writing and rotation of the archive's binlog files.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use chrono::{DateTime, Utc};
use quorate_client::files::access::create_private_dir;
use quorate_mysqld::{FileLock, sync_dir};
use quorate_types::{Gtid, GtidSet};
use tokio::time::Instant;

use crate::store::archive::{ARCHIVE_LOCK_FILE, ArchiveCatalog, ArchiveWatermark, ArchivedFile};
use crate::store::scan::scan_binlog;

/// Size at which an archive file is closed. It is small so that closed files can soon be copied
/// elsewhere, but above mysqld's `max_binlog_size`, at which a new file begins too.
const MAX_FILE_BYTES: u64 = 160 << 20;
/// Age at which an archive file is closed, provided that it contains a transaction.
const MAX_FILE_AGE: Duration = Duration::from_secs(600);

/// Appends transactions to an archive. A file lock ensures that there is only one writer.
///
/// **Crash safety.** A transaction counts as archived only when all of its bytes are in the file.
/// Anything after the last complete transaction is truncated before a new stream is requested, so
/// no transaction is lost or duplicated. A file gets its final name only when it is complete and
/// synced.
pub(super) struct ArchiveWriter {
    _lock: FileLock,
    dir: PathBuf,
    catalog: ArchiveCatalog,
    /// Transactions that no longer need to be fetched: archived, older than the archive, or
    /// skipped.
    executed: GtidSet,
    open: Option<OpenArchiveFile>,
}

/// The archive file that is currently being written.
struct OpenArchiveFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    created_at: Instant,
    synced: bool,
    /// Whether the file currently ends at a transaction boundary.
    at_boundary: bool,
}

impl ArchiveWriter {
    pub(super) fn open(dir: &Path) -> anyhow::Result<Self> {
        create_private_dir(dir)?;
        let lock = FileLock::try_acquire(&dir.join(ARCHIVE_LOCK_FILE));
        let lock =
            lock.with_context(|| format!("failed to lock archive directory {}", dir.display()))?;
        let lock = lock.with_context(|| {
            format!(
                "another `quorate archive` process is already writing to {}",
                dir.display()
            )
        })?;
        let mut writer = Self {
            _lock: lock,
            dir: dir.to_owned(),
            catalog: ArchiveCatalog::read(dir)?,
            executed: GtidSet::new(),
            open: None,
        };
        writer.catalog.remove_deleted_entries(dir)?;
        writer.catalog.save(dir)?;
        writer.recover()?;
        Ok(writer)
    }

    pub(super) fn executed(&self) -> &GtidSet {
        &self.executed
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Closes the current archive file, if any, and creates the next one.
    pub(super) fn start_file(&mut self) -> anyhow::Result<()> {
        self.close_file()?;
        let path = self.catalog.open_path(&self.dir);
        let file = OpenOptions::new().append(true).create_new(true).open(&path);
        let file = file.with_context(|| format!("failed to create {}", path.display()))?;
        self.open = Some(OpenArchiveFile {
            path,
            file,
            bytes: 0,
            created_at: Instant::now(),
            synced: false,
            at_boundary: false,
        });
        Ok(())
    }

    /// Appends `data` to the open file. `completed_gtid` is the GTID of the transaction that these bytes
    /// complete, if any.
    pub(super) fn write(
        &mut self,
        data: &[u8],
        completed_gtid: Option<Gtid>,
    ) -> anyhow::Result<()> {
        let open = self
            .open
            .as_mut()
            .context("received binlog data before the start of a file")?;
        let written = open.file.write_all(data);
        written.with_context(|| format!("failed to write {}", open.path.display()))?;
        open.bytes += data.len() as u64;
        (open.synced, open.at_boundary) = (false, completed_gtid.is_some());
        if let Some(gtid) = completed_gtid {
            ensure!(
                self.executed.insert(gtid),
                "received duplicate transaction {gtid}"
            );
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
    pub(super) fn save_watermark(&mut self, at: DateTime<Utc>) -> anyhow::Result<()> {
        // Drop pruned files from the index, because MySQL's tools stop at a listed file that is
        // missing.
        if self.catalog.remove_deleted_entries(&self.dir)? {
            self.catalog.save(&self.dir)?;
        }
        ArchiveWatermark::write(&self.dir, at, &self.executed)
    }

    pub(super) fn is_full(&self) -> bool {
        let is_full = |open: &OpenArchiveFile| {
            open.at_boundary
                && (open.bytes >= MAX_FILE_BYTES || open.created_at.elapsed() >= MAX_FILE_AGE)
        };
        self.open.as_ref().is_some_and(is_full)
    }

    /// Truncates the `.open` file after its last complete transaction and gives it its final name.
    /// The file may have been left by an earlier process. It is removed if it has no complete
    /// transaction.
    pub(super) fn close_file(&mut self) -> anyhow::Result<()> {
        self.open = None;
        let path = self.catalog.open_path(&self.dir);
        if !path.exists() {
            return Ok(());
        }
        let scan = scan_binlog(&path, |_| ())?;
        let name = self.catalog.next_name();
        let Some(file) = ArchivedFile::new(name.clone(), &scan) else {
            let removed = std::fs::remove_file(&path);
            return removed.with_context(|| format!("failed to remove {}", path.display()));
        };
        let finalize = || -> std::io::Result<()> {
            let open = OpenOptions::new().write(true).open(&path)?;
            open.set_len(file.bytes)?;
            open.sync_all()?;
            std::fs::rename(&path, self.dir.join(&name))?;
            sync_dir(&self.dir)
        };
        finalize()
            .with_context(|| format!("failed to finalize archive file {}", path.display()))?;
        self.catalog.files.push(file);
        self.catalog.save(&self.dir)
    }

    /// Closes the open file and recomputes `executed` from the catalog. Call this before requesting
    /// a stream, so that the request reflects what is on disk and not what was believed to be
    /// written.
    pub(super) fn recover(&mut self) -> anyhow::Result<()> {
        self.close_file()?;
        self.executed = self.catalog.executed()?;
        Ok(())
    }

    /// Records `gtids` as a gap in the archive, because no node's Raft log has them any more.
    pub(super) fn skip(&mut self, gtids: &GtidSet) -> anyhow::Result<()> {
        self.catalog.skip(gtids)?;
        self.catalog.save(&self.dir)
    }
}
