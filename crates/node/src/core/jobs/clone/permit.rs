//! The recipient's client for clone permits: requests a permit from the Raft leader and reports
//! progress to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{GtidSet, NodeId};
use quorate_wire::v1::CloneRequest;
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::leader::clone_permits::{
    ClonePermitError, ClonePermitManager, ClonePermitRequest, GrantedClonePermit,
};
use crate::core::leadership::current_leader;

/// For how long the start of the cloned server counts as progress. It may include a crash recovery.
const STARTUP_TIME_MAX: Duration = Duration::from_secs(40 * 60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
/// The interval between progress reports while the cloned server catches up.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why a request to the Raft leader yielded no clone permit.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClonePermitRequestError {
    #[error("waiting for a Raft leader")]
    NoLeader,
    #[error("the Raft leader, node {0}, is unreachable")]
    Unreachable(NodeId),
    /// The request failed, or the node did not respond as the leader.
    #[error("node {leader}: {message}")]
    Rpc { leader: NodeId, message: String },
    /// Another node is the leader, and refused the request.
    #[error("{reason}")]
    Refused { reason: String },
    /// This node is the leader, and refused the request.
    #[error("{0}")]
    RefusedLocally(ClonePermitError),
}

/// Sends permit requests and progress reports to the current Raft leader, which may be this node.
#[derive(Clone)]
pub(super) struct ClonePermitClient {
    pub(super) context: Arc<NodeContext>,
    /// Called directly when this node is the leader.
    pub(super) permits: Arc<ClonePermitManager>,
}

impl ClonePermitClient {
    /// Requests a permit, preferring a donor that is not in `avoided_donors`.
    pub(super) async fn request_permit(
        &self,
        avoided_donors: BTreeSet<NodeId>,
    ) -> Result<GrantedClonePermit, ClonePermitRequestError> {
        let leader = self.leader()?;
        if leader == self.context.node() {
            let permit_request = ClonePermitRequest {
                node: self.context.node(),
                incarnation: self.context.identity.incarnation,
                server_version: self.context.server_version.clone(),
                failed_donors: avoided_donors,
            };
            return self
                .permits
                .grant(&permit_request)
                .await
                .map_err(ClonePermitRequestError::RefusedLocally);
        }
        let request = CloneRequest {
            not_from: avoided_donors.into_iter().map(|node| node.0).collect(),
            ..self.base_request()
        };
        self.send(leader, request).await
    }

    /// Reports progress to the leader. Returns whether the permit is still valid, or `None` if no
    /// leader responded.
    pub(super) async fn report(
        &self,
        sequence: u64,
        progress: u64,
        finished: bool,
    ) -> Option<bool> {
        let leader = self.leader().ok()?;
        if leader == self.context.node() {
            let report =
                self.permits
                    .report_progress(self.context.node(), sequence, progress, finished);
            return report.await.ok().map(|granted| granted.is_some());
        }
        let request = CloneRequest {
            sequence: Some(sequence),
            progress,
            finished,
            ..self.base_request()
        };
        match self.send(leader, request).await {
            Ok(_) => Some(true),
            Err(ClonePermitRequestError::Refused { .. }) => Some(false),
            Err(_) => None,
        }
    }

    /// Holds the permit until the cloned server has executed and synced `accepted`, then releases it. From then on, its
    /// own reports delay purges.
    pub(super) async fn hold_until_caught_up(self, sequence: u64, accepted: Arc<GtidSet>) {
        let started = tokio::time::Instant::now();
        loop {
            let (caught_up, progress) = {
                let health = self.context.shared.health.borrow();
                let is_starting = !health.is_healthy && started.elapsed() < STARTUP_TIME_MAX;
                let ticks = if is_starting {
                    started.elapsed().as_secs()
                } else {
                    0
                };
                let caught_up = health.is_healthy
                    && self.context.shared.durable.borrow().contains_set(&accepted);
                (caught_up, health.executed.count() + ticks)
            };
            let is_valid = self.report(sequence, progress, caught_up).await;
            if is_valid == Some(false) {
                return;
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    fn leader(&self) -> Result<NodeId, ClonePermitRequestError> {
        current_leader(&self.context.raft).ok_or(ClonePermitRequestError::NoLeader)
    }

    fn base_request(&self) -> CloneRequest {
        CloneRequest {
            cluster_id: self.context.cluster.0,
            node: self.context.node().0,
            incarnation: self.context.identity.incarnation.0,
            server_version: self.context.server_version.clone(),
            ..CloneRequest::default()
        }
    }

    /// Sends `request` to the leader, which is another node.
    async fn send(
        &self,
        leader: NodeId,
        request: CloneRequest,
    ) -> Result<GrantedClonePermit, ClonePermitRequestError> {
        let mut client = self
            .context
            .clients
            .admin(leader)
            .ok_or(ClonePermitRequestError::Unreachable(leader))?;
        let response = timeout(RESPONSE_TIMEOUT, client.clone_server(request)).await;
        let reply = match response {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => {
                let message = status.message().to_owned();
                return Err(ClonePermitRequestError::Rpc { leader, message });
            }
            Err(_) => return Err(ClonePermitRequestError::Unreachable(leader)),
        };
        match reply.sequence {
            Some(sequence) => Ok(GrantedClonePermit {
                sequence,
                donor: NodeId(reply.donor),
            }),
            None => Err(ClonePermitRequestError::Refused {
                reason: reply.reason,
            }),
        }
    }
}
