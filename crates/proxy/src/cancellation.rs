//! Remembers that a user has cancelled a session's command, so that no other server executes it.
//!
//! mysqld reports a cancellation only after the rollback, which can outlast the server's role, and it knows nothing
//! of a command that the proxy has yet to send. In the proxy, a `KILL` takes effect when mysqld responds to it, and
//! only on the command that its target had when it was sent.

use std::pin::pin;

use parking_lot::Mutex;
use quorate_wire::v1::ReportKillRequest;
use tokio::sync::Notify;

/// The effect of a user's `KILL`. The later variant includes the earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cancellation {
    /// `KILL QUERY` fails the statement.
    Query,
    /// `KILL CONNECTION` also closes the session.
    Connection,
}

impl Cancellation {
    #[must_use]
    pub fn new(only_query: bool) -> Self {
        match only_query {
            true => Self::Query,
            false => Self::Connection,
        }
    }
}

/// A `KILL` of one command of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CancelledCommand {
    /// The id that a port has assigned to the session.
    pub session_id: u32,
    pub command_number: u64,
    pub cancellation: Cancellation,
}

impl From<ReportKillRequest> for CancelledCommand {
    fn from(request: ReportKillRequest) -> Self {
        Self {
            session_id: request.session_id,
            command_number: request.command_number,
            cancellation: Cancellation::new(request.only_query),
        }
    }
}

/// Whether a client is waiting for the response to a command, and whether that command was cancelled.
#[derive(Debug, Default)]
pub(crate) struct CommandStatus {
    state: Mutex<State>,
    kill_answered: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Whether a command was sent, and its response is incomplete.
    is_running: bool,
    /// Whether the proxy has a command that it has yet to send.
    is_waiting: bool,
    /// The number of commands that have ended.
    ended: u64,
    unanswered_kills: usize,
    cancellation: Option<Cancellation>,
}

impl State {
    fn is_busy(&self) -> bool {
        self.is_running || self.is_waiting
    }
}

impl CommandStatus {
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let was_busy = state.is_busy();
        change(&mut state);
        if was_busy && !state.is_busy() {
            (state.ended, state.cancellation) = (state.ended + 1, None);
        }
    }

    pub(crate) fn set_running(&self, is_running: bool) {
        self.update(|state| state.is_running = is_running);
    }

    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.update(|state| state.is_waiting = is_waiting);
    }

    /// Returns the number of the current command, or `None` if the session is idle.
    pub(crate) fn number(&self) -> Option<u64> {
        let state = self.state.lock();
        state.is_busy().then_some(state.ended)
    }

    /// Cancels the command with this number, unless it has ended.
    pub(crate) fn cancel(&self, number: u64, cancellation: Cancellation) {
        let mut state = self.state.lock();
        if state.is_busy() && state.ended == number {
            state.cancellation = state.cancellation.max(Some(cancellation));
        }
    }

    pub(crate) fn cancellation(&self) -> Option<Cancellation> {
        self.state.lock().cancellation
    }

    /// Announces a `KILL` that may refer to this session. [`Self::end_kill`] must follow.
    pub(crate) fn begin_kill(&self) {
        self.update(|state| state.unanswered_kills += 1);
    }

    pub(crate) fn end_kill(&self) {
        self.update(|state| state.unanswered_kills -= 1);
        self.kill_answered.notify_waiters();
    }

    /// Waits until the command is cancelled, or every announced `KILL` has had its response. Cancellation safe.
    pub(crate) async fn wait_for_kills(&self) {
        loop {
            let mut answered = pin!(self.kill_answered.notified());
            answered.as_mut().enable();
            let is_decided = {
                let state = self.state.lock();
                state.unanswered_kills == 0 || state.cancellation.is_some()
            };
            if is_decided {
                return;
            }
            answered.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn cancellation_lasts_as_long_as_its_command() {
        let status = CommandStatus::default();
        status.cancel(0, Cancellation::Connection);
        status.set_waiting(true);
        assert_eq!(status.cancellation(), None);
        status.cancel(0, Cancellation::Query);
        status.set_running(true);
        status.set_waiting(false);
        assert_eq!(status.cancellation(), Some(Cancellation::Query));
        status.set_running(false);
        status.set_running(true);
        status.cancel(0, Cancellation::Query);
        assert_eq!((status.number(), status.cancellation()), (Some(1), None));
    }

    #[test]
    fn command_waits_for_every_unanswered_kill() {
        let status = CommandStatus::default();
        status.set_running(true);
        status.begin_kill();
        status.begin_kill();
        let mut wait = pin!(status.wait_for_kills());
        status.end_kill();
        assert_eq!(wait.as_mut().now_or_never(), None);
        status.end_kill();
        assert_eq!(wait.now_or_never(), Some(()));
    }
}
