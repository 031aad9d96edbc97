//! Suspends writes on the primary while the Raft log is nearly full, and resumes them afterwards.

use quorate_types::Epoch;

use crate::input::{Effect, Job, JobResult, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

/// Whether writes should be suspended because the Raft log is nearly full, and whether they
/// currently are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limit {
    /// Whether the Raft log is close to its disk budget.
    pub(crate) full: bool,
    /// The last epoch in which writes were suspended or resumed, and whether they are now suspended
    /// (`None` if unknown). In any other epoch they are not, because a promotion leaves the server
    /// writable.
    state: Option<(Epoch, Option<bool>)>,
    retry_at: Tick,
}

impl Machine {
    /// Starts a job to suspend or resume writes if necessary, but only while no other job runs. A
    /// later job aborts this one and sets the server's read-only mode as it requires.
    pub(crate) fn limit_writes(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        let Phase::Primary { epoch } = self.phase else {
            return;
        };
        let stopped = match self.limit.state {
            Some((limited, stopped)) if limited == epoch => stopped,
            _ => Some(false),
        };
        if self.job.is_some()
            || self.is_over(epoch)
            || self.is_leaving()
            || stopped == Some(self.limit.full)
            || now < self.limit.retry_at
        {
            return;
        }
        // If the job is aborted, it remains unknown whether it took effect.
        self.limit.state = Some((epoch, None));
        let stop = self.limit.full;
        self.start(Job::LimitWrites { epoch, stop }, effects);
    }

    pub(crate) fn on_limited(
        &mut self,
        now: Tick,
        (epoch, stop): (Epoch, bool),
        result: JobResult,
        effects: &mut Vec<Effect>,
    ) {
        match result {
            JobResult::Done => self.limit.state = Some((epoch, Some(stop))),
            JobResult::Failed(why) | JobResult::Abandoned(why) | JobResult::MustClone(_, why) => {
                let what = if stop { "suspend" } else { "resume" };
                effects.push(Effect::Report(format!("failed to {what} writes: {why}")));
                self.limit.retry_at = now + self.timing.limit_retry;
            }
        }
    }
}
