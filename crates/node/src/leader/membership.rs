//! Membership changes on the Raft leader: joining, adding, promoting and removing nodes, one change
//! at a time.
//!
//! The intended membership is committed to the log first, as a `Members` entry, and Raft's own
//! configuration then follows it. The next leader can therefore finish a change that was
//! interrupted (protocol 3.8).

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

/// The interval between checks for an unfinished membership change.
const LOOK: Duration = Duration::from_millis(500);
/// How long an admin request waits for another membership change to finish.
const TURN_MAX: Duration = Duration::from_secs(2);
const HEARTBEAT_LOOK: Duration = Duration::from_millis(10);
/// The maximum number of log entries that a learner may be missing when it is promoted to a voter.
/// Under load a learner is always slightly behind, and it receives this many entries quickly.
const BEHIND_MAX: u64 = 256;
/// How long joining nodes wait for their vote in a new cluster, so that the bootstrap node can
/// become the first primary.
const FIRST_PRIMARY_MAX: Duration = Duration::from_secs(60);

/// The reason why a node could not join the cluster, or a membership change could not be committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("this node is not the Raft leader")]
    NotLeader,
    #[error(
        "node {0} is neither a configured peer of this node nor an added member; add it with \
         `quorate members add`"
    )]
    Stranger(NodeId),
    #[error("node {0} was removed from this cluster; add it again with `quorate members add`")]
    Removed(NodeId),
    #[error(
        "the server UUID of node {node} already belongs to node {owner}; give node {node} its own \
         data directory"
    )]
    SharedUuid { node: NodeId, owner: NodeId },
    #[error(
        "node {0} is registered as a {1} with its current Raft directory; to switch between \
         witness and server, remove the node and add it again with a new Raft directory"
    )]
    OtherKind(NodeId, &'static str),
    #[error(
        "node {0} is already running at {1}; give the joining node a different id, or stop the \
         running node first if it is being replaced"
    )]
    Taken(NodeId, String),
    #[error("node {node} is {behind} entries behind the leader's Raft log")]
    Behind { node: NodeId, behind: u64 },
    #[error("node {0} is not responding to Raft heartbeats")]
    Silent(NodeId),
    #[error("the cluster is new: other nodes become voters once the bootstrap node is the primary")]
    TooEarly,
    #[error(transparent)]
    Unsafe(#[from] Refusal),
    #[error("failed to change the Raft membership")]
    Change(#[from] ChangeError),
    #[error("the membership change timed out after {STEP_MAX:?}; check that a quorum of voters is \
         reachable")]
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

/// The reason why an admin request to add, promote or remove a member was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("another membership change is in progress")]
    InFlight,
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    #[error("node {0} is already a member")]
    Member(NodeId),
    #[error("node ids start at 1")]
    Zero,
    #[error("node {0} is already a voter")]
    Voter(NodeId),
    #[error("node {0} was added but has not joined yet; start it")]
    NotHere(NodeId),
    #[error("node {node} is not ready to become a voter: {why}")]
    NotReady { node: NodeId, why: String },
    #[error("`{0}` is not an address that other nodes can connect to (expected HOST:PORT)")]
    Address(String),
    /// The leader cannot remove itself. Operators never see this error, because the caller switches
    /// over and forwards the request.
    #[error("node {0} is the Raft leader")]
    Leads(NodeId),
    #[error(transparent)]
    Unsafe(#[from] Refusal),
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// Executes cluster membership changes, one at a time, while this node is the Raft leader.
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

    /// Returns whether the configuration file lists `node`, which lets it join without
    /// `quorate members add`.
    fn is_known(&self, node: NodeId) -> bool {
        let config = &self.context.config;
        node == config.node || config.peers.contains_key(&node)
    }

    /// Registers `node` as a member with the details that it reports, and makes it a voter if it is
    /// meant to be one. Idempotent.
    pub(crate) async fn join(&self, node: NodeId, mut member: Member) -> Result<(), JoinError> {
        Leadership::current(&self.context.consensus).ok_or(JoinError::NotLeader)?;
        // An unknown node retries forever, so reject it before taking the lock or contacting a
        // quorum.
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
            // A joining node cannot change its own standing: the value in the log wins.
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
            // A new Raft directory has lost the votes and acknowledgements of the old one, so the
            // node must not vote until it has caught up with the log again (protocol 3.7).
            tracing::warn!(%node, "member returned with a new Raft directory, re-adding it as a learner");
            within(self.context.consensus.remove(node)).await?;
        }
        let after = with(&members, node, member.clone());
        if known != Some(&member) {
            self.commit(&leadership, &after).await?;
        }
        if !is_listed(&self.raft(), node) {
            tracing::info!(%node, "adding node to Raft as a learner");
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

    /// Acquires the membership lock for an admin request. The timeout is long enough to outlast a
    /// node's routine membership check, which holds the lock briefly, but not a real change.
    async fn turn(&self) -> Result<MutexGuard<'_, ()>, Refused> {
        let turn = timeout(TURN_MAX, self.one_at_a_time.lock()).await;
        turn.map_err(|_| Refused::InFlight)
    }

    /// Allows a node that is not in the configuration file to join as a learner.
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
        // Keep the details of a node that was removed earlier, so that its join shows whether its
        // Raft directory is the same or new.
        let member = Member {
            address,
            gate_address,
            standing: Standing::Learner,
            ..known.cloned().unwrap_or_default()
        };
        let after = with(&members, node, member);
        self.commit(&leadership, &after).await?;
        tracing::info!(%node, "added member, which may now join as a learner");
        Ok(format!(
            "node {node} was added: start it, and it joins as a learner. Then run `quorate members \
             promote` to make it a voter"
        ))
    }

    /// Promotes a learner to a voter, if it has caught up.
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
        Ok(format!("node {node} is now a voter"))
    }

    /// Removes a member. The node stays listed as removed, so that it cannot rejoin without
    /// `quorate members add`.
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
        // Commit the intent before changing Raft's configuration, so that the next leader can
        // finish the removal.
        self.commit(&leadership, &after).await?;
        if is_listed(&self.raft(), node) {
            within(self.context.consensus.remove(node)).await?;
        }
        tracing::info!(%node, "removed member");
        Ok(format!("node {node} was removed"))
    }

    /// Periodically finishes interrupted membership changes while this node is the Raft leader.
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
                    "failed to finish a membership change, will retry"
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
            tracing::info!("finishing an interrupted change of voters");
            within(self.context.consensus.finish_change()).await?;
        }
        if let Some(node) = left_to_remove(&members, &self.raft(), self.context.node()) {
            tracing::info!(%node, "finishing an interrupted member removal");
            within(self.context.consensus.remove(node)).await?;
        }
        Ok(())
    }

    /// Requests a switchover because this node was elected leader while its own removal was
    /// unfinished. Its successor completes the removal. Until there is one, this node keeps its
    /// role.
    async fn hand_over(&self, members: &Members) {
        let mut seen = (*self.seen()).clone();
        seen.nodes.retain(|node, _| !is_removed(members, *node));
        if let Ok(to) = choose(&seen, members, None) {
            self.context.tell_control(Input::Switchover { to }).await;
        }
    }

    /// Makes a learner a Raft voter, once it has caught up and if the resulting set of voters is
    /// safe.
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
        tracing::info!(%node, "promoted node to voter");
        Ok(())
    }

    /// Waits until `node` responds to a new heartbeat. The leader lease may depend on the node as
    /// soon as it is a voter, and without a recent response the gate would close until the next
    /// heartbeat.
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

    /// Checks that a learner can be promoted: it has nearly all of the Raft log, and it is healthy
    /// or a witness.
    fn is_ready(&self, node: NodeId, member: &Member) -> Result<(), String> {
        let lacks = behind(&self.raft(), node);
        if lacks > BEHIND_MAX {
            return Err(format!("its Raft log is {lacks} entries behind the leader's"));
        }
        let seen = self.seen();
        let Some(report) = seen.nodes.get(&node) else {
            return Err("no status report has been received from it".to_owned());
        };
        match report.healthy || member.witness {
            true => Ok(()),
            false => Err(format!("its server is unhealthy ({}): {}", report.role, report.message)),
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

    /// Confirms this node's leadership and returns the members, including all changes by earlier
    /// leaders. A new list that is based on an older one would undo those changes.
    async fn up_to_date(&self) -> Result<(Leadership, Arc<Members>), JoinError> {
        let leadership = Leadership::obtain(&self.context.consensus, STEP_MAX).await?;
        let members = self.context.members();
        Ok((leadership, members))
    }

    /// Like [`Self::up_to_date`], but fails if an earlier membership change is unfinished.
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

/// Returns whether the cluster was just bootstrapped. Operators expect the bootstrap node to be the
/// first primary, but another voter would take over if its server started faster.
fn is_new(accepted: &GtidSet, seen: &ClusterView) -> bool {
    let mut nodes = seen.nodes.values();
    accepted.is_empty() && nodes.all(|node| node.role != Role::Primary)
}

/// Returns the number of Raft log entries that `node` is missing according to this leader, or
/// `u64::MAX` if unknown.
fn behind(raft: &RaftView, node: NodeId) -> u64 {
    let last = raft.last_log.map_or(0, |last| last.0);
    let matched = raft.matched.get(&node).copied().flatten();
    matched.map_or(u64::MAX, |matched| last.saturating_sub(matched.0))
}

/// Returns a removed member that is still in Raft's configuration. The leader is excluded, because
/// it cannot remove itself.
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

/// Returns whether the member is still healthy at its old address, which means that the joining
/// node uses its id by mistake. Admitting that node would permanently cost the real member its
/// vote.
fn serves_elsewhere(known: &Member, newcomer: &Member, seen: Option<&NodeView>) -> bool {
    let serves =
        |seen: &NodeView| seen.healthy && matches!(seen.role, Role::Primary | Role::Replica);
    known.address != newcomer.address && seen.is_some_and(serves)
}

/// Returns another node that already owns the server UUID of `member`. A UUID must belong to one
/// node, because a copied data directory would reuse GTIDs (threat A7).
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
        assert_eq!(owner(4, one), Some(NodeId(1)), "a copy of node 1's data directory");
        assert_eq!(owner(2, one), Some(NodeId(1)));
        assert_eq!(owner(1, one), None, "a node may keep its own UUID");
        assert_eq!(owner(4, Some(Uuid([3; 16]))), None);
        // Witnesses have no server.
        assert_eq!(owner(4, None), None);
    }
}
