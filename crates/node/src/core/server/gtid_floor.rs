//! Remembers the GTIDs that this node's server has executed, because mysqld can forget them.
//!
//! After `RESET BINARY LOGS AND GTIDS`, a server would ask the feed for the entire log, and execute
//! it over its data (protocol 4.7).

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mysqld::{DatadirOrProcessError, DatadirStateFile, Host};
use quorate_types::GtidSet;

/// A lower bound for `gtid_executed` of the last mysqld process that a repair has validated.
#[derive(Default)]
pub(crate) struct GtidFloor(Mutex<Option<Arc<GtidSet>>>);

impl GtidFloor {
    /// Returns `None` until a repair has validated a server.
    pub(crate) fn get(&self) -> Option<Arc<GtidSet>> {
        self.0.lock().clone()
    }

    pub(crate) fn set(&self, executed: GtidSet) {
        *self.0.lock() = Some(Arc::new(executed));
    }

    /// Replaces `previous`, unless a repair has done so meanwhile.
    pub(crate) fn raise(&self, previous: &Arc<GtidSet>, executed: GtidSet) {
        if let Some(floor) = self
            .0
            .lock()
            .as_mut()
            .filter(|floor| Arc::ptr_eq(floor, previous))
        {
            *floor = Arc::new(executed);
        }
    }
}

pub(crate) fn read_gtid_file(
    host: &impl Host,
    file: DatadirStateFile,
) -> Result<Option<GtidSet>, DatadirOrProcessError> {
    let parsed = host
        .read_state_file(file)?
        .map(|text| text.trim_end().parse());
    parsed
        .transpose()
        .map_err(|_| DatadirOrProcessError::DamagedStateFile(file))
}

/// Adds GTIDs to a state file. A replacement of the data directory waits for this.
pub(crate) async fn extend_gtid_file<H: Host>(
    host: &H,
    file: DatadirStateFile,
    mut gtids: GtidSet,
) -> Result<(), DatadirOrProcessError> {
    let writer = host.clone();
    let extend = move |_: &H::Binlogs| match read_gtid_file(&writer, file)? {
        Some(stored) if stored.contains_set(&gtids) => Ok(()),
        stored => {
            gtids.union(&stored.unwrap_or_default());
            writer.write_state_file(file, Some(&gtids.to_string()))
        }
    };
    host.change_binlogs(extend).await
}
