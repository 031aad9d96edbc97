//! Syncs sled's data file, which sled itself never does.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::headroom::Headroom;
use super::{SledOptions, SyncMode};

/// sled's segment size, which is fixed when the database is created. sled keeps a page in its main
/// file only if it is smaller than a quarter of this. Larger pages go to blob files, which it never
/// syncs.
pub(super) const SEGMENT_BYTES: usize = 8 << 20;

/// A second handle to sled's data file.
///
/// sled takes written data for durable, and records its end in the header of each new segment. It then reuses the space of
/// older copies, and its recovery no longer looks for torn writes in the segments before that end. So only the last
/// written segment may be unsynced when the next one begins. The amount that sled writes cannot be predicted, because each
/// change of a page can also relocate another one, so [`Self::run_batch`] measures it.
#[derive(Debug)]
pub(super) struct DataFile {
    db: sled::Db,
    file: File,
    dir: PathBuf,
    headroom: Option<Headroom>,
    mode: SyncMode,
    /// The amount of sled's output that is synced, as an offset in its log.
    synced_offset: i64,
    /// The number of bytes that each sync has covered.
    #[cfg(test)]
    pub(super) sync_sizes: Vec<i64>,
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
            sync_sizes: Vec::new(),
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
        self.sync_sizes.push(offset - self.synced_offset);
        self.synced_offset = offset;
        Ok(())
    }

    /// Runs one atomic batch or transaction of sled. It may have any size, because sled counts none of it as written until
    /// it ends.
    pub(super) fn run_batch<T, E: From<sled::Error>>(
        &mut self,
        batch: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.sync_if_in_new_segment()?;
        let result = batch()?;
        self.sync_if_in_new_segment()?;
        Ok(result)
    }

    fn sync_if_in_new_segment(&mut self) -> sled::Result<()> {
        self.db.flush()?;
        let segment = |offset: i64| offset / SEGMENT_BYTES as i64;
        match segment(written_offset(&self.db)) > segment(self.synced_offset) {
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
