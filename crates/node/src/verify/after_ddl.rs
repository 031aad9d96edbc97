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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_mysqld::{BaseTable, PossiblyDivergedTables};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{ClusterView, Epoch, NodeId, Role, error_chain};
use tokio::time::{Instant, timeout};

use super::error::PostDdlConsistencyCheckError;
use super::results::TableComparisonResult;
use super::{
    COOLDOWN_FACTOR, ConsistencyChecker, OPERATION_TIMEOUT, TABLE_ATTEMPTS, TABLE_RETRY_DELAY,
    pending_checks, with_timeout,
};
use crate::shared_state::pending_checks::{ConsistencyChecksSnapshot, TablesToVerifyAfterCatchUp};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The poll interval while a replica is known to differ.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a replica to leave the replica role after it was asked to clone.
const CLONE_START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica that is being cloned may delay the checks and clones of the other replicas.
const CLONE_WAIT_MAX: Duration = Duration::from_secs(600);
/// The upper limit of the exponential backoff after comparisons in which no replica matched.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// The longest pause before a returning replica is compared. It is not zero, because a replica may return repeatedly.
const COOLDOWN_AFTER_RETURN_MAX: Duration = Duration::from_secs(10);
/// The maximum number of times that a replica is cloned for one statement. If it still differs, an
/// operator must investigate.
const CLONES_MAX: u32 = 3;
/// Once a comparison has run this long and found a mismatch, it skips the remaining tables so that
/// the clone can start.
const EARLY_CLONE_AFTER: Duration = Duration::from_secs(10);
/// The minimum interval between writes of the state file when only positions have changed, such as
/// the log index from which a restarted node resumes its scan.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The state of the check after DDL, which the primary keeps for one epoch.
#[derive(Default)]
struct PostDdlCheckState {
    epoch: Option<Epoch>,
    /// For each replica, the suspect tables that still have to be compared.
    unchecked: BTreeMap<NodeId, PossiblyDivergedTables>,
    /// For each replica, the suspects that it reported after computing them while catching up with
    /// the log.
    late: BTreeMap<NodeId, TablesToVerifyAfterCatchUp>,
    /// The replicas that are known to differ, each with a table and a description of the mismatch.
    /// They are cloned one at a time.
    mismatches: BTreeMap<NodeId, (String, String)>,
    clones: BTreeMap<NodeId, u32>,
    /// The replica that was most recently asked to clone, and the time of the request.
    last_clone: Option<(NodeId, Instant)>,
    /// The number of consecutive comparisons in which no replica matched.
    failed_rounds: u32,
    /// The end of the retry backoff. New suspects cancel the backoff.
    backoff_until: Option<Instant>,
    /// The end of the cooldown after a comparison. It limits the load when statement-based writes
    /// keep creating suspects.
    cooldown_until: Option<Instant>,
    /// The replicas that were available at the previous poll.
    available: BTreeSet<NodeId>,
}

impl PostDdlCheckState {
    /// Shortens the backoff when a replica has become available.
    ///
    /// A comparison during which a replica failed consists mostly of timeouts. A backoff that is proportional to them
    /// would leave the returning replica unchecked for minutes.
    fn update_available(&mut self, available: BTreeSet<NodeId>) {
        if !available.is_subset(&self.available) {
            (self.failed_rounds, self.backoff_until) = (0, None);
            let latest = Instant::now() + COOLDOWN_AFTER_RETURN_MAX;
            self.cooldown_until = self.cooldown_until.map(|until| until.min(latest));
        }
        self.available = available;
    }
}

/// The result of comparing all suspect tables on a set of replicas.
#[derive(Default)]
struct ReplicaComparisonSummary {
    /// The replicas on which every suspect table matched the primary's.
    equal: BTreeSet<NodeId>,
    /// The replicas that differ, each with the first differing table and a description of the
    /// mismatch.
    mismatches: BTreeMap<NodeId, (String, String)>,
    /// Replicas that were skipped from some table on, because they had failed or fallen behind.
    became_unavailable: BTreeSet<NodeId>,
}

impl<N: Net> ConsistencyChecker<N> {
    /// Runs the check after DDL while this node is the primary, and otherwise copies the primary's
    /// pending checks. Saves them to disk in both cases.
    pub(super) async fn compare_after_ddl(self, mut saved: ConsistencyChecksSnapshot) {
        let mut saved_at = Instant::now();
        let mut state = PostDdlCheckState::default();
        loop {
            // Poll faster while a replica is known to differ, so that it does not appear healthy in
            // the meantime.
            let interval = match state.mismatches.is_empty() {
                true => POLL_INTERVAL,
                false => FAST_POLL_INTERVAL,
            };
            tokio::time::sleep(interval).await;
            match self.serving_epoch() {
                Ok(epoch) => {
                    if let Err(error) = self.run_ddl_check_step(epoch, &mut state).await {
                        tracing::debug!(error = %error_chain(&error), "consistency check after DDL postponed");
                    }
                }
                Err(_) => self.sync_from_primary(),
            }
            let current = self.context.shared.pending_checks.borrow().snapshot();
            let must_save_now = current.open != saved.open
                || current.late != saved.late
                || current.checkpoint.mismatch != saved.checkpoint.mismatch
                || current.checkpoint.actions_ms != saved.checkpoint.actions_ms;
            if must_save_now || current != saved && saved_at.elapsed() > SAVE_INTERVAL {
                saved = pending_checks::save_in_background(&self.context);
                saved_at = Instant::now();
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
        let view = self.context.cluster_view();
        let others = other_servers(&view, self.context.node());
        if state.epoch != Some(epoch) {
            *state = self.begin_epoch(epoch, &others).await?;
        }
        // Every relevant statement up to this index was recorded before it was accepted.
        let applied = *self.context.consensus.applied().borrow();
        let mut new = None;
        pending.send_modify(|pending| {
            pending.set_scanned_to(applied);
            new = pending.take_new();
        });
        if let Some(new) = new {
            for id in &others {
                state.unchecked.entry(*id).or_default().merge(&new);
            }
            state.clones.clear();
            (state.failed_rounds, state.backoff_until) = (0, None);
        }
        for id in &others {
            self.schedule_late_values(*id, state);
        }
        state.mismatches.retain(|id, _| others.contains(id));
        state.unchecked.retain(|id, _| others.contains(id));
        // A node that is being cloned must be checked again, because its donor may differ too.
        let open = pending.borrow().unresolved().clone();
        let is_cloning = |id: &&NodeId| {
            view.nodes
                .get(*id)
                .is_some_and(|node| node.role == Role::Cloning)
        };
        for id in others
            .iter()
            .filter(is_cloning)
            .filter(|_| !open.is_empty())
        {
            state.unchecked.entry(*id).or_default().merge(&open);
        }
        self.publish_pending(state);
        state.update_available(available_replicas(&view));
        let ready = comparable_replicas(&state.unchecked, &view);
        let is_back = |id: &NodeId| ready.contains(id) || !state.unchecked.contains_key(id);
        if let Some((id, since)) = &state.last_clone
            && !is_back(id)
            && since.elapsed() < CLONE_WAIT_MAX
        {
            // The cloned replica is not replicating yet, and a second clone could leave no failover
            // candidate.
            return Ok(());
        }
        // Prefer the replica that a switchover is waiting for, including its comparison after a
        // clone.
        let wanted = pending
            .borrow()
            .priority_node
            .filter(|id| ready.contains(id));
        let differs = |id: &NodeId| state.mismatches.contains_key(id);
        let next_replica = wanted.or_else(|| ready.iter().copied().find(differs));
        if let Some(node) = next_replica.filter(differs) {
            self.request_replica_clone(node, state).await;
            return Ok(());
        }
        let mut until = state.cooldown_until.iter().chain(&state.backoff_until);
        if ready.is_empty() || until.any(|until| Instant::now() < *until) {
            return Ok(());
        }
        let started = Instant::now();
        let summary = self.compare_suspects(&state.unchecked, &ready).await?;
        // A replica may have failed and returned between two polls.
        let lost = &summary.became_unavailable;
        state.available.retain(|id| !lost.contains(id));
        self.record_comparison(state, summary, started).await;
        Ok(())
    }

    /// Schedules every open table for all replicas: one that matched the previous primary need not match this one.
    async fn begin_epoch(
        &self,
        epoch: Epoch,
        others: &[NodeId],
    ) -> Result<PostDdlCheckState, PostDdlConsistencyCheckError> {
        let pending = &self.context.shared.pending_checks;
        self.scan_log_for_ddl().await?;
        pending.send_modify(|pending| pending.begin_epoch());
        let open = pending.borrow().unresolved().clone();
        let unchecked = others.iter().filter(|_| !open.is_empty());
        Ok(PostDdlCheckState {
            epoch: Some(epoch),
            unchecked: unchecked.map(|id| (*id, open.clone())).collect(),
            ..PostDdlCheckState::default()
        })
    }

    /// Schedules the suspects that a replica reports having computed while catching up, possibly
    /// after the other replicas were compared.
    fn schedule_late_values(&self, id: NodeId, state: &mut PostDdlCheckState) {
        let reported = self.context.shared.peer_state(id);
        let Some(late) = reported.and_then(|reported| reported.late.clone()) else {
            return;
        };
        let is_known = state.late.get(&id) == Some(&late);
        if is_known
            || self
                .context
                .shared
                .pending_checks
                .borrow()
                .is_compared(id, &late)
        {
            return;
        }
        let unchecked = state.unchecked.entry(id).or_default();
        unchecked.merge(&late.suspects);
        state.late.insert(id, late);
        (state.failed_rounds, state.backoff_until) = (0, None);
    }

    /// Updates the pending checks and the backoff with the result of a comparison that started at
    /// `started`.
    async fn record_comparison(
        &self,
        state: &mut PostDdlCheckState,
        summary: ReplicaComparisonSummary,
        started: Instant,
    ) {
        let pending = &self.context.shared.pending_checks;
        if !pending.borrow().tables_moved() {
            let equal = &summary.equal;
            state.unchecked.retain(|id, _| !equal.contains(id));
            state.clones.retain(|id, _| !equal.contains(id));
            let (is_equal, rest) = std::mem::take(&mut state.late)
                .into_iter()
                .partition(|(id, _)| equal.contains(id));
            state.late = rest;
            pending.send_modify(|pending| pending.set_compared(is_equal));
            self.publish_pending(state);
        }
        state.failed_rounds = match summary.equal.is_empty() {
            true => state.failed_rounds.saturating_add(1),
            false => 0,
        };
        let backoff = POLL_INTERVAL * 2_u32.pow(state.failed_rounds.min(8));
        state.backoff_until = Some(Instant::now() + backoff.min(BACKOFF_MAX));
        state.cooldown_until = Some(Instant::now() + started.elapsed() * COOLDOWN_FACTOR);
        state.mismatches = summary.mismatches;
        if !state.mismatches.is_empty() {
            // Let the nodes learn which replicas differ, so that none of those is chosen as a clone
            // donor.
            tokio::time::sleep(POLL_INTERVAL * 2).await;
        }
    }

    /// Asks a differing replica to clone, unless repairs are not allowed now or it has reached
    /// [`CLONES_MAX`].
    async fn request_replica_clone(&self, node: NodeId, state: &mut PostDdlCheckState) {
        let Some((table, difference)) = state.mismatches.remove(&node) else {
            return;
        };
        let is_outvoted = !self.context.shared.mismatched_tables.borrow().is_empty();
        let may_clone = self.context.config.verify.repair
            && !is_outvoted
            && self.context.cluster_view().has_other_candidate(node);
        if !may_clone {
            // The difference has been reported. The next comparison finds it again.
            return;
        }
        let clones = state.clones.entry(node).or_default();
        if *clones == CLONES_MAX {
            tracing::error!(
                %node,
                table,
                clones = CLONES_MAX,
                difference = %difference,
                "a replica's table differs even after repeated clones; not cloning it again"
            );
            return;
        }
        *clones += 1;
        state.last_clone = Some((node, Instant::now()));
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
        (state.cooldown_until, state.backoff_until) = (None, None);
    }

    /// Publishes the suspects and replicas that are still unchecked. Other nodes save the suspects,
    /// and a switchover avoids those replicas.
    fn publish_pending(&self, state: &PostDdlCheckState) {
        let mut open = PossiblyDivergedTables::default();
        for suspects in state.unchecked.values() {
            open.merge(suspects);
        }
        let nodes = state.unchecked.keys().copied().collect();
        self.context
            .shared
            .pending_checks
            .send_modify(|pending| pending.set_unresolved(open, nodes));
    }

    /// Compares the suspect tables of `nodes` with the primary's.
    async fn compare_suspects(
        &self,
        unchecked: &BTreeMap<NodeId, PossiblyDivergedTables>,
        nodes: &[NodeId],
    ) -> Result<ReplicaComparisonSummary, PostDdlConsistencyCheckError> {
        let mut suspects = PossiblyDivergedTables::default();
        for (_, node_suspects) in unchecked.iter().filter(|(id, _)| nodes.contains(id)) {
            suspects.merge(node_suspects);
        }
        let mut session = self.session().await?;
        let proposed = self
            .context
            .shared
            .pending_checks
            .borrow()
            .proposed()
            .clone();
        if !with_timeout(OPERATION_TIMEOUT, session.wait_for_gtids(&proposed, 1.0)).await? {
            return Err(PostDdlConsistencyCheckError::NotExecuted);
        }
        let tables =
            with_timeout(OPERATION_TIMEOUT, session.list_suspect_tables(&suspects)).await?;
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
                        let mismatch = (outcome.table.clone(), difference.clone());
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

/// Returns all other nodes that have a mysqld.
fn other_servers(view: &ClusterView, own: NodeId) -> Vec<NodeId> {
    let others = view.nodes.iter();
    let others = others.filter(|(id, node)| **id != own && node.role != Role::Witness);
    others.map(|(id, _)| *id).collect()
}

/// Returns the replicas with pending checks that can be compared now.
///
/// Returns none while any server is being cloned or repaired: the others must stay in service, so
/// that a further failure still leaves a failover candidate. Lagging replicas are excluded, because
/// they would block the writers of each table in vain, for minutes in total.
fn comparable_replicas(
    unchecked: &BTreeMap<NodeId, PossiblyDivergedTables>,
    view: &ClusterView,
) -> Vec<NodeId> {
    let is_being_replaced = |role| matches!(role, Role::Cloning | Role::Repairing);
    if view.nodes.values().any(|node| is_being_replaced(node.role)) {
        return Vec::new();
    }
    let available = available_replicas(view).into_iter();
    available.filter(|id| unchecked.contains_key(id)).collect()
}

/// Returns the replicas that are healthy and not lagging.
fn available_replicas(view: &ClusterView) -> BTreeSet<NodeId> {
    let nodes = view.nodes.iter();
    let nodes =
        nodes.filter(|(_, node)| node.role == Role::Replica && node.healthy && !node.is_stale);
    nodes.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;

    use super::*;
    use crate::testing::{cluster, node};

    #[test]
    fn only_returning_replica_shortens_backoff() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let later = Some(Instant::now() + BACKOFF_MAX);
        let mut state = PostDdlCheckState {
            available: nodes(&[2, 3]),
            backoff_until: later,
            cooldown_until: later,
            ..PostDdlCheckState::default()
        };
        state.update_available(nodes(&[3]));
        assert_eq!((state.backoff_until, state.cooldown_until), (later, later));
        state.update_available(nodes(&[2, 3]));
        assert_eq!(state.backoff_until, None);
        assert!(state.cooldown_until <= Some(Instant::now() + COOLDOWN_AFTER_RETURN_MAX));
    }

    #[test]
    fn compares_healthy_replicas_unless_one_is_cloning() {
        let mut view = cluster([
            node(Role::Primary, true),
            node(Role::Replica, true),
            node(Role::Replica, false),
            node(Role::Replica, true),
        ]);
        view.primary = Some(NodeId(1));
        let unchecked = [2, 3]
            .map(|id| (NodeId(id), PossiblyDivergedTables::default()))
            .into();
        assert_eq!(comparable_replicas(&unchecked, &view), [NodeId(2)]);
        let lagging = NodeView {
            is_stale: true,
            ..node(Role::Replica, true)
        };
        view.nodes.insert(NodeId(3), lagging);
        assert_eq!(comparable_replicas(&unchecked, &view), [NodeId(2)]);
        view.nodes.insert(NodeId(3), node(Role::Cloning, true));
        assert_eq!(comparable_replicas(&unchecked, &view), []);
    }
}
