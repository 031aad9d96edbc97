//! The simulated disk of the Raft log. It loses unsynced data on power loss, and can be slow, hang,
//! fail, or only pretend to sync.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_storage::{
    EncodedLogRecord, Error, LogDisk, LogRead, MemoryDisk, MemoryReader, RaftMetadataKey, Write,
};
use quorate_types::LogIndex;

use crate::random::Random;

/// How a simulated Raft log disk handles `sync`. Mutation tests use the variants that only pretend
/// to sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncBehavior {
    /// `sync` makes all writes durable.
    #[default]
    Honest,
    /// `sync` reports success, but makes nothing durable.
    SyncsNothing,
    /// `sync` makes everything durable except the Raft vote.
    SyncsNoVotes,
}

/// An in-memory Raft log disk with fault injection.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk {
    inner: MemoryDisk,
    sync_mode: SyncBehavior,
    /// With `SyncsNoVotes`, the latest vote, which is readable until a power loss discards it.
    vote: Arc<Mutex<Option<Bytes>>>,
    behavior: Arc<Mutex<SimulatedDiskFaults>>,
    /// Whether the current sync has already waited for its simulated latency.
    waited: bool,
}

/// Injected faults and counters of a disk, which persist across restarts of the node.
#[derive(Debug)]
struct SimulatedDiskFaults {
    random: Random,
    sync_max: Duration,
    /// Whether syncs hang.
    is_hung: bool,
    /// Whether a sync has failed since the disk was last opened. If so, the next `reopen` may lose
    /// unsynced writes.
    failed: bool,
    /// Number of Raft snapshots that were installed on this disk.
    snapshots: u64,
}

/// Maximum sync latency of a healthy disk.
const SYNC_MAX: Duration = Duration::from_micros(1500);
/// Interval at which a hung sync checks whether the disk has recovered.
const HUNG_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Read handle of a [`SimulatedDisk`].
#[derive(Clone, Debug)]
pub(crate) struct SimulatedReader {
    inner: MemoryReader,
    vote: Arc<Mutex<Option<Bytes>>>,
}

impl SimulatedDisk {
    pub(crate) fn new(sync_mode: SyncBehavior, seed: u64) -> Self {
        Self {
            inner: MemoryDisk::new(),
            sync_mode,
            vote: Arc::default(),
            behavior: Arc::new(Mutex::new(SimulatedDiskFaults {
                random: Random::new(seed),
                sync_max: SYNC_MAX,
                is_hung: false,
                failed: false,
                snapshots: 0,
            })),
            waited: false,
        }
    }

    fn behavior(&self) -> MutexGuard<'_, SimulatedDiskFaults> {
        self.behavior.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the maximum sync latency.
    pub(crate) fn set_sync_max(&self, sync_max: Duration) {
        self.behavior().sync_max = sync_max;
    }

    /// Blocks all syncs until the disk is healed.
    pub(crate) fn hang(&self) {
        self.behavior().is_hung = true;
    }

    /// Makes the next sync fail. The writes that it covers may be lost.
    pub(crate) fn fail(&self) {
        self.inner.fail_next_sync();
    }

    /// Clears all injected faults. A sync that has already failed can still lose its writes.
    pub(crate) fn heal(&self) {
        self.inner.fail_no_more();
        let mut behavior = self.behavior();
        behavior.is_hung = false;
        behavior.sync_max = SYNC_MAX;
    }

    /// Returns whether a sync has failed and the disk has not been reopened since.
    pub(crate) fn has_failed(&self) -> bool {
        self.behavior().failed
    }

    /// Returns the number of Raft snapshots that were installed on this disk.
    pub(crate) fn snapshots(&self) -> u64 {
        self.behavior().snapshots
    }

    /// Returns a file-level copy of the synced contents, which a node can recognize as a copy.
    pub(crate) fn copy(&self) -> MemoryDisk {
        self.inner.copy()
    }

    /// Returns a block-level image of the synced contents.
    pub(crate) fn image(&self) -> MemoryDisk {
        self.inner.image()
    }

    /// Replaces the contents of the disk with `image`. No process may have the disk open.
    pub(crate) fn restore(&mut self, image: &MemoryDisk) {
        self.inner = match image.is_copy() {
            true => image.copy(),
            false => image.image(),
        };
    }

    /// Opens the disk for a restarted process. After a failed sync, this first discards unsynced
    /// writes as a power loss does.
    pub(crate) fn reopen(&self) -> Self {
        let crash_seed = {
            let mut behavior = self.behavior();
            let seed = behavior.random.next_u64();
            std::mem::take(&mut behavior.failed).then_some(seed)
        };
        if let Some(seed) = crash_seed {
            self.crash(seed);
        }
        Self {
            inner: match self.sync_mode {
                // A normal reopen makes the existing contents durable, which this disk must not do.
                SyncBehavior::SyncsNothing => self.inner.reopen_unsynced(),
                SyncBehavior::Honest | SyncBehavior::SyncsNoVotes => self.inner.reopen(),
            },
            ..self.clone()
        }
    }

    /// Simulates a power loss. See [`MemoryDisk::crash`].
    pub(crate) fn crash(&self, seed: u64) {
        self.inner.crash(seed);
        *self.vote.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl LogDisk for SimulatedDisk {
    type Reader = SimulatedReader;

    fn write(&mut self, mut writes: Vec<Write>) -> Result<(), Error> {
        let mut iter = writes.iter();
        if iter.any(|write| matches!(write, Write::ClearAccepted)) {
            self.behavior().snapshots += 1;
        }
        if self.sync_mode == SyncBehavior::SyncsNoVotes {
            let mut vote = self.vote.lock().unwrap_or_else(PoisonError::into_inner);
            writes.retain(|write| match write {
                Write::SetMeta(RaftMetadataKey::Vote, bytes) => {
                    *vote = Some(bytes.clone());
                    false
                }
                _ => true,
            });
        }
        self.inner.write(writes)
    }

    fn sync(&mut self) -> Result<(), Error> {
        let synced = match self.sync_mode {
            SyncBehavior::SyncsNothing => Ok(()),
            SyncBehavior::Honest | SyncBehavior::SyncsNoVotes => self.inner.sync(),
        };
        self.behavior().failed |= synced.is_err();
        synced
    }

    fn sync_wait(&mut self) -> Duration {
        let mut behavior = self.behavior();
        if behavior.is_hung {
            return HUNG_POLL_INTERVAL;
        }
        let sync_max = behavior.sync_max;
        let wait = match self.waited {
            true => Duration::ZERO,
            false => behavior.random.duration(sync_max),
        };
        drop(behavior);
        self.waited = !wait.is_zero();
        wait
    }

    fn is_copy(&self) -> bool {
        self.inner.is_copy()
    }

    fn make_original(&mut self) -> Result<(), Error> {
        self.inner.make_original()
    }

    fn reader(&self) -> SimulatedReader {
        SimulatedReader {
            inner: self.inner.reader(),
            vote: self.vote.clone(),
        }
    }
}

impl LogRead for SimulatedReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        self.inner.bounds()
    }

    fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        self.inner.read(range, bytes_max)
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        self.inner.read_accepted(range, bytes_max)
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        self.inner.disk_bytes()
    }

    fn meta(&self, key: RaftMetadataKey) -> Result<Option<Bytes>, Error> {
        let vote = self.vote.lock().unwrap_or_else(PoisonError::into_inner);
        match (key, &*vote) {
            (RaftMetadataKey::Vote, Some(vote)) => Ok(Some(vote.clone())),
            _ => self.inner.meta(key),
        }
    }
}
