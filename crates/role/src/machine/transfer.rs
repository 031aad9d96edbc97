//! Which node should lead, and the way of leadership there (protocol 4.1, 4.3).

use quorate_types::{LeaderId, NodeId};

use crate::input::{Candidate, Effect, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

/// An attempt to give leadership away.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    /// The leadership that is given away.
    leader: LeaderId,
    to: NodeId,
    at: Tick,
    attempt: Attempt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    First,
    /// With another node.
    Second,
    /// Both failed. This leader sends no heartbeats, so that the others elect one.
    Silence,
}

/// The claim of a leader to its leadership, by the state of its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Its server serves or will serve soon, or its epoch must end in this leadership.
    Keeps,
    /// Its server lags, and catches up by itself. Only a server without any lag, and whose data does not differ, is nearer.
    Lags,
    /// Another healthy server can serve sooner, or should.
    Yields,
    /// Its server is down, perhaps for long: any healthy one serves sooner.
    HasNoServer,
}

impl Machine {
    /// Gives leadership to the node that should have it, and sees to it that it gets there.
    pub(crate) fn hand_over(&mut self, now: Tick, leader: LeaderId, effects: &mut Vec<Effect>) {
        if let Some(transfer) = self.transfer {
            self.watch_transfer(now, transfer, effects);
            return;
        }
        if self.nearest(None).is_none() {
            // No node is left to switch over to: this one goes on.
            self.switchover = None;
        }
        if let Some(to) = self.next_leader(now) {
            self.last_transfer_at = Some(now);
            self.transfer_to(now, leader, to, Attempt::First, effects);
        }
    }

    /// The node that should get leadership now, if any should.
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

    /// A transfer that fails within two leases is tried once more with the next candidate. Then
    /// this leader falls silent, since a leader cannot step down (protocol 4.3, R3).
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

    /// Forgets a transfer whose leadership is over, and a switchover if this node does not lead.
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

    /// Whether leadership was given away in the term that this node still leads.
    pub(crate) fn gave_away(&self) -> bool {
        self.transfer.is_some()
    }

    /// Whether a stopping node should wait with its server until another node leads.
    pub(crate) fn must_hand_over(&self) -> bool {
        let silent = |transfer: Transfer| transfer.attempt == Attempt::Silence;
        self.leading.is_some() && !self.transfer.is_some_and(silent) && self.nearest(None).is_some()
    }

    /// Whether the server is a replica that this leader should promote.
    pub(crate) fn should_be_primary(&self, now: Tick) -> bool {
        self.phase == Phase::Replica
            && self.replica_healthy
            && !self.is_leaving()
            && !self.yields(now)
    }

    /// Whether another server should be primary: one with the right rows if this one differs, else
    /// one of an older series, which may not be able to apply the transactions of this one,
    /// else one with a clearly shorter apply backlog.
    /// Leadership that comes back soon stays, so that the cluster serves also if the other node
    /// cannot be elected.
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

    /// Whether a node's server would, as primary, give leadership to one of an older series.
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
