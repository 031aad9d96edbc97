//! The primary's side of a repair: compares marked replicas again, and has those that differ cloned, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_mysqld::PossiblyDivergedTables;
use quorate_proxy::ClusterWatch;
use quorate_types::{ClusterView, NodeId, Role, error_chain};
use quorate_wire::v1::{DataMark, VerdictRequest};
use tokio::time::{Instant, sleep, timeout};

use super::error::PostDdlConsistencyCheckError;
use super::findings::{ComparedObject, Finding};
use super::obstacle::{MarksByNode, RepairObstacle, marks_to_repair, reported_marks};
use super::results::{TableComparison, TableComparisonResult};
use super::{ConsistencyChecker, with_listing_timeout};
use crate::core::shared_state::data_marks::MarkKind;
use crate::core::shared_state::warnings::WarningKind;
use crate::history::json::HistoryEventKind;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The age from which a difference causes a clone. By then, all nodes have reported their marks of that comparison.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// How long a replica may take to start its clone.
const CLONE_START_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest pause before a refused request or a failed comparison is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);
/// After a comparison, the next one waits for this multiple of its duration.
const COOLDOWN_FACTOR: u32 = 4;
/// The shortest pause before a known difference is compared again, unless passes are more frequent.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A replica's answer to the last request for a clone.
struct CloneRequest {
    sent_at: Instant,
    refusal: Option<String>,
}

fn object_of(mark: &DataMark) -> ComparedObject {
    (MarkKind::new(mark.is_definition), mark.name.clone())
}

impl ConsistencyChecker {
    pub(super) async fn repair_marked_replicas(self) {
        let repair = || async {
            tokio::join!(self.clone_replicas(), self.recheck_replicas());
        };
        self.while_primary(repair).await;
    }

    /// Requests the clones, and names the obstacles in the status.
    async fn clone_replicas(&self) {
        let context = &self.context;
        let mut requests: BTreeMap<NodeId, CloneRequest> = BTreeMap::new();
        loop {
            let (all, view) = (reported_marks(context), context.cluster_view());
            let is_marked = |node: &NodeId| all.get(node).is_some_and(|own| !own.marks.is_empty());
            requests.retain(|node, _| is_marked(node));
            self.track_marks(&view, &all);
            let (mut ready, mut obstacles) = (Vec::new(), Vec::new());
            let replicas = view
                .nodes
                .iter()
                .filter(|(_, node)| node.role == Role::Replica);
            for node in replicas.map(|(id, _)| *id).filter(is_marked) {
                let last = requests.get(&node);
                let obstacle = match self.clone_request(&all, node) {
                    Ok(request) => {
                        let is_due = last.is_none_or(|last| last.sent_at.elapsed() >= RETRY_DELAY);
                        ready.extend(request.filter(|_| is_due).map(|request| (node, request)));
                        last.and_then(|last| last.refusal.clone())
                    }
                    Err(obstacle) => Some(obstacle.to_string()),
                };
                obstacles.extend(obstacle.map(|cause| describe_obstacle(node, &cause, &all)));
            }
            let warning = (!obstacles.is_empty()).then(|| obstacles.join("; "));
            context
                .shared
                .warnings
                .set(WarningKind::RepairBlocked, warning);
            // Prefer the replica that a switchover is waiting for.
            let priority = context.shared.pending_checks.borrow().priority_node;
            let next = ready
                .into_iter()
                .min_by_key(|(node, _)| Some(*node) != priority);
            if let Some((node, request)) = next.filter(|_| !self.is_any_server_cloned(&view)) {
                requests.insert(node, self.request_clone(node, request).await);
            }
            context.clock.sleep_aligned(POLL_INTERVAL).await;
        }
    }

    fn track_marks(&self, view: &ClusterView, all: &MarksByNode) {
        let has_marks = all.values().any(|own| !own.marks.is_empty());
        let pending = &self.context.shared.pending_checks;
        pending.send_if_modified(|pending| {
            std::mem::replace(&mut pending.has_marks, has_marks) != has_marks
        });
        for (id, _) in view
            .nodes
            .iter()
            .filter(|(_, node)| node.role != Role::Replica)
        {
            self.findings.lock().forget_differences(*id);
        }
    }

    /// A permit stays open until its recipient has caught up. Nothing waits for a reporting replica.
    fn is_any_server_cloned(&self, view: &ClusterView) -> bool {
        let recipient = self
            .context
            .applied_state()
            .permits
            .current()
            .map(|(_, permit)| permit.recipient);
        let mut others = view
            .nodes
            .iter()
            .filter(|(_, node)| !node.placement.is_reporting);
        others.any(|(id, node)| node.role == Role::Cloning || recipient == Some(*id))
    }

    /// Returns the request to clone `node`, or `None` if this primary has yet to find one of its differences.
    fn clone_request(
        &self,
        all: &MarksByNode,
        node: NodeId,
    ) -> Result<Option<VerdictRequest>, RepairObstacle> {
        let Ok(epoch) = self.serving_epoch() else {
            return Ok(None);
        };
        let disabled_by = (!self.context.config.verify.repair).then_some("verify.repair is false");
        let is_available = self.member_replicas().available.contains(&node);
        let mut findings = self.findings.lock();
        let findings = findings.of(epoch);
        let found = marks_to_repair(all, node, disabled_by)?
            .into_iter()
            .find_map(|mark| {
                let finding = findings.get(&object_of(mark), node)?;
                Some((mark, finding.difference.clone()?, finding.at))
            });
        let Some((mark, difference, found_at)) = found else {
            let failure = match is_available {
                true => findings.failures.get(&node).cloned(),
                false => Some("the replica is lagging or unhealthy".to_owned()),
            };
            return failure.map_or(Ok(None), |cause| Err(RepairObstacle::NotCompared(cause)));
        };
        Ok(
            (found_at.elapsed() >= PROPAGATION_DELAY).then(|| VerdictRequest {
                table: mark.name.clone(),
                wrong: difference,
                epoch: Some(epoch.into()),
                is_definition: mark.is_definition,
                must_clone: true,
            }),
        )
    }

    async fn request_clone(&self, node: NodeId, request: VerdictRequest) -> CloneRequest {
        let table = request.table.clone();
        let refusal = self.send_verdict(node, request).await.err();
        if refusal.is_none() {
            // Another request needs a new comparison, or it could replace the previous data with a correct copy.
            self.findings.lock().forget_differences(node);
            let mut view = self.context.serving.view();
            let has_started = view.wait_for(|view| {
                let node = view.nodes.get(&node);
                node.is_none_or(|node| node.role != Role::Replica)
            });
            if timeout(CLONE_START_TIMEOUT, has_started).await.is_ok() {
                tracing::warn!(%node, table, "cloning a replica whose data differs");
                self.context.metrics.consistency.repairs.inc();
                let event = format!(
                    "node {node} is being cloned, because {table} differs from the primary's"
                );
                self.context
                    .recent
                    .record_as(HistoryEventKind::Warning, event);
            }
        }
        CloneRequest {
            sent_at: Instant::now(),
            refusal: refusal.map(|status| status.message().to_owned()),
        }
    }

    /// Compares an object that differs on some server on all replicas at once, and on the marked ones periodically.
    async fn recheck_replicas(&self) {
        let config = &self.context.config.verify;
        let interval = match config.every.is_zero() {
            true => RECHECK_INTERVAL,
            false => config.every.min(RECHECK_INTERVAL),
        };
        let duty_pause = |took: Duration| took * 100 / config.duty_percent.max(1);
        let (mut recheck_at, mut search_at) = (Instant::now() + interval, Instant::now());
        loop {
            self.context.clock.sleep_aligned(POLL_INTERVAL).await;
            let started = Instant::now();
            let is_periodic = started >= recheck_at;
            let due = self.objects_to_compare(is_periodic.then_some(interval));
            if due.is_empty() {
                continue;
            }
            let result = self.recheck(&due, started >= search_at).await;
            let took = started.elapsed();
            match result {
                Ok(true) => search_at = Instant::now() + interval.max(duty_pause(took)),
                Ok(false) => {}
                Err(error) => {
                    let causes = due.keys().map(|node| (*node, error_chain(&error)));
                    self.findings.lock().failures.extend(causes);
                }
            }
            if is_periodic {
                recheck_at = Instant::now() + interval.max(duty_pause(took));
            }
            if !self.objects_to_compare(None).is_empty() {
                sleep((took * COOLDOWN_FACTOR).clamp(RETRY_DELAY, RETRY_DELAY_MAX)).await;
            }
        }
    }

    /// Returns the differing objects for which an available replica has no result in this epoch, and its marks whose
    /// result is older than `age_max`.
    fn objects_to_compare(
        &self,
        age_max: Option<Duration>,
    ) -> BTreeMap<NodeId, BTreeSet<ComparedObject>> {
        let (all, mut due) = (reported_marks(&self.context), BTreeMap::new());
        let Ok(epoch) = self.serving_epoch() else {
            return due;
        };
        let mut findings = self.findings.lock();
        let findings = findings.of(epoch);
        for node in self.member_replicas().available {
            let is_old = |finding: &Finding| age_max.is_some_and(|max| finding.at.elapsed() >= max);
            let marks = all.get(&node).into_iter().flat_map(|own| &own.marks);
            let marked: BTreeSet<_> = marks.map(object_of).collect();
            let is_due = |object: &&ComparedObject| {
                findings.get(object, node).is_none_or(|finding| {
                    is_old(finding) && (finding.difference.is_some() || marked.contains(object))
                })
            };
            let objects = marked.iter().chain(findings.objects()).filter(is_due);
            let objects: BTreeSet<_> = objects.cloned().collect();
            due.extend((!objects.is_empty()).then_some((node, objects)));
        }
        due
    }

    /// A marked table that no longer exists may have been renamed, so its mark ends only if all tables are equal. Returns
    /// whether they were compared, which needs `may_search`.
    async fn recheck(
        &self,
        due: &BTreeMap<NodeId, BTreeSet<ComparedObject>>,
        may_search: bool,
    ) -> Result<bool, PostDdlConsistencyCheckError> {
        let (start, config) = (self.begin_comparison()?, &self.context.config.verify);
        let mut suspects = PossiblyDivergedTables::default();
        for (kind, name) in due.values().flatten() {
            kind.select(name, &mut suspects);
        }
        let tables =
            with_listing_timeout(self.session().await?.list_suspect_tables(&suspects)).await?;
        let existing: BTreeSet<_> = tables.iter().map(|table| table.name.to_string()).collect();
        let (all, mut settled, mut vanished) =
            (reported_marks(&self.context), Vec::new(), Vec::new());
        for (node, objects) in due {
            let marks = all.get(node).map_or(&[][..], |own| &own.marks);
            for (kind, name) in objects.iter().cloned() {
                let is_marked = marks.iter().any(|mark| mark.name == name);
                let outcomes = match kind == MarkKind::Rows && !existing.contains(&name) {
                    _ if config.ignores(&name) => &mut settled,
                    true if is_marked => &mut vanished,
                    true => &mut settled,
                    false => continue,
                };
                let (node, table, result) = (*node, name, TableComparisonResult::Equal);
                outcomes.push(TableComparison {
                    node,
                    kind,
                    table,
                    result,
                });
            }
        }
        self.publish(start, &settled).await;
        vanished.retain(|_| may_search);
        let searches = !vanished.is_empty();
        if searches {
            suspects = PossiblyDivergedTables::everything();
        }
        let nodes: Vec<_> = due.keys().copied().collect();
        let summary = self.compare_suspects(&suspects, &nodes, None).await?;
        vanished.retain(|outcome| summary.is_equal(outcome.node));
        self.publish(start, &vanished).await;
        Ok(searches)
    }
}

fn describe_obstacle(node: NodeId, cause: &str, all: &MarksByNode) -> String {
    let marks = all.get(&node).into_iter().flat_map(|own| &own.marks);
    let names: Vec<_> = marks.take(3).map(|mark| &mark.name).collect();
    format!(
        "node {node} differs and is not repaired: {cause}. To accept different data on the servers instead, add \
         {names:?} to verify.unsafe_ignore on all nodes"
    )
}
