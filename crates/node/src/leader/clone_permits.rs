//! The Raft leader's side of cloning: grants clone permits, chooses donors, and revokes permits
//! that stall.
//!
//! A permit is a Raft log entry that allows one member at a time to replace its data with a clone
//! (protocol 4.9).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex as StdMutex};
use std::time::Duration;

use quorate_types::{
    ClonePermit, Cloning, ClusterView, Command, Incarnation, LogIndex, Member, NodeId, Role,
    Standing,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::context::Context;
use crate::leader::candidates::series;
use crate::leadership::{CommitError, LeadError, Leadership, STEP_MAX};
use crate::lock::lock;
use crate::tasks::Tasks;

/// The time without progress after which a clone permit is revoked, because another member may need
/// one.
const PROGRESS_MAX: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(500);

/// A node's request for a permit to clone its server.
#[derive(Clone, Debug)]
pub(crate) struct Ask {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) server_version: String,
    /// Donors from which this node recently failed to clone. They are chosen last.
    pub(crate) not_from: BTreeSet<NodeId>,
}

/// A clone permit that was granted to the requesting node, with the donor to clone from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Granted {
    pub(crate) sequence: u64,
    pub(crate) donor: NodeId,
}

/// The reason why no clone permit was granted. The requester should retry in every case.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PermitError {
    #[error("this node is not the Raft leader")]
    NotLeader,
    #[error("the Raft leader cannot reach a quorum")]
    NoQuorum,
    #[error("node {0} is not a member yet, or is registered with a different Raft directory")]
    NotAMember(NodeId),
    #[error("node {0} is being cloned, and only one clone can run at a time")]
    Taken(NodeId),
    #[error("waiting for a donor: {0}")]
    NoDonor(String),
}

impl From<LeadError> for PermitError {
    fn from(error: LeadError) -> Self {
        match error {
            LeadError::NotLeader => Self::NotLeader,
            LeadError::Unconfirmed | LeadError::Late => Self::NoQuorum,
        }
    }
}

impl From<CommitError> for PermitError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Refused | CommitError::Unknown => Self::NotLeader,
            CommitError::Late => Self::NoQuorum,
        }
    }
}

/// The latest progress report from the holder of a clone permit.
#[derive(Clone, Copy, Debug)]
struct Heard {
    sequence: u64,
    progress: u64,
    /// The time at which the reported progress last changed.
    at: Instant,
}

impl Heard {
    fn now(sequence: u64, progress: u64) -> Self {
        Self {
            sequence,
            progress,
            at: Instant::now(),
        }
    }
}

/// Grants and revokes clone permits while this node is the Raft leader.
pub(crate) struct ClonePermits {
    context: Arc<Context>,
    heard: StdMutex<Option<Heard>>,
    one_at_a_time: Mutex<()>,
}

impl ClonePermits {
    pub(crate) fn start(context: &Arc<Context>, tasks: &mut Tasks) -> Arc<Self> {
        let permits = Arc::new(Self {
            context: context.clone(),
            heard: StdMutex::default(),
            one_at_a_time: Mutex::default(),
        });
        tasks.spawn(permits.clone().run());
        permits
    }

    /// Chooses a donor and grants a new clone permit. If the requesting node already holds a
    /// permit, that one is closed first.
    pub(crate) async fn ask(&self, ask: &Ask) -> Result<Granted, PermitError> {
        let _turn = self.one_at_a_time.lock().await;
        let leadership = Leadership::obtain(&self.context.consensus, STEP_MAX).await?;
        let state = self.context.applied_state();
        let member = state.members.get(&ask.node);
        let as_it_is = |member: &Member| {
            member.incarnation == ask.incarnation && member.standing != Standing::Removed
        };
        if !member.is_some_and(as_it_is) {
            return Err(PermitError::NotAMember(ask.node));
        }
        if let Some((sequence, open)) = state.permits.current() {
            if open.recipient != ask.node {
                return Err(PermitError::Taken(open.recipient));
            }
            self.end(&leadership, sequence, "the recipient restarted the clone")
                .await?;
        }
        let view = self.context.cluster_view();
        let donor = choose_donor(&view, ask).map_err(PermitError::NoDonor)?;
        let executed = &view.nodes[&donor].durable;
        // The Raft log must contain every transaction that the donor is missing, and the permit
        // pins those entries.
        let log = self.context.consensus.accepted_log();
        let next = log.first_needed(executed).await.map_err(|error| {
            let why = format!("node {donor} is missing transactions that were purged from the Raft \
                 log ({error})");
            PermitError::NoDonor(why)
        })?;
        let permit = ClonePermit {
            recipient: ask.node,
            incarnation: ask.incarnation,
            donor,
            pinned: LogIndex(next.0.saturating_sub(1)),
        };
        let sequence = state.permits.last_sequence + 1;
        let begin = Cloning {
            sequence,
            permit: Some(permit),
        };
        leadership.commit(Command::Cloning(begin), STEP_MAX).await?;
        tracing::info!(recipient = %ask.node, %donor, sequence, "granted a clone permit");
        self.note(sequence, 0);
        Ok(Granted { sequence, donor })
    }

    /// Handles a progress report from the holder of a clone permit. Returns the permit if it is
    /// still open.
    pub(crate) async fn report(
        &self,
        node: NodeId,
        sequence: u64,
        progress: u64,
        finished: bool,
    ) -> Result<Option<Granted>, PermitError> {
        let leadership =
            Leadership::current(&self.context.consensus).ok_or(PermitError::NotLeader)?;
        let state = self.context.applied_state();
        let open = state.permits.current();
        let open = open.filter(|(open, permit)| *open == sequence && permit.recipient == node);
        let Some((_, permit)) = open else {
            return Ok(None);
        };
        if finished {
            self.end(&leadership, sequence, "the recipient finished")
                .await?;
            return Ok(None);
        }
        self.note(sequence, progress);
        Ok(Some(Granted {
            sequence,
            donor: permit.donor,
        }))
    }

    /// Periodically revokes the clone permit if its holder has been replaced or makes no progress.
    async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK).await;
            let Some(leadership) = Leadership::current(&self.context.consensus) else {
                // Progress reports go to the current leader. If this node is elected, the holder
                // gets a full timeout again.
                *lock(&self.heard) = None;
                continue;
            };
            let state = self.context.applied_state();
            let Some((sequence, permit)) = state.permits.current() else {
                continue;
            };
            let member = state.members.get(&permit.recipient);
            let gone = member.is_none_or(|member| member.incarnation != permit.incarnation);
            let why = match self.silent_for(sequence) {
                _ if gone => "the recipient was removed or replaced",
                silent if silent >= PROGRESS_MAX => "the recipient made no progress",
                _ => continue,
            };
            if let Err(error) = self.end(&leadership, sequence, why).await {
                tracing::debug!(%error, sequence, "failed to revoke a clone permit");
            }
        }
    }

    async fn end(
        &self,
        leadership: &Leadership,
        sequence: u64,
        why: &str,
    ) -> Result<(), PermitError> {
        let end = Cloning {
            sequence,
            permit: None,
        };
        leadership.commit(Command::Cloning(end), STEP_MAX).await?;
        tracing::info!(sequence, reason = %why, "closed a clone permit");
        Ok(())
    }

    fn note(&self, sequence: u64, progress: u64) {
        let mut heard = lock(&self.heard);
        heard.take_if(|known| (known.sequence, known.progress) != (sequence, progress));
        heard.get_or_insert_with(|| Heard::now(sequence, progress));
    }

    /// Returns the time since the permit's holder last made progress. Without any report, the time
    /// counts from the first call for this permit.
    fn silent_for(&self, sequence: u64) -> Duration {
        let mut heard = lock(&self.heard);
        heard.take_if(|known| known.sequence != sequence);
        let known = heard.get_or_insert_with(|| Heard::now(sequence, 0));
        known.at.elapsed()
    }
}

/// Chooses a healthy server of the recipient's series that has no errant transaction.
///
/// A replica is preferred, to spare the primary. A server whose rows differ is cloned from the primary instead: a copy
/// of another replica would share that replica's undetected differences, and the two could outvote the primary.
fn choose_donor(view: &ClusterView, ask: &Ask) -> Result<NodeId, String> {
    let recipient = view.nodes.get(&ask.node);
    let prefers_primary = recipient.is_some_and(|node| !node.differs.is_empty());
    let (mut found, mut reasons) = (Vec::new(), Vec::new());
    for (id, node) in view.nodes.iter().filter(|(id, _)| **id != ask.node) {
        let reason = if !node.has_fit_server() {
            format!("not a healthy replica or primary (its role is {})", node.role)
        } else if series(&node.server_version) != series(&ask.server_version) {
            format!(
                "running MySQL {}, but the recipient runs {}, and a clone requires the same \
                 release series",
                node.server_version, ask.server_version
            )
        } else if !view.accepted.contains_set(&node.executed) {
            "reporting transactions that are not known to be accepted".to_owned()
        } else {
            let failed = ask.not_from.contains(id);
            let is_second_choice = (node.role == Role::Primary) != prefers_primary;
            let differs = node.may_differ();
            let load = (node.lag_transactions, node.sessions);
            found.push((failed, differs, is_second_choice, load, *id));
            continue;
        };
        reasons.push(format!("node {id} is {reason}"));
    }
    let why = match reasons.is_empty() {
        true => "the cluster has no other node".to_owned(),
        false => reasons.join("; "),
    };
    found.into_iter().min().map(|(.., id)| id).ok_or(why)
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeView;

    use super::*;
    use crate::testing::{cluster, up_to};

    fn node(role: Role, executed: u64) -> NodeView {
        NodeView {
            role,
            healthy: true,
            lag_transactions: 10 - executed,
            executed: up_to(executed),
            server_version: "9.7.4-2".to_owned(),
            ..NodeView::default()
        }
    }

    /// Returns a cluster with the primary 1, the replicas 2 and 3 (which lags), and the clone
    /// recipient 4.
    fn view() -> ClusterView {
        let mut view = cluster([
            node(Role::Primary, 10),
            node(Role::Replica, 10),
            node(Role::Replica, 8),
            node(Role::Cloning, 3),
        ]);
        view.accepted = up_to(10);
        view
    }

    fn ask(not_from: &[u64]) -> Ask {
        Ask {
            node: NodeId(4),
            incarnation: Incarnation(1),
            server_version: "9.7.1".to_owned(),
            not_from: not_from.iter().copied().map(NodeId).collect(),
        }
    }

    #[test]
    fn the_replica_that_is_least_behind_is_the_donor_and_the_primary_is_the_last() {
        let mut view = view();
        assert_eq!(choose_donor(&view, &ask(&[])), Ok(NodeId(2)));
        assert_eq!(choose_donor(&view, &ask(&[2])), Ok(NodeId(3)));
        assert_eq!(choose_donor(&view, &ask(&[2, 3])), Ok(NodeId(1)));
        assert_eq!(choose_donor(&view, &ask(&[1, 2, 3])), Ok(NodeId(2)));
        let replica = view.nodes.get_mut(&NodeId(2)).expect("a replica");
        replica.differs.push("app.t".to_owned());
        assert_eq!(choose_donor(&view, &ask(&[3])), Ok(NodeId(1)));
        view.nodes.remove(&NodeId(2));
        view.nodes.remove(&NodeId(3));
        assert_eq!(choose_donor(&view, &ask(&[])), Ok(NodeId(1)));
    }

    #[test]
    fn server_with_different_rows_is_cloned_from_the_primary() {
        let mut view = view();
        let recipient = view.nodes.get_mut(&NodeId(4)).expect("the recipient");
        recipient.differs.push("app.t".to_owned());
        assert_eq!(choose_donor(&view, &ask(&[])), Ok(NodeId(1)));
        assert_eq!(choose_donor(&view, &ask(&[1])), Ok(NodeId(2)));
    }

    #[test]
    fn an_errant_a_sick_or_another_version_s_server_is_no_donor() {
        type Spoil = fn(&mut NodeView);
        let spoil: [(Spoil, &str); 3] = [
            (|node| node.healthy = false, "not a healthy replica"),
            (|node| node.executed = up_to(11), "not known to be accepted"),
            (
                |node| node.server_version = "9.6.0".to_owned(),
                "same release series",
            ),
        ];
        for (spoil, expected) in spoil {
            let mut view = view();
            for id in 1..=3 {
                assert!(choose_donor(&view, &ask(&[])).is_ok());
                spoil(view.nodes.get_mut(&NodeId(id)).unwrap());
            }
            let why = choose_donor(&view, &ask(&[])).unwrap_err();
            assert_eq!(why.matches(expected).count(), 3, "{why}");
        }
    }
}
