//! The differences that the primary has found in its epoch, and their delivery to the replicas as marks.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysqld::TableName;
use quorate_types::{Epoch, NodeId};
use quorate_wire::v1::VerdictRequest;
use tokio::time::{Instant, timeout};

use super::obstacle::reported_marks;
use super::results::{TableComparison, TableComparisonResult};
use super::{ConsistencyChecker, OPERATION_TIMEOUT};
use crate::core::shared_state::data_marks::MarkKind;

/// A table's rows or a definition, by its name in the status.
pub(super) type ComparedObject = (MarkKind, String);

/// The epoch and the time at which a comparison began.
#[derive(Clone, Copy, Debug)]
pub(super) struct ComparisonStart {
    pub(super) epoch: Epoch,
    pub(super) at: Instant,
}

/// The last result for one object that a replica has recorded.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) at: Instant,
    /// `None` if the replica was equal.
    pub(super) difference: Option<String>,
}

/// The objects in which any replica has differed during one epoch, with each replica's result.
#[derive(Debug, Default)]
pub(super) struct Findings {
    epoch: Option<Epoch>,
    objects: BTreeMap<ComparedObject, BTreeMap<NodeId, Finding>>,
    /// The reason why the last comparison of each replica failed.
    pub(super) failures: BTreeMap<NodeId, String>,
}

impl Findings {
    /// Returns the findings of `epoch`, and forgets those of any other.
    pub(super) fn of(&mut self, epoch: Epoch) -> &mut Self {
        if self.epoch != Some(epoch) {
            *self = Self {
                epoch: Some(epoch),
                ..Self::default()
            };
        }
        self
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &ComparedObject> {
        self.objects.keys()
    }

    pub(super) fn get(&self, object: &ComparedObject, node: NodeId) -> Option<&Finding> {
        self.objects.get(object)?.get(&node)
    }

    /// Makes the differences of a server that may have new data due for another comparison.
    pub(super) fn forget_differences(&mut self, node: NodeId) {
        for nodes in self.objects.values_mut() {
            nodes.retain(|id, finding| *id != node || finding.difference.is_none());
        }
    }

    /// Returns the time at which `outcome`'s replica was last found to differ in its object.
    fn last_difference(&self, outcome: &TableComparison) -> Option<Instant> {
        let covered = self.objects.iter().filter(|((kind, name), _)| {
            *kind == outcome.kind && (outcome.table.is_empty() || *name == outcome.table)
        });
        let findings = covered.filter_map(|(_, nodes)| nodes.get(&outcome.node));
        let differences = findings.filter(|finding| finding.difference.is_some());
        differences.map(|finding| finding.at).max()
    }

    /// Records a result. If the replica has not recorded it too, the object must be compared again.
    fn record(&mut self, outcome: &TableComparison, is_recorded: bool) {
        let object = (outcome.kind, outcome.table.clone());
        let difference = outcome.result.difference().map(str::to_owned);
        if difference.is_some() {
            self.objects.entry(object.clone()).or_default();
        }
        let Some(nodes) = self.objects.get_mut(&object) else {
            return;
        };
        let at = Instant::now();
        match is_recorded {
            true => nodes.insert(outcome.node, Finding { at, difference }),
            false => nodes.remove(&outcome.node),
        };
    }
}

impl ConsistencyChecker {
    /// Sends the results of a comparison to the replicas that they concern, and waits until those have stored them.
    pub(super) async fn publish(&self, start: ComparisonStart, outcomes: &[TableComparison]) {
        let nodes: BTreeSet<_> = outcomes.iter().map(|outcome| outcome.node).collect();
        let deliveries = nodes.into_iter().map(|node| async move {
            let (mut results, mut is_reachable) = (Vec::new(), true);
            for outcome in outcomes.iter().filter(|outcome| outcome.node == node) {
                let Some(needs_verdict) = self.needs_verdict(start, outcome) else {
                    continue;
                };
                if needs_verdict && is_reachable {
                    let sent = self.send_verdict(node, verdict(start.epoch, outcome));
                    is_reachable = sent.await.is_ok();
                }
                results.push((outcome, is_reachable));
            }
            results
        });
        let delivered = futures_util::future::join_all(deliveries).await;
        // All results count from the same time, so that no clone starts before a former primary has its mark.
        if self.serving_epoch().is_ok_and(|epoch| epoch == start.epoch) {
            let mut findings = self.findings.lock();
            for (outcome, is_recorded) in delivered.into_iter().flatten() {
                findings.of(start.epoch).record(outcome, is_recorded);
            }
        }
    }

    pub(super) async fn publish_rows(
        &self,
        start: ComparisonStart,
        table: &TableName,
        results: impl Iterator<Item = (NodeId, TableComparisonResult)>,
    ) {
        let outcome = |(node, result)| TableComparison {
            node,
            kind: MarkKind::Rows,
            table: table.to_string(),
            result,
        };
        let outcomes: Vec<_> = results.map(outcome).collect();
        self.publish(start, &outcomes).await;
    }

    /// Returns whether the replica must learn of a result, or `None` if the result proves nothing. Logs a new difference.
    fn needs_verdict(&self, start: ComparisonStart, outcome: &TableComparison) -> Option<bool> {
        let epoch = self.serving_epoch().ok();
        let mut findings = self.findings.lock();
        let findings = findings.of(epoch.filter(|epoch| *epoch == start.epoch)?);
        let (node, table) = (outcome.node, &outcome.table);
        if let TableComparisonResult::NotCompared(reason) = &outcome.result {
            findings.failures.insert(node, reason.clone());
            return None;
        }
        findings.failures.remove(&node);
        let differed_at = findings.last_difference(outcome);
        if let Some(difference) = outcome.result.difference() {
            if differed_at.is_none() {
                tracing::error!(%node, %table, %difference, "a replica's table differs from the primary's");
            }
            return Some(true);
        }
        // Another comparison may have read a part of the table later than this one.
        if differed_at.is_some_and(|at| at > start.at) {
            return None;
        }
        let marks = reported_marks(&self.context)
            .remove(&node)
            .unwrap_or_default();
        Some(differed_at.is_some() || marks.has_unconfirmed_data || !marks.marks.is_empty())
    }

    /// Fails with the reason if the replica has not carried out the request.
    pub(super) async fn send_verdict(
        &self,
        node: NodeId,
        request: VerdictRequest,
    ) -> Result<(), tonic::Status> {
        let unreachable = || tonic::Status::unavailable("the node is unreachable");
        let mut client = self.context.clients.admin(node).ok_or_else(unreachable)?;
        let sent = timeout(OPERATION_TIMEOUT, client.tell_verdict(request)).await;
        sent.map_err(|_| unreachable())?.map(drop)
    }
}

fn verdict(epoch: Epoch, outcome: &TableComparison) -> VerdictRequest {
    VerdictRequest {
        table: outcome.table.clone(),
        wrong: outcome.result.difference().unwrap_or_default().to_owned(),
        epoch: Some(epoch.into()),
        is_definition: outcome.kind == MarkKind::Definition,
        must_clone: false,
    }
}
