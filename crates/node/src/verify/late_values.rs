//! Tracks "late" values: those that a server computes while catching up, after the other servers
//! were already compared.
//!
//! A server that lost its disk replays the whole log, including every old
//! `ALTER TABLE … ADD id INT AUTO_INCREMENT`. The node reports this before its mysqld executes such
//! statements. Until the primary has compared the affected tables, the server serves no reads and
//! other failover candidates are preferred.

use std::sync::Arc;

use quorate_binlog::{NondeterministicChanges, origin_of_statement};
use quorate_mysqld::{
    RetainDatadirError, SettingChangePosition, SettingsHistory, is_unlogged_setting,
};
use quorate_role::{CloneRequiredReason, MysqldLifecycleState};
use quorate_types::{Gtid, LogIndex, LogReadError, NodeId, error_chain};

use super::obstacle::reported_marks;
use super::pending_checks::CHECKS_FILE;
use super::retained_data;
use crate::core::context::NodeContext;
use crate::core::hooks::{DivergenceTracker, NondeterministicReplayRisks};
use crate::core::log::scan_transactions;
use crate::core::mark_file;
use crate::core::server::applier::log_needs_another_server;
use crate::core::shared_state::data_marks::MarkKind;
use crate::core::shared_state::pending_checks::PendingConsistencyChecks;
use crate::feature_state::FeatureState;

/// Records the late values of this node's server, and what a clone does to them and to its marks.
pub(crate) struct LateValueTracker(pub(crate) Arc<NodeContext>);

#[tonic::async_trait]
impl DivergenceTracker for LateValueTracker {
    async fn before_catching_up(
        &self,
        next: LogIndex,
    ) -> Result<NondeterministicReplayRisks, LogReadError> {
        before_catching_up(&self.0, next).await
    }

    async fn before_clone(&self) -> Result<(), RetainDatadirError> {
        let context = &self.0;
        let cannot_apply = matches!(
            context.phase(),
            MysqldLifecycleState::MustClone {
                defect: CloneRequiredReason::Suspect,
                ..
            }
        );
        let differs = cannot_apply || !context.shared.data_marks.get().is_empty();
        if differs && let Err(error) = retained_data::request(context).await {
            if context.shared.data_marks.get().has_contested_mark()
                && !log_needs_another_server(&context.cluster_view())
            {
                return Err(error);
            }
            tracing::info!(
                error = error_chain(&error),
                "the clone cannot keep the server's current data"
            );
        }
        Ok(())
    }

    async fn on_cloned(&self, donor: NodeId) {
        let context = &self.0;
        on_cloned(context, donor);
        let is_primary = context.applied_state().primary == Some(donor);
        let reported = reported_marks(context)
            .remove(&donor)
            .filter(|_| !is_primary);
        let marks = reported.into_iter().flat_map(|donor| donor.marks);
        let inherited = marks.map(|mark| (mark.name, MarkKind::new(mark.is_definition)));
        let inherited = inherited.collect();
        // After a failure, which the status reports, the old marks remain until they are compared again.
        let _ = mark_file::update(context, |_, marks| marks.on_cloned(inherited)).await;
    }
}

/// The history of the global settings that affect the result of statements but are not recorded in
/// the binlog.
struct GlobalVariableHistory {
    history: SettingsHistory,
    positions: Vec<SettingChangePosition>,
}

impl GlobalVariableHistory {
    fn new(mut history: SettingsHistory) -> Self {
        history
            .changes
            .retain(|change| is_unlogged_setting(&change.name));
        let positions = history.changes.iter().map(|change| change.position());
        Self {
            positions: positions.collect(),
            history,
        }
    }

    /// Returns the name of a setting whose current value differs from its value when the given
    /// transaction was committed.
    fn changed_since(&self, gtid: Gtid, committed_us: u64) -> Option<&str> {
        let at_commit = self
            .history
            .with_undone(|change| !self.positions[change].precedes(gtid, committed_us));
        let changes = self.history.changes.iter();
        let mut names = changes.map(|change| change.name.as_str());
        names.find(|name| at_commit.get(*name) != self.history.now.get(*name))
    }
}

/// Scans the log from `next` for statements whose result this server may compute differently, and
/// records them as pending checks. Must be called before mysqld replicates these entries.
async fn before_catching_up(
    context: &NodeContext,
    next: LogIndex,
) -> Result<NondeterministicReplayRisks, LogReadError> {
    let last = *context.raft.applied().borrow();
    let settings = GlobalVariableHistory::new((**context.shared.settings_history.borrow()).clone());
    let (mut found, mut changed_setting) = (PendingConsistencyChecks::default(), None);
    scan_transactions(&context.raft, next, last, |gtid, events| {
        let recomputed = NondeterministicChanges::from_events(events);
        if !recomputed.is_empty() {
            found.record(&recomputed);
        }
        if changed_setting.is_none()
            && let Some(origin) = origin_of_statement(events)
        {
            changed_setting = settings
                .changed_since(gtid, origin.commit_us)
                .map(str::to_owned);
        }
    })
    .await?;
    let suspects = found.take_new();
    if let Some(suspects) = &suspects {
        let pending = &context.shared.pending_checks;
        pending.send_modify(|pending| pending.add_late(&process_run_id(context), suspects));
        // Save this now: after a restart, mysqld will already have executed these statements. A job
        // may wait for the disk, because it waits for the other files of its mysqld too.
        CHECKS_FILE.save(context);
    }
    Ok(NondeterministicReplayRisks {
        computes_rows: suspects
            .is_some_and(|all| all.rows_since_s.is_some() || !all.schemas.is_empty()),
        changed_setting,
    })
}

/// Replaces this node's late values with those of `donor`. Must be called after mysqld has been
/// cloned from that node.
fn on_cloned(context: &NodeContext, donor: NodeId) {
    let donor = FeatureState::of(context).peer_state(donor);
    let donor_late = donor.as_ref().and_then(|donor| donor.late.as_ref());
    context.shared.pending_checks.send_modify(|pending| {
        pending.late = None;
        if let Some(late) = donor_late {
            pending.add_late(&process_run_id(context), &late.suspects);
        }
    });
    CHECKS_FILE.save(context);
}

/// Returns an id that is unique to this run of the node's process.
fn process_run_id(context: &NodeContext) -> String {
    let identity = &context.identity;
    format!("{}-{}", identity.incarnation, identity.start_counter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, set};

    #[test]
    fn detects_setting_changed_since_commit() {
        let mut history = SettingsHistory::default();
        for (value, executed) in [("0", "1"), ("3", "1-5"), ("0", "1-9")] {
            let names = ["password_history", "max_connections"];
            let now = names.map(|name| (name.to_owned(), value.to_owned()));
            history.record(now.into(), &set(executed), |_| 1);
        }
        let settings = GlobalVariableHistory::new(history);
        let at = |number| settings.changed_since(gtid(number), 0);
        assert_eq!(
            [at(4), at(7), at(12)],
            [None, Some("password_history"), None]
        );
    }
}
