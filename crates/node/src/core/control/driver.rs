//! The event loop of the role state machine: feeds it inputs, and executes the resulting effects in
//! order.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::{AppliedState, ProposalOutcome, RaftNodeStatus, RaftRequestError};
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::{
    LastAppliedPrimary, MysqldJob, MysqldJobId, MysqldJobResult, MysqldLifecycleState,
    ProposalResult, ReplicationRoleStateMachine, RoleEffect, RoleInput, Tick,
};
use quorate_types::{ApplyOutcome, Command, Epoch, LeaderId, LogId, NodeId, Rule};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep_until, timeout};

use crate::core::context::NodeContext;
use crate::core::control::new_role_machine;
use crate::core::jobs::JobRunner;
use crate::core::leadership::LeaderHandle;
use crate::core::shared_state::{NodeRoleStatus, set_if_changed};
use crate::tasks::BackgroundTasks;

/// The interval between ticks of the role state machine while it is waiting for something.
const TICK_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between ticks while the role state machine is in a stable state.
const SETTLED_TICK_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for a new leader to apply its first entry before a refused proposal is reported
/// as refused.
const FIRST_APPLY_TIMEOUT: Duration = Duration::from_millis(100);

/// Owns the role state machine and the job that it is currently running, such as a repair or a
/// promotion.
pub(crate) struct RoleStateMachineDriver<N, H: Host> {
    context: Arc<NodeContext>,
    machine: ReplicationRoleStateMachine,
    jobs: Arc<JobRunner<N, H>>,
    job: Option<(MysqldJobId, JoinHandle<()>)>,
    /// The last problem that was logged during a repair. Each retry may fail in the same way, and
    /// is not logged again.
    last_problem: Option<String>,
}

/// Waits until the running job's task exits, or forever if there is none. Unless it panicked, the
/// job has already sent its result as an input.
async fn join_job(job: &mut Option<(MysqldJobId, JoinHandle<()>)>) -> Result<(), JoinError> {
    let Some((_, running)) = job else {
        return std::future::pending().await;
    };
    let exit = running.await;
    *job = None;
    exit
}

impl<N: Net, H: Host> RoleStateMachineDriver<N, H> {
    /// Spawns the event loop. Returns a receiver that becomes true when a requested shutdown is
    /// complete.
    pub(crate) fn start(
        context: &Arc<NodeContext>,
        jobs: Arc<JobRunner<N, H>>,
        inputs: mpsc::Receiver<RoleInput>,
        tasks: &mut BackgroundTasks,
    ) -> watch::Receiver<bool> {
        let driver = Self {
            context: context.clone(),
            machine: new_role_machine(&context.config),
            jobs,
            job: None,
            last_problem: None,
        };
        let (stopped_sender, stopped) = watch::channel(false);
        tasks.spawn(async move {
            driver.run(inputs).await;
            stopped_sender.send_replace(true);
        });
        stopped
    }

    async fn run(mut self, mut inputs: mpsc::Receiver<RoleInput>) {
        let started = Instant::now();
        let mut view = self.context.consensus().view();
        let mut set_primary = self.context.consensus().last_set_primary();
        let mut marks = self.context.shared.data_marks.current.subscribe();
        marks.mark_changed();
        view.mark_changed();
        set_primary.mark_changed();
        let mut last_tick = started;
        // The first applied state is always passed on. After that, only changes are.
        let mut last_applied = None;
        loop {
            let tick = match self.machine.is_steady() {
                true => SETTLED_TICK_INTERVAL,
                false => TICK_INTERVAL,
            };
            let next_tick = self.context.clock.timers.round(last_tick, tick);
            let input = tokio::select! {
                biased;
                Ok(()) = marks.changed() => RoleInput::Marked(marks.borrow_and_update().prevents_promotion()),
                Some(input) = inputs.recv() => input,
                Ok(()) = view.changed() => raft_input(&view.borrow_and_update()),
                Ok(()) = set_primary.changed() => {
                    let next = applied_epoch(&self.context.applied_state());
                    if last_applied == Some(next) {
                        continue;
                    }
                    last_applied = Some(next);
                    tracing::debug!(epoch = ?next.epoch, "applied epoch changed");
                    RoleInput::Applied(next)
                }
                exit = join_job(&mut self.job) => {
                    // A job that panicked sends no result, and the state machine would wait for it
                    // forever.
                    if let Err(error) = exit
                        && error.is_panic()
                    {
                        std::panic::resume_unwind(error.into_panic());
                    }
                    continue;
                }
                () = sleep_until(next_tick) => {
                    last_tick = Instant::now();
                    RoleInput::Tick
                }
            };
            // The state machine's clock starts above zero, so that a deadline of zero
            // ("immediately") is in the past.
            let now: Tick = started.elapsed() + TICK_INTERVAL;
            let effects = self.machine.step(now, input);
            let mut stopped = false;
            for effect in effects {
                stopped |= effect == RoleEffect::Stopped;
                self.execute(effect).await;
            }
            if !matches!(self.machine.phase(), MysqldLifecycleState::Repairing { .. }) {
                self.last_problem = None;
            }
            let control = NodeRoleStatus::from_machine(&self.machine, stopped);
            set_if_changed(&self.context.shared.control, control);
            if stopped {
                return;
            }
        }
    }

    async fn execute(&mut self, effect: RoleEffect) {
        match effect {
            RoleEffect::OpenGate { epoch } => self.open_gate(epoch),
            RoleEffect::CloseGate => self.close_gate().await,
            RoleEffect::PauseConnections { epoch } => self.jobs.connections.hold(epoch),
            RoleEffect::ResumeConnections { epoch } => {
                tracing::info!("switchover abandoned, this node remains the primary");
                self.jobs.connections.release(epoch);
            }
            RoleEffect::Start { id, job } => self.start_job(id, job),
            RoleEffect::Abort { id } => {
                if let Some((_, job)) = self.job.take_if(|(running, _)| *running == id) {
                    job.abort();
                    let _ = job.await;
                }
            }
            RoleEffect::Propose { leader, node } => self.propose_primary(leader, node).await,
            RoleEffect::Transfer { to, .. } => self.transfer_leadership(to).await,
            RoleEffect::Heartbeats(on) => self.context.consensus().set_heartbeat(on),
            RoleEffect::Report(problem) => self.report_problem(problem),
            RoleEffect::Stopped => tracing::info!("mysqld stopped"),
        }
    }

    /// Logs a problem and adds it to the event history, unless it repeats the previous one.
    fn report_problem(&mut self, problem: String) {
        if self.last_problem.as_ref() == Some(&problem) {
            return;
        }
        tracing::warn!(problem = %problem, "role control reported a problem");
        let node = self.context.node();
        self.context
            .recent
            .record(format!("node {node}: {problem}"));
        self.last_problem = Some(problem);
    }

    /// Adds a step of a role change to the recent events in the status. `problem` is appended to
    /// `node N`.
    fn record_step(&self, suffix: &str) {
        let node = self.context.node();
        self.context
            .recent
            .record_in_status(format!("node {node}{suffix}"));
    }

    fn open_gate(&self, epoch: Epoch) {
        tracing::info!(%epoch, "this node is now the primary, gate opened");
        self.record_step(&format!(" became primary (epoch {epoch})"));
        let now = self.context.clock.boot_time();
        self.context.serving.open_gate(epoch, now);
        let jobs = self.jobs.clone();
        tokio::spawn(async move { jobs.finish_promotion(epoch).await });
    }

    /// Closes the gate, and returns only when no more bytes can be written to any client.
    async fn close_gate(&self) {
        let is_leader = self.context.raft_view().is_leader;
        if is_leader && !Rule::GateClosesBeforeTransfer.holds() {
            return;
        }
        self.context.serving.close_gate();
        self.jobs.connections.gate.wait_until_closed().await;
        tracing::info!("gate closed");
        self.record_step(" stopped serving as primary (gate closed)");
    }

    fn start_job(&mut self, id: MysqldJobId, job: MysqldJob) {
        tracing::debug!(?job, "job started");
        let (jobs, context) = (self.jobs.clone(), self.context.clone());
        let run = async move {
            let result = jobs.run(id, job).await;
            if result != MysqldJobResult::Done {
                tracing::debug!(?job, ?result, "job did not complete");
            }
            context
                .notify_control(RoleInput::JobDone { id, result })
                .await;
        };
        self.job = Some((id, tokio::spawn(run)));
    }

    async fn transfer_leadership(&self, to: NodeId) {
        tracing::info!(%to, "transferring Raft leadership");
        self.record_step(&format!(" is transferring leadership to node {to}"));
        match self.context.consensus().transfer_leader(to).await {
            // Having lost the leadership already is as good as a transfer. The next Raft view
            // reports it.
            Ok(()) | Err(RaftRequestError::NotLeader { .. }) => {}
            Err(error) => {
                tracing::warn!(%to, %error, "failed to transfer Raft leadership");
            }
        }
    }

    /// Proposes a `SetPrimary` entry, and later sends its outcome to the state machine as an input.
    async fn propose_primary(&self, leader: LeaderId, node: Option<NodeId>) {
        tracing::debug!(?node, "proposing a change of primary");
        let leadership = LeaderHandle::new(self.context.consensus(), leader);
        let mut applied = self.context.consensus().applied();
        applied.mark_unchanged();
        let outcome = leadership.propose(Command::SetPrimary { node }).await;
        let inputs = self.context.control_inputs().clone();
        tokio::spawn(async move {
            let mut outcome = outcome.await;
            // A new leader refuses proposals until a majority has responded to it. It then applies
            // its first entry, so retry once at that point.
            if matches!(outcome, ProposalOutcome::Refused)
                && matches!(
                    timeout(FIRST_APPLY_TIMEOUT, applied.changed()).await,
                    Ok(Ok(()))
                )
            {
                let retry = leadership.propose(Command::SetPrimary { node }).await;
                outcome = retry.await;
            }
            let result = match outcome {
                ProposalOutcome::Applied {
                    index,
                    outcome: ApplyOutcome::PrimarySet { .. },
                } => ProposalResult::Applied(LogId { leader, index }),
                ProposalOutcome::Applied { .. } | ProposalOutcome::Refused => {
                    ProposalResult::Refused
                }
                ProposalOutcome::Unknown => ProposalResult::Unknown,
            };
            let _ = inputs.send(RoleInput::Proposed { leader, result }).await;
        });
    }
}

fn raft_input(view: &RaftNodeStatus) -> RoleInput {
    RoleInput::Raft {
        leading: view.leader.filter(|_| view.is_leader),
    }
}

fn applied_epoch(state: &AppliedState) -> LastAppliedPrimary {
    LastAppliedPrimary {
        set_primary: state.last_set_primary,
        epoch: state.epoch.zip(state.primary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn join_job_reports_panic_and_clears_job() {
        let mut job = Some((
            MysqldJobId(1),
            tokio::spawn(async { panic!("deliberate test panic") }),
        ));
        let error = join_job(&mut job).await.expect_err("the job panicked");
        assert!(error.is_panic() && job.is_none());

        let mut job = Some((MysqldJobId(2), tokio::spawn(async {})));
        join_job(&mut job).await.expect("the job completed");
        assert!(job.is_none());
    }
}
