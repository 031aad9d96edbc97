//! This node's list of the cluster's stored programs. The proxy needs it to decide which
//! sessions can migrate.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mysqld::StoredProgramNames;
use quorate_proxy::StoredPrograms;
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

use crate::core::shared_state::set_if_changed;

#[derive(Debug)]
pub(crate) struct StoredProgramCache {
    state: Mutex<CacheState>,
    published: watch::Sender<Arc<StoredPrograms>>,
}

/// A list of programs, and the statements that may have defined others since.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgramListing {
    pub(crate) names: StoredProgramNames,
    pub(crate) pending_ddl: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
struct CacheState {
    /// The last list, from the local server or the primary's node.
    listing: Option<ProgramListing>,
    /// Statements that define programs, and that the local server may not have executed yet.
    pending: BTreeMap<Gtid, Vec<u8>>,
    /// Changes whenever the other fields do.
    version: u64,
}

impl CacheState {
    fn current(&self) -> Option<ProgramListing> {
        let mut listing = self.listing.clone()?;
        listing.pending_ddl.extend(self.pending.values().cloned());
        Some(listing)
    }
}

impl Default for StoredProgramCache {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            published: watch::Sender::new(Arc::new(StoredPrograms::unlisted())),
        }
    }
}

impl StoredProgramCache {
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<StoredPrograms>> {
        self.published.subscribe()
    }

    pub(super) fn add_pending(&self, gtid: Gtid, text: &[u8]) {
        let mut state = self.state.lock();
        state.pending.insert(gtid, text.to_vec());
        state.version += 1;
        self.published
            .send_modify(|programs| Arc::make_mut(programs).add_pending_ddl(text));
    }

    /// Returns whether a pending statement is among the `executed` transactions.
    pub(super) fn is_stale(&self, executed: &GtidSet) -> bool {
        self.state
            .lock()
            .pending
            .keys()
            .any(|gtid| executed.contains(*gtid))
    }

    /// Replaces the list with one that covers at least the `executed` transactions.
    pub(crate) fn on_listed(&self, executed: &GtidSet, listing: ProgramListing) {
        let mut state = self.state.lock();
        state.pending.retain(|gtid, _| !executed.contains(*gtid));
        state.version += 1;
        let names = listing.names.clone();
        let mut programs = StoredPrograms::new(names.untracked, names.procedures, names.all)
            .with_insert_id_readers(names.insert_id_readers)
            .with_connection_id_readers(names.connection_id_readers);
        for text in listing.pending_ddl.iter().chain(state.pending.values()) {
            programs.add_pending_ddl(text);
        }
        state.listing = Some(listing);
        set_if_changed(&self.published, Arc::new(programs));
    }

    /// Returns a number that changes with the list during the lifetime of this process.
    pub(crate) fn version(&self) -> u64 {
        self.state.lock().version
    }

    pub(crate) fn current(&self) -> Option<ProgramListing> {
        self.state.lock().current()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    #[test]
    fn a_new_list_keeps_the_definitions_that_it_does_not_cover() {
        let cache = StoredProgramCache::default();
        let published = || StoredPrograms::clone(&cache.subscribe().borrow());
        assert_eq!(published(), StoredPrograms::unlisted());
        let ddl = b"CREATE FUNCTION f() RETURNS INT RETURN GET_LOCK('a', 0)";
        cache.add_pending(gtid(5), ddl);

        cache.on_listed(&up_to(4), ProgramListing::default());
        let mut expected = StoredPrograms::new([], [], []);
        expected.add_pending_ddl(ddl);
        assert_eq!(published(), expected);

        assert!(!cache.is_stale(&up_to(4)) && cache.is_stale(&up_to(5)));
        cache.on_listed(&up_to(5), ProgramListing::default());
        assert_eq!(published(), StoredPrograms::new([], [], []));
    }
}
