//! The simulated disk of the Raft log. It loses unsynced data on power loss, and can be slow, hang,
//! fail, or only pretend to sync.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_storage::{Error, LogDisk, LogRead, MemoryDisk, MemoryReader, MetaKey, Record, Write};
use quorate_types::LogIndex;

use crate::random::Random;

/// How a simulated Raft log disk handles `sync`. Mutation tests use the variants that only pretend
/// to sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Honesty {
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
    honesty: Honesty,
    /// With `SyncsNoVotes`, the latest vote, which is readable until a power loss discards it.
    vote: Arc<Mutex<Option<Bytes>>>,
    manner: Arc<Mutex<Manner>>,
    /// Whether the current sync has already waited for its simulated latency.
    waited: bool,
}

/// Injected faults and counters of a disk, which persist across restarts of the node.
#[derive(Debug)]
struct Manner {
    random: Random,
    sync_max: Duration,
    /// Whether syncs hang.
    is_stuck: bool,
    /// Whether a sync has failed since the disk was last opened. If so, the next `reopen` may lose
    /// unsynced writes.
    failed: bool,
    /// Number of Raft snapshots that were installed on this disk.
    snapshots: u64,
}

/// Maximum sync latency of a healthy disk.
const SYNC_MAX: Duration = Duration::from_micros(1500);
/// Interval at which a hung sync checks whether the disk has recovered.
const STUCK_LOOK: Duration = Duration::from_millis(10);

/// Read handle of a [`SimulatedDisk`].
#[derive(Clone, Debug)]
pub(crate) struct SimulatedReader {
    inner: MemoryReader,
    vote: Arc<Mutex<Option<Bytes>>>,
}

impl SimulatedDisk {
    pub(crate) fn new(honesty: Honesty, seed: u64) -> Self {
        Self {
            inner: MemoryDisk::new(),
            honesty,
            vote: Arc::default(),
            manner: Arc::new(Mutex::new(Manner {
                random: Random::new(seed),
                sync_max: SYNC_MAX,
                is_stuck: false,
                failed: false,
                snapshots: 0,
            })),
            waited: false,
        }
    }

    fn manner(&self) -> MutexGuard<'_, Manner> {
        self.manner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the maximum sync latency.
    pub(crate) fn slow(&self, sync_max: Duration) {
        self.manner().sync_max = sync_max;
    }

    /// Blocks all syncs until the disk is healed.
    pub(crate) fn hang(&self) {
        self.manner().is_stuck = true;
    }

    /// Makes the next sync fail. The writes that it covers may be lost.
    pub(crate) fn fail(&self) {
        self.inner.fail_next_sync();
    }

    /// Clears all injected faults. A sync that has already failed can still lose its writes.
    pub(crate) fn mend(&self) {
        self.inner.fail_no_more();
        let mut manner = self.manner();
        manner.is_stuck = false;
        manner.sync_max = SYNC_MAX;
    }

    /// Returns whether a sync has failed and the disk has not been reopened since.
    pub(crate) fn has_failed(&self) -> bool {
        self.manner().failed
    }

    /// Returns the number of Raft snapshots that were installed on this disk.
    pub(crate) fn snapshots(&self) -> u64 {
        self.manner().snapshots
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
    pub(crate) fn put_back(&mut self, image: &MemoryDisk) {
        self.inner = match image.is_copy() {
            true => image.copy(),
            false => image.image(),
        };
    }

    /// Opens the disk for a restarted process. After a failed sync, this first discards unsynced
    /// writes as a power loss does.
    pub(crate) fn reopen(&self) -> Self {
        let lost = {
            let mut manner = self.manner();
            let seed = manner.random.next_u64();
            std::mem::take(&mut manner.failed).then_some(seed)
        };
        if let Some(seed) = lost {
            self.crash(seed);
        }
        Self {
            inner: match self.honesty {
                // A normal reopen makes the existing contents durable, which this disk must not do.
                Honesty::SyncsNothing => self.inner.reopen_unsynced(),
                Honesty::Honest | Honesty::SyncsNoVotes => self.inner.reopen(),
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
        let mut each = writes.iter();
        if each.any(|write| matches!(write, Write::ClearAccepted)) {
            self.manner().snapshots += 1;
        }
        if self.honesty == Honesty::SyncsNoVotes {
            let mut vote = self.vote.lock().unwrap_or_else(PoisonError::into_inner);
            writes.retain(|write| match write {
                Write::SetMeta(MetaKey::Vote, bytes) => {
                    *vote = Some(bytes.clone());
                    false
                }
                _ => true,
            });
        }
        self.inner.write(writes)
    }

    fn sync(&mut self) -> Result<(), Error> {
        let synced = match self.honesty {
            Honesty::SyncsNothing => Ok(()),
            Honesty::Honest | Honesty::SyncsNoVotes => self.inner.sync(),
        };
        self.manner().failed |= synced.is_err();
        synced
    }

    fn sync_wait(&mut self) -> Duration {
        let mut manner = self.manner();
        if manner.is_stuck {
            return STUCK_LOOK;
        }
        let sync_max = manner.sync_max;
        let wait = match self.waited {
            true => Duration::ZERO,
            false => manner.random.duration(sync_max),
        };
        drop(manner);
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

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<Record>, Error> {
        self.inner.read(range, bytes_max)
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<Record>, Error> {
        self.inner.read_accepted(range, bytes_max)
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        self.inner.disk_bytes()
    }

    fn meta(&self, key: MetaKey) -> Result<Option<Bytes>, Error> {
        let vote = self.vote.lock().unwrap_or_else(PoisonError::into_inner);
        match (key, &*vote) {
            (MetaKey::Vote, Some(vote)) => Ok(Some(vote.clone())),
            _ => self.inner.meta(key),
        }
    }
}
