//! Compares tables by itself when each server has computed rows of them: `ALTER TABLE … ADD id INT
//! AUTO_INCREMENT` numbers the rows of a table without a key in the order that a server happens to have them in.
//! Later changes by these numbers would hit other rows. The same goes for what a session with
//! `binlog_format=STATEMENT` wrote, and for full-text indexes. A replica that differs is cloned.
//!
//! The servers do not vote here: clients have seen the primary's values, and later transactions refer to them. The other
//! rules for repairs apply. The old data is kept, the last candidate is never cloned, and a primary that the background
//! check has outvoted has no replica cloned.
//!
//! A primary notes such statements before they can be accepted, and a new one looks for them in the log, from where
//! the one before had looked. Which tables they are is asked of the server, by the time of their definition.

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
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// By then a replica that was told to be cloned says that it is.
const TOLD: Duration = Duration::from_secs(5);
/// A replica that is not back by then holds up no other one.
const REPLACED_MAX: Duration = Duration::from_secs(600);
/// What cannot be compared is tried again after a longer and longer time.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause before a returning replica is compared. It is not zero, because a replica may return repeatedly.
const REST_AFTER_RETURN_MAX: Duration = Duration::from_secs(10);
/// So often a replica is cloned for one statement. Then a clone does not help, and somebody must look.
const CLONES_MAX: u32 = 3;
/// A replica that differs is cloned at the latest when the comparison of all tables has taken so long.
const CLONE_AFTER: Duration = Duration::from_secs(10);
/// So much time passes between two writes of the file for the sake of the place in the log alone: a start reads the log from there.
const KEEP: Duration = Duration::from_secs(60);

/// What a primary knows of the others in its epoch.
#[derive(Default)]
struct Progress {
    epoch: Option<Epoch>,
    /// For each node what may differ there.
    left: BTreeMap<NodeId, Suspects>,
    /// What of it they computed late.
    late: BTreeMap<NodeId, Late>,
    /// Those that are known to differ, with a table and how it does: they are cloned one after the other.
    different: BTreeMap<NodeId, (String, String)>,
    clones: BTreeMap<NodeId, u32>,
    /// The one that was told last to be cloned.
    replaced: Option<(NodeId, Instant)>,
    /// How often in a row nothing came of it.
    vain: u32,
    /// Until then it is not tried again, unless there is something new.
    waits_until: Option<Instant>,
    /// Tables may be written by statements all the time.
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

/// What a comparison of all suspects came to.
#[derive(Default)]
struct Compared {
    /// Each of their tables was seen to be equal there.
    equal: BTreeSet<NodeId>,
    /// Table, and how it differs.
    different: BTreeMap<NodeId, (String, String)>,
    /// Replicas that were skipped from some table on, because they had failed or fallen behind.
    became_unavailable: BTreeSet<NodeId>,
}

impl<N: Net> Verifier<N> {
    pub(super) async fn compare_after_ddl(self, mut kept: Kept) {
        let mut kept_at = Instant::now();
        let mut progress = Progress::default();
        loop {
            // One that is known to differ is not to pass for whole in between.
            let look = match progress.different.is_empty() {
                true => LOOK,
                false => LOOK_AGAIN,
            };
            tokio::time::sleep(look).await;
            match self.serves() {
                Ok(epoch) => {
                    if let Err(why) = self.go_on(epoch, &mut progress).await {
                        tracing::debug!("tables that each server computed wait: {why}");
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

    async fn go_on(&self, epoch: Epoch, progress: &mut Progress) -> Result<(), String> {
        let due = &self.context.latest.due;
        let view = self.context.cluster_view();
        let others = others(&view, self.context.node());
        if progress.epoch != Some(epoch) {
            *progress = self.begin_epoch(epoch, &others).await?;
        }
        // Everything up to here was noted before it was accepted.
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
        // A copy is of a server that may differ itself.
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
            // It does not replicate yet, and another clone would leave nobody to take over.
            return Ok(());
        }
        // Whoever is waited for comes first, also to be compared once it was cloned.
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

    /// Takes up what a replica computed when others were compared already.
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

    /// Keeps what came of a comparison.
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
            // By then it is known which others differ: they are no good donors.
            tokio::time::sleep(LOOK * 2).await;
        }
    }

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
            tracing::error!(%node, table, "still not equal after {CLONES_MAX} clones, so it stays as it is: {how}");
            return;
        }
        *clones += 1;
        progress.replaced = Some((node, Instant::now()));
        tracing::warn!(%node, table, "a statement came out otherwise on a replica, which is cloned");
        self.tell_verdict(node, &table, &how, true).await;
        let mut view = self.context.roles.view();
        let obeys = view.wait_for(|view| {
            let node = view.nodes.get(&node);
            node.is_none_or(|node| node.role != Role::Replica)
        });
        let _ = timeout(TOLD, obeys).await;
        (progress.rests_until, progress.waits_until) = (None, None);
    }

    /// Other nodes keep what is still open, and a switchover avoids these nodes.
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

    /// Compares the suspects of these nodes with this one's.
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
            return Err("the statement is not executed yet".to_owned());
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
            // None at all: it is gone.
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

/// Each other node with a server.
fn others(view: &ClusterView, own: NodeId) -> Vec<NodeId> {
    let others = view.nodes.iter();
    let others = others.filter(|(id, node)| **id != own && node.role != Role::Witness);
    others.map(|(id, _)| *id).collect()
}

/// Those that can be compared. None while a server is replaced: the others stay, so that one failure more leaves
/// somebody to take over. One that lags far would hold up the writers of each table in vain, for minutes in all.
fn ready(left: &BTreeMap<NodeId, Suspects>, view: &ClusterView) -> Vec<NodeId> {
    let replaced = |role| matches!(role, Role::Cloning | Role::Repairing);
    if view.nodes.values().any(|node| replaced(node.role)) {
        return Vec::new();
    }
    let available = available(view).into_iter();
    available.filter(|id| left.contains_key(id)).collect()
}

/// The replicas that are healthy and not lagging.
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
