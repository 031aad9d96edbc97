//! Keeps track of pending consistency checks across failovers and restarts. A node learns them from
//! the primary, from its state file, and from the Raft log.

use quorate_binlog::NondeterministicChanges;
use quorate_types::LogReadError;

use crate::core::context::NodeContext;
use crate::core::log::scan_transactions;
use crate::core::shared_state::pending_checks::ConsistencyChecksSnapshot;
use crate::core::state_file::StateFile;
use crate::feature_state::FeatureState;

pub(super) static CHECKS_FILE: StateFile<ConsistencyChecksSnapshot> = StateFile {
    name: "to_compare.json",
    description: "the pending consistency checks",
    read_latest: |shared| shared.pending_checks.borrow().snapshot(),
};

/// Loads the pending checks that this node saved before it restarted, and returns them.
pub(super) fn load(context: &NodeContext) -> ConsistencyChecksSnapshot {
    let saved = CHECKS_FILE.load(context).unwrap_or_default();
    let pending = &context.shared.pending_checks;
    pending.send_modify(|pending| pending.load(saved.clone()));
    saved
}

/// Copies the pending checks from the primary's status.
pub(super) fn sync_from_primary(context: &NodeContext) {
    let primary = context.cluster_view().primary;
    let state = primary.and_then(|primary| FeatureState::of(context).peer_state(primary));
    if let Some(published) = state.and_then(|state| state.checks.clone()) {
        let pending = &context.shared.pending_checks;
        pending.send_modify(|pending| pending.apply_snapshot(published, Some(context.node())));
    }
}

/// Scans the log entries that the previous primary has not scanned, and records the statements
/// that need a check after DDL.
pub(super) async fn scan_log_for_ddl(context: &NodeContext) -> Result<(), LogReadError> {
    let pending = &context.shared.pending_checks;
    let last = *context.raft.applied().borrow();
    // The position is unknown if the previous primary failed before publishing it.
    let scanned_to = pending.borrow().scanned_to();
    let scanned_to = scanned_to.unwrap_or_else(|| context.applied_state().last_purged);
    let record = |_, events: &[u8]| {
        let found = NondeterministicChanges::from_events(events);
        if !found.is_empty() {
            pending.send_modify(|pending| pending.record(&found));
        }
    };
    match scan_transactions(&context.raft, scanned_to.next(), last, record).await {
        Ok(()) => Ok(()),
        Err(LogReadError::Purged { .. }) => {
            tracing::warn!(
                "log entries were purged before they were scanned for DDL; comparing all tables"
            );
            pending.send_modify(|pending| pending.suspect_all());
            Ok(())
        }
        Err(error) => Err(error),
    }
}
