//! The recipient's client for clone permits: requests a permit from the Raft leader and reports
//! progress to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{GtidSet, NodeId};
use quorate_wire::v1::CloneRequest;
use tokio::time::timeout;

use crate::context::Context;
use crate::leader::clone_permits::{Ask, ClonePermits, Granted};
use crate::leadership::leader;
use crate::server::state::START_MAX;

const ANSWER_MAX: Duration = Duration::from_secs(12);
/// The interval between progress reports while the cloned server catches up.
const REPORT: Duration = Duration::from_secs(1);

/// Sends permit requests and progress reports to the current Raft leader, which may be this node.
#[derive(Clone)]
pub(super) struct PermitClient {
    pub(super) context: Arc<Context>,
    /// Called directly when this node is the leader.
    pub(super) permits: Arc<ClonePermits>,
}

impl PermitClient {
    /// Requests a permit, preferring a donor that is not in `not_from`. The error says why none was
    /// granted.
    pub(super) async fn ask(&self, not_from: BTreeSet<NodeId>) -> Result<Granted, String> {
        let leader = self.leader()?;
        if leader == self.context.node() {
            let ask = Ask {
                node: self.context.node(),
                incarnation: self.context.identity.incarnation,
                server_version: self.context.server_version.clone(),
                not_from,
            };
            return self
                .permits
                .ask(&ask)
                .await
                .map_err(|error| error.to_string());
        }
        let request = CloneRequest {
            not_from: not_from.into_iter().map(|node| node.0).collect(),
            ..self.request()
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
            let report = self
                .permits
                .report(self.context.node(), sequence, progress, finished);
            return report.await.ok().map(|granted| granted.is_some());
        }
        let request = CloneRequest {
            sequence: Some(sequence),
            progress,
            finished,
            ..self.request()
        };
        Some(self.send(leader, request).await.ok()?.is_ok())
    }

    /// Holds the permit until the cloned server has executed `accepted`, then releases it.
    /// Meanwhile the permit keeps the log entries that the server needs from being purged.
    pub(super) async fn keep_until_caught_up(self, sequence: u64, accepted: Arc<GtidSet>) {
        let started = tokio::time::Instant::now();
        loop {
            let (caught_up, progress) = {
                let health = self.context.latest.health.borrow();
                let starts = !health.fit && started.elapsed() < START_MAX;
                let ticks = if starts {
                    started.elapsed().as_secs()
                } else {
                    0
                };
                let caught_up = health.fit && health.executed.contains_set(&accepted);
                (caught_up, health.executed.count() + ticks)
            };
            let open = self.report(sequence, progress, caught_up).await;
            if open == Some(false) {
                return;
            }
            tokio::time::sleep(REPORT).await;
        }
    }

    fn leader(&self) -> Result<NodeId, String> {
        leader(&self.context.consensus).ok_or_else(|| "waiting for a Raft leader".to_owned())
    }

    fn request(&self) -> CloneRequest {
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
    ) -> Result<Result<Granted, String>, String> {
        let silent = || format!("the Raft leader, node {leader}, is unreachable");
        let mut client = self.context.clients.of(leader).ok_or_else(silent)?;
        let answer = timeout(ANSWER_MAX, client.clone_server(request)).await;
        let reply = match answer {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return Err(format!("node {leader}: {}", status.message())),
            Err(_) => return Err(silent()),
        };
        Ok(match reply.sequence {
            Some(sequence) => Ok(Granted {
                sequence,
                donor: NodeId(reply.donor),
            }),
            None => Err(reply.reason),
        })
    }
}
