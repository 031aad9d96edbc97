//! Node shutdown: transfer leadership first, then stop mysqld.

use crate::input::{Effect, Job, Tick};
use crate::machine::Machine;
use crate::phase::Phase;

/// The next step in shutting down a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Wait,
    /// There is no server to stop.
    Done,
    StopServer {
        clean: bool,
    },
}

impl Machine {
    pub(crate) fn stop(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        match self.next_ending(now) {
            Ending::Wait => {}
            Ending::Done => {
                self.stopped = true;
                effects.push(Effect::Stopped);
            }
            Ending::StopServer { clean } => {
                self.close_gate(effects);
                self.abort(effects);
                self.phase = Phase::Stopping;
                self.start(Job::StopServer { clean }, effects);
            }
        }
    }

    pub(crate) fn next_ending(&self, now: Tick) -> Ending {
        let Some(stop_by) = self.stop_by else {
            return Ending::Wait;
        };
        let late = now >= stop_by;
        if self.stopped || self.must_hand_over() && !late {
            return Ending::Wait;
        }
        match self.phase {
            Phase::Stopping => Ending::Wait,
            Phase::Witness => Ending::Done,
            Phase::Replica => Ending::StopServer { clean: true },
            Phase::Repairing { .. } | Phase::MustClone { .. } => {
                Ending::StopServer { clean: false }
            }
            // No commit is in flight, so killing the server loses nothing. If all nodes are
            // shutting down, no majority may be left to end the last epoch.
            Phase::EndingEpoch { since, .. } if now >= since + self.timing.epoch_end_bound => {
                Ending::StopServer { clean: false }
            }
            _ if late => Ending::StopServer { clean: false },
            _ => Ending::Wait,
        }
    }
}
