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
    /// Statements that the local server may not have executed yet, and whether each may define a program. The others only
    /// change tables.
    pending: BTreeMap<Gtid, (Vec<u8>, bool)>,
    /// Changes whenever the other fields do.
    version: u64,
}

impl CacheState {
    fn current(&self) -> Option<ProgramListing> {
        let mut listing = self.listing.clone()?;
        let programs = self.pending.values().filter(|(_, is_program)| *is_program);
        listing
            .pending_ddl
            .extend(programs.map(|(text, _)| text.clone()));
        Some(listing)
    }
}

fn add_ddl(programs: &mut StoredPrograms, text: &[u8], is_program: bool) {
    // A table's default can make its definition count as a program.
    programs.add_pending_table_ddl(text);
    if is_program {
        programs.add_pending_ddl(text);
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

    /// Returns whether a statement may change which tables depend on a session setting.
    pub(super) fn is_affected_by_table_ddl(&self, text: &[u8]) -> bool {
        let programs = self.published.borrow();
        programs.is_unlisted() || !programs.setting_readers.affected_by(text).is_empty()
    }

    pub(super) fn add_pending(&self, gtid: Gtid, text: &[u8], is_program: bool) {
        let mut state = self.state.lock();
        state.pending.insert(gtid, (text.to_vec(), is_program));
        state.version += 1;
        self.published
            .send_modify(|programs| add_ddl(Arc::make_mut(programs), text, is_program));
    }

    /// Returns whether a pending statement is among the `executed` transactions.
    pub(super) fn is_stale(&self, executed: &GtidSet, counts_table_ddl: bool) -> bool {
        let state = self.state.lock();
        let mut executed = state
            .pending
            .iter()
            .filter(|(gtid, _)| executed.contains(**gtid));
        executed.any(|(_, (_, is_program))| *is_program || counts_table_ddl)
    }

    pub(crate) fn has_pending_table_ddl(&self) -> bool {
        self.state
            .lock()
            .pending
            .values()
            .any(|(_, is_program)| !is_program)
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
        programs.setting_readers = names.setting_readers.into_iter().collect();
        for text in &listing.pending_ddl {
            programs.add_pending_ddl(text);
        }
        for (text, is_program) in state.pending.values() {
            add_ddl(&mut programs, text, *is_program);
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
        cache.add_pending(gtid(5), ddl, true);

        cache.on_listed(&up_to(4), ProgramListing::default());
        let mut expected = StoredPrograms::new([], [], []);
        expected.add_pending_ddl(ddl);
        assert_eq!(published(), expected);

        assert!(!cache.is_stale(&up_to(4), false) && cache.is_stale(&up_to(5), false));
        cache.on_listed(&up_to(5), ProgramListing::default());
        assert_eq!(published(), StoredPrograms::new([], [], []));
    }
}
