//! Input handling. Each input is either recorded for later decisions, or changes the phase
//! immediately.

use quorate_types::{Epoch, LeaderId, Rule};

use crate::input::{
    CloneRequiredReason, MysqldHealthEvent, MysqldJob, MysqldJobId, MysqldJobResult,
    ProposalResult, RoleEffect, RoleInput, Tick,
};
use crate::machine::ReplicationRoleStateMachine;
use crate::phase::MysqldLifecycleState;

impl ReplicationRoleStateMachine {
    pub(crate) fn observe(&mut self, now: Tick, input: RoleInput, effects: &mut Vec<RoleEffect>) {
        match input {
            RoleInput::Tick => {}
            RoleInput::Raft { leading } => {
                self.leading = leading;
                // Stop waiting for a `SetPrimary` that was proposed in an earlier term.
                self.proposing
                    .take_if(|proposing| leading != Some(proposing.leader));
            }
            RoleInput::Applied(applied) => self.applied = applied,
            RoleInput::Proposed { leader, result } => self.on_proposed(now, leader, result),
            RoleInput::JobDone { id, result } => self.on_job_done(now, id, result, effects),
            RoleInput::PromotionAdvanced { id } => {
                if let (MysqldLifecycleState::Promoting { advanced_at, .. }, Some((current, _))) =
                    (&mut self.phase, self.job)
                    && current == id
                {
                    *advanced_at = now;
                }
            }
            RoleInput::CaptureStopped { epoch } | RoleInput::CutoverInterrupted { epoch } => {
                self.ended_epoch = self.ended_epoch.max(Some(epoch))
            }
            RoleInput::Server(event) => self.on_server_event(now, event, effects),
            // Any other phase leads to a repair or a demotion, which finds the defect too.
            RoleInput::NeedsClone(defect, reason)
                if self.phase == MysqldLifecycleState::Replica =>
            {
                self.require_clone(now, defect, reason, effects);
            }
            RoleInput::NeedsClone(..) => {}
            RoleInput::ForceRecovery => self.force_recovery(now, effects),
            RoleInput::ErrantAccepted => self.on_errant_accepted(now, effects),
            RoleInput::Bypassed { epoch, reason } => self.on_bypassed(epoch, reason, effects),
            RoleInput::Ranks { own, peers } => {
                (self.rank, self.peers) = (own, peers);
                self.blocked_since = own.cannot_commit.then(|| self.blocked_since.unwrap_or(now));
            }
            RoleInput::Marked(is_marked) => self.is_marked = is_marked,
            RoleInput::LogFull(full) => self.write_limit.log_full = full,
            RoleInput::Switchover { to } => {
                let possible =
                    self.is_candidate(to) && !self.has_newer_series(to) && self.leading.is_some();
                self.switchover = possible.then_some(to);
            }
            RoleInput::Resign { leader, to } => self.resign(now, leader, to, effects),
            RoleInput::Stop => {
                self.shutdown_deadline = self
                    .shutdown_deadline
                    .or(Some(now + self.timing.shutdown_timeout))
            }
        }
    }

    fn on_proposed(&mut self, now: Tick, leader: LeaderId, result: ProposalResult) {
        let Some(proposing) = self
            .proposing
            .as_mut()
            .filter(|proposing| proposing.leader == leader)
        else {
            return;
        };
        match result {
            // The log id can arrive before the applied state does. Until then the proposal counts
            // as in flight.
            ProposalResult::Applied(id) => proposing.applied_as = Some(id),
            ProposalResult::Refused | ProposalResult::Unknown => {
                self.proposing = None;
                self.propose_at = now + self.timing.proposal_retry;
            }
        }
    }

    fn on_server_event(
        &mut self,
        now: Tick,
        event: MysqldHealthEvent,
        effects: &mut Vec<RoleEffect>,
    ) {
        let reason = match event {
            MysqldHealthEvent::ReplicaHealth(healthy) => {
                if self.replica_healthy && !healthy && Rule::LeaderWaitsForItsReplica.holds() {
                    self.unhealthy_grace_end = now + self.timing.unhealthy_grace;
                }
                self.replica_healthy = healthy;
                return;
            }
            MysqldHealthEvent::GtidsLost => "mysqld has lost GTIDs that it had executed",
            MysqldHealthEvent::Exited => "mysqld exited",
            MysqldHealthEvent::Unresponsive => "mysqld is not responding",
            MysqldHealthEvent::DiskUnresponsive => "mysqld's disk is not responding",
            MysqldHealthEvent::DiskFull => "failed to write to mysqld's disk because it is full",
            MysqldHealthEvent::BinlogNumbersLow => {
                "mysqld must restart to renumber its binlog files"
            }
            MysqldHealthEvent::ApplierStalled => "the replication applier makes no progress",
            MysqldHealthEvent::StatementFormatNeeded => {
                "a transaction was logged as statements, so replication must restart with \
                 statement format allowed"
            }
            MysqldHealthEvent::TimeZoneMismatch => {
                "mysqld must restart to use the cluster's time zone"
            }
        };
        // A repair starts mysqld itself, and detects on its own if it exits.
        if matches!(
            self.phase,
            MysqldLifecycleState::Repairing { .. }
                | MysqldLifecycleState::MustClone { .. }
                | MysqldLifecycleState::Stopping
                | MysqldLifecycleState::Witness
        ) {
            return;
        }
        self.begin_repair(now, reason.to_owned(), effects);
    }

    /// Repairs a server instead of cloning it, once its errant transactions are accepted. The
    /// repair checks for other defects.
    fn on_errant_accepted(&mut self, now: Tick, effects: &mut Vec<RoleEffect>) {
        if let MysqldLifecycleState::MustClone {
            defect: CloneRequiredReason::Errant,
            ..
        } = self.phase
        {
            let reason = "the server's errant transactions have been accepted".to_owned();
            self.begin_repair(now, reason, effects);
        }
    }

    /// Handles commits that bypassed the Raft log. Their acknowledgements cannot be taken back, so
    /// the transactions should become accepted if possible. The gate closes immediately, but the
    /// epoch ends only after the salvage job.
    fn on_bypassed(&mut self, epoch: Epoch, reason: String, effects: &mut Vec<RoleEffect>) {
        if !self.phase.serves(epoch) || self.has_ended(epoch) {
            return;
        }
        self.close_gate(effects);
        self.abort_job(effects);
        effects.push(RoleEffect::Report(reason.clone()));
        self.phase = MysqldLifecycleState::Bypassed { epoch, reason };
        self.start_job(MysqldJob::Salvage { epoch }, effects);
    }

    fn on_job_done(
        &mut self,
        now: Tick,
        id: MysqldJobId,
        result: MysqldJobResult,
        effects: &mut Vec<RoleEffect>,
    ) {
        let Some((_, job)) = self.job.take_if(|(current, _)| *current == id) else {
            return;
        };
        match (job, result) {
            (MysqldJob::StopServer { .. }, _) => {
                self.stopped = true;
                effects.push(RoleEffect::Stopped);
            }
            // Continue even if draining failed: transactions that are still open are rolled back.
            (MysqldJob::Drain { epoch }, _) => self.end_writes(epoch, effects),
            (MysqldJob::LimitWrites { epoch, stop }, result) => {
                self.on_write_limit_done(now, (epoch, stop), result, effects);
            }
            (MysqldJob::Salvage { .. }, _) => self.end_salvage(now, effects),
            (_, MysqldJobResult::MustClone(defect, reason)) => {
                self.require_clone(now, defect, reason, effects)
            }
            // The server stays up and becomes a replica again, an unhealthy one until its applier recovers.
            (MysqldJob::Promote { epoch }, MysqldJobResult::Abandoned(reason)) => {
                effects.push(RoleEffect::Report(format!("promotion abandoned: {reason}")));
                self.replica_healthy = false;
                self.ended_epoch = self.ended_epoch.max(Some(epoch));
            }
            (MysqldJob::Clone, MysqldJobResult::Failed(reason)) => {
                effects.push(RoleEffect::Report(format!("the clone failed: {reason}")));
                if let MysqldLifecycleState::MustClone { retry_at, .. } = &mut self.phase {
                    *retry_at = now + self.timing.clone_retry;
                }
            }
            (MysqldJob::Clone | MysqldJob::ForceRecovery, MysqldJobResult::Done) => {
                self.phase = MysqldLifecycleState::Repairing {
                    retry_at: now,
                    message: "starting mysqld after a clone or forced recovery".to_owned(),
                };
            }
            (MysqldJob::Repair { .. }, MysqldJobResult::Failed(message)) => {
                effects.push(RoleEffect::Report(format!("repair failed: {message}")));
                self.phase = MysqldLifecycleState::Repairing {
                    retry_at: now + self.timing.repair_retry,
                    message,
                };
            }
            (_, MysqldJobResult::Failed(message) | MysqldJobResult::Abandoned(message)) => {
                self.begin_repair(now, message, effects);
            }
            (MysqldJob::Demote { .. }, MysqldJobResult::Done) => {
                self.phase = MysqldLifecycleState::Replica
            }
            (MysqldJob::Repair { .. }, MysqldJobResult::Done) => {
                self.phase = MysqldLifecycleState::Replica;
                self.replica_healthy = true;
            }
            (MysqldJob::Promote { epoch }, MysqldJobResult::Done) => {
                self.phase = MysqldLifecycleState::Primary { epoch };
                self.open_gate(epoch, effects);
            }
            (MysqldJob::EndWrites { epoch }, MysqldJobResult::Done) => {
                self.phase = MysqldLifecycleState::EndingEpoch { epoch, since: now }
            }
        }
    }
}
