//! Carries out what the role machine decides, one effect after the other.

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

/// How often the machine looks at the time, while it waits for something.
const TICK: Duration = Duration::from_millis(10);
/// The same where all is well.
const TICK_SETTLED: Duration = Duration::from_millis(50);

/// How soon the majority of a new leader answers where all is well.
const ANSWERED_MAX: Duration = Duration::from_millis(100);

/// Owns the machine and the running job.
pub(crate) struct Driver<N, H: Host> {
    context: Arc<Context>,
    machine: Machine,
    jobs: Arc<Jobs<N, H>>,
    job: Option<(JobId, JoinHandle<()>)>,
    /// Said last while the server is repaired: each try may end in the same way.
    reported: Option<String>,
}

/// The end of a job, of which it told before, unless it panicked.
async fn ended(job: &mut Option<(JobId, JoinHandle<()>)>) -> Result<(), JoinError> {
    let Some((_, running)) = job else {
        return std::future::pending().await;
    };
    let end = running.await;
    *job = None;
    end
}

impl<N: Net, H: Host> Driver<N, H> {
    /// Gives what turns to true when everything is done that a stop asked for.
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
        // What was learned before this process is not a change of epoch.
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
                    tracing::debug!(epoch = ?next.epoch, "the log has another epoch, or none");
                    Input::Applied(next)
                }
                end = ended(&mut self.job) => {
                    // It says nothing any more, and would be waited for.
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
            // The machine's time starts above zero, so that "at once" is a time in the past.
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
                tracing::info!("the switchover was given up: this node goes on as primary");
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
            Effect::Stopped => tracing::info!("the server is stopped"),
        }
    }

    fn report(&mut self, what: String) {
        if self.reported.as_ref() == Some(&what) {
            return;
        }
        tracing::warn!("{what}");
        let node = self.context.node();
        self.context.recent.note(format!("node {node}: {what}"));
        self.reported = Some(what);
    }

    /// The dashboard shows it.
    fn note(&self, what: &str) {
        let node = self.context.node();
        self.context.recent.note_step(format!("node {node}{what}"));
    }

    fn open_gate(&self, epoch: Epoch) {
        tracing::info!(%epoch, "this node is primary: its gate is open");
        self.note(&format!(" became primary (epoch {epoch})"));
        let now = self.context.clock.boot_time();
        self.context.roles.open_gate(epoch, now);
        let jobs = self.jobs.clone();
        tokio::spawn(async move { jobs.finish_promotion(epoch).await });
    }

    /// Returns when the last byte was written to a client.
    async fn close_gate(&self) {
        let leads = self.context.raft_view().is_leader;
        if leads && !Rule::GateClosesBeforeTransfer.holds() {
            return;
        }
        self.context.roles.close_gate();
        self.jobs.connections.gate.closed().await;
        tracing::info!("the gate is closed");
        self.note(" closed its gate");
    }

    fn begin(&mut self, id: JobId, job: Job) {
        tracing::debug!(?job, "job begins");
        let (jobs, context) = (self.jobs.clone(), self.context.clone());
        let run = async move {
            let result = jobs.run(id, job).await;
            if result != JobResult::Done {
                tracing::debug!(?job, ?result, "job ended");
            }
            context.tell_control(Input::JobDone { id, result }).await;
        };
        self.job = Some((id, tokio::spawn(run)));
    }

    async fn transfer(&self, to: NodeId) {
        tracing::info!(%to, "giving leadership to another node");
        self.note(&format!(" gives leadership to node {to}"));
        match self.context.consensus.transfer_leader(to).await {
            // It is gone already, which is as good: the view follows.
            Ok(()) | Err(ChangeError::NotLeader { .. }) => {}
            Err(error) => {
                tracing::warn!(%to, %error, "leadership could not be given away");
            }
        }
    }

    async fn propose(&self, leader: LeaderId, node: Option<NodeId>) {
        tracing::debug!(?node, "asks the log for another primary");
        let leadership = Leadership::new(&self.context.consensus, leader);
        let mut applied = self.context.consensus.applied();
        applied.mark_unchanged();
        let fate = leadership.propose(Command::SetPrimary { node }).await;
        let inputs = self.context.inputs.clone();
        tokio::spawn(async move {
            let mut fate = fate.await;
            // A new leader appends nothing before a majority has answered it. Then it applies its first entry.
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
        let mut job = Some((JobId(1), tokio::spawn(async { panic!("by a test") })));
        let error = ended(&mut job).await.expect_err("it panicked");
        assert!(error.is_panic() && job.is_none());

        let mut job = Some((JobId(2), tokio::spawn(async {})));
        ended(&mut job).await.expect("it ended");
        assert!(job.is_none());
    }
}
