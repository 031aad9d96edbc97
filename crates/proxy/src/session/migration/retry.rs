//! Decides whether a statement that a lost server was running may be sent to another server.
//!
//! If the server died, the statement may be the cause, and would crash the next server too. So a statement is retried only
//! if its server is known to have outlived it, as after a switchover, a lost lease or too much replication lag.

use futures_util::FutureExt;
use quorate_net::BoxIo;
use tokio::io::AsyncReadExt;

use super::ClientSession;
use crate::packets::error_packet;
use crate::packets::frames::write;

impl ClientSession<'_> {
    /// Returns whether the statement in flight is of a kind that can run again without the client noticing.
    pub(super) fn is_retryable(&self) -> bool {
        let state = &self.tracker.state;
        !state.in_transaction() && state.may_retry() && state.complete_command().is_some()
    }

    /// Returns an error to the client for a read on the split port whose replica died while running
    /// it. The session continues.
    pub(super) async fn fail_read(&mut self, command: &[u8]) -> std::io::Result<()> {
        let error = error_packet::not_retried(1);
        self.tracker.framing.client_sent(command);
        write(&mut self.client, &error).await?;
        self.tracker.framing.server_sent(&error);
        Ok(())
    }
}

/// Returns whether an idle backend connection is known to be closed, so that a statement need not be sent to find out.
pub(super) fn is_closed(idle: &mut BoxIo) -> bool {
    // The only unsolicited packet that a server sends is the error with which it closes the
    // connection.
    idle.read(&mut [0]).now_or_never().is_some()
}
