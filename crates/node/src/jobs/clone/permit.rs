//! The recipient's side of a permit to clone: asks whoever leads, and says how far it is.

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
/// So much time passes between two looks whether the server has caught up.
const REPORT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct PermitClient {
    pub(super) context: Arc<Context>,
    /// Asked if this node leads.
    pub(super) permits: Arc<ClonePermits>,
}

impl PermitClient {
    /// A permit, or why there is none now.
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

    /// Whether the permit is still open, as far as a leader answers.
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

    /// Keeps the permit, and with it the log after its pin, until the server that was cloned has
    /// executed `accepted`; then gives it back.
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
        leader(&self.context.consensus).ok_or_else(|| "waiting for a leader".to_owned())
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

    /// The answer of the node that leads: the permit, or why there is none. The outer error means
    /// that it did not answer as a leader.
    async fn send(
        &self,
        leader: NodeId,
        request: CloneRequest,
    ) -> Result<Result<Granted, String>, String> {
        let silent = || format!("node {leader}, which leads, does not answer");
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
