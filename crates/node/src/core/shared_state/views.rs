//! A cache of the SQL views and stored routines on this node's server, including those that the
//! server is about to create.
//!
//! The split port uses it to keep reads on the primary if their result depends on the server or the
//! session.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_binlog::{
    is_standalone_statement, stored_program_ddl_text, table_ddl_text, view_ddl_text,
};
use quorate_proxy::{ServerDependentViewNames, ViewDefinition};
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

use crate::core::shared_state::account_changes::AccountChanges;
use crate::core::shared_state::stored_programs::StoredProgramCache;

#[derive(Debug, Default)]
pub(crate) struct SqlViewCache {
    state: Mutex<ViewCacheState>,
    /// A counter that increases when a new name may refer to a server-dependent view, before mysqld
    /// creates that view.
    pub(crate) names_added: watch::Sender<u64>,
    pub(crate) programs: StoredProgramCache,
    pub(crate) accounts: Arc<AccountChanges>,
}

#[derive(Debug, Default)]
struct ViewCacheState {
    /// The views as mysqld last listed them, and its `gtid_executed` just before. `None` if they
    /// have not been listed.
    listed: Option<(Vec<ViewDefinition>, GtidSet)>,
    /// Statements that create views and that mysqld may not have executed yet.
    pending_views: BTreeMap<Gtid, Vec<u8>>,
    names: ServerDependentViewNames,
    version: u64,
}

impl SqlViewCache {
    /// Records any view or routine that a transaction creates. Must be called before mysqld
    /// receives the transaction.
    pub(crate) fn record_transaction(&self, gtid: Gtid, events: &[u8]) {
        if is_standalone_statement(events) {
            self.accounts.record(gtid);
        }
        let (view, routine) = (view_ddl_text(events), stored_program_ddl_text(events));
        let table =
            table_ddl_text(events).filter(|text| self.programs.is_affected_by_table_ddl(text));
        if view.is_none() && routine.is_none() && table.is_none() {
            return;
        }
        let mut state = self.state.lock();
        let listed = state.listed.as_ref();
        let is_pending = listed.is_none_or(|(_, executed)| !executed.contains(gtid));
        if let Some(text) = routine.or(table).filter(|_| is_pending) {
            self.programs.add_pending(gtid, text, routine.is_some());
        }
        if let Some(text) = view.filter(|_| is_pending) {
            state.pending_views.insert(gtid, text.to_vec());
            self.rebuild_names(&mut state);
        }
    }

    /// Returns the current version and the names of server-dependent views. The names are omitted
    /// if the caller already has this `version`. Returns `None` if the views have not been listed.
    pub(crate) fn names(&self, version: u64) -> Option<(u64, Option<ServerDependentViewNames>)> {
        let state = self.state.lock();
        state.listed.as_ref()?;
        let new = (state.version != version).then(|| state.names.clone());
        Some((state.version, new))
    }

    fn rebuild_names(&self, state: &mut ViewCacheState) {
        let views = state.listed.as_ref().map(|(views, _)| &views[..]);
        let pending_views: Vec<_> = state.pending_views.values().cloned().collect();
        let names = ServerDependentViewNames::from_views(views.unwrap_or_default(), &pending_views);
        if !names.is_subset(&state.names) {
            self.names_added.send_modify(|count| *count += 1);
        }
        state.version += 1;
        state.names = names;
    }

    pub(crate) fn on_listed(&self, executed: GtidSet, views: Vec<ViewDefinition>) {
        let mut state = self.state.lock();
        state
            .pending_views
            .retain(|gtid, _| !executed.contains(*gtid));
        state.listed = Some((views, executed));
        self.rebuild_names(&mut state);
    }

    /// Invalidates the cache, because a new mysqld process may have different views. `version` is
    /// the first version number, chosen so that it differs from those of earlier node processes.
    pub(crate) fn invalidate(&self, version: u64) {
        self.accounts.on_new_process();
        let mut state = self.state.lock();
        if state.listed.take().is_some() || state.version == 0 {
            state.version = state.version.max(version);
            self.names_added.send_modify(|count| *count += 1);
        }
    }

    /// Returns whether mysqld has created views or routines since they were last listed, or with `counts_table_ddl`, has
    /// changed a table that may depend on a session setting.
    pub(crate) fn is_stale(&self, executed: &GtidSet, counts_table_ddl: bool) -> bool {
        let state = self.state.lock();
        state
            .pending_views
            .keys()
            .any(|gtid| executed.contains(*gtid))
            || self.programs.is_stale(executed, counts_table_ddl)
    }
}

#[cfg(test)]
mod tests {
    use quorate_binlog::EventType;
    use quorate_binlog::build::EventBuilder;

    use super::*;
    use crate::testing::{gtid, up_to};

    fn record(views: &SqlViewCache, sequence: u64, text: &str) {
        let gtid = gtid(sequence);
        let builder = EventBuilder::new(1);
        let query = [&[0; 14][..], text.as_bytes()].concat();
        let query = builder.event(EventType::QUERY, 0, &query);
        views.record_transaction(gtid, &[&builder.gtid(gtid, 0, 1)[..], &query].concat());
    }

    #[test]
    fn notifies_only_before_new_view_is_created() {
        let views = SqlViewCache::default();
        assert_eq!(views.names(0), None);
        views.invalidate(70);
        views.on_listed(up_to(4), Vec::new());
        let (version, names) = views.names(0).unwrap();
        assert!(version > 70 && names == Some(ServerDependentViewNames::default()));
        assert_eq!(views.names(version), Some((version, None)));

        let mut names_added = views.names_added.subscribe();
        // A feed consumer reads a transaction that mysqld executed long ago.
        record(&views, 4, "CREATE VIEW `old` AS select 1 AS `1`");
        record(&views, 5, "CREATE TABLE t (a INT)");
        assert!(!names_added.has_changed().unwrap());
        record(&views, 6, "CREATE VIEW `v` AS select 1 AS `1`");
        assert!(names_added.has_changed().unwrap());
        names_added.mark_unchanged();

        assert!(!views.is_stale(&up_to(5), false) && views.is_stale(&up_to(6), false));
        let plain = ViewDefinition {
            name: "v".to_owned(),
            definition: "select `t`.`a` AS `a` from `app`.`t`".to_owned(),
        };
        views.on_listed(up_to(6), vec![plain]);
        assert!(!names_added.has_changed().unwrap());
        let (_, names) = views.names(version).unwrap();
        assert_eq!(names, Some(ServerDependentViewNames::default()));
        views.invalidate(70);
        assert!(names_added.has_changed().unwrap() && views.names(0).is_none());
    }
}
