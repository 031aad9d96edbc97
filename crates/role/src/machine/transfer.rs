//! Leadership transfers: deciding which node should be the Raft leader, and handing leadership to
//! it (protocol 4.1, 4.3).

use quorate_types::{LeaderId, NodeId};

use crate::input::{Candidate, Effect, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

/// A leadership transfer that is in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    /// The term as leader that this node is giving up.
    leader: LeaderId,
    to: NodeId,
    at: Tick,
    attempt: Attempt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    First,
    /// The first attempt timed out, so another candidate is tried.
    Second,
    /// The transfer failed. This leader stops sending heartbeats, so that the other nodes elect a
    /// new one.
    Silence,
}

/// Whether the Raft leader should keep leadership, based on the state of its mysqld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The leader's server is serving or will be soon, or its epoch must first be ended in this
    /// term.
    Keeps,
    /// The promotion has stalled, but the server can still catch up. Only a candidate with no lag
    /// and no data mismatch is preferred.
    Lags,
    /// Another healthy server can serve sooner, or should be the primary for another reason.
    Yields,
    /// The leader's server is down, possibly for a long time, so any healthy candidate can serve
    /// sooner.
    HasNoServer,
}

impl Machine {
    /// Starts a leadership transfer if another node should lead, or monitors the transfer in
    /// progress.
    pub(crate) fn hand_over(&mut self, now: Tick, leader: LeaderId, effects: &mut Vec<Effect>) {
        if let Some(transfer) = self.transfer {
            self.watch_transfer(now, transfer, effects);
            return;
        }
        if self.nearest(None).is_none() {
            // No healthy candidate is left, so cancel the switchover and remain the leader.
            self.switchover = None;
        }
        if let Some(to) = self.next_leader(now) {
            self.last_transfer_at = Some(now);
            self.transfer_to(now, leader, to, Attempt::First, effects);
        }
    }

    /// Returns the node to which leadership should be transferred now, if any.
    fn next_leader(&self, now: Tick) -> Option<NodeId> {
        let nearest = self.nearest(None)?;
        let interval = match self.claim(now) {
            Claim::Keeps => return None,
            Claim::Lags if nearest.behind > 0 || (nearest.differs && !self.differs) => return None,
            Claim::Lags | Claim::Yields => self.timing.transfer_interval,
            Claim::HasNoServer => self.timing.serverless_transfer_interval,
        };
        let too_soon = self.last_transfer_at.is_some_and(|at| now < at + interval);
        if too_soon && !self.is_ordered() {
            return None;
        }
        let chosen = self.switchover.filter(|chosen| self.is_candidate(*chosen));
        Some(chosen.unwrap_or(nearest.node))
    }

    pub(crate) fn claim(&self, now: Tick) -> Claim {
        match &self.phase {
            Phase::Primary { .. } | Phase::Draining { .. } | Phase::Bypassed { .. } => Claim::Keeps,
            Phase::EndingWrites { epoch } | Phase::EndingEpoch { epoch, .. }
                if !self.is_over(*epoch) =>
            {
                Claim::Keeps
            }
            Phase::Promoting { advanced_at, .. }
                if now < *advanced_at + self.timing.promotion_stall =>
            {
                Claim::Keeps
            }
            Phase::Promoting { .. } => Claim::Lags,
            Phase::Replica if self.should_be_primary(now) => Claim::Keeps,
            Phase::Replica
            | Phase::EndingWrites { .. }
            | Phase::EndingEpoch { .. }
            | Phase::Demoting { .. }
            | Phase::Stopping => Claim::Yields,
            Phase::Repairing { .. } | Phase::MustClone { .. } | Phase::Witness => {
                Claim::HasNoServer
            }
        }
    }

    fn transfer_to(
        &mut self,
        at: Tick,
        leader: LeaderId,
        to: NodeId,
        attempt: Attempt,
        effects: &mut Vec<Effect>,
    ) {
        self.transfer = Some(Transfer {
            leader,
            to,
            at,
            attempt,
        });
        effects.push(Effect::Transfer { leader, to });
    }

    /// Retries a transfer once, with the next candidate, if it has not completed within two leases.
    /// After that, stops sending heartbeats, because a Raft leader cannot simply step down
    /// (protocol 4.3, R3).
    fn watch_transfer(&mut self, now: Tick, transfer: Transfer, effects: &mut Vec<Effect>) {
        if now < transfer.at + self.timing.lease * 2 || transfer.attempt == Attempt::Silence {
            return;
        }
        match self.nearest(Some(transfer.to)) {
            Some(next) if transfer.attempt == Attempt::First => {
                self.transfer_to(now, transfer.leader, next.node, Attempt::Second, effects);
            }
            _ => {
                self.transfer = Some(Transfer {
                    attempt: Attempt::Silence,
                    ..transfer
                });
                effects.push(Effect::Heartbeats(false));
            }
        }
    }

    /// Clears a transfer whose term has ended, and a requested switchover if this node is not the
    /// leader.
    pub(crate) fn forget_old_transfers(&mut self, effects: &mut Vec<Effect>) {
        let leading = self.leading;
        let over = self
            .transfer
            .take_if(|transfer| leading != Some(transfer.leader));
        if leading.is_none() {
            self.switchover = None;
        }
        if over.is_some_and(|transfer| transfer.attempt == Attempt::Silence) {
            effects.push(Effect::Heartbeats(true));
        }
    }

    /// Returns whether this node has started a leadership transfer in its current term as leader.
    pub(crate) fn gave_away(&self) -> bool {
        self.transfer.is_some()
    }

    /// Returns whether a node that is shutting down should keep mysqld running until another node
    /// is the leader.
    pub(crate) fn must_hand_over(&self) -> bool {
        let silent = |transfer: Transfer| transfer.attempt == Attempt::Silence;
        self.leading.is_some() && !self.transfer.is_some_and(silent) && self.nearest(None).is_some()
    }

    /// Returns whether this node's mysqld is a replica that this leader should promote.
    pub(crate) fn should_be_primary(&self, now: Tick) -> bool {
        self.phase == Phase::Replica
            && self.replica_healthy
            && !self.is_leaving()
            && !self.yields(now)
    }

    /// Returns whether a peer would be a better primary. In order of priority, that is a peer
    /// without a data mismatch if this server has one, a peer with an older release series (which
    /// may be unable to apply this server's transactions), or a peer with a clearly shorter apply
    /// backlog.
    ///
    /// Returns `false` if leadership came back soon after a transfer, so that the cluster still
    /// gets a primary if that peer cannot be elected.
    fn yields(&self, now: Tick) -> bool {
        let came_back = self
            .last_transfer_at
            .is_some_and(|at| now < at + self.timing.transfer_interval);
        !came_back
            && self.nearest(None).is_some_and(|nearest| {
                (nearest.differs, Some(nearest.series), false)
                    < (self.differs, self.series, self.lags_behind_peer)
            })
    }

    /// Returns whether `node` runs a newer release series than this server or a healthy peer, which
    /// should be the primary instead.
    pub(crate) fn is_newer(&self, node: NodeId) -> bool {
        let healthy = self.peers.iter().filter(|peer| peer.healthy);
        let oldest = healthy.map(|peer| peer.series).chain(self.series).min();
        let peer = self.peers.iter().find(|peer| peer.node == node);
        peer.is_some_and(|peer| Some(peer.series) > oldest)
    }

    pub(crate) fn is_candidate(&self, node: NodeId) -> bool {
        self.peers
            .iter()
            .any(|peer| peer.node == node && peer.healthy)
    }

    fn nearest(&self, except: Option<NodeId>) -> Option<Candidate> {
        let others = self.peers.iter();
        Candidate::nearest(others.filter(|peer| Some(peer.node) != except))
    }
}
