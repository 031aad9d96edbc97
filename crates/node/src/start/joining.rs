//! Sees to it that the log knows this node as it is, and that the node knows if it was removed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::RaftView;
use quorate_consensus::apply::APPLY_LEVEL;
use quorate_net::Endpoint;
use quorate_types::{Member, NodeId, Standing, chain};
use quorate_wire::v1::JoinRequest;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::leader::membership::{JoinError, Membership};
use crate::tasks::Tasks;

const LOOK: Duration = Duration::from_millis(200);
/// A change of members needs several rounds of the log, and the learner's catching up.
const ANSWER_MAX: Duration = Duration::from_secs(40);
/// A node that hears no leader for so long asks whether it is still a member: nobody else would tell
/// it. Elections are over by then.
const UNHEARD_MAX: Duration = Duration::from_secs(2);
/// So much time passes between two questions of a node that was removed.
const REMOVED_LOOK: Duration = Duration::from_secs(1);

pub(crate) struct Joining {
    context: Arc<Context>,
    membership: Arc<Membership>,
}

/// What came of asking to be a member.
enum Answer {
    Taken,
    Removed(String),
    NotYet(String),
}

impl Joining {
    pub(crate) fn start(context: &Arc<Context>, membership: &Arc<Membership>, tasks: &mut Tasks) {
        let joining = Self {
            context: context.clone(),
            membership: membership.clone(),
        };
        tasks.spawn(joining.run());
    }

    /// Asks to be a member whenever the log does not have this node as it is, or no leader does.
    async fn run(self) {
        let mut last_reason = String::new();
        let mut heard_at = Instant::now();
        loop {
            let removed = self.context.participation.is_removed();
            tokio::time::sleep(if removed { REMOVED_LOOK } else { LOOK }).await;
            let member = self.member();
            let view = self.context.raft_view();
            if view.is_leader || self.context.participation.is_heard() {
                heard_at = Instant::now();
            }
            let unheard =
                heard_at.elapsed() >= UNHEARD_MAX || self.context.participation.is_left_out();
            if self.is_as_meant(&member, &view) && !unheard && !removed {
                continue;
            }
            let answer = match view.is_leader {
                true => match self
                    .membership
                    .join(self.context.node(), member.clone())
                    .await
                {
                    Ok(()) => Answer::Taken,
                    // It gave leadership away, and who has it now may not know where this node is: nobody
                    // else would tell it.
                    Err(JoinError::NotLeader) => self.ask(member, None).await,
                    // One that leads hands over first, and serves until then.
                    Err(error) => Answer::NotYet(chain(&error)),
                },
                false => {
                    self.ask(member, view.leader.map(|leader| leader.node))
                        .await
                }
            };
            match answer {
                Answer::Taken => {
                    self.note_removed(None);
                    last_reason.clear();
                }
                Answer::Removed(why) => self.note_removed(Some(why)),
                Answer::NotYet(reason) if reason != last_reason => {
                    tracing::info!("not (yet) a member as this node is: {reason}");
                    last_reason = reason;
                }
                Answer::NotYet(_) => {}
            }
        }
    }

    /// A node that was removed stands for no election: the others have theirs without it.
    fn note_removed(&self, why: Option<String>) {
        let removed = why.is_some();
        if self.context.participation.set_removed(removed) == removed {
            return;
        }
        self.context.consensus.set_elect(!removed);
        match why {
            Some(why) => tracing::warn!("this node serves nothing any more: {why}"),
            None => tracing::info!("this node is a member again"),
        }
    }

    /// Whether the log has this node as it is, and Raft as the log means it to be.
    fn is_as_meant(&self, member: &Member, view: &RaftView) -> bool {
        let (node, members) = (self.context.node(), self.context.members());
        let placed = match member.standing {
            Standing::Voter => view.voters.contains(&node),
            Standing::Learner => view.learners.contains(&node),
            Standing::Removed => false,
        };
        placed && members.get(&node) == Some(member)
    }

    fn member(&self) -> Member {
        let (config, incarnation) = (&self.context.config, self.context.identity.incarnation);
        let health = self.context.latest.health.borrow();
        // What the log knew of the server stays while the server is not there to say it.
        let members = self.context.members();
        let listed = members.get(&config.node);
        let known = listed.filter(|known| known.incarnation == incarnation);
        let standing = match (known, config.learner) {
            (Some(known), _) => known.standing,
            (None, true) => Standing::Learner,
            (None, false) => Standing::Voter,
        };
        // Whoever listens on every interface says nothing by that: what was said of it stays.
        let address = |own: &Endpoint, known: Option<&String>| match known {
            Some(known) if !own.is_reachable() && !known.is_empty() => known.clone(),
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
            address: address(&config.reached_at.grpc, listed.map(|known| &known.address)),
            gate_address: address(
                &config.reached_at.gate,
                listed.map(|known| &known.gate_address),
            ),
            mysql_address: config.mysql_address(),
            apply_level: APPLY_LEVEL,
            standing,
            witness: config.witness,
        }
    }

    /// Asks the leader, and everybody else while none is known or answers.
    async fn ask(&self, member: Member, leader: Option<NodeId>) -> Answer {
        let mut whom: VecDeque<NodeId> = leader.into_iter().collect();
        whom.extend(self.context.book.nodes());
        let mut asked = BTreeSet::from([self.context.node()]);
        let mut reason = "no peer answers".to_owned();
        while let Some(node) = whom.pop_front() {
            if !asked.insert(node) {
                continue;
            }
            let Some(mut client) = self.context.clients.of(node) else {
                continue;
            };
            let request = JoinRequest {
                cluster_id: Some(self.context.cluster.0),
                member: Some((self.context.node(), &member).into()),
                version: env!("CARGO_PKG_VERSION").to_owned(),
            };
            reason = match timeout(ANSWER_MAX, client.join(request)).await {
                Ok(Ok(reply)) => {
                    let reply = reply.into_inner();
                    if reply.accepted {
                        return Answer::Taken;
                    }
                    if reply.removed {
                        return Answer::Removed(reply.reason);
                    }
                    let reason = format!("node {node}: {}", reply.reason);
                    match reply.leader {
                        // Nobody knows better.
                        Some(hint) if hint.node == node.0 => return Answer::NotYet(reason),
                        Some(hint) => {
                            self.context.book.hint(NodeId(hint.node), &hint.address);
                            whom.push_front(NodeId(hint.node));
                        }
                        None => {}
                    }
                    reason
                }
                Ok(Err(status)) => format!("node {node}: {}", status.message()),
                Err(_) => format!("node {node} does not answer"),
            };
        }
        Answer::NotYet(reason)
    }
}
