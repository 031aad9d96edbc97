//! Demotion of a primary to a replica (protocol 4.4).

use quorate_types::Epoch;

use crate::input::{Effect, Job, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

/// The next demotion step for a server that is the primary or is being promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demotion {
    /// Nothing to do: the server keeps its role, or a job or a log entry must complete first.
    Wait,
    /// Let running transactions finish before a requested leadership transfer.
    Drain {
        epoch: Epoch,
    },
    /// Return to normal service, because the switchover was cancelled while still draining.
    Resume {
        epoch: Epoch,
    },
    EndWrites {
        epoch: Epoch,
    },
    /// Turn the server into a replica, now that the end of its epoch is applied.
    Follow {
        epoch: Epoch,
    },
    /// Stop waiting for commits that bypassed the log, because the epoch has ended and no more can
    /// be accepted.
    EndSalvage,
}

impl Machine {
    pub(crate) fn demote(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        self.forget_unfit_target();
        match self.next_demotion() {
            Demotion::Wait => {}
            Demotion::Drain { epoch } => {
                self.abort(effects);
                self.phase = Phase::Draining { epoch };
                effects.push(Effect::Hold { epoch });
                self.start(Job::Drain { epoch }, effects);
            }
            Demotion::Resume { epoch } => {
                self.abort(effects);
                self.phase = Phase::Primary { epoch };
                effects.push(Effect::Release { epoch });
            }
            Demotion::EndWrites { epoch } => self.end_writes(epoch, effects),
            Demotion::Follow { epoch } => {
                self.phase = Phase::Demoting { epoch };
                self.start(Job::Demote { epoch }, effects);
            }
            Demotion::EndSalvage => self.end_salvage(now, effects),
        }
    }

    pub(crate) fn next_demotion(&self) -> Demotion {
        match self.phase {
            Phase::Primary { epoch } | Phase::Draining { epoch }
                if self.is_over(epoch) || self.gave_away() =>
            {
                Demotion::EndWrites { epoch }
            }
            Phase::Primary { epoch } if self.is_ordered() => Demotion::Drain { epoch },
            Phase::Draining { epoch } if !self.is_ordered() => Demotion::Resume { epoch },
            Phase::Promoting { epoch, .. } if self.is_over(epoch) || self.is_leaving() => {
                Demotion::EndWrites { epoch }
            }
            Phase::Bypassed { epoch, .. } if self.is_over(epoch) => Demotion::EndSalvage,
            Phase::EndingEpoch { epoch, .. } if self.applied.set_primary > Some(epoch.0) => {
                Demotion::Follow { epoch }
            }
            _ => Demotion::Wait,
        }
    }

    /// Cancels a switchover if its target becomes unhealthy while transactions are draining.
    /// Nothing has happened at that point that requires a new primary.
    fn forget_unfit_target(&mut self) {
        if let Phase::Draining { epoch } = self.phase
            && !self.is_over(epoch)
            && self.switchover.is_some_and(|to| !self.is_candidate(to))
        {
            self.switchover = None;
        }
    }

    pub(crate) fn end_writes(&mut self, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.abort(effects);
        self.close_gate(effects);
        self.phase = Phase::EndingWrites { epoch };
        self.start(Job::EndWrites { epoch }, effects);
    }

    pub(crate) fn end_salvage(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        let message = self.message().to_owned();
        self.begin_repair(now, message, effects);
    }
}
