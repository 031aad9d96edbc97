//! The duties of the Raft leader: end the previous epoch, start a new one, and promote its own
//! mysqld.

use quorate_types::{Epoch, LeaderId, LogId};

use crate::input::{Effect, Job, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

/// A `SetPrimary` proposal that is in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposing {
    pub(crate) leader: LeaderId,
    /// The log id of the resulting entry, once it is known.
    pub(crate) applied_as: Option<LogId>,
}

/// The next action that the Raft leader must take to establish a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    Nothing,
    /// Propose `SetPrimary{none}`.
    EndEpoch,
    /// Propose `SetPrimary` for this node.
    BeginEpoch,
    /// Promote this node's mysqld, now that the log has started its epoch.
    Promote {
        epoch: Epoch,
    },
}

impl Machine {
    pub(crate) fn lead(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        self.forget_old_transfers(effects);
        let Some(leader) = self.leading else { return };
        self.hand_over(now, leader, effects);
        let set_primary = self.applied.set_primary;
        self.proposing.take_if(|proposing| {
            proposing
                .applied_as
                .is_some_and(|id| set_primary >= Some(id))
        });
        if self.proposing.is_some() || now < self.propose_at {
            return;
        }
        let node = match self.duty(now, leader) {
            Duty::Nothing => return,
            Duty::Promote { epoch } => {
                self.promote(now, epoch, effects);
                return;
            }
            Duty::EndEpoch => None,
            Duty::BeginEpoch => Some(self.node),
        };
        self.proposing = Some(Proposing {
            leader,
            applied_as: None,
        });
        effects.push(Effect::Propose { leader, node });
    }

    pub(crate) fn duty(&self, now: Tick, leader: LeaderId) -> Duty {
        let set_primary = self.applied.set_primary;
        if set_primary.is_none_or(|id| id.leader != leader) {
            // Every new leader first ends the previous epoch, whatever the state of its mysqld
            // (protocol 3.2, R1).
            return Duty::EndEpoch;
        }
        let own = |(epoch, node): (Epoch, _)| {
            (node == self.node && epoch.0.leader == leader).then_some(epoch)
        };
        match (self.applied.epoch.and_then(own), &self.phase) {
            (None, _) if self.should_be_primary(now) => Duty::BeginEpoch,
            (None, _) => Duty::Nothing,
            (Some(epoch), Phase::Replica) if !self.is_over(epoch) && !self.is_leaving() => {
                Duty::Promote { epoch }
            }
            // Commits may still be waiting for their ACK, so the epoch must continue until they
            // complete.
            (
                Some(_),
                Phase::Promoting { .. }
                | Phase::Primary { .. }
                | Phase::Draining { .. }
                | Phase::Bypassed { .. },
            ) => Duty::Nothing,
            (Some(_), Phase::EndingWrites { epoch }) if !self.is_over(*epoch) => Duty::Nothing,
            (Some(_), _) => Duty::EndEpoch,
        }
    }

    fn promote(&mut self, now: Tick, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.phase = Phase::Promoting {
            epoch,
            advanced_at: now,
        };
        self.name_older(effects);
        self.start(Job::Promote { epoch }, effects);
    }

    fn name_older(&self, effects: &mut Vec<Effect>) {
        let Some(own) = self.series else { return };
        for peer in self.peers.iter().filter(|peer| peer.series < own) {
            effects.push(Effect::Report(format!(
                "promoting a MySQL {}.{} server although node {} runs {}.{}, which may be unable \
                 to apply its transactions",
                own.0, own.1, peer.node, peer.series.0, peer.series.1
            )));
        }
    }
}
