//! Determines whether a lookup of the local server's accounts is still valid.
//!
//! Every logged statement that is not a row change counts as a change of the accounts. A write to the grant tables normally
//! takes effect with `FLUSH PRIVILEGES`, which is such a statement. mysqld also reloads them without logging anything, as
//! after a failed account statement, so a lookup expires after a second in any case.

use parking_lot::Mutex;
use quorate_proxy::AccountsVersion;
use quorate_types::{Gtid, GtidSet};

#[derive(Debug, Default)]
pub(crate) struct AccountChanges(Mutex<ChangeState>);

#[derive(Debug, Default)]
struct ChangeState {
    /// Whether `pending` is complete for the current mysqld process.
    is_tracking: bool,
    /// The statements that mysqld may not have executed yet.
    pending: GtidSet,
    count: u64,
}

impl AccountChanges {
    /// Returns `None` while the accounts may be changing.
    pub(crate) fn version(&self) -> Option<AccountsVersion> {
        let state = self.0.lock();
        (state.is_tracking && state.pending.is_empty()).then(|| AccountsVersion::now(state.count))
    }

    /// Suspends reuse until the statement is executed. Call this before a primary gets its ACK, or a replica receives it.
    pub(super) fn record(&self, statement: Gtid) {
        let mut state = self.0.lock();
        state.pending.insert(statement);
        state.count += 1;
    }

    /// Call this only once all statements that the current process has yet to execute are recorded.
    pub(crate) fn on_executed(&self, executed: &GtidSet) {
        let mut state = self.0.lock();
        state.is_tracking = true;
        state.pending = state.pending.difference(executed);
    }

    /// Invalidates all lookups after the node has reloaded the grant tables, which is not logged.
    pub(crate) fn on_reloaded(&self) {
        self.0.lock().count += 1;
    }

    pub(super) fn on_new_process(&self) {
        let mut state = self.0.lock();
        *state = ChangeState {
            count: state.count + 1,
            ..ChangeState::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    #[tokio::test(start_paused = true)]
    async fn lookup_expires_with_a_statement_a_restart_or_time() {
        let changes = AccountChanges::default();
        let is_valid = |earlier| AccountsVersion::is_unchanged(earlier, changes.version());
        changes.on_executed(&up_to(4));
        let before = changes.version();
        assert!(is_valid(before));
        changes.record(gtid(5));
        changes.on_executed(&up_to(4));
        let during = changes.version();
        assert!(!is_valid(during));
        changes.on_executed(&up_to(5));
        let after = changes.version();
        assert_eq!([before, during, after].map(is_valid), [false, false, true]);
        changes.on_new_process();
        changes.on_executed(&up_to(5));
        assert!(!is_valid(after));
        let last = changes.version();
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        assert!(!is_valid(last));
    }
}
