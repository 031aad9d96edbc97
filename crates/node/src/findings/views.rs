//! A cache of the SQL views and stored routines on this node's server, including those that the
//! server is about to create.
//!
//! The split port uses it to keep reads on the primary if their result depends on the server or the
//! session.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_binlog::{new_program, new_view};
use quorate_proxy::{LocalNames, Programs, View};
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

use crate::lock::lock;

#[derive(Debug, Default)]
pub(crate) struct ServerViews {
    known: Mutex<Known>,
    /// A counter that increases when a new name may refer to a server-dependent view, before mysqld
    /// creates that view.
    pub(crate) more: watch::Sender<u64>,
    /// The stored routines and triggers as mysqld last listed them, plus the text of pending
    /// definitions, whose effects are not known yet.
    pub(crate) programs: watch::Sender<Arc<Programs>>,
}

#[derive(Debug, Default)]
struct Known {
    /// The views as mysqld last listed them, and its `gtid_executed` just before. `None` if they
    /// have not been listed.
    listed: Option<(Vec<View>, GtidSet)>,
    /// Statements that create views and that mysqld may not have executed yet.
    coming: BTreeMap<Gtid, Vec<u8>>,
    /// Pending statements that create routines or triggers. These must be listed again once
    /// executed.
    programs: GtidSet,
    names: LocalNames,
    version: u64,
}

impl ServerViews {
    /// Records any view or routine that a transaction creates. Must be called before mysqld
    /// receives the transaction.
    pub(crate) fn note(&self, gtid: Gtid, events: &[u8]) {
        let (view, program) = (new_view(events), new_program(events));
        if view.is_none() && program.is_none() {
            return;
        }
        let mut known = lock(&self.known);
        let listed = known.listed.as_ref();
        let is_coming = listed.is_none_or(|(_, executed)| !executed.contains(gtid));
        if let Some(text) = program.filter(|_| is_coming) {
            known.programs.insert(gtid);
            self.programs
                .send_modify(|programs| Arc::make_mut(programs).add_coming(text));
        }
        if let Some(text) = view.filter(|_| is_coming) {
            known.coming.insert(gtid, text.to_vec());
            self.renew(&mut known);
        }
    }

    /// Returns the current version and the names of server-dependent views. The names are omitted
    /// if the caller already has this `version`. Returns `None` if the views have not been listed.
    pub(crate) fn names(&self, version: u64) -> Option<(u64, Option<LocalNames>)> {
        let known = lock(&self.known);
        known.listed.as_ref()?;
        let new = (known.version != version).then(|| known.names.clone());
        Some((known.version, new))
    }

    fn renew(&self, known: &mut Known) {
        let views = known.listed.as_ref().map(|(views, _)| &views[..]);
        let coming: Vec<_> = known.coming.values().cloned().collect();
        let names = LocalNames::of(views.unwrap_or_default(), &coming);
        if !names.are_within(&known.names) {
            self.more.send_modify(|count| *count += 1);
        }
        known.version += 1;
        known.names = names;
    }

    pub(crate) fn on_listed(&self, executed: GtidSet, views: Vec<View>) {
        let mut known = lock(&self.known);
        known.coming.retain(|gtid, _| !executed.contains(*gtid));
        known.programs = known.programs.difference(&executed);
        known.listed = Some((views, executed));
        self.renew(&mut known);
    }

    /// Invalidates the cache, because a new mysqld process may have different views. `version` is
    /// the first version number, chosen so that it differs from those of earlier node processes.
    pub(crate) fn forget(&self, version: u64) {
        let mut known = lock(&self.known);
        if known.listed.take().is_some() || known.version == 0 {
            known.version = known.version.max(version);
            self.more.send_modify(|count| *count += 1);
        }
    }

    /// Returns whether mysqld has created views or routines since they were last listed.
    pub(crate) fn are_old(&self, executed: &GtidSet) -> bool {
        let known = lock(&self.known);
        known.coming.keys().any(|gtid| executed.contains(*gtid))
            || !known.programs.intersection(executed).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use quorate_binlog::EventType;
    use quorate_binlog::build::EventBuilder;

    use super::*;
    use crate::testing::{gtid, up_to};

    fn note(views: &ServerViews, sequence: u64, text: &str) {
        let gtid = gtid(sequence);
        let builder = EventBuilder::new(1);
        let query = [&[0; 14][..], text.as_bytes()].concat();
        let query = builder.event(EventType::QUERY, 0, &query);
        views.note(gtid, &[&builder.gtid(gtid, 0, 1)[..], &query].concat());
    }

    #[test]
    fn sessions_end_before_a_name_stands_for_a_view_and_only_then() {
        let views = ServerViews::default();
        assert_eq!(views.names(0), None);
        views.forget(70);
        views.on_listed(up_to(4), Vec::new());
        let (version, names) = views.names(0).unwrap();
        assert!(version > 70 && names == Some(LocalNames::default()));
        assert_eq!(views.names(version), Some((version, None)));

        let mut more = views.more.subscribe();
        // A feed consumer reads a transaction that mysqld executed long ago.
        note(&views, 4, "CREATE VIEW `old` AS select 1 AS `1`");
        note(&views, 5, "CREATE TABLE t (a INT)");
        assert!(!more.has_changed().unwrap());
        note(&views, 6, "CREATE VIEW `v` AS select 1 AS `1`");
        assert!(more.has_changed().unwrap());
        more.mark_unchanged();

        assert!(!views.are_old(&up_to(5)) && views.are_old(&up_to(6)));
        let plain = View {
            name: "v".to_owned(),
            definition: "select `t`.`a` AS `a` from `app`.`t`".to_owned(),
        };
        views.on_listed(up_to(6), vec![plain]);
        assert!(!more.has_changed().unwrap());
        let (_, names) = views.names(version).unwrap();
        assert_eq!(names, Some(LocalNames::default()));
        views.forget(70);
        assert!(more.has_changed().unwrap() && views.names(0).is_none());
    }
}
