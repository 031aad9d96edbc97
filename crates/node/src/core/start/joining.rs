//! Keeps this node's member record in the Raft log up to date, and detects when the node has been
//! removed from the cluster.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::RaftNodeStatus;
use quorate_consensus::apply::APPLY_LEVEL;
use quorate_net::Endpoint;
use quorate_types::{Member, NodeId, Placement, Standing, error_chain};
use quorate_wire::v1::JoinRequest;
use tokio::time::{Instant, timeout};

use crate::core::context::NodeContext;
use crate::core::leader::membership::{MemberJoinError, MembershipController};
use crate::core::leadership::require_apply_level;
use crate::tasks::BackgroundTasks;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a join request. A membership change takes several Raft commits, and the learner has
/// to catch up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a node goes without hearing from a Raft leader before it checks whether it is still a
/// member, because a removed node is not notified. An election takes less time than this.
const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between the join requests of a node that has been removed.
const REMOVED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The background task that joins the cluster and keeps this node's member record up to date.
pub(crate) struct ClusterJoinTask {
    context: Arc<NodeContext>,
    membership: Arc<MembershipController>,
}

/// The result of a request to join the cluster.
enum JoinOutcome {
    Accepted,
    Removed(String),
    Pending(String),
}

impl ClusterJoinTask {
    pub(crate) fn start(
        context: &Arc<NodeContext>,
        membership: &Arc<MembershipController>,
        tasks: &mut BackgroundTasks,
    ) {
        let task = Self {
            context: context.clone(),
            membership: membership.clone(),
        };
        tasks.spawn(task.run());
    }

    /// Sends a join request whenever this node's member record in the Raft log is outdated, or no
    /// leader that counts it as a member is heard from.
    async fn run(self) {
        let mut last_reason = String::new();
        let mut heard_at = Instant::now();
        loop {
            let removed = self.context.participation.is_removed();
            self.context
                .clock
                .sleep_aligned(if removed {
                    REMOVED_POLL_INTERVAL
                } else {
                    POLL_INTERVAL
                })
                .await;
            let member = self.member();
            let view = self.context.raft_view();
            if view.is_leader || self.context.participation.has_leader_contact() {
                heard_at = Instant::now();
            }
            let lost_contact = heard_at.elapsed() >= LEADER_SILENCE_TIMEOUT
                || self.context.participation.is_excluded();
            if self.is_registered(&member, &view) && !lost_contact && !removed {
                continue;
            }
            let outcome = match view.is_leader {
                true => match self
                    .membership
                    .join(self.context.node(), member.clone())
                    .await
                {
                    Ok(()) => JoinOutcome::Accepted,
                    // This node has just lost leadership. The new leader may not know this node's
                    // address, and only this node can supply it.
                    Err(MemberJoinError::NotLeader) => self.request_join(member, None).await,
                    // Even a removed leader keeps serving until it has transferred leadership.
                    Err(error) => JoinOutcome::Pending(error_chain(&error)),
                },
                false => {
                    self.request_join(member, view.leader.map(|leader| leader.node))
                        .await
                }
            };
            match outcome {
                JoinOutcome::Accepted => {
                    self.set_removed(None);
                    last_reason.clear();
                }
                JoinOutcome::Removed(reason) => self.set_removed(Some(reason)),
                JoinOutcome::Pending(reason) if reason != last_reason => {
                    tracing::info!(%reason, "join request not accepted yet, will retry");
                    last_reason = reason;
                }
                JoinOutcome::Pending(_) => {}
            }
        }
    }

    /// Records whether this node has been removed from the cluster, and why. A removed node does
    /// not start elections.
    fn set_removed(&self, reason: Option<String>) {
        let removed = reason.is_some();
        if self.context.participation.set_removed(removed) == removed {
            return;
        }
        self.context.consensus().set_campaign_allowed(!removed);
        match reason {
            Some(reason) => {
                tracing::warn!(reason = %reason, "removed from the cluster, not serving")
            }
            None => tracing::info!("this node is a cluster member again"),
        }
    }

    /// Returns whether the Raft log has exactly this member record, and Raft's membership lists the
    /// node as a voter or learner accordingly.
    fn is_registered(&self, member: &Member, view: &RaftNodeStatus) -> bool {
        let (node, members) = (self.context.node(), self.context.members());
        let has_raft_role = match member.standing {
            Standing::Voter => view.voters.contains(&node),
            Standing::Learner => view.learners.contains(&node),
            Standing::Removed => false,
        };
        has_raft_role && members.get(&node) == Some(member)
    }

    /// Builds the member record that describes this node's current state.
    fn member(&self) -> Member {
        let (config, incarnation) = (&self.context.config, self.context.identity.incarnation);
        let health = self.context.shared.health.borrow();
        // Keep the recorded server UUID and version while mysqld is not running to report them.
        let members = self.context.members();
        let listed = members.get(&config.node);
        let known = listed.filter(|known| known.incarnation == incarnation);
        let standing = match (known, config.learner) {
            (Some(known), _) => known.standing,
            (None, true) => Standing::Learner,
            (None, false) => Standing::Voter,
        };
        // A wildcard listen address is useless to other nodes, so keep the recorded address.
        let address = |own: &Endpoint, known: Option<&String>| match known {
            Some(known) if !own.is_advertisable() && !known.is_empty() => known.clone(),
            _ => own.to_string(),
        };
        Member {
            incarnation,
            server_uuid: health.uuid.or(known.and_then(|known| known.server_uuid)),
            server_version: match health.version.is_empty() {
                true => known
                    .map(|known| known.server_version.clone())
                    .unwrap_or_default(),
                false => health.version.clone(),
            },
            address: address(&config.advertised.grpc, listed.map(|known| &known.address)),
            gate_address: address(
                &config.advertised.gate,
                listed.map(|known| &known.gate_address),
            ),
            mysql_address: config.mysql_address(),
            apply_level: APPLY_LEVEL,
            standing,
            witness: config.witness,
            placement: Placement {
                priority: known.map_or(config.placement.initial_priority, |it| {
                    it.placement.priority
                }),
                is_drained: known.is_some_and(|known| known.placement.is_drained),
                is_reporting: config.placement.reporting
                    && standing == Standing::Learner
                    && require_apply_level(&members, Placement::APPLY_LEVEL).is_ok(),
            },
        }
    }

    /// Sends a join request to the Raft leader. If the leader is unknown or unreachable, tries all
    /// other nodes.
    async fn request_join(&self, member: Member, leader: Option<NodeId>) -> JoinOutcome {
        let mut candidates: VecDeque<NodeId> = leader.into_iter().collect();
        candidates.extend(self.context.address_book.nodes());
        let mut tried = BTreeSet::from([self.context.node()]);
        let mut reason = "no peer is reachable".to_owned();
        while let Some(node) = candidates.pop_front() {
            if !tried.insert(node) {
                continue;
            }
            let Some(mut client) = self.context.clients.admin(node) else {
                continue;
            };
            let request = JoinRequest {
                cluster_id: Some(self.context.cluster.0),
                member: Some((self.context.node(), &member).into()),
                version: env!("CARGO_PKG_VERSION").to_owned(),
            };
            reason = match timeout(JOIN_TIMEOUT, client.join(request)).await {
                Ok(Ok(reply)) => {
                    let reply = reply.into_inner();
                    if reply.accepted {
                        return JoinOutcome::Accepted;
                    }
                    if reply.removed {
                        return JoinOutcome::Removed(reply.reason);
                    }
                    let reason = format!("node {node}: {}", reply.reason);
                    match reply.leader {
                        // This node is the leader, so its refusal is authoritative.
                        Some(hint) if hint.node == node.0 => return JoinOutcome::Pending(reason),
                        Some(hint) => {
                            self.context
                                .address_book
                                .add_hint(NodeId(hint.node), &hint.address);
                            candidates.push_front(NodeId(hint.node));
                        }
                        None => {}
                    }
                    reason
                }
                Ok(Err(status)) => format!("node {node}: {}", status.message()),
                Err(_) => format!("node {node} is not responding"),
            };
        }
        JoinOutcome::Pending(reason)
    }
}
