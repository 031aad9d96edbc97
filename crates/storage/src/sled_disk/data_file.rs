//! Syncs sled's data file, which sled itself never does.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::headroom::Headroom;
use super::{SledOptions, SyncMode};

/// A second handle to sled's data file.
///
/// sled writes to the file whenever its buffer holds a full segment, and takes that data for durable. Two segments
/// later, it may overwrite the older copies of those pages. How much it writes cannot be predicted, because each change
/// of a page can also relocate another one. So every batch of changes must be smaller than a segment, and must be
/// followed by [`Self::sync_if_written`].
#[derive(Debug)]
pub(super) struct DataFile {
    db: sled::Db,
    file: File,
    dir: PathBuf,
    headroom: Option<Headroom>,
    mode: SyncMode,
    /// The amount of sled's output that is synced, as an offset in its log.
    synced_offset: i64,
    /// The most bytes that sled has written between two syncs.
    #[cfg(test)]
    pub(super) largest_sync_bytes: i64,
}

impl DataFile {
    /// Opens the file of `db`, which is in `dir`.
    pub(super) fn open(db: sled::Db, dir: &Path, options: &SledOptions) -> std::io::Result<Self> {
        Ok(Self {
            synced_offset: written_offset(&db),
            db,
            file: File::options()
                .read(true)
                .write(true)
                .open(dir.join("db"))?,
            dir: dir.to_path_buf(),
            headroom: options.reserve.clone().map(Headroom::new),
            mode: options.sync,
            #[cfg(test)]
            largest_sync_bytes: 0,
        })
    }

    /// Makes all changes durable.
    pub(super) fn sync(&mut self) -> sled::Result<()> {
        self.db.flush()?;
        let offset = written_offset(&self.db);
        self.restore_headroom();
        if self.mode == SyncMode::Fdatasync {
            self.file.sync_data()?;
        }
        #[cfg(test)]
        {
            self.largest_sync_bytes = self.largest_sync_bytes.max(offset - self.synced_offset);
        }
        self.synced_offset = offset;
        Ok(())
    }

    /// Syncs if sled has written to the file since the last sync.
    pub(super) fn sync_if_written(&mut self) -> sled::Result<()> {
        match written_offset(&self.db) > self.synced_offset {
            true => self.sync(),
            false => Ok(()),
        }
    }

    pub(super) fn sync_metadata(&self) -> std::io::Result<()> {
        self.file.sync_all()
    }

    pub(super) fn restore_headroom(&mut self) {
        if let Some(headroom) = &mut self.headroom {
            // The next writes may fit anyway, and report a full disk if they do not.
            let _ = headroom.restore(&self.file, &self.dir);
        }
    }
}

/// Returns the offset up to which sled has written its log. These fields are undocumented, but sled's version is pinned.
fn written_offset(db: &sled::Db) -> i64 {
    db.context.pagecache.log.stable_offset()
}
