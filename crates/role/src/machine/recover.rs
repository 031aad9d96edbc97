//! Recovery of a failed server to a replica: by a repair, or by a clone if a repair is not
//! possible.

use crate::input::{CloneRequiredReason, MysqldJob, MysqldJobId, RoleEffect, Tick};
use crate::machine::ReplicationRoleStateMachine;
use crate::phase::MysqldLifecycleState;

impl ReplicationRoleStateMachine {
    /// Kills and repairs the server, from any phase.
    pub(crate) fn begin_repair(
        &mut self,
        now: Tick,
        message: String,
        effects: &mut Vec<RoleEffect>,
    ) {
        self.close_gate(effects);
        self.abort_job(effects);
        effects.push(RoleEffect::Report(format!(
            "{message}: repairing the server"
        )));
        self.enter_failure_phase(MysqldLifecycleState::Repairing {
            retry_at: now,
            message,
        });
    }

    pub(crate) fn require_clone(
        &mut self,
        now: Tick,
        defect: CloneRequiredReason,
        message: String,
        effects: &mut Vec<RoleEffect>,
    ) {
        effects.push(RoleEffect::Report(format!(
            "this server must be cloned: {message}"
        )));
        self.enter_failure_phase(MysqldLifecycleState::MustClone {
            retry_at: now,
            defect,
            message,
        });
    }

    /// Starts a forced recovery. The request is ignored unless the server is an unhealthy replica
    /// or needs a clone.
    pub(crate) fn force_recovery(&mut self, now: Tick, effects: &mut Vec<RoleEffect>) {
        let is_allowed = match self.phase {
            MysqldLifecycleState::Replica => !self.replica_healthy,
            MysqldLifecycleState::MustClone { defect, .. } => {
                defect != CloneRequiredReason::BeingForced
            }
            _ => false,
        };
        if is_allowed {
            self.abort_job(effects);
            self.enter_failure_phase(MysqldLifecycleState::MustClone {
                retry_at: now,
                defect: CloneRequiredReason::BeingForced,
                message: "forced recovery is in progress".to_owned(),
            });
        }
    }

    /// Enters a failure phase, and marks the server's epoch, if any, as ended.
    fn enter_failure_phase(&mut self, phase: MysqldLifecycleState) {
        self.ended_epoch = self.ended_epoch.max(self.phase.epoch());
        self.replica_healthy = false;
        self.phase = phase;
    }

    /// Starts the repair, clone or forced recovery job if one is due.
    pub(crate) fn start_recovery_job(&mut self, now: Tick, effects: &mut Vec<RoleEffect>) {
        if self.job.is_some() || self.shutdown_deadline.is_some() {
            return;
        }
        match self.phase {
            MysqldLifecycleState::Repairing { retry_at, .. } if retry_at <= now => {
                // Only the first job after the node starts can find a running mysqld that is safe
                // to keep.
                let adopt = self.next_job == MysqldJobId(1);
                self.start_job(MysqldJob::Repair { adopt }, effects);
            }
            MysqldLifecycleState::MustClone {
                defect: CloneRequiredReason::BeingForced,
                ..
            } => self.start_job(MysqldJob::ForceRecovery, effects),
            MysqldLifecycleState::MustClone {
                retry_at, defect, ..
            } if retry_at <= now && self.may_clone(defect) => {
                self.start_job(MysqldJob::Clone, effects)
            }
            _ => {}
        }
    }

    /// Returns whether a server with this defect is cloned automatically. One that is only missing
    /// transactions always is, because it has nothing for an operator to examine. A marked one has
    /// already agreed to its clone.
    pub(crate) fn may_clone(&self, defect: CloneRequiredReason) -> bool {
        match defect {
            CloneRequiredReason::MissingPurged
            | CloneRequiredReason::Outdated
            | CloneRequiredReason::Marked => true,
            CloneRequiredReason::BeingForced => false,
            _ => self.auto_clone,
        }
    }
}
