//! Recovery of a failed server to a replica: by a repair, or by a clone if a repair is not
//! possible.

use crate::input::{Defect, Effect, Job, JobId, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

impl Machine {
    /// Kills and repairs the server, from any phase.
    pub(crate) fn begin_repair(&mut self, now: Tick, message: String, effects: &mut Vec<Effect>) {
        self.close_gate(effects);
        self.abort(effects);
        effects.push(Effect::Report(format!("{message}: repairing the server")));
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

    /// Starts a forced recovery. The request is ignored unless the server is an unhealthy replica
    /// or needs a clone.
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

    /// Enters a failure phase, and marks the server's epoch, if any, as ended.
    fn break_down(&mut self, phase: Phase) {
        self.over = self.over.max(self.phase.epoch());
        self.replica_healthy = false;
        self.phase = phase;
    }

    /// Starts the repair, clone or forced recovery job if one is due.
    pub(crate) fn mend(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        if self.job.is_some() || self.stop_by.is_some() {
            return;
        }
        match self.phase {
            Phase::Repairing { retry_at, .. } if retry_at <= now => {
                // Only the first job after the node starts can find a running mysqld that is safe
                // to keep.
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

    /// Returns whether a server with this defect is cloned automatically. One that is only missing
    /// transactions always is, because it has nothing for an operator to examine.
    pub(crate) fn may_clone(&self, defect: Defect) -> bool {
        match defect {
            Defect::Behind | Defect::Outdated => true,
            Defect::BeingForced => false,
            _ => self.clones,
        }
    }
}
