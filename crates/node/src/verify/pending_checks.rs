//! Keeps track of pending consistency checks across failovers and restarts. A node learns them from
//! the primary, from its state file, and from the Raft log.

use std::io::ErrorKind;
use std::sync::Arc;

use quorate_binlog::NondeterministicChanges;
use quorate_consensus::write_in_background;
use quorate_net::Net;
use quorate_types::LogReadError;

use super::ConsistencyChecker;
use crate::context::NodeContext;
use crate::log::scan_transactions;
use crate::shared_state::NodeStatusChannels;
use crate::shared_state::pending_checks::ConsistencyChecksSnapshot;

const STATE_FILE: &str = "to_compare.json";

impl<N: Net> ConsistencyChecker<N> {
    /// Copies the pending checks from the primary's status. A primary of an older version does not
    /// publish them.
    pub(super) fn sync_from_primary(&self) {
        let (primary, own_id) = (self.context.cluster_view().primary, self.context.node());
        let state = primary.and_then(|primary| self.context.shared.peer_state(primary));
        if let Some(published) = state.and_then(|state| state.checks.clone()) {
            let pending = &self.context.shared.pending_checks;
            pending.send_modify(|pending| pending.apply_snapshot(published, Some(own_id)));
        }
    }

    /// Scans the log entries that the previous primary has not scanned, and records the statements
    /// that need a check after DDL.
    pub(super) async fn scan_log_for_ddl(&self) -> Result<(), LogReadError> {
        let pending = &self.context.shared.pending_checks;
        let last = *self.context.consensus.applied().borrow();
        // The position is unknown if the previous primary failed before publishing it, or runs an
        // older version that does not scan.
        let scanned_to = pending.borrow().scanned_to();
        let scanned_to = scanned_to.unwrap_or_else(|| self.context.applied_state().last_purged);
        let record = |_, events: &[u8]| {
            let found = NondeterministicChanges::from_events(events);
            if !found.is_empty() {
                pending.send_modify(|pending| pending.record(&found));
            }
        };
        match scan_transactions(&self.context.consensus, scanned_to.next(), last, record).await {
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

    /// Loads the pending checks that this node saved before it restarted, and returns them.
    pub(super) fn load_pending_checks(&self) -> ConsistencyChecksSnapshot {
        let path = self.context.config.dir.join(STATE_FILE);
        let saved = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(
                    %error,
                    path = %path.display(),
                    "ignoring corrupt file of pending consistency checks"
                );
                ConsistencyChecksSnapshot::default()
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                ConsistencyChecksSnapshot::default()
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    path = %path.display(),
                    "failed to read the file of pending consistency checks"
                );
                ConsistencyChecksSnapshot::default()
            }
        };
        let pending = &self.context.shared.pending_checks;
        pending.send_modify(|pending| pending.load(saved.clone()));
        saved
    }
}

/// Saves the pending checks in the background, so that a stalled disk blocks nothing else, and
/// returns their current state.
pub(super) fn save_in_background(context: &Arc<NodeContext>) -> ConsistencyChecksSnapshot {
    let writer = context.clone();
    write_in_background(move || save_now(&writer));
    context.shared.pending_checks.borrow().snapshot()
}

/// Saves the pending checks synchronously. Jobs use this, because they wait for the other files of
/// their mysqld too.
pub(super) fn save_now(context: &NodeContext) {
    let newest = |latest: &NodeStatusChannels| latest.pending_checks.borrow().snapshot();
    context.persist_state(STATE_FILE, "the pending consistency checks", newest);
}
