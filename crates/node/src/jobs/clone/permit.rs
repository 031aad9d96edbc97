//! The recipient's client for clone permits: requests a permit from the Raft leader and reports
//! progress to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{GtidSet, NodeId};
use quorate_wire::v1::CloneRequest;
use tokio::time::timeout;

use crate::context::NodeContext;
use crate::leader::clone_permits::{ClonePermits, GrantedPermit, PermitRequest};
use crate::leadership::current_leader;
use crate::server::state::MAX_STARTUP_TIME;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
/// The interval between progress reports while the cloned server catches up.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Sends permit requests and progress reports to the current Raft leader, which may be this node.
#[derive(Clone)]
pub(super) struct PermitClient {
    pub(super) context: Arc<NodeContext>,
    /// Called directly when this node is the leader.
    pub(super) permits: Arc<ClonePermits>,
}

impl PermitClient {
    /// Requests a permit, preferring a donor that is not in `avoided_donors`. The error says why none was
    /// granted.
    pub(super) async fn request_permit(
        &self,
        avoided_donors: BTreeSet<NodeId>,
    ) -> Result<GrantedPermit, String> {
        let leader = self.leader()?;
        if leader == self.context.node() {
            let permit_request = PermitRequest {
                node: self.context.node(),
                incarnation: self.context.identity.incarnation,
                server_version: self.context.server_version.clone(),
                failed_donors: avoided_donors,
            };
            return self
                .permits
                .grant(&permit_request)
                .await
                .map_err(|error| error.to_string());
        }
        let request = CloneRequest {
            not_from: avoided_donors.into_iter().map(|node| node.0).collect(),
            ..self.base_request()
        };
        self.send(leader, request).await?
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
        Some(self.send(leader, request).await.ok()?.is_ok())
    }

    /// Holds the permit until the cloned server has executed `accepted`, then releases it.
    /// Meanwhile the permit keeps the log entries that the server needs from being purged.
    pub(super) async fn hold_until_caught_up(self, sequence: u64, accepted: Arc<GtidSet>) {
        let started = tokio::time::Instant::now();
        loop {
            let (caught_up, progress) = {
                let health = self.context.shared.health.borrow();
                let is_starting = !health.is_healthy && started.elapsed() < MAX_STARTUP_TIME;
                let ticks = if is_starting {
                    started.elapsed().as_secs()
                } else {
                    0
                };
                let caught_up = health.is_healthy && health.executed.contains_set(&accepted);
                (caught_up, health.executed.count() + ticks)
            };
            let is_valid = self.report(sequence, progress, caught_up).await;
            if is_valid == Some(false) {
                return;
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    fn leader(&self) -> Result<NodeId, String> {
        current_leader(&self.context.consensus)
            .ok_or_else(|| "waiting for a Raft leader".to_owned())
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

    /// Sends `request` to the leader. The inner result is the permit or the reason for refusing it.
    /// The outer error means that the node was unreachable or did not respond as the leader.
    async fn send(
        &self,
        leader: NodeId,
        request: CloneRequest,
    ) -> Result<Result<GrantedPermit, String>, String> {
        let unreachable_error = || format!("the Raft leader, node {leader}, is unreachable");
        let mut client = self
            .context
            .clients
            .admin(leader)
            .ok_or_else(unreachable_error)?;
        let response = timeout(RESPONSE_TIMEOUT, client.clone_server(request)).await;
        let reply = match response {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return Err(format!("node {leader}: {}", status.message())),
            Err(_) => return Err(unreachable_error()),
        };
        Ok(match reply.sequence {
            Some(sequence) => Ok(GrantedPermit {
                sequence,
                donor: NodeId(reply.donor),
            }),
            None => Err(reply.reason),
        })
    }
}
