//! Input handling. Each input is either recorded for later decisions, or changes the phase
//! immediately.

use quorate_types::{Epoch, LeaderId};

use crate::input::{Defect, Effect, Input, Job, JobId, JobResult, Proposal, ServerEvent, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

impl Machine {
    pub(crate) fn observe(&mut self, now: Tick, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => {}
            Input::Raft { leading } => {
                self.leading = leading;
                // Stop waiting for a `SetPrimary` that was proposed in an earlier term.
                self.proposing
                    .take_if(|proposing| leading != Some(proposing.leader));
            }
            Input::Applied(applied) => self.applied = applied,
            Input::Proposed { leader, result } => self.on_proposed(now, leader, result),
            Input::JobDone { id, result } => self.on_job_done(now, id, result, effects),
            Input::PromotionAdvanced { id } => {
                if let (Phase::Promoting { advanced_at, .. }, Some((current, _))) =
                    (&mut self.phase, self.job)
                    && current == id
                {
                    *advanced_at = now;
                }
            }
            Input::CaptureStopped { epoch } => self.over = self.over.max(Some(epoch)),
            Input::Server(event) => self.on_server(now, event, effects),
            // Any other phase leads to a repair or a demotion, which finds the defect too.
            Input::Unmendable(defect, why) if self.phase == Phase::Replica => {
                self.must_clone(now, defect, why, effects);
            }
            Input::Unmendable(..) => {}
            Input::ForceRecovery => self.force_recovery(now, effects),
            Input::Absolved => self.on_absolved(now, effects),
            Input::Bypassed { epoch, why } => self.on_bypassed(epoch, why, effects),
            Input::Peers(peers) => self.peers = peers,
            Input::Series(series) => self.series = Some(series),
            Input::Differs(differs) => self.differs = differs,
            Input::LagsBehindPeer(lags) => self.lags_behind_peer = lags,
            Input::LogFull(full) => self.limit.full = full,
            Input::Switchover { to } => {
                let possible =
                    self.is_candidate(to) && !self.is_newer(to) && self.leading.is_some();
                self.switchover = possible.then_some(to);
            }
            Input::Stop => self.stop_by = self.stop_by.or(Some(now + self.timing.stop_bound)),
        }
    }

    fn on_proposed(&mut self, now: Tick, leader: LeaderId, result: Proposal) {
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
            Proposal::Applied(id) => proposing.applied_as = Some(id),
            Proposal::Refused | Proposal::Unknown => {
                self.proposing = None;
                self.propose_at = now + self.timing.proposal_retry;
            }
        }
    }

    fn on_server(&mut self, now: Tick, event: ServerEvent, effects: &mut Vec<Effect>) {
        let why = match event {
            ServerEvent::ReplicaHealth(healthy) => {
                self.replica_healthy = healthy;
                return;
            }
            ServerEvent::Exited => "mysqld exited",
            ServerEvent::Hung => "mysqld is not responding",
            ServerEvent::ApplierStalled => "the replication applier makes no progress",
            ServerEvent::MetStatements => {
                "a transaction was logged as statements, so replication must restart with \
                 statement format allowed"
            }
            ServerEvent::OtherTimeZone => "mysqld must restart to use the cluster's time zone",
        };
        // A repair starts mysqld itself, and detects on its own if it exits.
        if matches!(
            self.phase,
            Phase::Repairing { .. } | Phase::MustClone { .. } | Phase::Stopping | Phase::Witness
        ) {
            return;
        }
        self.begin_repair(now, why.to_owned(), effects);
    }

    /// Repairs a server instead of cloning it, once its errant transactions are accepted. The
    /// repair checks for other defects.
    fn on_absolved(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        if let Phase::MustClone {
            defect: Defect::Errant,
            ..
        } = self.phase
        {
            let why = "the server's errant transactions have been accepted".to_owned();
            self.begin_repair(now, why, effects);
        }
    }

    /// Handles commits that bypassed the Raft log. Their acknowledgements cannot be taken back, so
    /// the transactions should become accepted if possible. The gate closes immediately, but the
    /// epoch ends only after the salvage job.
    fn on_bypassed(&mut self, epoch: Epoch, why: String, effects: &mut Vec<Effect>) {
        if !self.phase.serves(epoch) || self.is_over(epoch) {
            return;
        }
        self.close_gate(effects);
        self.abort(effects);
        effects.push(Effect::Report(why.clone()));
        self.phase = Phase::Bypassed { epoch, why };
        self.start(Job::Salvage { epoch }, effects);
    }

    fn on_job_done(&mut self, now: Tick, id: JobId, result: JobResult, effects: &mut Vec<Effect>) {
        let Some((_, job)) = self.job.take_if(|(current, _)| *current == id) else {
            return;
        };
        match (job, result) {
            (Job::StopServer { .. }, _) => {
                self.stopped = true;
                effects.push(Effect::Stopped);
            }
            // Continue even if draining failed: transactions that are still open are rolled back.
            (Job::Drain { epoch }, _) => self.end_writes(epoch, effects),
            (Job::LimitWrites { epoch, stop }, result) => {
                self.on_limited(now, (epoch, stop), result, effects);
            }
            (Job::Salvage { .. }, _) => self.end_salvage(now, effects),
            (_, JobResult::MustClone(defect, why)) => self.must_clone(now, defect, why, effects),
            // The server stays up and becomes a replica again, an unhealthy one until its applier recovers.
            (Job::Promote { epoch }, JobResult::Abandoned(why)) => {
                effects.push(Effect::Report(format!("promotion abandoned: {why}")));
                self.replica_healthy = false;
                self.over = self.over.max(Some(epoch));
            }
            (Job::Clone, JobResult::Failed(why)) => {
                effects.push(Effect::Report(format!("the clone failed: {why}")));
                if let Phase::MustClone { retry_at, .. } = &mut self.phase {
                    *retry_at = now + self.timing.clone_retry;
                }
            }
            (Job::Clone | Job::ForceRecovery, JobResult::Done) => {
                self.phase = Phase::Repairing {
                    retry_at: now,
                    message: "starting mysqld after a clone or forced recovery".to_owned(),
                };
            }
            (Job::Repair { .. }, JobResult::Failed(message)) => {
                effects.push(Effect::Report(format!("repair failed: {message}")));
                self.phase = Phase::Repairing {
                    retry_at: now + self.timing.repair_retry,
                    message,
                };
            }
            (_, JobResult::Failed(message) | JobResult::Abandoned(message)) => {
                self.begin_repair(now, message, effects);
            }
            (Job::Demote { .. }, JobResult::Done) => self.phase = Phase::Replica,
            (Job::Repair { .. }, JobResult::Done) => {
                self.phase = Phase::Replica;
                self.replica_healthy = true;
            }
            (Job::Promote { epoch }, JobResult::Done) => {
                self.phase = Phase::Primary { epoch };
                self.open_gate(epoch, effects);
            }
            (Job::EndWrites { epoch }, JobResult::Done) => {
                self.phase = Phase::EndingEpoch { epoch, since: now }
            }
        }
    }
}
