//! The consistency check after DDL: automatically compares tables whose rows each server computed
//! by itself.
//!
//! For example, `ALTER TABLE … ADD id INT AUTO_INCREMENT` on a table without a key numbers the rows
//! in whatever order a server stores them. Later changes by id would then affect different rows on
//! different servers. The same risk applies to writes with `binlog_format=STATEMENT` and to
//! full-text indexes. Such tables are called suspects, and a replica on which one differs is
//! cloned.
//!
//! The servers do not vote here: clients have seen the primary's values, and later transactions
//! refer to them. The other rules for repairs apply. The old data is kept, the last failover
//! candidate is never cloned, and no replica is cloned while the background check has outvoted the
//! primary.
//!
//! The primary records such statements before they can be accepted. A new primary scans the Raft
//! log for them, starting where its predecessor stopped. The affected tables are found by asking
//! mysqld when each table was last defined.

mod schedule;

use std::time::Duration;

use quorate_mysqld::{BaseTable, PossiblyDivergedTables};
use quorate_proxy::ClusterWatch;
use quorate_types::{Epoch, NodeId, Role, error_chain};
use tokio::time::{Instant, timeout};

use self::schedule::{
    CLONES_MAX, POLL_INTERVAL, PostDdlCheckState, ReplicaComparisonSummary, Step, TableMismatch,
    available_replicas,
};
use super::error::PostDdlConsistencyCheckError;
use super::pending_checks::{CHECKS_FILE, scan_log_for_ddl, sync_from_primary};
use super::results::TableComparisonResult;
use super::{ConsistencyChecker, TABLE_ATTEMPTS, TABLE_RETRY_DELAY, with_timeout};
use crate::core::shared_state::pending_checks::ConsistencyChecksSnapshot;
use crate::feature_state::FeatureState;

/// The poll interval while a replica is known to differ.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a replica to leave the replica role after it was asked to clone.
const CLONE_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Once a comparison has run this long and found a mismatch, it skips the remaining tables so that
/// the clone can start.
const EARLY_CLONE_AFTER: Duration = Duration::from_secs(10);
/// The minimum interval between writes of the state file when only positions have changed, such as
/// the log index from which a restarted node resumes its scan.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

impl ConsistencyChecker {
    /// Runs the check after DDL while this node is the primary, and otherwise copies the primary's
    /// pending checks. Saves them to disk in both cases.
    pub(super) async fn compare_after_ddl(self, mut saved: ConsistencyChecksSnapshot) {
        let mut saved_at = Instant::now();
        let mut state = PostDdlCheckState::default();
        loop {
            // Poll faster while a replica is known to differ, so that it does not appear healthy in
            // the meantime.
            let interval = match state.has_mismatches() {
                true => FAST_POLL_INTERVAL,
                false => POLL_INTERVAL,
            };
            self.context.clock.sleep_aligned(interval).await;
            match self.serving_epoch() {
                Ok(epoch) => {
                    if let Err(error) = self.run_ddl_check_step(epoch, &mut state).await {
                        tracing::debug!(error = %error_chain(&error), "consistency check after DDL postponed");
                    }
                }
                Err(_) => sync_from_primary(&self.context),
            }
            let current = self.context.shared.pending_checks.borrow().snapshot();
            let must_save_now = current.open != saved.open
                || current.late != saved.late
                || current.checkpoint.mismatch != saved.checkpoint.mismatch
                || current.checkpoint.actions_ms != saved.checkpoint.actions_ms;
            if must_save_now || current != saved && saved_at.elapsed() > SAVE_INTERVAL {
                CHECKS_FILE.save_in_background(&self.context);
                (saved, saved_at) = (current, Instant::now());
            }
        }
    }

    /// Runs one iteration on the primary: collects new suspects, then either clones a differing
    /// replica or runs a comparison.
    async fn run_ddl_check_step(
        &self,
        epoch: Epoch,
        state: &mut PostDdlCheckState,
    ) -> Result<(), PostDdlConsistencyCheckError> {
        let pending = &self.context.shared.pending_checks;
        let (view, own) = (self.context.cluster_view(), self.context.node());
        if state.epoch != Some(epoch) {
            scan_log_for_ddl(&self.context).await?;
            pending.send_modify(|pending| {
                pending.begin_epoch();
                *state = PostDdlCheckState::new(epoch, &view, own, pending.unresolved());
            });
        }
        // Every relevant statement up to this index was recorded before it was accepted.
        let applied = *self.context.raft.applied().borrow();
        let peers = FeatureState::of(&self.context).peer_states.borrow().clone();
        pending.send_modify(|pending| {
            pending.set_scanned_to(applied);
            state.collect_suspects(pending, &view, own, &peers);
        });
        let priority = pending.borrow().priority_node;
        match state.next_step(&view, priority) {
            Step::Wait => {}
            Step::Clone(node, mismatch) => self.request_replica_clone(node, mismatch, state).await,
            Step::Compare(nodes) => {
                let (started, suspects) = (Instant::now(), state.suspects_of(&nodes));
                let summary = self.compare_suspects(&suspects, &nodes).await?;
                let duration = started.elapsed();
                pending.send_modify(|pending| state.record_comparison(pending, summary, duration));
                if state.has_mismatches() {
                    // Let the nodes learn which replicas differ, so that none of those is chosen as
                    // a clone donor.
                    tokio::time::sleep(POLL_INTERVAL * 2).await;
                }
            }
        }
        Ok(())
    }

    /// Asks a differing replica to clone, unless repairs are not allowed now or it has reached
    /// [`CLONES_MAX`].
    async fn request_replica_clone(
        &self,
        node: NodeId,
        mismatch: TableMismatch,
        state: &mut PostDdlCheckState,
    ) {
        let TableMismatch { table, difference } = mismatch;
        let is_outvoted = !FeatureState::of(&self.context)
            .mismatched_tables
            .borrow()
            .is_empty();
        let may_clone = self.context.config.verify.repair
            && !is_outvoted
            && self.context.cluster_view().has_other_candidate(node);
        if !may_clone {
            // The difference has been reported. The next comparison finds it again.
            return;
        }
        if !state.request_clone(node) {
            tracing::error!(
                %node,
                table,
                clones = CLONES_MAX,
                difference = %difference,
                "a replica's table differs even after repeated clones; not cloning it again"
            );
            return;
        }
        tracing::warn!(
            %node,
            table,
            "a statement produced different data on a replica; requesting a clone"
        );
        self.send_result(node, &table, &difference, true).await;
        let mut view = self.context.serving.view();
        let has_started = view.wait_for(|view| {
            let node = view.nodes.get(&node);
            node.is_none_or(|node| node.role != Role::Replica)
        });
        let _ = timeout(CLONE_START_TIMEOUT, has_started).await;
        state.count_started_clones(&self.context.cluster_view());
    }

    /// Compares the suspect tables of `nodes` with the primary's.
    async fn compare_suspects(
        &self,
        suspects: &PossiblyDivergedTables,
        nodes: &[NodeId],
    ) -> Result<ReplicaComparisonSummary, PostDdlConsistencyCheckError> {
        let mut session = self.session().await?;
        let pending = &self.context.shared.pending_checks;
        let proposed = pending.borrow().proposed().clone();
        if !with_timeout(session.wait_for_gtids(&proposed, 1.0)).await? {
            return Err(PostDdlConsistencyCheckError::NotExecuted);
        }
        let tables = super::with_listing_timeout(session.list_suspect_tables(suspects)).await?;
        drop(session);
        let started = Instant::now();
        let mut summary = ReplicaComparisonSummary {
            equal: nodes.iter().copied().collect(),
            ..ReplicaComparisonSummary::default()
        };
        for table in &tables {
            self.compare_suspect(table, nodes, &mut summary).await;
            self.serving_epoch()?;
            if !summary.mismatches.is_empty() && started.elapsed() > EARLY_CLONE_AFTER {
                summary.equal.clear();
                break;
            }
        }
        Ok(summary)
    }

    async fn compare_suspect(
        &self,
        table: &BaseTable,
        nodes: &[NodeId],
        summary: &mut ReplicaComparisonSummary,
    ) {
        let mut remaining = nodes.to_vec();
        for attempts_left in (0..TABLE_ATTEMPTS).rev() {
            let available = available_replicas(&self.context.cluster_view());
            for id in nodes.iter().filter(|id| !available.contains(id)) {
                summary.became_unavailable.insert(*id);
                summary.equal.remove(id);
            }
            remaining.retain(|id| !summary.became_unavailable.contains(id));
            if remaining.is_empty() {
                break;
            }
            let guard = self.locks.table.lock().await;
            let outcomes = self.compare_table(table, &remaining).await;
            drop(guard);
            // No results at all mean that the table was dropped.
            remaining.clear();
            for outcome in &outcomes {
                match &outcome.result {
                    TableComparisonResult::Equal => {}
                    TableComparisonResult::Differs(difference) => {
                        summary.equal.remove(&outcome.node);
                        let mismatch = TableMismatch {
                            table: outcome.table.clone(),
                            difference: difference.clone(),
                        };
                        summary.mismatches.entry(outcome.node).or_insert(mismatch);
                    }
                    TableComparisonResult::NotCompared(_) => remaining.push(outcome.node),
                }
            }
            self.report(outcomes, None).await;
            if remaining.is_empty() || attempts_left == 0 {
                break;
            }
            tokio::time::sleep(TABLE_RETRY_DELAY).await;
        }
        summary.equal.retain(|id| !remaining.contains(id));
    }
}
