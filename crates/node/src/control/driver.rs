//! The event loop of the role state machine: feeds it inputs, and executes the resulting effects in
//! order.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::{AppliedState, ChangeError, ProposalFate, RaftView};
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::{Applied, Effect, Input, Job, JobId, JobResult, Machine, Phase, Proposal, Tick};
use quorate_types::{Command, Epoch, LeaderId, LogId, NodeId, Outcome, Rule};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep_until, timeout};

use crate::context::Context;
use crate::control::machine;
use crate::findings::{Control, set_if_changed};
use crate::jobs::Jobs;
use crate::leadership::Leadership;
use crate::tasks::Tasks;

/// The interval between ticks of the role state machine while it is waiting for something.
const TICK: Duration = Duration::from_millis(10);
/// The interval between ticks while the role state machine is in a stable state.
const TICK_SETTLED: Duration = Duration::from_millis(50);

/// How long to wait for a new leader to apply its first entry before a refused proposal is reported
/// as refused.
const ANSWERED_MAX: Duration = Duration::from_millis(100);

/// Owns the role state machine and the job that it is currently running, such as a repair or a
/// promotion.
pub(crate) struct Driver<N, H: Host> {
    context: Arc<Context>,
    machine: Machine,
    jobs: Arc<Jobs<N, H>>,
    job: Option<(JobId, JoinHandle<()>)>,
    /// The last problem that was logged during a repair. Each retry may fail in the same way, and
    /// is not logged again.
    reported: Option<String>,
}

/// Waits until the running job's task exits, or forever if there is none. Unless it panicked, the
/// job has already sent its result as an input.
async fn ended(job: &mut Option<(JobId, JoinHandle<()>)>) -> Result<(), JoinError> {
    let Some((_, running)) = job else {
        return std::future::pending().await;
    };
    let end = running.await;
    *job = None;
    end
}

impl<N: Net, H: Host> Driver<N, H> {
    /// Spawns the event loop. Returns a receiver that becomes true when a requested shutdown is
    /// complete.
    pub(crate) fn start(
        context: &Arc<Context>,
        jobs: Arc<Jobs<N, H>>,
        inputs: mpsc::Receiver<Input>,
        tasks: &mut Tasks,
    ) -> watch::Receiver<bool> {
        let driver = Self {
            context: context.clone(),
            machine: machine(&context.config),
            jobs,
            job: None,
            reported: None,
        };
        let (to_stopped, stopped) = watch::channel(false);
        tasks.spawn(async move {
            driver.run(inputs).await;
            to_stopped.send_replace(true);
        });
        stopped
    }

    async fn run(mut self, mut inputs: mpsc::Receiver<Input>) {
        let started = Instant::now();
        let mut view = self.context.consensus.view();
        let mut set_primary = self.context.consensus.set_primary();
        view.mark_changed();
        set_primary.mark_changed();
        let mut ticked = started;
        // The first applied state is always passed on. After that, only changes are.
        let mut seen = None;
        loop {
            let tick = match self.machine.is_settled() {
                true => TICK_SETTLED,
                false => TICK,
            };
            let input = tokio::select! {
                biased;
                Some(input) = inputs.recv() => input,
                Ok(()) = view.changed() => raft(&view.borrow_and_update()),
                Ok(()) = set_primary.changed() => {
                    let next = log(&self.context.applied_state());
                    if seen == Some(next) {
                        continue;
                    }
                    seen = Some(next);
                    tracing::debug!(epoch = ?next.epoch, "applied epoch changed");
                    Input::Applied(next)
                }
                end = ended(&mut self.job) => {
                    // A job that panicked sends no result, and the state machine would wait for it
                    // forever.
                    if let Err(error) = end
                        && error.is_panic()
                    {
                        std::panic::resume_unwind(error.into_panic());
                    }
                    continue;
                }
                () = sleep_until(ticked + tick) => {
                    ticked = Instant::now();
                    Input::Tick
                }
            };
            // The state machine's clock starts above zero, so that a deadline of zero
            // ("immediately") is in the past.
            let now: Tick = started.elapsed() + TICK;
            let effects = self.machine.step(now, input);
            let mut stopped = false;
            for effect in effects {
                stopped |= effect == Effect::Stopped;
                self.carry_out(effect).await;
            }
            if !matches!(self.machine.phase(), Phase::Repairing { .. }) {
                self.reported = None;
            }
            let control = Control::of(&self.machine, stopped);
            set_if_changed(&self.context.latest.control, control);
            if stopped {
                return;
            }
        }
    }

    async fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::OpenGate { epoch } => self.open_gate(epoch),
            Effect::CloseGate => self.close_gate().await,
            Effect::Hold { epoch } => self.jobs.connections.hold(epoch),
            Effect::Release { epoch } => {
                tracing::info!("switchover abandoned, this node remains the primary");
                self.jobs.connections.release(epoch);
            }
            Effect::Start { id, job } => self.begin(id, job),
            Effect::Abort { id } => {
                if let Some((_, job)) = self.job.take_if(|(running, _)| *running == id) {
                    job.abort();
                    let _ = job.await;
                }
            }
            Effect::Propose { leader, node } => self.propose(leader, node).await,
            Effect::Transfer { to, .. } => self.transfer(to).await,
            Effect::Heartbeats(on) => self.context.consensus.set_heartbeat(on),
            Effect::Report(what) => self.report(what),
            Effect::Stopped => tracing::info!("mysqld stopped"),
        }
    }

    /// Logs a problem and adds it to the event history, unless it repeats the previous one.
    fn report(&mut self, what: String) {
        if self.reported.as_ref() == Some(&what) {
            return;
        }
        tracing::warn!(problem = %what, "role control reported a problem");
        let node = self.context.node();
        self.context.recent.note(format!("node {node}: {what}"));
        self.reported = Some(what);
    }

    /// Adds a step of a role change to the recent events in the status. `what` is appended to
    /// `node N`.
    fn note(&self, what: &str) {
        let node = self.context.node();
        self.context.recent.note_step(format!("node {node}{what}"));
    }

    fn open_gate(&self, epoch: Epoch) {
        tracing::info!(%epoch, "this node is now the primary, gate opened");
        self.note(&format!(" became primary (epoch {epoch})"));
        let now = self.context.clock.boot_time();
        self.context.roles.open_gate(epoch, now);
        let jobs = self.jobs.clone();
        tokio::spawn(async move { jobs.finish_promotion(epoch).await });
    }

    /// Closes the gate, and returns only when no more bytes can be written to any client.
    async fn close_gate(&self) {
        let leads = self.context.raft_view().is_leader;
        if leads && !Rule::GateClosesBeforeTransfer.holds() {
            return;
        }
        self.context.roles.close_gate();
        self.jobs.connections.gate.closed().await;
        tracing::info!("gate closed");
        self.note(" stopped serving as primary (gate closed)");
    }

    fn begin(&mut self, id: JobId, job: Job) {
        tracing::debug!(?job, "job started");
        let (jobs, context) = (self.jobs.clone(), self.context.clone());
        let run = async move {
            let result = jobs.run(id, job).await;
            if result != JobResult::Done {
                tracing::debug!(?job, ?result, "job did not complete");
            }
            context.tell_control(Input::JobDone { id, result }).await;
        };
        self.job = Some((id, tokio::spawn(run)));
    }

    async fn transfer(&self, to: NodeId) {
        tracing::info!(%to, "transferring Raft leadership");
        self.note(&format!(" is transferring leadership to node {to}"));
        match self.context.consensus.transfer_leader(to).await {
            // Having lost the leadership already is as good as a transfer. The next Raft view
            // reports it.
            Ok(()) | Err(ChangeError::NotLeader { .. }) => {}
            Err(error) => {
                tracing::warn!(%to, %error, "failed to transfer Raft leadership");
            }
        }
    }

    /// Proposes a `SetPrimary` entry, and later sends its outcome to the state machine as an input.
    async fn propose(&self, leader: LeaderId, node: Option<NodeId>) {
        tracing::debug!(?node, "proposing a change of primary");
        let leadership = Leadership::new(&self.context.consensus, leader);
        let mut applied = self.context.consensus.applied();
        applied.mark_unchanged();
        let fate = leadership.propose(Command::SetPrimary { node }).await;
        let inputs = self.context.inputs.clone();
        tokio::spawn(async move {
            let mut fate = fate.await;
            // A new leader refuses proposals until a majority has responded to it. It then applies
            // its first entry, so retry once at that point.
            if matches!(fate, ProposalFate::Refused)
                && matches!(timeout(ANSWERED_MAX, applied.changed()).await, Ok(Ok(())))
            {
                let again = leadership.propose(Command::SetPrimary { node }).await;
                fate = again.await;
            }
            let result = match fate {
                ProposalFate::Applied {
                    index,
                    outcome: Outcome::PrimarySet { .. },
                } => Proposal::Applied(LogId { leader, index }),
                ProposalFate::Applied { .. } | ProposalFate::Refused => Proposal::Refused,
                ProposalFate::Unknown => Proposal::Unknown,
            };
            let _ = inputs.send(Input::Proposed { leader, result }).await;
        });
    }
}

fn raft(view: &RaftView) -> Input {
    Input::Raft {
        leading: view.leader.filter(|_| view.is_leader),
    }
}

fn log(state: &AppliedState) -> Applied {
    Applied {
        set_primary: state.set_primary,
        epoch: state.epoch.zip(state.primary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_of_a_job_is_seen_once_and_says_whether_it_panicked() {
        let mut job = Some((JobId(1), tokio::spawn(async { panic!("deliberate test panic") })));
        let error = ended(&mut job).await.expect_err("the job panicked");
        assert!(error.is_panic() && job.is_none());

        let mut job = Some((JobId(2), tokio::spawn(async {})));
        ended(&mut job).await.expect("the job completed");
        assert!(job.is_none());
    }
}
