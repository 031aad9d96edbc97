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

use quorate_consensus::{RaftNodeStatus, RaftRequestError};
use quorate_net::Endpoint;
use quorate_role::RoleInput;
use quorate_types::{
    ClusterView, Command, GtidSet, Incarnation, Member, Members, NodeId, NodeView, Placement,
    Priority, Role, Standing,
};
use rules::{UnsafeMembershipChangeError, VoterHealth, VoterStates};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use crate::core::context::NodeContext;
use crate::core::leader::switchover::choose_target;
use crate::core::leadership::{
    CommitError, LEADER_STEP_TIMEOUT, LeaderHandle, LeadershipError, MemberVersionTooOldError,
    require_apply_level,
};
use crate::core::peers::clients::fetch_report;
use crate::tasks::BackgroundTasks;

/// The interval between checks for an unfinished membership change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long an admin request waits for another membership change to finish.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A voter that has answered no heartbeat for this many election timeouts counts as unreachable.
const SILENT_ELECTION_TIMEOUTS_MAX: u32 = 5;
/// The maximum number of log entries that a learner may be missing when it is promoted to a voter.
/// Under load a learner is always slightly behind, and it receives this many entries quickly.
const PROMOTION_LAG_MAX: u64 = 256;
/// How long joining nodes wait for their vote in a new cluster, so that the bootstrap node can
/// become the first primary.
const FIRST_PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a node could not join the cluster, or a membership change could not be committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberJoinError {
    #[error("this node is not the Raft leader")]
    NotLeader,
    #[error(
        "node {0} is neither a configured peer of this node nor an added member; add it with \
         `quorate members add`"
    )]
    UnknownNode(NodeId),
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
    KindChanged(NodeId, &'static str),
    #[error(
        "node {0} is already running at {1}; give the joining node a different id, or stop the \
         running node first if it is being replaced"
    )]
    IdInUse(NodeId, String),
    #[error(
        "the leader cannot reach the joining node at {0}; check that this is the address of its machine"
    )]
    NotAtAddress(String),
    #[error("node {node} is {behind} entries behind the leader's Raft log")]
    Lagging { node: NodeId, behind: u64 },
    #[error("node {0} is not responding to Raft heartbeats")]
    NoHeartbeat(NodeId),
    #[error("the cluster is new: other nodes become voters once the bootstrap node is the primary")]
    AwaitingFirstPrimary,
    #[error(transparent)]
    Unsafe(#[from] UnsafeMembershipChangeError),
    #[error("failed to change the Raft membership")]
    RaftChange(#[from] RaftRequestError),
    #[error(
        "the membership change timed out after {LEADER_STEP_TIMEOUT:?}; check that a quorum of voters is \
         reachable"
    )]
    TimedOut,
}

impl From<LeadershipError> for MemberJoinError {
    fn from(error: LeadershipError) -> Self {
        match error {
            LeadershipError::NotLeader | LeadershipError::Unconfirmed => Self::NotLeader,
            LeadershipError::Timeout => Self::TimedOut,
        }
    }
}

impl From<CommitError> for MemberJoinError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Refused | CommitError::Unknown => Self::NotLeader,
            CommitError::Timeout => Self::TimedOut,
        }
    }
}

/// The reason why a learner cannot be promoted to a voter yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LearnerNotReadyError {
    #[error("its Raft log is {missing} entries behind the leader's")]
    Lagging { missing: u64 },
    #[error("no status report has been received from it")]
    NoReport,
    #[error("it has not acknowledged any entry of the Raft log")]
    NoEntries,
    #[error("its server is unhealthy ({role}): {message}")]
    Unhealthy { role: Role, message: String },
}

/// The reason why an admin request to add, promote or remove a member was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberChangeError {
    #[error("another membership change is in progress")]
    ChangeInProgress,
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    #[error("node {0} is already a member")]
    AlreadyMember(NodeId),
    #[error("node ids start at 1")]
    ZeroNodeId,
    #[error("node {0} is already a voter")]
    AlreadyVoter(NodeId),
    #[error(
        "node {0} is a reporting replica; remove `placement.reporting` from its config file, and restart it first"
    )]
    Reporting(NodeId),
    #[error("node {0} is a witness, which has no server")]
    Witness(NodeId),
    #[error("node {0} is the last voter with a server that is not drained; undrain another first")]
    LastUndrained(NodeId),
    #[error(transparent)]
    TooOld(#[from] MemberVersionTooOldError),
    #[error("node {0} was added but has not joined yet; start it")]
    NotJoined(NodeId),
    #[error("node {node} is not ready to become a voter: {reason}")]
    NotReady {
        node: NodeId,
        reason: LearnerNotReadyError,
    },
    #[error("`{0}` is not an address that other nodes can connect to (expected HOST:PORT)")]
    InvalidAddress(String),
    /// The leader cannot remove itself. Operators never see this error, because the caller switches
    /// over and forwards the request.
    #[error("node {0} is the Raft leader")]
    IsLeader(NodeId),
    #[error(transparent)]
    Unsafe(#[from] UnsafeMembershipChangeError),
    #[error(transparent)]
    Join(#[from] MemberJoinError),
}

/// Executes cluster membership changes, one at a time, while this node is the Raft leader.
pub(crate) struct MembershipController {
    context: Arc<NodeContext>,
    change_lock: Mutex<()>,
    started_at: Instant,
}

impl MembershipController {
    pub(crate) fn start(context: &Arc<NodeContext>, tasks: &mut BackgroundTasks) -> Arc<Self> {
        let membership = Arc::new(Self {
            context: context.clone(),
            change_lock: Mutex::new(()),
            started_at: Instant::now(),
        });
        tasks.spawn(membership.clone().run());
        membership
    }

    /// Returns whether the configuration file lists `node`, which lets it join without
    /// `quorate members add`.
    fn is_configured(&self, node: NodeId) -> bool {
        let config = &self.context.config;
        node == config.node || config.peers.contains_key(&node)
    }

    /// Registers `node` as a member with the details that it reports, and makes it a voter if it is
    /// meant to be one. Idempotent.
    pub(crate) async fn join(
        &self,
        node: NodeId,
        mut member: Member,
    ) -> Result<(), MemberJoinError> {
        LeaderHandle::current(self.context.consensus()).ok_or(MemberJoinError::NotLeader)?;
        // An unknown node retries forever, so reject it before taking the lock or contacting a
        // quorum.
        let listed = self.context.members();
        if !listed.contains_key(&node) && !self.is_configured(node) {
            return Err(MemberJoinError::UnknownNode(node));
        }
        let responder = self.responding_incarnation(node, &member).await;
        let _guard = self.change_lock.lock().await;
        let (leadership, members) = self.current_members().await?;
        let existing = members.get(&node);
        match existing.map(|existing| existing.standing) {
            Some(Standing::Removed) => return Err(MemberJoinError::Removed(node)),
            None if !self.is_configured(node) => return Err(MemberJoinError::UnknownNode(node)),
            // A joining node cannot change its own standing: the value in the log wins.
            Some(standing) => member.standing = standing,
            None if member.standing == Standing::Removed => member.standing = Standing::Learner,
            None => {}
        }
        member.placement = joined_placement(&member, existing);
        if let Some(owner) = uuid_owner(&members, node, &member) {
            return Err(MemberJoinError::SharedUuid { node, owner });
        }
        let joined_before =
            existing.filter(|existing| existing.incarnation != Incarnation::default());
        let replaced =
            joined_before.is_some_and(|existing| existing.incarnation != member.incarnation);
        if let Some(existing) = joined_before
            && !replaced
            && existing.witness != member.witness
        {
            let kind = if existing.witness {
                "witness"
            } else {
                "server"
            };
            return Err(MemberJoinError::KindChanged(node, kind));
        }
        if let Some(existing) =
            joined_before.filter(|_| replaced && is_in_raft_config(&self.raft(), node))
        {
            check_successor(node, existing, &member, responder)?;
        }
        if replaced && is_in_raft_config(&self.raft(), node) {
            rules::check_replacement(&self.voters(&members), node)?;
            // A new Raft directory has lost the votes and acknowledgements of the old one, so the
            // node must not vote until it has caught up with the log again (protocol 3.7).
            tracing::warn!(
                %node,
                "member returned with a new Raft directory, re-adding it as a learner"
            );
            with_timeout(self.context.consensus().remove(node)).await?;
        }
        let after = with_member(&members, node, member.clone());
        if existing != Some(&member) {
            self.commit(&leadership, &after).await?;
        }
        if !is_in_raft_config(&self.raft(), node) {
            tracing::info!(%node, "adding node to Raft as a learner");
            let (address, incarnation) = (member.address.clone(), member.incarnation);
            let consensus = self.context.consensus();
            with_timeout(consensus.add_learner(node, address, incarnation, false)).await?;
        }
        if member.standing == Standing::Voter && !self.raft().voters.contains(&node) {
            let is_new_cluster = is_new_cluster(&self.context.accepted(), &self.cluster_view());
            if is_new_cluster && self.started_at.elapsed() < FIRST_PRIMARY_TIMEOUT {
                return Err(MemberJoinError::AwaitingFirstPrimary);
            }
            self.make_voter(node, &after).await?;
        }
        Ok(())
    }

    /// If `newcomer` would replace a member, returns the Raft directory of the node that responds at that member's address.
    async fn responding_incarnation(&self, node: NodeId, newcomer: &Member) -> Option<Incarnation> {
        self.context
            .members()
            .get(&node)
            .filter(|known| known.incarnation != newcomer.incarnation)?;
        let report = fetch_report(self.context.clients.admin(node)?, REPORT_TIMEOUT).await?;
        // An outdated address may lead to another cluster, which must not keep the newcomer out.
        match report
            .cluster
            .is_some_and(|cluster| cluster != self.context.cluster)
        {
            true => Some(newcomer.incarnation),
            false => (report.node == node).then_some(report.incarnation),
        }
    }

    /// Acquires the membership lock for an admin request. The timeout is long enough to outlast a
    /// node's routine membership check, which holds the lock briefly, but not a real change.
    async fn lock_for_change(&self) -> Result<MutexGuard<'_, ()>, MemberChangeError> {
        let guard = timeout(LOCK_TIMEOUT, self.change_lock.lock()).await;
        guard.map_err(|_| MemberChangeError::ChangeInProgress)
    }

    /// Allows a node that is not in the configuration file to join. If it `votes`, [`Self::join`] promotes it.
    pub(crate) async fn add(
        &self,
        node: NodeId,
        address: String,
        gate_address: String,
        votes: bool,
    ) -> Result<String, MemberChangeError> {
        for address in [&address, &gate_address] {
            let endpoint: Result<Endpoint, _> = address.parse();
            if !endpoint.is_ok_and(|to| to.is_advertisable()) {
                return Err(MemberChangeError::InvalidAddress(address.clone()));
            }
        }
        let _guard = self.lock_for_change().await?;
        let (leadership, members) = self.settled_members().await?;
        let existing = members.get(&node);
        if node == NodeId::ZERO {
            return Err(MemberChangeError::ZeroNodeId);
        }
        if existing.is_some_and(|existing| existing.standing != Standing::Removed) {
            return Err(MemberChangeError::AlreadyMember(node));
        }
        // Keep the details of a node that was removed earlier, so that its join shows whether its
        // Raft directory is the same or new.
        let member = Member {
            address,
            gate_address,
            standing: if votes {
                Standing::Voter
            } else {
                Standing::Learner
            },
            placement: Placement::default(),
            ..existing.cloned().unwrap_or_default()
        };
        let after = with_member(&members, node, member);
        self.commit(&leadership, &after).await?;
        tracing::info!(%node, "added member, which may now join as a learner");
        if votes {
            return Ok(format!("node {node} was added: start it"));
        }
        Ok(format!(
            "node {node} was added: start it, and it joins as a learner. Then run `quorate members \
             promote` to make it a voter"
        ))
    }

    /// Promotes a learner to a voter, if it has caught up.
    pub(crate) async fn promote(&self, node: NodeId) -> Result<String, MemberChangeError> {
        let _guard = self.lock_for_change().await?;
        let (leadership, members) = self.settled_members().await?;
        let member = members.get(&node);
        let Some(member) = member.filter(|member| member.standing != Standing::Removed) else {
            return Err(MemberChangeError::NotAMember(node));
        };
        if self.raft().voters.contains(&node) {
            return Err(MemberChangeError::AlreadyVoter(node));
        }
        if member.placement.is_reporting {
            return Err(MemberChangeError::Reporting(node));
        }
        if member.incarnation == Incarnation::default() || !is_in_raft_config(&self.raft(), node) {
            return Err(MemberChangeError::NotJoined(node));
        }
        if let Err(reason) = self.check_ready(node, member) {
            return Err(MemberChangeError::NotReady { node, reason });
        }
        self.check_new_voter(node, &members)?;
        let voter = Member {
            standing: Standing::Voter,
            ..member.clone()
        };
        let after = with_member(&members, node, voter);
        self.commit(&leadership, &after).await?;
        self.make_voter(node, &after).await?;
        Ok(format!("node {node} is now a voter"))
    }

    /// Changes the given parts of a member's placement.
    pub(crate) async fn place(
        &self,
        node: NodeId,
        priority: Option<Priority>,
        is_drained: Option<bool>,
    ) -> Result<(), MemberChangeError> {
        let _guard = self.lock_for_change().await?;
        let (leadership, members) = self.current_members().await?;
        let member = members
            .get(&node)
            .filter(|it| it.standing != Standing::Removed);
        let mut member = member.ok_or(MemberChangeError::NotAMember(node))?.clone();
        if member.witness {
            return Err(MemberChangeError::Witness(node));
        }
        require_apply_level(&members, Placement::APPLY_LEVEL)?;
        let placement = &mut member.placement;
        placement.priority = priority.unwrap_or(placement.priority);
        placement.is_drained = is_drained.unwrap_or(placement.is_drained);
        let (after, raft) = (with_member(&members, node, member), self.raft());
        let mut voters = raft.voters.iter().filter_map(|id| after.get(id));
        if is_drained == Some(true) && voters.all(|it| it.witness || it.placement.is_drained) {
            return Err(MemberChangeError::LastUndrained(node));
        }
        Ok(self.commit(&leadership, &after).await?)
    }

    /// Removes a member. The node stays listed as removed, so that it cannot rejoin without
    /// `quorate members add`.
    pub(crate) async fn remove(&self, node: NodeId) -> Result<String, MemberChangeError> {
        let _guard = self.lock_for_change().await?;
        let (leadership, members) = self.settled_members().await?;
        // The status lists a configured peer that has not joined, such as one that was lost before a recovery.
        let configured = self.context.config.peers.get(&node).map(|peer| Member {
            address: peer.grpc.to_string(),
            gate_address: peer.gate.to_string(),
            standing: Standing::Learner,
            ..Member::default()
        });
        let member = members.get(&node).or(configured.as_ref());
        let raft = self.raft();
        let Some(member) = member.filter(|member| {
            member.standing != Standing::Removed || is_in_raft_config(&raft, node)
        }) else {
            return Err(MemberChangeError::NotAMember(node));
        };
        if raft.voters.contains(&node) {
            let mut after = self.voters(&members);
            after.remove(&node);
            rules::check_removal(&after)?;
        }
        if node == self.context.node() {
            return Err(MemberChangeError::IsLeader(node));
        }
        let removed = Member {
            standing: Standing::Removed,
            ..member.clone()
        };
        let after = with_member(&members, node, removed);
        // Commit the intent before changing Raft's configuration, so that the next leader can
        // finish the removal.
        self.commit(&leadership, &after).await?;
        if is_in_raft_config(&self.raft(), node) {
            with_timeout(self.context.consensus().remove(node)).await?;
        }
        tracing::info!(%node, "removed member");
        Ok(format!("node {node} was removed"))
    }

    /// Periodically finishes interrupted membership changes while this node is the Raft leader.
    async fn run(self: Arc<Self>) {
        loop {
            self.context.clock.sleep_aligned(POLL_INTERVAL).await;
            if LeaderHandle::current(self.context.consensus()).is_none() {
                continue;
            }
            let _guard = self.change_lock.lock().await;
            if let Err(error) = self.finish_interrupted().await {
                tracing::debug!(
                    error = &error as &dyn std::error::Error,
                    "failed to finish a membership change, will retry"
                );
            }
        }
    }

    async fn finish_interrupted(&self) -> Result<(), MemberJoinError> {
        let raft = self.raft();
        let members = self.context.members();
        if is_removed(&members, self.context.node()) {
            self.step_down(&members).await;
            return Ok(());
        }
        let unremoved = pending_removal(&members, &raft, self.context.node());
        if !raft.joint && unremoved.is_none() {
            return Ok(());
        }
        let (_, members) = self.current_members().await?;
        if self.raft().joint {
            tracing::info!("finishing an interrupted change of voters");
            with_timeout(self.context.consensus().finish_membership_change()).await?;
        }
        if let Some(node) = pending_removal(&members, &self.raft(), self.context.node()) {
            tracing::info!(%node, "finishing an interrupted member removal");
            with_timeout(self.context.consensus().remove(node)).await?;
        }
        Ok(())
    }

    /// Requests a switchover because this node was elected leader while its own removal was
    /// unfinished. Its successor completes the removal. Until there is one, this node keeps its
    /// role.
    async fn step_down(&self, members: &Members) {
        let mut cluster_view = (*self.cluster_view()).clone();
        cluster_view
            .nodes
            .retain(|node, _| !is_removed(members, *node));
        if let Ok(to) = choose_target(&cluster_view, members, None) {
            self.context
                .notify_control(RoleInput::Switchover { to })
                .await;
        }
    }

    /// Makes a learner a Raft voter, once it has caught up and if the resulting set of voters is
    /// safe.
    async fn make_voter(&self, node: NodeId, members: &Members) -> Result<(), MemberJoinError> {
        let mut view = self.context.consensus().view();
        let caught_up = view.wait_for(|view| entries_behind(view, node) <= PROMOTION_LAG_MAX);
        if !matches!(timeout(LEADER_STEP_TIMEOUT, caught_up).await, Ok(Ok(_))) {
            return Err(match entries_behind(&self.raft(), node) {
                u64::MAX => MemberJoinError::NoHeartbeat(node),
                behind => MemberJoinError::Lagging { node, behind },
            });
        }
        self.wait_for_heartbeat(node).await?;
        self.check_new_voter(node, members)?;
        with_timeout(self.context.consensus().promote(BTreeSet::from([node]))).await?;
        tracing::info!(%node, "promoted node to voter");
        Ok(())
    }

    /// Waits until `node` responds to a new heartbeat. The leader lease may depend on the node as
    /// soon as it is a voter, and without a recent response the gate would close until the next
    /// heartbeat.
    async fn wait_for_heartbeat(&self, node: NodeId) -> Result<(), MemberJoinError> {
        let lease = self.context.consensus().lease();
        let newest = || lease.acked_heartbeats().get(&node).copied();
        let before = newest();
        let answered = async {
            while newest() <= before {
                tokio::time::sleep(HEARTBEAT_POLL_INTERVAL).await;
            }
        };
        let answered = timeout(LEADER_STEP_TIMEOUT, answered).await;
        answered.map_err(|_| MemberJoinError::NoHeartbeat(node))
    }

    fn check_new_voter(
        &self,
        node: NodeId,
        members: &Members,
    ) -> Result<(), UnsafeMembershipChangeError> {
        let mut after = self.voters(members);
        after.insert(node, voter_state(node, members, &self.cluster_view()));
        rules::check_voters(&after)
    }

    /// Checks that a learner can be promoted: it has nearly all of the Raft log, and it is healthy
    /// or a witness.
    fn check_ready(&self, node: NodeId, member: &Member) -> Result<(), LearnerNotReadyError> {
        let missing = entries_behind(&self.raft(), node);
        if missing == u64::MAX {
            return Err(LearnerNotReadyError::NoEntries);
        } else if missing > PROMOTION_LAG_MAX {
            return Err(LearnerNotReadyError::Lagging { missing });
        }
        let cluster_view = self.cluster_view();
        let Some(report) = cluster_view.nodes.get(&node) else {
            return Err(LearnerNotReadyError::NoReport);
        };
        match report.healthy || member.witness {
            true => Ok(()),
            false => Err(LearnerNotReadyError::Unhealthy {
                role: report.role,
                message: report.message.clone(),
            }),
        }
    }

    fn voters(&self, members: &Members) -> VoterStates {
        let (cluster_view, raft) = (self.cluster_view(), self.raft());
        // A node with a corrupt or empty Raft directory reports its status, but casts no vote.
        let heartbeats = self.context.raft.acked_heartbeats();
        let silence_max = self.context.config.timing.election_max * SILENT_ELECTION_TIMEOUTS_MAX;
        let since = self.context.clock.boot_time().saturating_sub(silence_max);
        let voter = |node: &NodeId| {
            let mut state = voter_state(*node, members, &cluster_view);
            state.is_reachable &=
                *node == self.context.node() || heartbeats.get(node).is_some_and(|at| *at >= since);
            (*node, state)
        };
        raft.voters.iter().map(voter).collect()
    }

    fn cluster_view(&self) -> Arc<ClusterView> {
        self.context.cluster_view()
    }

    fn raft(&self) -> Arc<RaftNodeStatus> {
        self.context.raft_view()
    }

    /// Confirms this node's leadership and returns the members, including all changes by earlier
    /// leaders. A new list that is based on an older one would undo those changes.
    async fn current_members(&self) -> Result<(LeaderHandle, Arc<Members>), MemberJoinError> {
        let leadership =
            LeaderHandle::obtain(self.context.consensus(), LEADER_STEP_TIMEOUT).await?;
        let members = self.context.members();
        Ok((leadership, members))
    }

    /// Like [`Self::current_members`], but fails if an earlier membership change is unfinished.
    async fn settled_members(&self) -> Result<(LeaderHandle, Arc<Members>), MemberChangeError> {
        let (leadership, members) = self.current_members().await?;
        let raft = self.raft();
        match raft.joint || pending_removal(&members, &raft, self.context.node()).is_some() {
            true => Err(MemberChangeError::ChangeInProgress),
            false => Ok((leadership, members)),
        }
    }

    async fn commit(
        &self,
        leadership: &LeaderHandle,
        members: &Members,
    ) -> Result<(), MemberJoinError> {
        let command = Command::Members(members.clone());
        Ok(leadership.commit(command, LEADER_STEP_TIMEOUT).await?)
    }
}

async fn with_timeout(
    change: impl Future<Output = Result<(), RaftRequestError>>,
) -> Result<(), MemberJoinError> {
    let changed = timeout(LEADER_STEP_TIMEOUT, change).await;
    Ok(changed.map_err(|_| MemberJoinError::TimedOut)??)
}

fn with_member(members: &Members, node: NodeId, member: Member) -> Members {
    let mut members = members.clone();
    members.insert(node, member);
    members
}

/// Returns the placement of a node that asks to join as `member`. The operator's choices in the log win, and only a learner
/// can be a reporting replica.
fn joined_placement(member: &Member, existing: Option<&Member>) -> Placement {
    let recorded = existing.filter(|it| {
        it.incarnation != Incarnation::default() || it.placement != Placement::default()
    });
    Placement {
        is_reporting: member.placement.is_reporting && member.standing == Standing::Learner,
        ..recorded.unwrap_or(member).placement
    }
}

fn is_in_raft_config(raft: &RaftNodeStatus, node: NodeId) -> bool {
    raft.voters.contains(&node) || raft.learners.contains(&node)
}

fn is_removed(members: &Members, node: NodeId) -> bool {
    let member = members.get(&node);
    member.is_some_and(|member| member.standing == Standing::Removed)
}

/// Returns whether the cluster was just bootstrapped. Operators expect the bootstrap node to be the
/// first primary, but another voter would take over if its server started faster.
fn is_new_cluster(accepted: &GtidSet, cluster_view: &ClusterView) -> bool {
    let mut nodes = cluster_view.nodes.values();
    accepted.is_empty() && nodes.all(|node| node.role != Role::Primary)
}

/// Returns the number of Raft log entries that `node` is missing according to this leader, or
/// `u64::MAX` if unknown.
fn entries_behind(raft: &RaftNodeStatus, node: NodeId) -> u64 {
    let last = raft.last_log.map_or(0, |last| last.0);
    let matched = raft.matched.get(&node).copied().flatten();
    matched.map_or(u64::MAX, |matched| last.saturating_sub(matched.0))
}

/// Returns a removed member that is still in Raft's configuration. The leader is excluded, because
/// it cannot remove itself.
fn pending_removal(members: &Members, raft: &RaftNodeStatus, own_id: NodeId) -> Option<NodeId> {
    let mut removed = members
        .iter()
        .filter(|(_, member)| member.standing == Standing::Removed);
    let unremoved = removed.find(|(node, _)| **node != own_id && is_in_raft_config(raft, **node));
    unremoved.map(|(node, _)| *node)
}

fn voter_state(node: NodeId, members: &Members, cluster_view: &ClusterView) -> VoterHealth {
    let report = cluster_view.nodes.get(&node);
    VoterHealth {
        is_reachable: report.is_some_and(|report| report.role != Role::Down),
        has_data: members.get(&node).is_none_or(|member| !member.witness),
        is_promotable: report.is_some_and(NodeView::has_fit_server),
    }
}

/// Checks that a node with a new Raft directory really takes the place of a member. Admitting a machine that was started
/// with the member's files by mistake would permanently cost the member its vote.
fn check_successor(
    node: NodeId,
    existing: &Member,
    newcomer: &Member,
    responder: Option<Incarnation>,
) -> Result<(), MemberJoinError> {
    if responder == Some(existing.incarnation) {
        Err(MemberJoinError::IdInUse(node, existing.address.clone()))
    } else if existing.address == newcomer.address && responder != Some(newcomer.incarnation) {
        Err(MemberJoinError::NotAtAddress(existing.address.clone()))
    } else {
        Ok(())
    }
}

/// Returns another node that already owns the server UUID of `member`. A UUID must belong to one
/// node, because a copied data directory would reuse GTIDs (threat A7).
fn uuid_owner(members: &Members, node: NodeId, member: &Member) -> Option<NodeId> {
    let uuid = member.server_uuid?;
    let same = |(other, existing): &(&NodeId, &Member)| {
        **other != node && existing.server_uuid == Some(uuid)
    };
    members.iter().find(same).map(|(owner, _)| *owner)
}

#[cfg(test)]
mod tests {
    use quorate_types::Uuid;

    use super::*;
    use crate::testing::{cluster, node, up_to};

    #[test]
    fn only_the_machine_at_a_members_address_or_a_new_one_replaces_it() {
        let at = |address: &str, incarnation| Member {
            address: address.to_owned(),
            incarnation: Incarnation(incarnation),
            ..Member::default()
        };
        for (address, responder, is_allowed) in [
            ("db2", Some(1), false),
            ("db2", None, false),
            ("db2", Some(2), true),
            ("db4", Some(1), false),
            ("db4", None, true),
        ] {
            let result = check_successor(
                NodeId(2),
                &at("db2", 1),
                &at(address, 2),
                responder.map(Incarnation),
            );
            assert_eq!(result.is_ok(), is_allowed, "{address}, {responder:?}");
        }
    }

    #[test]
    fn cluster_is_new_until_it_has_primary_or_data() {
        let view = |role| cluster([node(role, false)]);
        for role in [Role::Repairing, Role::Replica, Role::Promoting] {
            assert!(is_new_cluster(&GtidSet::new(), &view(role)));
            assert!(!is_new_cluster(&up_to(1), &view(role)));
        }
        assert!(!is_new_cluster(&GtidSet::new(), &view(Role::Primary)));
    }

    #[test]
    fn server_uuid_belongs_to_one_node() {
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
        let owner = |node, uuid| uuid_owner(&members, NodeId(node), &with(uuid));
        assert_eq!(
            owner(4, one),
            Some(NodeId(1)),
            "a copy of node 1's data directory"
        );
        assert_eq!(owner(2, one), Some(NodeId(1)));
        assert_eq!(owner(1, one), None, "a node may keep its own UUID");
        assert_eq!(owner(4, Some(Uuid([3; 16]))), None);
        // Witnesses have no server.
        assert_eq!(owner(4, None), None);
    }
}
