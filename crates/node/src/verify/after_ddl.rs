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

use quorate_mysqld::{BaseTable, Suspects};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::time::{Instant, timeout};

use super::verdicts::Verdict;
use super::{BEFORE_NEXT_TRY, REST, STEP_MAX, TRIES, Verifier, remembered, within};
use crate::findings::due::{Kept, Late};

const LOOK: Duration = Duration::from_millis(500);
/// The poll interval while a replica is known to differ.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// How long to wait for a replica to leave the replica role after it was asked to clone.
const TOLD: Duration = Duration::from_secs(5);
/// How long a replica that is being cloned may delay the checks and clones of the other replicas.
const REPLACED_MAX: Duration = Duration::from_secs(600);
/// The upper limit of the exponential backoff after comparisons in which no replica matched.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause before a returning replica is compared. It is not zero, because a replica may return repeatedly.
const REST_AFTER_RETURN_MAX: Duration = Duration::from_secs(10);
/// The maximum number of times that a replica is cloned for one statement. If it still differs, an
/// operator must investigate.
const CLONES_MAX: u32 = 3;
/// Once a comparison has run this long and found a mismatch, it skips the remaining tables so that
/// the clone can start.
const CLONE_AFTER: Duration = Duration::from_secs(10);
/// The minimum interval between writes of the state file when only positions have changed, such as
/// the log index from which a restarted node resumes its scan.
const KEEP: Duration = Duration::from_secs(60);

/// The state of the check after DDL, which the primary keeps for one epoch.
#[derive(Default)]
struct Progress {
    epoch: Option<Epoch>,
    /// For each replica, the suspect tables that still have to be compared.
    left: BTreeMap<NodeId, Suspects>,
    /// For each replica, the suspects that it reported after computing them while catching up with
    /// the log.
    late: BTreeMap<NodeId, Late>,
    /// The replicas that are known to differ, each with a table and a description of the mismatch.
    /// They are cloned one at a time.
    different: BTreeMap<NodeId, (String, String)>,
    clones: BTreeMap<NodeId, u32>,
    /// The replica that was most recently asked to clone, and the time of the request.
    replaced: Option<(NodeId, Instant)>,
    /// The number of consecutive comparisons in which no replica matched.
    vain: u32,
    /// The end of the retry backoff. New suspects cancel the backoff.
    waits_until: Option<Instant>,
    /// The end of the cooldown after a comparison. It limits the load when statement-based writes
    /// keep creating suspects.
    rests_until: Option<Instant>,
    /// The replicas that were available at the previous poll.
    available: BTreeSet<NodeId>,
}

impl Progress {
    /// Shortens the backoff when a replica has become available.
    ///
    /// A comparison during which a replica failed consists mostly of timeouts. A backoff that is proportional to them
    /// would leave the returning replica unchecked for minutes.
    fn note_available(&mut self, available: BTreeSet<NodeId>) {
        if !available.is_subset(&self.available) {
            (self.vain, self.waits_until) = (0, None);
            let latest = Instant::now() + REST_AFTER_RETURN_MAX;
            self.rests_until = self.rests_until.map(|until| until.min(latest));
        }
        self.available = available;
    }
}

/// The result of comparing all suspect tables on a set of replicas.
#[derive(Default)]
struct Compared {
    /// The replicas on which every suspect table matched the primary's.
    equal: BTreeSet<NodeId>,
    /// The replicas that differ, each with the first differing table and a description of the
    /// mismatch.
    different: BTreeMap<NodeId, (String, String)>,
    /// Replicas that were skipped from some table on, because they had failed or fallen behind.
    became_unavailable: BTreeSet<NodeId>,
}

impl<N: Net> Verifier<N> {
    /// Runs the check after DDL while this node is the primary, and otherwise copies the primary's
    /// pending checks. Saves them to disk in both cases.
    pub(super) async fn compare_after_ddl(self, mut kept: Kept) {
        let mut kept_at = Instant::now();
        let mut progress = Progress::default();
        loop {
            // Poll faster while a replica is known to differ, so that it does not appear healthy in
            // the meantime.
            let look = match progress.different.is_empty() {
                true => LOOK,
                false => LOOK_AGAIN,
            };
            tokio::time::sleep(look).await;
            match self.serves() {
                Ok(epoch) => {
                    if let Err(why) = self.go_on(epoch, &mut progress).await {
                        tracing::debug!(error = %why, "consistency check after DDL postponed");
                    }
                }
                Err(_) => self.hear_the_primary(),
            }
            let now = self.context.latest.due.borrow().kept();
            let is_news = now.open != kept.open
                || now.late != kept.late
                || now.checkpoint.mismatch != kept.checkpoint.mismatch
                || now.checkpoint.actions_ms != kept.checkpoint.actions_ms;
            if is_news || now != kept && kept_at.elapsed() > KEEP {
                kept = remembered::keep(&self.context);
                kept_at = Instant::now();
            }
        }
    }

    /// Runs one iteration on the primary: collects new suspects, then either clones a differing
    /// replica or runs a comparison.
    async fn go_on(&self, epoch: Epoch, progress: &mut Progress) -> Result<(), String> {
        let due = &self.context.latest.due;
        let view = self.context.cluster_view();
        let others = others(&view, self.context.node());
        if progress.epoch != Some(epoch) {
            *progress = self.begin_epoch(epoch, &others).await?;
        }
        // Every relevant statement up to this index was recorded before it was accepted.
        let applied = *self.context.consensus.applied().borrow();
        let mut new = None;
        due.send_modify(|due| {
            due.set_looked_to(applied);
            new = due.take_new();
        });
        if let Some(new) = new {
            for id in &others {
                progress.left.entry(*id).or_default().merge(&new);
            }
            progress.clones.clear();
            (progress.vain, progress.waits_until) = (0, None);
        }
        for id in &others {
            self.hear_late(*id, view.nodes.get(id), progress);
        }
        progress.different.retain(|id, _| others.contains(id));
        progress.left.retain(|id, _| others.contains(id));
        // A node that is being cloned must be checked again, because its donor may differ too.
        let open = due.borrow().open().clone();
        let copied = |id: &&NodeId| {
            view.nodes
                .get(*id)
                .is_some_and(|node| node.role == Role::Cloning)
        };
        for id in others.iter().filter(copied).filter(|_| !open.is_empty()) {
            progress.left.entry(*id).or_default().merge(&open);
        }
        self.tell_open(progress);
        progress.note_available(available(&view));
        let ready = ready(&progress.left, &view);
        let is_back = |id: &NodeId| ready.contains(id) || !progress.left.contains_key(id);
        if let Some((id, since)) = &progress.replaced
            && !is_back(id)
            && since.elapsed() < REPLACED_MAX
        {
            // The cloned replica is not replicating yet, and a second clone could leave no failover
            // candidate.
            return Ok(());
        }
        // Prefer the replica that a switchover is waiting for, including its comparison after a
        // clone.
        let wanted = due.borrow().wanted.filter(|id| ready.contains(id));
        let differs = |id: &NodeId| progress.different.contains_key(id);
        let known = wanted.or_else(|| ready.iter().copied().find(differs));
        if let Some(node) = known.filter(differs) {
            self.have_cloned(node, progress).await;
            return Ok(());
        }
        let mut until = progress.rests_until.iter().chain(&progress.waits_until);
        if ready.is_empty() || until.any(|until| Instant::now() < *until) {
            return Ok(());
        }
        let began = Instant::now();
        let compared = self.compare_suspects(&progress.left, &ready).await?;
        // A replica may have failed and returned between two polls.
        let lost = &compared.became_unavailable;
        progress.available.retain(|id| !lost.contains(id));
        self.conclude(progress, compared, began).await;
        Ok(())
    }

    /// Schedules every open table for all replicas: one that matched the previous primary need not match this one.
    async fn begin_epoch(&self, epoch: Epoch, others: &[NodeId]) -> Result<Progress, String> {
        let due = &self.context.latest.due;
        self.look_back().await?;
        due.send_modify(|due| due.begin_epoch());
        let open = due.borrow().open().clone();
        let left = others.iter().filter(|_| !open.is_empty());
        Ok(Progress {
            epoch: Some(epoch),
            left: left.map(|id| (*id, open.clone())).collect(),
            ..Progress::default()
        })
    }

    /// Schedules the suspects that a replica reports having computed while catching up, possibly
    /// after the other replicas were compared.
    fn hear_late(&self, id: NodeId, node: Option<&NodeView>, progress: &mut Progress) {
        let Some(late) = node.and_then(Late::told) else {
            return;
        };
        let is_known = progress.late.get(&id) == Some(&late);
        if is_known || self.context.latest.due.borrow().is_compared(id, &late) {
            return;
        }
        let left = progress.left.entry(id).or_default();
        left.merge(&late.suspects);
        progress.late.insert(id, late);
        (progress.vain, progress.waits_until) = (0, None);
    }

    /// Updates the pending checks and the backoff with the result of a comparison that started at
    /// `began`.
    async fn conclude(&self, progress: &mut Progress, compared: Compared, began: Instant) {
        let due = &self.context.latest.due;
        if !due.borrow().moved() {
            let equal = &compared.equal;
            progress.left.retain(|id, _| !equal.contains(id));
            progress.clones.retain(|id, _| !equal.contains(id));
            let (is_equal, rest) = std::mem::take(&mut progress.late)
                .into_iter()
                .partition(|(id, _)| equal.contains(id));
            progress.late = rest;
            due.send_modify(|due| due.set_compared(is_equal));
            self.tell_open(progress);
        }
        progress.vain = match compared.equal.is_empty() {
            true => progress.vain.saturating_add(1),
            false => 0,
        };
        let longer = LOOK * 2_u32.pow(progress.vain.min(8));
        progress.waits_until = Some(Instant::now() + longer.min(PAUSE_MAX));
        progress.rests_until = Some(Instant::now() + began.elapsed() * REST);
        progress.different = compared.different;
        if !progress.different.is_empty() {
            // Let the nodes learn which replicas differ, so that none of those is chosen as a clone
            // donor.
            tokio::time::sleep(LOOK * 2).await;
        }
    }

    /// Asks a differing replica to clone, unless repairs are not allowed now or it has reached
    /// [`CLONES_MAX`].
    async fn have_cloned(&self, node: NodeId, progress: &mut Progress) {
        let Some((table, how)) = progress.different.remove(&node) else {
            return;
        };
        let is_outvoted = !self.context.latest.differs.borrow().is_empty();
        let may_clone = self.context.config.verify.repair
            && !is_outvoted
            && self.context.cluster_view().has_other_candidate(node);
        if !may_clone {
            // The difference has been reported. The next comparison finds it again.
            return;
        }
        let clones = progress.clones.entry(node).or_default();
        if *clones == CLONES_MAX {
            tracing::error!(%node, table, clones = CLONES_MAX, difference = %how, "a replica's table differs even after repeated clones; not cloning it again");
            return;
        }
        *clones += 1;
        progress.replaced = Some((node, Instant::now()));
        tracing::warn!(%node, table, "a statement produced different data on a replica; requesting a clone");
        self.tell_verdict(node, &table, &how, true).await;
        let mut view = self.context.roles.view();
        let obeys = view.wait_for(|view| {
            let node = view.nodes.get(&node);
            node.is_none_or(|node| node.role != Role::Replica)
        });
        let _ = timeout(TOLD, obeys).await;
        (progress.rests_until, progress.waits_until) = (None, None);
    }

    /// Publishes the suspects and replicas that are still unchecked. Other nodes save the suspects,
    /// and a switchover avoids those replicas.
    fn tell_open(&self, progress: &Progress) {
        let mut open = Suspects::default();
        for suspects in progress.left.values() {
            open.merge(suspects);
        }
        let nodes = progress.left.keys().copied().collect();
        self.context
            .latest
            .due
            .send_modify(|due| due.set_open(open, nodes));
    }

    /// Compares the suspect tables of `nodes` with the primary's.
    async fn compare_suspects(
        &self,
        left: &BTreeMap<NodeId, Suspects>,
        nodes: &[NodeId],
    ) -> Result<Compared, String> {
        let mut suspects = Suspects::default();
        for (_, of_node) in left.iter().filter(|(id, _)| nodes.contains(id)) {
            suspects.merge(of_node);
        }
        let mut session = self.session().await?;
        let proposed = self.context.latest.due.borrow().proposed().clone();
        if !within(STEP_MAX, session.executes(&proposed, 1.0)).await? {
            return Err("the primary's mysqld has not executed the statement yet".to_owned());
        }
        let tables = within(STEP_MAX, session.suspects(&suspects)).await?;
        drop(session);
        let began = Instant::now();
        let mut compared = Compared {
            equal: nodes.iter().copied().collect(),
            ..Compared::default()
        };
        for table in &tables {
            self.compare_suspect(table, nodes, &mut compared).await;
            self.serves()?;
            if !compared.different.is_empty() && began.elapsed() > CLONE_AFTER {
                compared.equal.clear();
                break;
            }
        }
        Ok(compared)
    }

    async fn compare_suspect(&self, table: &BaseTable, nodes: &[NodeId], compared: &mut Compared) {
        let mut open = nodes.to_vec();
        for tries_left in (0..TRIES).rev() {
            let available = available(&self.context.cluster_view());
            for id in nodes.iter().filter(|id| !available.contains(id)) {
                compared.became_unavailable.insert(*id);
                compared.equal.remove(id);
            }
            open.retain(|id| !compared.became_unavailable.contains(id));
            if open.is_empty() {
                break;
            }
            let turn = self.turns.table.lock().await;
            let outcomes = self.table(table, &open).await;
            drop(turn);
            // No results at all mean that the table was dropped.
            open.clear();
            for outcome in &outcomes {
                match &outcome.verdict {
                    Verdict::Equal => {}
                    Verdict::Differs(how) => {
                        compared.equal.remove(&outcome.node);
                        let what = (outcome.table.clone(), how.clone());
                        compared.different.entry(outcome.node).or_insert(what);
                    }
                    Verdict::NotCompared(_) => open.push(outcome.node),
                }
            }
            self.report(outcomes, None).await;
            if open.is_empty() || tries_left == 0 {
                break;
            }
            tokio::time::sleep(BEFORE_NEXT_TRY).await;
        }
        compared.equal.retain(|id| !open.contains(id));
    }
}

/// Returns all other nodes that have a mysqld.
fn others(view: &ClusterView, own: NodeId) -> Vec<NodeId> {
    let others = view.nodes.iter();
    let others = others.filter(|(id, node)| **id != own && node.role != Role::Witness);
    others.map(|(id, _)| *id).collect()
}

/// Returns the replicas with pending checks that can be compared now.
///
/// Returns none while any server is being cloned or repaired: the others must stay in service, so
/// that a further failure still leaves a failover candidate. Lagging replicas are excluded, because
/// they would block the writers of each table in vain, for minutes in total.
fn ready(left: &BTreeMap<NodeId, Suspects>, view: &ClusterView) -> Vec<NodeId> {
    let replaced = |role| matches!(role, Role::Cloning | Role::Repairing);
    if view.nodes.values().any(|node| replaced(node.role)) {
        return Vec::new();
    }
    let available = available(view).into_iter();
    available.filter(|id| left.contains_key(id)).collect()
}

/// Returns the replicas that are healthy and not lagging.
fn available(view: &ClusterView) -> BTreeSet<NodeId> {
    let nodes = view.nodes.iter();
    let nodes =
        nodes.filter(|(_, node)| node.role == Role::Replica && node.healthy && !node.is_stale);
    nodes.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node};

    #[test]
    fn a_returning_replica_shortens_the_backoff_and_a_failing_one_does_not() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let later = Some(Instant::now() + PAUSE_MAX);
        let mut progress = Progress {
            available: nodes(&[2, 3]),
            waits_until: later,
            rests_until: later,
            ..Progress::default()
        };
        progress.note_available(nodes(&[3]));
        assert_eq!((progress.waits_until, progress.rests_until), (later, later));
        progress.note_available(nodes(&[2, 3]));
        assert_eq!(progress.waits_until, None);
        assert!(progress.rests_until <= Some(Instant::now() + REST_AFTER_RETURN_MAX));
    }

    #[test]
    fn healthy_replicas_are_compared_and_none_while_one_is_replaced() {
        let mut view = cluster([
            node(Role::Primary, true),
            node(Role::Replica, true),
            node(Role::Replica, false),
            node(Role::Replica, true),
        ]);
        view.primary = Some(NodeId(1));
        let left = [2, 3].map(|id| (NodeId(id), Suspects::default())).into();
        assert_eq!(ready(&left, &view), [NodeId(2)]);
        let lags = NodeView {
            is_stale: true,
            ..node(Role::Replica, true)
        };
        view.nodes.insert(NodeId(3), lags);
        assert_eq!(ready(&left, &view), [NodeId(2)]);
        view.nodes.insert(NodeId(3), node(Role::Cloning, true));
        assert_eq!(ready(&left, &view), []);
    }
}
