//! How nodes come into the cluster, get a vote, and leave: the leader changes one at a time.
//!
//! What is meant to be stands in the log (`Members`), and Raft's own membership is made to follow
//! it. So a change that its leader leaves half done is finished by the next one.

mod rules;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::{ChangeError, RaftView};
use quorate_net::Endpoint;
use quorate_role::Input;
use quorate_types::{
    ClusterView, Command, GtidSet, Incarnation, Member, Members, NodeId, NodeView, Role, Standing,
};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::leader::switchover::choose;
use crate::leadership::{CommitError, LeadError, Leadership, STEP_MAX};
use crate::tasks::Tasks;
use rules::{Refusal, Voter, Voters};

/// So much time passes between two looks for a change that was left half done.
const LOOK: Duration = Duration::from_millis(500);
/// How long somebody's change waits for its turn.
const TURN_MAX: Duration = Duration::from_secs(2);
const HEARTBEAT_LOOK: Duration = Duration::from_millis(10);
/// A learner that lacks no more entries than this gets a vote: it has the rest in a moment, and
/// under load it always lacks some.
const BEHIND_MAX: u64 = 256;
/// How long the first node of a new cluster may take to make its server the first primary, before others get a vote.
const FIRST_PRIMARY_MAX: Duration = Duration::from_secs(60);

/// Why a node was not taken in.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("this node does not lead")]
    NotLeader,
    #[error(
        "node {0} is not among the peers in this node's configuration, nor was it added: `quorate \
         members add`"
    )]
    Stranger(NodeId),
    #[error("node {0} was removed from this cluster: `quorate members add` takes it in again")]
    Removed(NodeId),
    #[error(
        "the server uuid of node {node} belongs to node {owner}: give it a data folder of its own"
    )]
    SharedUuid { node: NodeId, owner: NodeId },
    #[error(
        "node {0} was a {1}, and its Raft folder still says so: a node changes that only by being \
         removed, and added with a new folder"
    )]
    OtherKind(NodeId, &'static str),
    #[error(
        "node {0} runs at {1}: give this one a number of its own, or stop the other one first if this one replaces it"
    )]
    Taken(NodeId, String),
    #[error("node {node} lacks {behind} entries of the log")]
    Behind { node: NodeId, behind: u64 },
    #[error("node {0} answers no heartbeat")]
    Silent(NodeId),
    #[error("votes are given when the first node's server is the primary")]
    TooEarly,
    #[error(transparent)]
    Unsafe(#[from] Refusal),
    #[error("change the members")]
    Change(#[from] ChangeError),
    #[error("the change took longer than {STEP_MAX:?}: is there a quorum?")]
    Late,
}

impl From<LeadError> for JoinError {
    fn from(error: LeadError) -> Self {
        match error {
            LeadError::NotLeader | LeadError::Unconfirmed => Self::NotLeader,
            LeadError::Late => Self::Late,
        }
    }
}

impl From<CommitError> for JoinError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Refused | CommitError::Unknown => Self::NotLeader,
            CommitError::Late => Self::Late,
        }
    }
}

/// Why a change that somebody asked for was not made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("another change of members is under way")]
    InFlight,
    #[error("node {0} is no member")]
    NotAMember(NodeId),
    #[error("node {0} is a member already")]
    Member(NodeId),
    #[error("the numbers of nodes begin with 1")]
    Zero,
    #[error("node {0} is a voter already")]
    Voter(NodeId),
    #[error("node {0} was added and has not come yet: start it")]
    NotHere(NodeId),
    #[error("node {node} is not ready for a vote: {why}")]
    NotReady { node: NodeId, why: String },
    #[error("`{0}` is no address that other nodes could use (HOST:PORT)")]
    Address(String),
    /// People never see it: the caller hands over first.
    #[error("node {0} leads")]
    Leads(NodeId),
    #[error(transparent)]
    Unsafe(#[from] Refusal),
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// Changes members, one change at a time.
pub(crate) struct Membership {
    context: Arc<Context>,
    one_at_a_time: Mutex<()>,
    begun: Instant,
}

impl Membership {
    pub(crate) fn start(context: &Arc<Context>, tasks: &mut Tasks) -> Arc<Self> {
        let membership = Arc::new(Self {
            context: context.clone(),
            one_at_a_time: Mutex::new(()),
            begun: Instant::now(),
        });
        tasks.spawn(membership.clone().run());
        membership
    }

    /// Whether it may come unasked: the configuration names it.
    fn is_known(&self, node: NodeId) -> bool {
        let config = &self.context.config;
        node == config.node || config.peers.contains_key(&node)
    }

    /// Makes `node` a member as it describes itself. Asking again changes nothing.
    pub(crate) async fn join(&self, node: NodeId, mut member: Member) -> Result<(), JoinError> {
        Leadership::current(&self.context.consensus).ok_or(JoinError::NotLeader)?;
        // Whoever nobody knows asks again and again: that must cost the members nothing.
        let listed = self.context.members();
        if !listed.contains_key(&node) && !self.is_known(node) {
            return Err(JoinError::Stranger(node));
        }
        let _turn = self.one_at_a_time.lock().await;
        let (leadership, members) = self.up_to_date().await?;
        let known = members.get(&node);
        match known.map(|known| known.standing) {
            Some(Standing::Removed) => return Err(JoinError::Removed(node)),
            None if !self.is_known(node) => return Err(JoinError::Stranger(node)),
            // Only the log changes what a member is meant to be.
            Some(standing) => member.standing = standing,
            None if member.standing == Standing::Removed => member.standing = Standing::Learner,
            None => {}
        }
        if let Some(owner) = shared_uuid(&members, node, &member) {
            return Err(JoinError::SharedUuid { node, owner });
        }
        let came = known.filter(|known| known.incarnation != Incarnation::default());
        let replaced = came.is_some_and(|known| known.incarnation != member.incarnation);
        if let Some(known) = came
            && !replaced
            && known.witness != member.witness
        {
            let was = if known.witness { "witness" } else { "server" };
            return Err(JoinError::OtherKind(node, was));
        }
        if let Some(known) = came
            && replaced
            && serves_elsewhere(known, &member, self.seen().nodes.get(&node))
        {
            return Err(JoinError::Taken(node, known.address.clone()));
        }
        if replaced && is_listed(&self.raft(), node) {
            rules::judge_replacement(&self.voters(&members), node)?;
            // Its folder is new: what the old one promised is forgotten, so it must not vote
            // until it holds the log again (protocol 3.7).
            tracing::warn!(%node, "a member came back with a new Raft folder: it is taken in anew");
            within(self.context.consensus.remove(node)).await?;
        }
        let after = with(&members, node, member.clone());
        if known != Some(&member) {
            self.commit(&leadership, &after).await?;
        }
        if !is_listed(&self.raft(), node) {
            tracing::info!(%node, "taking a node in as a learner");
            let (address, incarnation) = (member.address.clone(), member.incarnation);
            let consensus = &self.context.consensus;
            within(consensus.add_learner(node, address, incarnation, false)).await?;
        }
        if member.standing == Standing::Voter && !self.raft().voters.contains(&node) {
            let is_new = is_new(&self.context.accepted(), &self.seen());
            if is_new && self.begun.elapsed() < FIRST_PRIMARY_MAX {
                return Err(JoinError::TooEarly);
            }
            self.give_vote(node, &after).await?;
        }
        Ok(())
    }

    /// Takes the turn for a change that somebody asked for. A node that asks whether it is a member takes the turn for
    /// a moment, and must not have people refused; a change takes it for longer.
    async fn turn(&self) -> Result<MutexGuard<'_, ()>, Refused> {
        let turn = timeout(TURN_MAX, self.one_at_a_time.lock()).await;
        turn.map_err(|_| Refused::InFlight)
    }

    /// Lets a node come that no configuration names. It comes as a learner.
    pub(crate) async fn add(
        &self,
        node: NodeId,
        address: String,
        gate_address: String,
    ) -> Result<String, Refused> {
        for address in [&address, &gate_address] {
            let endpoint: Result<Endpoint, _> = address.parse();
            if !endpoint.is_ok_and(|to| to.is_reachable()) {
                return Err(Refused::Address(address.clone()));
            }
        }
        let _turn = self.turn().await?;
        let (leadership, members) = self.settled().await?;
        let known = members.get(&node);
        if node == NodeId::ZERO {
            return Err(Refused::Zero);
        }
        if known.is_some_and(|known| known.standing != Standing::Removed) {
            return Err(Refused::Member(node));
        }
        // What is known of a node that was removed stays: its folder is the same, or it is new.
        let member = Member {
            address,
            gate_address,
            standing: Standing::Learner,
            ..known.cloned().unwrap_or_default()
        };
        let after = with(&members, node, member);
        self.commit(&leadership, &after).await?;
        tracing::info!(%node, "a node may come as a learner");
        Ok(format!(
            "node {node} may come: start it, and it becomes a learner. `quorate members promote` gives \
             it a vote"
        ))
    }

    /// Gives a learner a vote, if it has caught up.
    pub(crate) async fn promote(&self, node: NodeId) -> Result<String, Refused> {
        let _turn = self.turn().await?;
        let (leadership, members) = self.settled().await?;
        let member = members.get(&node);
        let Some(member) = member.filter(|member| member.standing != Standing::Removed) else {
            return Err(Refused::NotAMember(node));
        };
        if self.raft().voters.contains(&node) {
            return Err(Refused::Voter(node));
        }
        if member.incarnation == Incarnation::default() || !is_listed(&self.raft(), node) {
            return Err(Refused::NotHere(node));
        }
        if let Err(why) = self.is_ready(node, member) {
            return Err(Refused::NotReady { node, why });
        }
        self.judge_vote(node, &members)?;
        let voter = Member {
            standing: Standing::Voter,
            ..member.clone()
        };
        let after = with(&members, node, voter);
        self.commit(&leadership, &after).await?;
        self.give_vote(node, &after).await?;
        Ok(format!("node {node} is a voter"))
    }

    /// Takes a node out. It stays listed as removed, and is not taken in again unasked.
    pub(crate) async fn remove(&self, node: NodeId) -> Result<String, Refused> {
        let _turn = self.turn().await?;
        let (leadership, members) = self.settled().await?;
        let member = members.get(&node);
        let raft = self.raft();
        let Some(member) =
            member.filter(|member| member.standing != Standing::Removed || is_listed(&raft, node))
        else {
            return Err(Refused::NotAMember(node));
        };
        if raft.voters.contains(&node) {
            let mut after = self.voters(&members);
            after.remove(&node);
            rules::judge_removal(&after)?;
        }
        if node == self.context.node() {
            return Err(Refused::Leads(node));
        }
        let removed = Member {
            standing: Standing::Removed,
            ..member.clone()
        };
        let after = with(&members, node, removed);
        // First what is meant, then Raft: whoever leads next finishes it.
        self.commit(&leadership, &after).await?;
        if is_listed(&self.raft(), node) {
            within(self.context.consensus.remove(node)).await?;
        }
        tracing::info!(%node, "a node was removed");
        Ok(format!("node {node} was removed"))
    }

    /// Finishes what a leader left half done, while this node leads.
    async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK).await;
            if Leadership::current(&self.context.consensus).is_none() {
                continue;
            }
            let _turn = self.one_at_a_time.lock().await;
            if let Err(error) = self.finish().await {
                tracing::debug!(
                    error = &error as &dyn std::error::Error,
                    "a change of members is not finished yet"
                );
            }
        }
    }

    async fn finish(&self) -> Result<(), JoinError> {
        let raft = self.raft();
        let members = self.context.members();
        if is_removed(&members, self.context.node()) {
            self.hand_over(&members).await;
            return Ok(());
        }
        let left = left_to_remove(&members, &raft, self.context.node());
        if !raft.joint && left.is_none() {
            return Ok(());
        }
        let (_, members) = self.up_to_date().await?;
        if self.raft().joint {
            tracing::info!("finishing a change of voters that was left half done");
            within(self.context.consensus.finish_change()).await?;
        }
        if let Some(node) = left_to_remove(&members, &self.raft(), self.context.node()) {
            tracing::info!(%node, "finishing a removal that was left half done");
            within(self.context.consensus.remove(node)).await?;
        }
        Ok(())
    }

    /// This node leads and is meant to be out: elected before its removal came about. Its successor
    /// takes it out; until there is one it is what it was.
    async fn hand_over(&self, members: &Members) {
        let mut seen = (*self.seen()).clone();
        seen.nodes.retain(|node, _| !is_removed(members, *node));
        if let Ok(to) = choose(&seen, members, None) {
            self.context.tell_control(Input::Switchover { to }).await;
        }
    }

    /// Makes a learner a voter, once it has caught up and if the rules allow it.
    async fn give_vote(&self, node: NodeId, members: &Members) -> Result<(), JoinError> {
        let mut view = self.context.consensus.view();
        let caught_up = view.wait_for(|view| behind(view, node) <= BEHIND_MAX);
        if !matches!(timeout(STEP_MAX, caught_up).await, Ok(Ok(_))) {
            let behind = behind(&self.raft(), node);
            return Err(JoinError::Behind { node, behind });
        }
        self.answers_heartbeats(node).await?;
        self.judge_vote(node, members)?;
        within(self.context.consensus.promote(BTreeSet::from([node]))).await?;
        tracing::info!(%node, "a node became a voter");
        Ok(())
    }

    /// Returns when the node answered a heartbeat after this was called. The lease may need it from the
    /// moment when the node votes: without its answer the gate would close until the next one.
    async fn answers_heartbeats(&self, node: NodeId) -> Result<(), JoinError> {
        let lease = self.context.consensus.lease();
        let newest = || lease.answered().get(&node).copied();
        let before = newest();
        let answered = async {
            while newest() <= before {
                tokio::time::sleep(HEARTBEAT_LOOK).await;
            }
        };
        let answered = timeout(STEP_MAX, answered).await;
        answered.map_err(|_| JoinError::Silent(node))
    }

    fn judge_vote(&self, node: NodeId, members: &Members) -> Result<(), Refusal> {
        let mut after = self.voters(members);
        after.insert(node, voter(node, members, &self.seen()));
        rules::judge(&after)
    }

    /// Whether a learner is what `promote` wants: with all of the log and a server that follows.
    fn is_ready(&self, node: NodeId, member: &Member) -> Result<(), String> {
        let lacks = behind(&self.raft(), node);
        if lacks > BEHIND_MAX {
            return Err(format!("it lacks {lacks} entries of the log"));
        }
        let seen = self.seen();
        let Some(report) = seen.nodes.get(&node) else {
            return Err("nothing was heard of it".to_owned());
        };
        match report.healthy || member.witness {
            true => Ok(()),
            false => Err(format!("its server is {}: {}", report.role, report.message)),
        }
    }

    fn voters(&self, members: &Members) -> Voters {
        let (seen, raft) = (self.seen(), self.raft());
        let voter = |node: &NodeId| (*node, voter(*node, members, &seen));
        raft.voters.iter().map(voter).collect()
    }

    fn seen(&self) -> Arc<ClusterView> {
        self.context.cluster_view()
    }

    fn raft(&self) -> Arc<RaftView> {
        self.context.raft_view()
    }

    /// This leadership and the members, with everything that a leader before may have changed: a
    /// list made without that would take it back.
    async fn up_to_date(&self) -> Result<(Leadership, Arc<Members>), JoinError> {
        let leadership = Leadership::obtain(&self.context.consensus, STEP_MAX).await?;
        let members = self.context.members();
        Ok((leadership, members))
    }

    /// The same, if nothing that was begun is unfinished.
    async fn settled(&self) -> Result<(Leadership, Arc<Members>), Refused> {
        let (leadership, members) = self.up_to_date().await?;
        let raft = self.raft();
        match raft.joint || left_to_remove(&members, &raft, self.context.node()).is_some() {
            true => Err(Refused::InFlight),
            false => Ok((leadership, members)),
        }
    }

    async fn commit(&self, leadership: &Leadership, members: &Members) -> Result<(), JoinError> {
        let command = Command::Members(members.clone());
        Ok(leadership.commit(command, STEP_MAX).await?)
    }
}

async fn within(change: impl Future<Output = Result<(), ChangeError>>) -> Result<(), JoinError> {
    let changed = timeout(STEP_MAX, change).await;
    Ok(changed.map_err(|_| JoinError::Late)??)
}

fn with(members: &Members, node: NodeId, member: Member) -> Members {
    let mut members = members.clone();
    members.insert(node, member);
    members
}

fn is_listed(raft: &RaftView, node: NodeId) -> bool {
    raft.voters.contains(&node) || raft.learners.contains(&node)
}

fn is_removed(members: &Members, node: NodeId) -> bool {
    let member = members.get(&node);
    member.is_some_and(|member| member.standing == Standing::Removed)
}

/// Whether a cluster was just founded. Its first node is to be the first primary, as people are told: with a vote,
/// another one would take over if its server started faster.
fn is_new(accepted: &GtidSet, seen: &ClusterView) -> bool {
    let mut nodes = seen.nodes.values();
    accepted.is_empty() && nodes.all(|node| node.role != Role::Primary)
}

/// Entries that a node lacks, as this leader knows it.
fn behind(raft: &RaftView, node: NodeId) -> u64 {
    let last = raft.last_log.map_or(0, |last| last.0);
    let matched = raft.matched.get(&node).copied().flatten();
    matched.map_or(u64::MAX, |matched| last.saturating_sub(matched.0))
}

/// A node that was removed and that Raft still lists. A leader cannot take itself out.
fn left_to_remove(members: &Members, raft: &RaftView, own: NodeId) -> Option<NodeId> {
    let mut removed = members
        .iter()
        .filter(|(_, member)| member.standing == Standing::Removed);
    let left = removed.find(|(node, _)| **node != own && is_listed(raft, **node));
    left.map(|(node, _)| *node)
}

fn voter(node: NodeId, members: &Members, seen: &ClusterView) -> Voter {
    let report = seen.nodes.get(&node);
    Voter {
        answers: report.is_some_and(|report| report.role != Role::Down),
        has_data: members.get(&node).is_none_or(|member| !member.witness),
        promotable: report.is_some_and(NodeView::has_fit_server),
    }
}

/// Whether the member is well at its old address, so that the newcomer has its number by mistake. Taking the
/// newcomer in would cost the member its vote for good.
fn serves_elsewhere(known: &Member, newcomer: &Member, seen: Option<&NodeView>) -> bool {
    let serves =
        |seen: &NodeView| seen.healthy && matches!(seen.role, Role::Primary | Role::Replica);
    known.address != newcomer.address && seen.is_some_and(serves)
}

/// Each server belongs to one node (A7): a copied data folder would repeat its GTIDs.
fn shared_uuid(members: &Members, node: NodeId, member: &Member) -> Option<NodeId> {
    let uuid = member.server_uuid?;
    let same =
        |(other, known): &(&NodeId, &Member)| **other != node && known.server_uuid == Some(uuid);
    members.iter().find(same).map(|(owner, _)| *owner)
}

#[cfg(test)]
mod tests {
    use quorate_types::Uuid;

    use super::*;
    use crate::testing::{cluster, node, up_to};

    #[test]
    fn a_new_folder_takes_the_place_of_no_member_that_serves_at_another_address() {
        let at = |address: &str| Member {
            address: address.to_owned(),
            ..Member::default()
        };
        for (address, seen, is_refused) in [
            ("db4:7013", node(Role::Replica, true), true),
            ("db4:7013", node(Role::Down, false), false),
            ("db4:7013", node(Role::Repairing, false), false),
            ("db2:7013", node(Role::Replica, true), false),
        ] {
            let found = serves_elsewhere(&at("db2:7013"), &at(address), Some(&seen));
            assert_eq!(found, is_refused, "{address}, {}", seen.role);
        }
    }

    #[test]
    fn a_cluster_is_new_until_it_has_a_primary_or_data() {
        let view = |role| cluster([node(role, false)]);
        for role in [Role::Repairing, Role::Replica, Role::Promoting] {
            assert!(is_new(&GtidSet::new(), &view(role)));
            assert!(!is_new(&up_to(1), &view(role)));
        }
        assert!(!is_new(&GtidSet::new(), &view(Role::Primary)));
    }

    #[test]
    fn a_server_s_uuid_belongs_to_one_node() {
        let with = |server_uuid| Member {
            incarnation: Incarnation(7),
            server_uuid,
            apply_level: 1,
            witness: server_uuid.is_none(),
            ..Member::default()
        };
        let (one, other) = (Some(Uuid([1; 16])), Some(Uuid([2; 16])));
        let members = Members::from([
            (NodeId(1), with(one)),
            (NodeId(2), with(other)),
            (NodeId(3), with(None)),
        ]);
        let owner = |node, uuid| shared_uuid(&members, NodeId(node), &with(uuid));
        assert_eq!(owner(4, one), Some(NodeId(1)), "a copy of node 1's folder");
        assert_eq!(owner(2, one), Some(NodeId(1)));
        assert_eq!(owner(1, one), None, "it is its own");
        assert_eq!(owner(4, Some(Uuid([3; 16]))), None);
        // Witnesses have no server.
        assert_eq!(owner(4, None), None);
    }
}
