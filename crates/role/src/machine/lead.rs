//! The duties of the Raft leader: end the previous epoch, start a new one, and promote its own
//! mysqld.

use quorate_types::{Epoch, LeaderId, LogId};

use crate::input::{MysqldJob, RoleEffect, Tick};
use crate::machine::ReplicationRoleStateMachine;
use crate::phase::MysqldLifecycleState;

/// A `SetPrimary` proposal that is in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingProposal {
    pub(crate) leader: LeaderId,
    /// The log id of the resulting entry, once it is known.
    pub(crate) applied_as: Option<LogId>,
}

/// The next action that the Raft leader must take to establish a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextFailoverStep {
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

impl ReplicationRoleStateMachine {
    pub(crate) fn lead(&mut self, now: Tick, effects: &mut Vec<RoleEffect>) {
        self.clear_stale_transfers(effects);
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
        let node = match self.next_duty(now, leader) {
            NextFailoverStep::Nothing => return,
            NextFailoverStep::Promote { epoch } => {
                self.promote(now, epoch, effects);
                return;
            }
            NextFailoverStep::EndEpoch => None,
            NextFailoverStep::BeginEpoch => Some(self.node),
        };
        self.proposing = Some(PendingProposal {
            leader,
            applied_as: None,
        });
        effects.push(RoleEffect::Propose { leader, node });
    }

    pub(crate) fn next_duty(&self, now: Tick, leader: LeaderId) -> NextFailoverStep {
        let set_primary = self.applied.set_primary;
        if set_primary.is_none_or(|id| id.leader != leader) {
            // Every new leader first ends the previous epoch, whatever the state of its mysqld
            // (protocol 3.2, R1).
            return NextFailoverStep::EndEpoch;
        }
        let own_epoch = |(epoch, node): (Epoch, _)| {
            (node == self.node && epoch.0.leader == leader).then_some(epoch)
        };
        match (self.applied.epoch.and_then(own_epoch), &self.phase) {
            (None, _) if self.should_be_primary(now) => NextFailoverStep::BeginEpoch,
            (None, _) => NextFailoverStep::Nothing,
            (Some(epoch), MysqldLifecycleState::Replica)
                if !self.has_ended(epoch) && !self.is_stepping_down() && !self.is_marked =>
            {
                match self.is_within_unhealthy_grace(now) {
                    true => NextFailoverStep::Nothing,
                    false => NextFailoverStep::Promote { epoch },
                }
            }
            // Commits may still be waiting for their ACK, so the epoch must continue until they
            // complete.
            (
                Some(_),
                MysqldLifecycleState::Promoting { .. }
                | MysqldLifecycleState::Primary { .. }
                | MysqldLifecycleState::Draining { .. }
                | MysqldLifecycleState::Bypassed { .. },
            ) => NextFailoverStep::Nothing,
            (Some(_), MysqldLifecycleState::EndingWrites { epoch }) if !self.has_ended(*epoch) => {
                NextFailoverStep::Nothing
            }
            (Some(_), _) => NextFailoverStep::EndEpoch,
        }
    }

    fn promote(&mut self, now: Tick, epoch: Epoch, effects: &mut Vec<RoleEffect>) {
        self.phase = MysqldLifecycleState::Promoting {
            epoch,
            advanced_at: now,
        };
        self.warn_about_older_peers(effects);
        self.start_job(MysqldJob::Promote { epoch }, effects);
    }

    fn warn_about_older_peers(&self, effects: &mut Vec<RoleEffect>) {
        let own = self.rank.series;
        for peer in self.peers.iter().filter(|peer| peer.rank.series < own) {
            effects.push(RoleEffect::Report(format!(
                "promoting a MySQL {}.{} server although node {} runs {}.{}, which may be unable \
                 to apply its transactions",
                own.0, own.1, peer.node, peer.rank.series.0, peer.rank.series.1
            )));
        }
    }
}
