//! Reports a confirmed difference between servers, and repairs the server that was outvoted.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::write_in_background;
use quorate_mysqld::{RetainDatadirError, RetainedDatadir, TableName};
use quorate_proxy::ClusterWatch;
use quorate_types::{NodeId, Role, error_chain};
use tokio::time::timeout;

use super::vote::{AutoRepairBlocker, RepairAction, ServersGroupedByChecksum};
use super::{ConsistencyChecker, with_timeout};
use crate::core::context::NodeContext;
use crate::core::leader::switchover::switch_over_once;
use crate::core::shared_state::warnings::WarningKind;

/// The delay before a repair, which lets the other nodes learn which servers are suspect and which
/// range to compare again.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// How long a replica may take to start its clone.
const CLONE_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replica waits for its view of the cluster to show another failover candidate.
const CANDIDATE_WAIT: Duration = Duration::from_secs(1);
const RETENTION_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl ConsistencyChecker {
    /// Handles a confirmed mismatch: marks the suspect servers in the status, and starts a repair
    /// if one is allowed.
    pub(super) async fn resolve_mismatch(
        &self,
        table: &TableName,
        mut vote: ServersGroupedByChecksum,
    ) {
        if vote.majority_against_primary().is_some() {
            let check =
                async { with_timeout(self.session().await?.replicas_compute_rows(table)).await };
            match check.await {
                Ok(true) => vote.exclude_computed_rows(),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(
                        %table,
                        error = error_chain(&error),
                        "failed to inspect a table that differs; will retry"
                    );
                    return;
                }
            }
        }
        let table = &*table.to_string();
        let pending = &self.context.shared.pending_checks;
        vote.exclude_pending(|node| pending.borrow().may_affect(node));
        let vote = &vote;
        let suspects = vote.suspects();
        let mut is_new = false;
        for node in &suspects {
            is_new |= self.mark_table(*node, table, true).await;
        }
        for node in vote.majority().into_iter().flatten() {
            self.mark_table(*node, table, false).await;
        }
        if self.allowed_repair(vote).is_ok() {
            tokio::time::sleep(PROPAGATION_DELAY).await;
        }
        match self.allowed_repair(vote) {
            Ok(RepairAction::CloneReplica(node)) => self.clone_replica(node, table).await,
            Ok(RepairAction::MovePrimary { to }) => {
                tracing::warn!(
                    table,
                    %to,
                    "the primary's table differs from the majority; switching over"
                );
                self.record_action();
                if let Err(error) = switch_over_once(&self.context, to).await {
                    tracing::warn!(table, %error, "failed to move the primary role; will retry");
                }
            }
            Err(reason) if is_new => {
                tracing::error!(
                    table,
                    ?suspects,
                    %reason,
                    "servers have different rows; no automatic repair"
                );
            }
            Err(_) => {}
        }
    }

    /// Adds the table to a node's differing tables, or removes it. Returns whether that changed the status.
    pub(super) async fn mark_table(&self, node: NodeId, table: &str, differs: bool) -> bool {
        let view = self.context.cluster_view();
        let marked = view.nodes.get(&node).map(|node| &node.differs);
        if marked.is_some_and(|tables| tables.iter().any(|name| name == table)) == differs {
            return false;
        }
        if node == self.context.node() {
            self.set_table_differs(table, differs);
        } else {
            let difference = if differs {
                "found by the consistency check"
            } else {
                ""
            };
            self.send_result(node, table, difference, false).await;
        }
        true
    }

    fn allowed_repair(
        &self,
        vote: &ServersGroupedByChecksum,
    ) -> Result<RepairAction, AutoRepairBlocker> {
        let view = self.context.cluster_view();
        let remedy = vote.repair_action(&view)?;
        let pending = self.context.shared.pending_checks.borrow();
        if !self.context.config.verify.repair {
            return Err(AutoRepairBlocker::Disabled);
        }
        match pending.checkpoint.may_act(self.context.clock.wall_ms()) {
            true => Ok(remedy),
            false => Err(AutoRepairBlocker::DailyLimit),
        }
    }

    async fn clone_replica(&self, node: NodeId, table: &str) {
        tracing::warn!(
            %node,
            table,
            "a replica's table differs from the majority; requesting a clone"
        );
        self.send_result(
            node,
            table,
            "outvoted by the other servers in the consistency check",
            true,
        )
        .await;
        let mut view = self.context.serving.view();
        let has_started = view.wait_for(|view| {
            let node = view.nodes.get(&node);
            node.is_none_or(|node| node.role != Role::Replica)
        });
        // The replica may decline, and then logs why.
        if timeout(CLONE_START_TIMEOUT, has_started).await.is_ok() {
            self.record_action();
            self.context.metrics.consistency.repairs.inc();
        }
    }

    fn record_action(&self) {
        let now_ms = self.context.clock.wall_ms();
        let pending = &self.context.shared.pending_checks;
        pending.send_modify(|pending| pending.checkpoint.record_action(now_ms));
    }
}

/// Replaces this node's data by a clone and keeps the old data directory. Declines if no other replica could take over
/// meanwhile, or if the disk is too small: the server then stays in service.
pub(super) fn replace_own_data(context: &Arc<NodeContext>, reason: String) {
    let context = context.clone();
    tokio::spawn(async move {
        // The primary may have seen the other replica return before this node has.
        let mut view = context.serving.view();
        let has_candidate = view.wait_for(|view| view.has_other_candidate(context.node()));
        if !matches!(timeout(CANDIDATE_WAIT, has_candidate).await, Ok(Ok(_))) {
            tracing::warn!(
                reason,
                "not cloning this server: no other replica could take over"
            );
            return;
        }
        write_in_background(move || request_clone(&context, reason));
    });
}

fn request_clone(context: &NodeContext, reason: String) {
    let retained = RetainedDatadir::for_datadir(&context.config.mysql_dir());
    let result = retained.request(context.clock.wall_ms());
    let blocker = result.as_ref().err().map(describe_blocker);
    context
        .shared
        .warnings
        .set(WarningKind::RepairBlocked, blocker);
    match result {
        // The primary repeats its request while the table differs.
        Ok(()) => context.role_requests.clone_suspect_server(reason),
        Err(error) => tracing::error!(
            reason,
            error = error_chain(&error),
            "not cloning this server: failed to keep its current data; check the free disk space"
        ),
    }
}

/// Returns the status message of a node that cannot keep its current data during a clone.
fn describe_blocker(error: &RetainDatadirError) -> String {
    match error {
        RetainDatadirError::NoSpace { .. } => {
            format!("the repair is waiting for free disk space: {error}")
        }
        RetainDatadirError::Io(_) => format!("the repair cannot start: {}", error_chain(error)),
    }
}

/// Deletes the retained data directory when it expires, or when the disk fills up.
pub(super) async fn expire_retained_datadir(context: Arc<NodeContext>) {
    let retained = RetainedDatadir::for_datadir(&context.config.mysql_dir());
    loop {
        tokio::time::sleep(RETENTION_POLL_INTERVAL).await;
        let (retained, now_ms) = (retained.clone(), context.clock.wall_ms());
        let age_max = Duration::from_secs(86_400) * context.config.verify.keep_data_days;
        let (done, is_done) = tokio::sync::oneshot::channel();
        write_in_background(move || {
            drop(done.send((retained.remove_if_due(now_ms, age_max), retained)))
        });
        match is_done.await {
            Ok((Ok(Some(reason)), retained)) => {
                tracing::info!(
                    path = %retained.path().display(),
                    ?reason,
                    "deleted the retained data directory"
                );
            }
            Ok((Err(error), _)) => {
                tracing::warn!(%error, "failed to delete the retained data directory");
            }
            Ok((Ok(None), _)) | Err(_) => {}
        }
    }
}
