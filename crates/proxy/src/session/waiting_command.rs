//! A command that the proxy has received and no current server has, which a `KILL` must be able to cancel too.

use std::sync::Arc;

use super::state::SessionState;
use crate::Cancellation;
use crate::backend::proxy::Proxy;
use crate::packets::frames::HEADER_BYTES;
use crate::session_directory::{SessionIdentity, UnansweredKill};

/// Shows the session's waiting command to the sessions that may cancel it, and to those that it may cancel.
pub(super) struct WaitingCommand<'p> {
    proxy: &'p Proxy,
    identity: Arc<SessionIdentity>,
    /// Whether a change of the server has delayed the command.
    is_delayed: bool,
    /// Set if the command is itself a `KILL`.
    kill: Option<UnansweredKill>,
}

impl<'p> WaitingCommand<'p> {
    pub(super) fn new(proxy: &'p Proxy, identity: Arc<SessionIdentity>) -> Self {
        Self {
            proxy,
            identity,
            is_delayed: false,
            kill: None,
        }
    }

    pub(super) fn begin(&self) {
        self.identity.command.set_waiting(true);
    }

    /// Records that the command at the start of these client bytes has to wait for another server.
    pub(super) fn delay(&mut self, bytes: &[u8], state: &SessionState) {
        self.begin();
        self.is_delayed = true;
        let payload = bytes.get(HEADER_BYTES..).unwrap_or_default();
        if let Some(kill) = state.kill_of(payload, &state.analyze(payload)) {
            self.announce_kill(kill.id);
        }
    }

    /// Records that the command is a `KILL` of `id`.
    pub(super) fn announce_kill(&mut self, id: u32) {
        let directory = &self.proxy.migration.directory;
        self.kill.get_or_insert_with(|| directory.begin_kill(id));
    }

    /// Records that a server has the command, or the client its response.
    pub(super) fn end(&mut self) {
        self.identity.command.set_waiting(false);
        (self.is_delayed, self.kill) = (false, None);
    }

    /// Returns whether the command was cancelled. A delayed command first waits for every `KILL` that the same change of
    /// the server may have delayed. No other command waits, because a switchover may be waiting for its transaction.
    pub(super) async fn cancellation(&self) -> Option<Cancellation> {
        // Two sessions that kill each other must not wait for each other.
        if self.is_delayed && self.kill.is_none() {
            self.identity.command.wait_for_kills().await;
        }
        self.identity.command.cancellation()
    }
}
