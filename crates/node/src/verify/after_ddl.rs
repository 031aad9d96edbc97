//! The consistency check after DDL: automatically compares tables whose rows each server computed
//! by itself.
//!
//! For example, `ALTER TABLE … ADD id INT AUTO_INCREMENT` on a table without a key numbers the rows
//! in whatever order a server stores them. Later changes by id would then affect different rows on
//! different servers. The same risk applies to writes with `binlog_format=STATEMENT` and to
//! full-text indexes. Such tables are called suspects, and are compared at once.
//!
//! The primary records such statements before they can be accepted. A new primary scans the Raft
//! log for them, starting where its predecessor stopped. The affected tables are found by asking
//! mysqld when each table was last defined.

mod schedule;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use quorate_mysqld::{BaseTable, PossiblyDivergedTables};
use quorate_types::{Epoch, NodeId, error_chain};
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::schedule::{
    POLL_INTERVAL, PostDdlCheckState, ReplicaComparisonSummary, available_replicas,
};
use super::error::PostDdlConsistencyCheckError;
use super::pending_checks::{CHECKS_FILE, scan_log_for_ddl, sync_from_primary};
use super::results::TableComparison;
use super::{ConsistencyChecker, TABLE_ATTEMPTS, TABLE_RETRY_DELAY, with_timeout};
use crate::core::shared_state::pending_checks::ConsistencyChecksSnapshot;
use crate::feature_state::FeatureState;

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
            self.context.clock.sleep_aligned(POLL_INTERVAL).await;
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
                || current.checkpoint.unlogged.is_empty() != saved.checkpoint.unlogged.is_empty();
            if must_save_now || current != saved && saved_at.elapsed() > SAVE_INTERVAL {
                CHECKS_FILE.save_in_background(&self.context);
                (saved, saved_at) = (current, Instant::now());
            }
        }
    }

    /// Runs one iteration on the primary: collects new suspects, and runs a comparison if one is due.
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
        let nodes = state.replicas_to_compare(&view);
        if !nodes.is_empty() {
            let (started, suspects) = (Instant::now(), state.suspects_of(&nodes));
            let lock = Some(&self.locks.table);
            let summary = self.compare_suspects(&suspects, &nodes, lock).await?;
            let duration = started.elapsed();
            pending.send_modify(|pending| state.record_comparison(pending, summary, duration));
        }
        Ok(())
    }

    /// Compares the suspect tables of `nodes` with the primary's, each under `lock`, and publishes the results.
    pub(super) async fn compare_suspects(
        &self,
        suspects: &PossiblyDivergedTables,
        nodes: &[NodeId],
        lock: Option<&Mutex<()>>,
    ) -> Result<ReplicaComparisonSummary, PostDdlConsistencyCheckError> {
        let mut session = self.session().await?;
        let pending = &self.context.shared.pending_checks;
        let proposed = pending.borrow().proposed().clone();
        if !with_timeout(session.wait_for_gtids(&proposed, 1.0)).await? {
            return Err(PostDdlConsistencyCheckError::NotExecuted);
        }
        let tables = super::with_listing_timeout(session.list_suspect_tables(suspects)).await?;
        drop(session);
        let mut summary = ReplicaComparisonSummary {
            compared: nodes.iter().copied().collect(),
            ..ReplicaComparisonSummary::default()
        };
        let (tables, started) = (self.without_ignored(tables), Instant::now());
        for (number, table) in (1..).zip(&tables) {
            let name = table.name.to_string().replace(char::is_control, "?");
            let text = format!(
                "comparing {name} with the replicas (table {number} of {})",
                tables.len()
            );
            let progress = Arc::new((started, text));
            let shown = &FeatureState::of(&self.context).suspect_check;
            shown.send_replace(Arc::downgrade(&progress));
            self.compare_suspect(table, nodes, lock, &mut summary)
                .await?;
        }
        if suspects.catalog {
            let outcomes = self.compare_definitions(nodes).await;
            let failed = failed_nodes(&outcomes);
            summary.compared.retain(|id| !failed.contains(id));
            summary.record_differences(&outcomes);
        }
        self.serving_epoch()?;
        Ok(summary)
    }

    async fn compare_suspect(
        &self,
        table: &BaseTable,
        nodes: &[NodeId],
        lock: Option<&Mutex<()>>,
        summary: &mut ReplicaComparisonSummary,
    ) -> Result<(), PostDdlConsistencyCheckError> {
        let mut remaining = nodes.to_vec();
        for attempts_left in (0..TABLE_ATTEMPTS).rev() {
            let available = available_replicas(&self.context.cluster_view());
            for id in nodes.iter().filter(|id| !available.contains(id)) {
                summary.became_unavailable.insert(*id);
                summary.compared.remove(id);
            }
            remaining.retain(|id| !summary.became_unavailable.contains(id));
            if remaining.is_empty() {
                break;
            }
            let guard = OptionFuture::from(lock.map(Mutex::lock)).await;
            let start = self.begin_comparison()?;
            let outcomes = self.compare_table(table, &remaining).await;
            drop(guard);
            self.publish(start, &outcomes).await;
            summary.record_differences(&outcomes);
            // No results at all mean that the table was dropped.
            remaining = failed_nodes(&outcomes);
            if remaining.is_empty() || attempts_left == 0 {
                break;
            }
            tokio::time::sleep(TABLE_RETRY_DELAY).await;
        }
        summary.compared.retain(|id| !remaining.contains(id));
        Ok(())
    }
}

fn failed_nodes(outcomes: &[TableComparison]) -> Vec<NodeId> {
    let failed = outcomes
        .iter()
        .filter(|outcome| !outcome.result.is_compared());
    failed.map(|outcome| outcome.node).collect()
}
