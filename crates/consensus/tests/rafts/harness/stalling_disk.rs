//! An in-memory disk whose syncs and index reads can be stalled by a test.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_storage::{
    EncodedLogRecord, Error, LogDisk, LogRead, MemoryDisk, MemoryReader, RaftMetadataKey, Write,
};
use quorate_types::LogIndex;

/// A switch that blocks one kind of disk operation while it is set.
#[derive(Clone, Default)]
pub(crate) struct StallSwitch(Arc<(Mutex<StallState>, Condvar)>);

#[derive(Default)]
struct StallState {
    is_stalled: bool,
    call_count: u64,
}

impl StallSwitch {
    fn state(&self) -> MutexGuard<'_, StallState> {
        self.0.0.lock()
    }

    pub(crate) fn set(&self, stalled: bool) {
        self.state().is_stalled = stalled;
        self.0.1.notify_all();
    }

    /// Returns the number of operations that have started so far, including those that are blocked.
    pub(crate) fn call_count(&self) -> u64 {
        self.state().call_count
    }

    fn wait(&self) {
        let mut state = self.state();
        state.call_count += 1;
        self.0.1.wait_while(&mut state, |state| state.is_stalled);
    }
}

/// The stall switches of one disk.
#[derive(Clone, Default)]
pub(crate) struct DiskStalls {
    pub(crate) syncs: StallSwitch,
    /// Stalls reads of the index of accepted transactions.
    pub(crate) index: StallSwitch,
}

/// A disk that can be made to hang like a failing device.
pub(crate) struct StallingDisk {
    pub(crate) disk: MemoryDisk,
    pub(crate) stalls: DiskStalls,
}

impl LogDisk for StallingDisk {
    type Reader = StallingReader;

    fn write(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        self.disk.write(writes)
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.stalls.syncs.wait();
        self.disk.sync()
    }

    fn is_copy(&self) -> bool {
        self.disk.is_copy()
    }

    fn make_original(&mut self) -> Result<(), Error> {
        self.disk.make_original()
    }

    fn reader(&self) -> StallingReader {
        StallingReader {
            reader: self.disk.reader(),
            index: self.stalls.index.clone(),
        }
    }
}

#[derive(Clone)]
pub(crate) struct StallingReader {
    reader: MemoryReader,
    index: StallSwitch,
}

impl LogRead for StallingReader {
    fn bounds(&self) -> Result<Option<(LogIndex, LogIndex)>, Error> {
        self.reader.bounds()
    }

    fn read(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        self.reader.read(range, bytes_max)
    }

    fn read_accepted(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<EncodedLogRecord>, Error> {
        self.index.wait();
        self.reader.read_accepted(range, bytes_max)
    }

    fn meta(&self, key: RaftMetadataKey) -> Result<Option<Bytes>, Error> {
        self.reader.meta(key)
    }

    fn disk_bytes(&self) -> Result<u64, Error> {
        self.reader.disk_bytes()
    }
}
