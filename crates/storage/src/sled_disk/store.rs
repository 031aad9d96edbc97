//! The sled layer of the Raft log store: opening and recovering the database, applying writes,
//! syncing, and deleting purged data incrementally.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_types::LogIndex;

use super::data_file::{DataFile, SEGMENT_BYTES};
use super::failure::{SledStoreError, catch_panic, names_os_error};
use super::meta_tree::{ChunkedMetadataVersions, MetaTree, PurgeableTreeKind};
use super::reader::{SharedSledTrees, SledStoreReader};
use super::records::LogRecordTree;
use super::{SledOptions, watermark};
use crate::contents::{LogBounds, bounds_after};
use crate::{EncodedLogRecord, Error, RaftMetadataKey, Write};

/// The number of purged values that one sync deletes from the log and from the index, so that a large purge never
/// blocks a write. To keep up, a sync also deletes twice as many values as were added.
const SWEPT_LOG_VALUES: usize = 64;
const SWEPT_ACCEPTED_VALUES: usize = 256;
/// The number of syncs between two updates of the watermark file. sled's blob directory is checked
/// at the same interval.
const SYNCS_PER_WATERMARK: u64 = 256;

/// The sled database that holds all Raft log data that has been flushed from the journal.
///
/// On Linux, sled's own flush does not reach the storage device, so a sync flushes and then calls
/// `fdatasync` on sled's file. Purged records become invisible immediately and are deleted
/// incrementally.
#[derive(Debug)]
pub(super) struct SledStore {
    shared: Arc<SharedSledTrees>,
    generations: ChunkedMetadataVersions,
    pub(super) file: DataFile,
    syncs: u64,
    /// The latest watermark that is stored both in sled and in the watermark file.
    watermark: u64,
    /// Whether the log tree may still hold purged values that must be deleted.
    log_unswept: bool,
    /// Whether the tree of accepted transactions may still hold purged values that must be deleted.
    accepted_unswept: bool,
    /// The number of values that were added to those two trees since the last sync.
    added_log_values: usize,
    added_accepted_values: usize,
    /// Set after an error. The contents are then unknown, so all further writes and syncs fail.
    failed: bool,
}

/// The number of retries before a locked store is reported as in use.
const IN_USE_RETRIES: u32 = 50;
const IN_USE_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

impl SledStore {
    /// Opens the database in `dir`, creating it if necessary. Blocks while sled recovers its data.
    ///
    /// # Errors
    /// [`Error::InUse`] if another process has the store open, [`Error::Corrupt`] if it is corrupt,
    /// or a disk error.
    pub(super) fn open(dir: &Path, options: &SledOptions) -> Result<Self, Error> {
        let open = || {
            catch_panic(|| Self::try_open(dir, options)).map_err(|failure| match failure {
                failure if failure.is_disk_full() => failure.into_error("open the Raft log", dir),
                // sled panics if it finds unreadable data while opening, but also if it runs out of
                // threads or file descriptors.
                SledStoreError::Panic(message) if !names_os_error(&message) => Error::Corrupt {
                    dir: dir.to_path_buf(),
                    what: message,
                },
                failure => failure.into_error("open the Raft log", dir),
            })
        };
        // The previous owner may be about to release the lock: either an exiting process, or sled's
        // background threads, which keep it briefly after a store is dropped.
        for _ in 0..IN_USE_RETRIES {
            match open() {
                Err(Error::InUse { .. }) => std::thread::sleep(IN_USE_RETRY_INTERVAL),
                opened => return opened,
            }
        }
        open()
    }

    fn try_open(dir: &Path, options: &SledOptions) -> Result<Self, SledStoreError> {
        clean_up_after_crash(dir, &dir.join("db"))?;
        let db = sled::Config::new()
            .path(dir)
            .mode(sled::Mode::HighThroughput)
            .flush_every_ms(None)
            .segment_size(SEGMENT_BYTES)
            .cache_capacity(options.cache_bytes)
            .open()?;
        check_blobs(dir)?;
        let log = LogRecordTree::new(db.open_tree("log")?, true);
        let accepted = LogRecordTree::new(db.open_tree("accepted")?, false);
        let meta = MetaTree::new(db.open_tree("meta")?);
        let mut file = DataFile::open(db, dir, options)?;
        let generations = file.run_batch(|| meta.recover())?;
        let watermark = meta.watermark()?;
        if watermark < watermark::read(dir)? {
            return Err(SledStoreError::Corrupt(
                "data that was synced earlier is missing from the sled database",
            ));
        }
        log.drop_partial_tail(&mut file)?;
        accepted.drop_partial_tail(&mut file)?;
        let shared = SharedSledTrees::open(dir.to_path_buf(), log, accepted, meta)?;
        let mut disk = Self {
            shared: Arc::new(shared),
            generations,
            file,
            syncs: 0,
            watermark,
            log_unswept: true,
            accepted_unswept: true,
            added_log_values: 0,
            added_accepted_values: 0,
            failed: false,
        };
        // Make the recovered data durable, including the directory entries, before anyone acts on
        // it.
        disk.sync_with_watermark()?;
        disk.file.sync_metadata()?;
        File::open(dir)?.sync_all()?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        Ok(disk)
    }

    fn try_write(&mut self, writes: Vec<Write>) -> Result<(), SledStoreError> {
        self.file.restore_headroom();
        for write in writes {
            match write {
                Write::Append(records) => self.append(&records)?,
                Write::TruncateFrom(index) => {
                    self.file.run_batch(|| self.shared.truncate_from(index))?
                }
                Write::PurgeTo(index) => self.purge_log_to(index)?,
                Write::SetMeta(key, value) => self.set_meta(key, &value)?,
                Write::PutAccepted(records) => self.put_accepted(&records)?,
                Write::PurgeAcceptedTo(index) => self.purge_accepted_below(index.next())?,
                Write::ClearAccepted => self.purge_accepted_below(LogIndex(u64::MAX))?,
            }
        }
        Ok(())
    }

    fn append(&mut self, records: &[EncodedLogRecord]) -> Result<(), SledStoreError> {
        let Some(first) = records.first() else {
            return Ok(());
        };
        let state = self.shared.state();
        if state.bounds.is_none() && first.index < state.log_floor {
            self.shared
                .log
                .sweep(state.log_floor, usize::MAX, &mut self.file)?;
            self.shared.set_floor(PurgeableTreeKind::Log, first.index)?;
        }
        self.added_log_values += self.shared.log.insert(records, &mut self.file)?;
        self.shared.publish_append(records);
        Ok(())
    }

    fn set_meta(&mut self, key: RaftMetadataKey, value: &[u8]) -> Result<(), SledStoreError> {
        let meta = &self.shared.meta_tree;
        let generation = meta.put_pieces(&self.generations, key, value, &mut self.file)?;
        if generation.is_none() && !MetaTree::is_in_pieces(&self.generations, key) {
            return meta.publish(key, None, value);
        }
        self.shared.publish_pieces(key, generation, value)?;
        self.file
            .run_batch(|| meta.drop_old_pieces(&mut self.generations, key, generation))
    }

    fn purge_log_to(&mut self, index: LogIndex) -> Result<(), SledStoreError> {
        // Raise the floor only if records are purged. A purge below the first record has no effect,
        // and neither has a purge of an empty log, which may restart at any index.
        let purges = self
            .shared
            .state()
            .bounds
            .is_some_and(|(first, _)| first <= index);
        if purges {
            self.shared
                .set_floor(PurgeableTreeKind::Log, index.next())?;
            self.log_unswept = true;
        }
        Ok(())
    }

    fn purge_accepted_below(&mut self, floor: LogIndex) -> Result<(), SledStoreError> {
        if floor > self.shared.state().accepted_floor {
            self.shared.set_floor(PurgeableTreeKind::Accepted, floor)?;
            self.accepted_unswept = true;
        }
        Ok(())
    }

    fn put_accepted(&mut self, records: &[EncodedLogRecord]) -> Result<(), SledStoreError> {
        let Some(first) = records.iter().map(|record| record.index).min() else {
            return Ok(());
        };
        let floor = self.shared.state().accepted_floor;
        if first < floor {
            // Delete the purged records before lowering the floor, or they would become visible
            // again.
            self.shared
                .accepted
                .sweep(floor, usize::MAX, &mut self.file)?;
            self.shared.set_floor(PurgeableTreeKind::Accepted, first)?;
        }
        self.added_accepted_values += self.shared.accepted.insert(records, &mut self.file)?;
        Ok(())
    }

    fn sweep_some(&mut self) -> Result<(), SledStoreError> {
        let (state, file) = (self.shared.state(), &mut self.file);
        let log_added = std::mem::take(&mut self.added_log_values);
        let accepted_added = std::mem::take(&mut self.added_accepted_values);
        if self.log_unswept {
            let values_max = SWEPT_LOG_VALUES + 2 * log_added;
            self.log_unswept = self.shared.log.sweep(state.log_floor, values_max, file)?;
        }
        if self.accepted_unswept {
            let floor = state.accepted_floor;
            let values_max = SWEPT_ACCEPTED_VALUES + 2 * accepted_added;
            self.accepted_unswept = self.shared.accepted.sweep(floor, values_max, file)?;
        }
        Ok(())
    }

    fn try_sync(&mut self) -> Result<(), SledStoreError> {
        self.sweep_some()?;
        self.syncs += 1;
        if self.syncs.is_multiple_of(SYNCS_PER_WATERMARK) {
            check_blobs(&self.shared.dir)?;
            return self.sync_with_watermark();
        }
        Ok(self.file.sync()?)
    }

    /// Syncs sled with a new watermark, and then records that watermark in a file outside sled.
    fn sync_with_watermark(&mut self) -> Result<(), SledStoreError> {
        let watermark = self.watermark + 1;
        self.shared.meta_tree.set_watermark(watermark)?;
        self.file.sync()?;
        match watermark::write(&self.shared.dir, watermark) {
            // The data is synced, and the previous file is still a correct lower bound.
            Err(error) if error.is_disk_full() => return Ok(()),
            written => written?,
        }
        self.watermark = watermark;
        Ok(())
    }

    pub(super) fn earlier_failure_error(&self) -> Error {
        Error::Io {
            action: "use the Raft log",
            dir: self.shared.dir.clone(),
            source: io::Error::other("an earlier operation on the log failed"),
        }
    }

    /// Runs one operation of the writer, unless an earlier one has failed.
    fn run_operation<T>(
        &mut self,
        action: &'static str,
        operation: impl FnOnce(&mut Self) -> Result<T, SledStoreError>,
    ) -> Result<T, Error> {
        if self.failed {
            return Err(self.earlier_failure_error());
        }
        let dir = self.shared.dir.clone();
        catch_panic(|| operation(self)).map_err(|failure| {
            self.failed = true;
            failure.into_error(action, &dir)
        })
    }

    pub(super) fn write(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        writes.iter().try_fold(self.bounds(), bounds_after)?;
        self.run_operation("write the Raft log", |disk| disk.try_write(writes))
    }

    pub(super) fn sync(&mut self) -> Result<(), Error> {
        self.run_operation("sync the Raft log", Self::try_sync)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.shared.dir
    }

    pub(super) fn bounds(&self) -> LogBounds {
        self.shared.state().bounds
    }

    pub(super) fn reader(&self) -> SledStoreReader {
        SledStoreReader::new(Arc::clone(&self.shared))
    }

    /// Returns the number of the last journal frame that sled contains completely.
    pub(super) fn journal_mark(&mut self) -> Result<u64, Error> {
        self.run_operation("read the Raft log", |disk| {
            disk.shared.meta_tree.journal_mark()
        })
    }

    /// Records that sled contains all journal frames up to `frame`. If this mark survives a crash,
    /// so do all earlier writes.
    pub(super) fn set_journal_mark(&mut self, frame: u64) -> Result<(), Error> {
        self.run_operation("write the Raft log", |disk| {
            disk.shared.meta_tree.set_journal_mark(frame)
        })
    }
}

/// Removes the partial files of a process that was killed while opening the store, and syncs the
/// data that the previous process wrote.
fn clean_up_after_crash(dir: &Path, db: &Path) -> Result<(), SledStoreError> {
    let file = match File::options().read(true).write(true).open(db) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // sled creates its config file first, in two writes, and treats a half-written one as
            // corruption.
            return remove_if_exists(&dir.join("conf"));
        }
        Err(error) => return Err(error.into()),
    };
    // Take sled's own lock, to be sure that no other process is still writing the partial files.
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => return Err(SledStoreError::InUse),
        locked => locked.map_err(io::Error::from)?,
    }
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        // sled would load this partial file as its latest snapshot, and report it as corrupt.
        if name.starts_with("snap.") && name.ends_with(".generating") {
            remove_if_exists(&dir.join(&*name))?;
        }
    }
    // The data may still be only in the page cache. sled would write a snapshot that refers to it,
    // and then fail to find it after a power loss.
    Ok(file.sync_all()?)
}

fn remove_if_exists(path: &Path) -> Result<(), SledStoreError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Fails if sled has created any blob file. sled uses those for oversized pages and never syncs
/// them, so a power loss could destroy synced data. This crate's size limits should make that
/// impossible.
fn check_blobs(dir: &Path) -> Result<(), SledStoreError> {
    let blobs: PathBuf = dir.join("blobs");
    if blobs.exists() && std::fs::read_dir(blobs)?.next().is_some() {
        return Err(SledStoreError::Corrupt(
            "sled stored a value in a blob file, which it never syncs",
        ));
    }
    Ok(())
}
