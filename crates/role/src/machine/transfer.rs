//! Leadership transfers: deciding which node should be the Raft leader, and handing leadership to
//! it (protocol 4.1, 4.3).

use quorate_types::{LeaderId, NodeId, TakeoverRank};

use crate::input::{FailoverCandidate, RoleEffect, Tick};
use crate::machine::ReplicationRoleStateMachine;
use crate::phase::MysqldLifecycleState;

/// A leadership transfer that is in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeadershipTransfer {
    /// The term as leader that this node is giving up.
    leader: LeaderId,
    to: NodeId,
    started_at: Tick,
    attempt: LeadershipTransferAttempt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeadershipTransferAttempt {
    First,
    /// The first attempt timed out, so another candidate is tried.
    Second,
    /// The transfer failed. This leader stops sending heartbeats, so that the other nodes elect a
    /// new one.
    HeartbeatsStopped,
}

/// Whether the Raft leader should keep leadership, based on the state of its mysqld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeadershipTransferDecision {
    /// The leader's server is serving or will be soon, or its epoch must first be ended in this
    /// term.
    Keep,
    /// The promotion has stalled or is far behind, but the server can still catch up. Only a candidate with no lag
    /// is preferred, and one with a data mismatch only if this node remains unable to commit.
    Lagging,
    /// Another healthy server can serve sooner, or should be the primary for another reason.
    Yield,
    /// The leader's server is down or marked, possibly for a long time, so any healthy candidate can
    /// serve sooner.
    NoServer,
}

impl ReplicationRoleStateMachine {
    /// Starts a leadership transfer if another node should lead, or monitors the transfer in
    /// progress.
    pub(crate) fn hand_over(&mut self, now: Tick, leader: LeaderId, effects: &mut Vec<RoleEffect>) {
        if let Some(transfer) = self.transfer {
            self.monitor_transfer(now, transfer, effects);
            return;
        }
        if self.best_candidate(None).is_none() {
            // No healthy candidate is left, so cancel the switchover and remain the leader.
            self.switchover = None;
        }
        if let Some(to) = self.next_leader(now) {
            self.last_transfer_at = Some(now);
            self.transfer_to(now, leader, to, LeadershipTransferAttempt::First, effects);
        }
    }

    /// Gives up the term of `leader`, whose entries may be unable to reach the other nodes. The transfer then fails,
    /// so the heartbeats stop at once too.
    pub(crate) fn resign(
        &mut self,
        now: Tick,
        leader: LeaderId,
        to: NodeId,
        effects: &mut Vec<RoleEffect>,
    ) {
        if self.leading != Some(leader) || self.is_transferring() {
            return;
        }
        self.close_gate(effects);
        self.last_transfer_at = Some(now);
        let attempt = LeadershipTransferAttempt::HeartbeatsStopped;
        self.transfer_to(now, leader, to, attempt, effects);
        effects.push(RoleEffect::Heartbeats(false));
    }

    /// Returns the node to which leadership should be transferred now, if any.
    fn next_leader(&self, now: Tick) -> Option<NodeId> {
        let claim = self.leadership_claim(now);
        let best = match claim {
            LeadershipTransferDecision::Keep => None,
            LeadershipTransferDecision::Lagging => self.successor_of_stalled_promotion(now),
            LeadershipTransferDecision::Yield | LeadershipTransferDecision::NoServer => {
                self.best_candidate(None)
            }
        }?;
        let interval = match claim {
            LeadershipTransferDecision::NoServer => self.timing.serverless_transfer_interval,
            _ => self.timing.transfer_interval,
        };
        let too_soon = self
            .last_transfer_at
            .is_some_and(|started_at| now < started_at + interval);
        if too_soon && !self.is_handover_requested() {
            return None;
        }
        let chosen = self.switchover.filter(|chosen| self.is_candidate(*chosen));
        Some(chosen.unwrap_or(best.node))
    }

    fn successor_of_stalled_promotion(&self, now: Tick) -> Option<FailoverCandidate> {
        // A less suitable server is better than one that may never commit, but not than one that pauses.
        let stays_blocked = self
            .blocked_since
            .is_some_and(|since| now >= since + self.timing.transfer_interval);
        let peers = self.peers.iter();
        let best = FailoverCandidate::best(
            peers.filter(|peer| !stays_blocked || !peer.rank.cannot_commit),
        )?;
        let is_worse = best.rank.may_differ && !self.rank.may_differ && !stays_blocked;
        let is_ready = best.rank.backlog == 0 && !best.rank.cannot_commit;
        (is_ready && !is_worse).then_some(best)
    }

    pub(crate) fn leadership_claim(&self, now: Tick) -> LeadershipTransferDecision {
        match &self.phase {
            MysqldLifecycleState::Primary { .. }
            | MysqldLifecycleState::Draining { .. }
            | MysqldLifecycleState::Bypassed { .. } => LeadershipTransferDecision::Keep,
            MysqldLifecycleState::EndingWrites { epoch }
            | MysqldLifecycleState::EndingEpoch { epoch, .. }
                if !self.has_ended(*epoch) =>
            {
                LeadershipTransferDecision::Keep
            }
            MysqldLifecycleState::Promoting { advanced_at, .. }
                if now < *advanced_at + self.timing.promotion_stall
                    && !self.is_promotion_misplaced(now) =>
            {
                LeadershipTransferDecision::Keep
            }
            MysqldLifecycleState::Promoting { .. } => LeadershipTransferDecision::Lagging,
            MysqldLifecycleState::Replica if self.is_marked => LeadershipTransferDecision::NoServer,
            MysqldLifecycleState::Replica
                if (self.replica_healthy || self.is_within_unhealthy_grace(now))
                    && self.has_no_reason_to_yield(now) =>
            {
                LeadershipTransferDecision::Keep
            }
            MysqldLifecycleState::Replica
            | MysqldLifecycleState::EndingWrites { .. }
            | MysqldLifecycleState::EndingEpoch { .. }
            | MysqldLifecycleState::Demoting { .. }
            | MysqldLifecycleState::Stopping => LeadershipTransferDecision::Yield,
            MysqldLifecycleState::Repairing { .. }
            | MysqldLifecycleState::MustClone { .. }
            | MysqldLifecycleState::Witness => LeadershipTransferDecision::NoServer,
        }
    }

    fn transfer_to(
        &mut self,
        started_at: Tick,
        leader: LeaderId,
        to: NodeId,
        attempt: LeadershipTransferAttempt,
        effects: &mut Vec<RoleEffect>,
    ) {
        self.transfer = Some(LeadershipTransfer {
            leader,
            to,
            started_at,
            attempt,
        });
        effects.push(RoleEffect::Transfer { leader, to });
    }

    /// Retries a transfer once, with the next candidate, if it has not completed within two leases.
    /// After that, stops sending heartbeats, because a Raft leader cannot simply step down
    /// (protocol 4.3, R3).
    fn monitor_transfer(
        &mut self,
        now: Tick,
        transfer: LeadershipTransfer,
        effects: &mut Vec<RoleEffect>,
    ) {
        if now < transfer.started_at + self.timing.lease * 2
            || transfer.attempt == LeadershipTransferAttempt::HeartbeatsStopped
        {
            return;
        }
        match self.best_candidate(Some(transfer.to)) {
            Some(next) if transfer.attempt == LeadershipTransferAttempt::First => {
                self.transfer_to(
                    now,
                    transfer.leader,
                    next.node,
                    LeadershipTransferAttempt::Second,
                    effects,
                );
            }
            _ => {
                self.transfer = Some(LeadershipTransfer {
                    attempt: LeadershipTransferAttempt::HeartbeatsStopped,
                    ..transfer
                });
                effects.push(RoleEffect::Heartbeats(false));
            }
        }
    }

    /// Clears a transfer whose term has ended, and a requested switchover if this node is not the
    /// leader.
    pub(crate) fn clear_stale_transfers(&mut self, effects: &mut Vec<RoleEffect>) {
        let leading = self.leading;
        let ended = self
            .transfer
            .take_if(|transfer| leading != Some(transfer.leader));
        if leading.is_none() {
            self.switchover = None;
        }
        if ended.is_some_and(|transfer| {
            transfer.attempt == LeadershipTransferAttempt::HeartbeatsStopped
        }) {
            effects.push(RoleEffect::Heartbeats(true));
        }
    }

    /// Returns whether this node has started a leadership transfer in its current term as leader.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    /// Returns whether a node that is shutting down should keep mysqld running until another node
    /// is the leader.
    pub(crate) fn must_hand_over(&self) -> bool {
        let has_given_up = |transfer: LeadershipTransfer| {
            transfer.attempt == LeadershipTransferAttempt::HeartbeatsStopped
        };
        self.leading.is_some()
            && !self.transfer.is_some_and(has_given_up)
            && self.best_candidate(None).is_some()
    }

    /// Returns whether this node's mysqld is a replica that this leader should promote.
    pub(crate) fn should_be_primary(&self, now: Tick) -> bool {
        self.phase == MysqldLifecycleState::Replica
            && self.replica_healthy
            && !self.is_marked
            && self.has_no_reason_to_yield(now)
    }

    /// Returns whether the replica became unhealthy so recently that a leader waits for it.
    pub(crate) fn is_within_unhealthy_grace(&self, now: Tick) -> bool {
        !self.replica_healthy && now < self.unhealthy_grace_end
    }

    /// Returns whether nothing but the state of its server speaks against this node as the primary.
    fn has_no_reason_to_yield(&self, now: Tick) -> bool {
        !self.is_stepping_down() && !self.has_better_peer(now)
    }

    /// Returns whether a peer is better in promptness or placement. Its data and its release series count only before the
    /// promotion, which itself changes what is known about this server's data.
    fn is_promotion_misplaced(&self, now: Tick) -> bool {
        let is_better_placed = self.best_candidate(None).is_some_and(|best| {
            self.rank.yields_to(TakeoverRank {
                may_differ: self.rank.may_differ,
                series: self.rank.series,
                ..best.rank
            })
        });
        is_better_placed && self.has_better_peer(now)
    }

    /// Returns whether a peer would be a better primary.
    ///
    /// Returns `false` if leadership came back soon after a transfer, so that the cluster still
    /// gets a primary if that peer cannot be elected.
    fn has_better_peer(&self, now: Tick) -> bool {
        let Some(best) = self.best_candidate(None) else {
            return false;
        };
        // A blocked peer may have to wait for a whole interval before it returns the leadership.
        let window = match best.rank.cannot_commit {
            false => self.timing.transfer_interval,
            true => self.timing.transfer_interval * 3 / 2,
        };
        let was_reelected = self
            .last_transfer_at
            .is_some_and(|started_at| now < started_at + window);
        !was_reelected && self.rank.yields_to(best.rank)
    }

    /// Returns whether `node` runs a newer release series than this server or a healthy peer, which
    /// should be the primary instead.
    pub(crate) fn has_newer_series(&self, node: NodeId) -> bool {
        let healthy = self.peers.iter().filter(|peer| peer.healthy);
        let oldest = healthy.fold(self.rank.series, |oldest, peer| {
            oldest.min(peer.rank.series)
        });
        let mut peers = self.peers.iter();
        peers.any(|peer| peer.node == node && peer.rank.series > oldest)
    }

    pub(crate) fn is_candidate(&self, node: NodeId) -> bool {
        self.peers
            .iter()
            .any(|peer| peer.node == node && peer.healthy)
    }

    fn best_candidate(&self, except: Option<NodeId>) -> Option<FailoverCandidate> {
        let others = self.peers.iter();
        FailoverCandidate::best(others.filter(|peer| Some(peer.node) != except))
    }
}
