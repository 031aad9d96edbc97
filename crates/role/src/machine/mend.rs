//! The way of a broken server back to a replica: a repair, or a clone if no repair can help.

use crate::input::{Defect, Effect, Job, JobId, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

impl Machine {
    /// Kills and repairs the server, from any phase.
    pub(crate) fn begin_repair(&mut self, now: Tick, message: String, effects: &mut Vec<Effect>) {
        self.close_gate(effects);
        self.abort(effects);
        effects.push(Effect::Report(format!("{message}: repairing")));
        self.break_down(Phase::Repairing {
            retry_at: now,
            message,
        });
    }

    pub(crate) fn must_clone(
        &mut self,
        now: Tick,
        defect: Defect,
        message: String,
        effects: &mut Vec<Effect>,
    ) {
        effects.push(Effect::Report(format!(
            "this server must be cloned: {message}"
        )));
        self.break_down(Phase::MustClone {
            retry_at: now,
            defect,
            message,
        });
    }

    /// Only a server that takes part in no epoch and no repair can be forced.
    pub(crate) fn force_recovery(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        let is_allowed = match self.phase {
            Phase::Replica => !self.replica_healthy,
            Phase::MustClone { defect, .. } => defect != Defect::BeingForced,
            _ => false,
        };
        if is_allowed {
            self.abort(effects);
            self.break_down(Phase::MustClone {
                retry_at: now,
                defect: Defect::BeingForced,
                message: "forced recovery is in progress".to_owned(),
            });
        }
    }

    /// Whatever epoch the server had is over.
    fn break_down(&mut self, phase: Phase) {
        self.over = self.over.max(self.phase.epoch());
        self.replica_healthy = false;
        self.phase = phase;
    }

    /// Starts the job that is due.
    pub(crate) fn mend(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        if self.job.is_some() || self.stop_by.is_some() {
            return;
        }
        match self.phase {
            Phase::Repairing { retry_at, .. } if retry_at <= now => {
                // Only the first job of the process may find a server that is worth keeping.
                let adopt = self.next_job == JobId(1);
                self.start(Job::Repair { adopt }, effects);
            }
            Phase::MustClone {
                defect: Defect::BeingForced,
                ..
            } => self.start(Job::ForceRecovery, effects),
            Phase::MustClone {
                retry_at, defect, ..
            } if retry_at <= now && self.may_clone(defect) => self.start(Job::Clone, effects),
            _ => {}
        }
    }

    /// A server that only lacks transactions has nothing that an operator could want to examine.
    pub(crate) fn may_clone(&self, defect: Defect) -> bool {
        match defect {
            Defect::Behind | Defect::Outdated => true,
            Defect::BeingForced => false,
            _ => self.clones,
        }
    }
}
