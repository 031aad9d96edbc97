//! The reasons that pin a session to its server, including the locks and temporary tables that it
//! holds.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::StoredPrograms;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::resources::LockOrTempTableChange;

/// The number of locks and temporary tables that are tracked. With more, a session stays pinned until its next reset.
const MAX_RESOURCES: usize = 1024;

/// The state of a session that cannot be recreated on another server.
#[derive(Debug, Default)]
pub(super) struct SessionPins {
    /// Whether `COM_CHANGE_USER` switched the session to a different account.
    user_changed: bool,
    /// A reason that no reset ends.
    permanent: Option<SessionPinReason>,
    /// The reason why the session is pinned until its next reset, if any.
    until_reset: Option<SessionPinReason>,
    /// A reason that pins the session only until the next statement or transaction.
    transient: Option<SessionPinReason>,
    /// Whether the open transaction has an isolation level or access mode of its own.
    has_transaction_options: bool,
    /// Whether the session may have a savepoint although the server reports no transaction.
    has_savepoint: bool,
    /// Whether the default database is unknown, because a multi-statement command that contains
    /// `USE` failed midway.
    is_database_unknown: bool,
    /// The node's list of stored programs, if the session ran SQL before there was one. The list may
    /// still show that nothing can have happened, also while the session is idle.
    late_programs: Option<watch::Receiver<Arc<StoredPrograms>>>,
    /// How many times the session holds each lock or temporary table, keyed by kind, name and
    /// settings context.
    resources: BTreeMap<(SessionPinReason, Vec<u8>, u64), u32>,
}

impl SessionPins {
    /// Returns the most important reason that does not clear by itself.
    pub(super) fn lasting(&self) -> Option<SessionPinReason> {
        let user = self.user_changed.then_some(SessionPinReason::UserChanged);
        let database = (self.is_database_unknown).then_some(SessionPinReason::UnknownDatabase);
        let resources = || self.resources.keys().next().map(|(kind, ..)| *kind);
        let programs = || {
            let is_harmless = self.late_programs.as_ref()?.borrow().are_all_harmless();
            (!is_harmless).then_some(SessionPinReason::UnlistedPrograms)
        };
        user.or(self.permanent)
            .or(self.until_reset)
            .or(database)
            .or_else(resources)
            .or_else(programs)
    }

    /// Records that a statement was sent, which may run any stored program if they are not listed.
    pub(super) fn on_sql_sent(
        &mut self,
        programs: &watch::Receiver<Arc<StoredPrograms>>,
        is_unlisted: bool,
    ) {
        if is_unlisted {
            self.late_programs = Some(programs.clone());
        } else if self.late_programs.take().is_some() && !programs.borrow().are_all_harmless() {
            self.pin_unless_pinned(SessionPinReason::UnlistedPrograms);
        }
    }

    pub(super) fn has_locked_tables(&self) -> bool {
        let mut held = self
            .resources
            .keys()
            .map(|(kind, ..)| *kind)
            .chain(self.until_reset);
        held.any(|kind| kind == SessionPinReason::LockedTables)
    }

    pub(super) fn is_pinned_until_reset(&self) -> bool {
        self.until_reset.is_some()
    }

    pub(super) fn transient(&self) -> Option<SessionPinReason> {
        let savepoint = self.has_savepoint.then_some(SessionPinReason::Savepoint);
        self.transient.or(savepoint)
    }

    pub(super) fn set_has_savepoint(&mut self, has_savepoint: bool) {
        self.has_savepoint = has_savepoint;
    }

    /// Pins the session until its next reset, replacing an earlier reason.
    pub(super) fn pin(&mut self, reason: SessionPinReason) {
        self.keep_if_permanent(reason);
        self.until_reset = Some(reason);
    }

    /// Pins the session until its next reset, keeping an earlier reason.
    pub(super) fn pin_unless_pinned(&mut self, reason: SessionPinReason) {
        self.keep_if_permanent(reason);
        self.until_reset.get_or_insert(reason);
    }

    fn keep_if_permanent(&mut self, reason: SessionPinReason) {
        if reason == SessionPinReason::LargeScript {
            self.pin_permanently(reason);
        }
    }

    pub(super) fn pin_permanently(&mut self, reason: SessionPinReason) {
        self.permanent.get_or_insert(reason);
    }

    pub(super) fn pin_transiently(&mut self, reason: SessionPinReason) {
        self.transient = Some(reason);
    }

    /// Ends a transient pin after a statement. `SET TRANSACTION` stays in effect, because a
    /// statement that uses no table does not start a transaction.
    pub(super) fn on_statement(&mut self) {
        self.transient
            .take_if(|reason| *reason != SessionPinReason::NextTransaction);
    }

    /// Ends the pin of `SET TRANSACTION`, because its transaction has begun or committed.
    pub(super) fn on_transaction(&mut self) {
        let is_next_transaction = |reason: &mut _| *reason == SessionPinReason::NextTransaction;
        self.has_transaction_options |= self.transient.take_if(is_next_transaction).is_some();
    }

    /// Records that `START TRANSACTION` has set an access mode.
    pub(super) fn on_transaction_options(&mut self) {
        self.has_transaction_options = true;
    }

    /// Records that no transaction is open. If `SET autocommit=1` has just ended one, the server applies its options
    /// to the next transaction too.
    pub(super) fn on_no_transaction(&mut self, may_have_set_autocommit: bool) {
        if std::mem::take(&mut self.has_transaction_options) && may_have_set_autocommit {
            self.pin_transiently(SessionPinReason::NextTransaction);
        }
    }

    /// Applies `BEGIN`, which releases the locks of `LOCK TABLES`.
    pub(super) fn on_begin(&mut self) {
        self.resources
            .remove(&(SessionPinReason::LockedTables, Vec::new(), 0));
    }

    pub(super) fn set_database_unknown(&mut self, is_unknown: bool) {
        self.is_database_unknown = is_unknown;
    }

    pub(super) fn set_user_changed(&mut self, is_changed: bool) {
        self.user_changed = is_changed;
    }

    /// Records that a lock or temporary table was acquired or released. `now` is the session's
    /// count of settings that affect the meaning of SQL text.
    pub(super) fn track_resource(&mut self, change: LockOrTempTableChange, now: u64) {
        // An unqualified table name may refer to a different table after the default database
        // changes.
        let context = |kind: SessionPinReason, name: &[u8]| match kind {
            SessionPinReason::TemporaryTable if !name.contains(&b'.') => now,
            _ => 0,
        };
        match change {
            LockOrTempTableChange::Acquire(kind, _)
                if kind != SessionPinReason::LockedTables
                    && self.resources.len() >= MAX_RESOURCES =>
            {
                self.pin_unless_pinned(kind);
            }
            LockOrTempTableChange::Acquire(kind, name) => {
                let context = context(kind, &name);
                *self.resources.entry((kind, name, context)).or_default() += 1;
            }
            LockOrTempTableChange::Release(kind, names) if names.is_empty() => {
                self.resources
                    .retain(|(held_kind, ..), _| *held_kind != kind);
            }
            LockOrTempTableChange::Release(kind, names) => {
                for name in names {
                    let context = context(kind, &name);
                    let key = (kind, name, context);
                    let count = self.resources.remove(&key).unwrap_or_default();
                    // A named lock must be released as many times as it was acquired.
                    if kind == SessionPinReason::NamedLock && count > 1 {
                        self.resources.insert(key, count - 1);
                    }
                }
            }
        }
    }

    /// Applies a reset, which restores neither the original user nor the default database.
    pub(super) fn reset(&mut self) {
        (self.until_reset, self.transient) = (None, None);
        (self.has_savepoint, self.has_transaction_options) = (false, false);
        self.resources.clear();
        self.late_programs = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_locks_pin_until_a_reset() {
        let (mut pins, kind) = (SessionPins::default(), SessionPinReason::NamedLock);
        for number in 0..10 * MAX_RESOURCES {
            pins.track_resource(
                LockOrTempTableChange::Acquire(kind, number.to_string().into()),
                0,
            );
        }
        assert_eq!(pins.resources.len(), MAX_RESOURCES);
        pins.track_resource(LockOrTempTableChange::Release(kind, Vec::new()), 0);
        assert_eq!(pins.lasting(), Some(kind));
        pins.reset();
        assert_eq!(pins.lasting(), None);
    }

    #[test]
    fn large_script_pins_beyond_a_reset() {
        let mut pins = SessionPins::default();
        pins.pin(SessionPinReason::LargeScript);
        pins.reset();
        assert_eq!(pins.lasting(), Some(SessionPinReason::LargeScript));
    }
}
