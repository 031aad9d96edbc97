//! Tracks the transactions of a session that cannot migrate, so that a shutdown can pause or close
//! it between two of them.

mod command_start;

use quorate_types::NodeId;
use tokio::time::Instant;

use super::drain::{Departure, SessionActivity, SessionDrain};
use super::pause::SessionPause;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::packets::error_packet::AutomaticRetry;
use crate::packets::protocol::{
    HEADER_EOF, HEADER_ERR, HEADER_OK, SERVER_STATUS_AUTOCOMMIT, SERVER_STATUS_IN_TRANS,
};
use crate::packets::protocol_tracker::{PacketObserver, ProtocolTracker};
use crate::packets::response::{ExpectedPacket, status_flags};
use command_start::CommandStart;

/// The payload length of a classic EOF packet. One in the format of an OK packet is longer.
const CLASSIC_EOF_BYTES: usize = 5;

/// The activity of a pass-through session, as far as the server's status flags show it.
pub(crate) struct PassThroughActivity<'p> {
    proxy: &'p Proxy,
    served_by: BackendPrimaryOrReplica,
    pause: SessionPause<'p>,
    drain: SessionDrain<'p>,
    /// The last status flags. `None` until the login has succeeded.
    flags: Option<u16>,
    /// Whether an error followed those flags. Even in autocommit mode, a procedure may have opened a
    /// transaction before it failed.
    are_flags_stale: bool,
    /// When the server last sent unreadable bytes. `None` if the client has sent bytes since.
    responded_at: Option<Instant>,
    is_writable: bool,
    command: CommandStart,
}

impl<'p> PassThroughActivity<'p> {
    pub(crate) fn new(
        proxy: &'p Proxy,
        port: &PortKind,
        served_by: BackendPrimaryOrReplica,
    ) -> Self {
        Self {
            proxy,
            served_by,
            pause: SessionPause::new(proxy, port),
            drain: SessionDrain::new(proxy, port),
            flags: None,
            are_flags_stale: false,
            responded_at: None,
            is_writable: port.is_writable(),
            command: CommandStart::default(),
        }
    }

    fn current(&self, framing: &ProtocolTracker) -> SessionActivity {
        match self.flags {
            _ if framing.is_opaque() => SessionActivity::Opaque(self.responded_at),
            None => SessionActivity::LoggingIn,
            Some(_) if framing.is_dumping_binlog() => SessionActivity::DumpingBinlog,
            Some(_) if !framing.is_between_commands() => SessionActivity::InCommand,
            Some(flags) if flags & SERVER_STATUS_IN_TRANS != 0 => SessionActivity::InTransaction,
            // This gives the client a moment to send a command that shows the real flags.
            Some(_) if self.are_flags_stale => SessionActivity::Pinned,
            Some(_) => SessionActivity::Idle,
        }
    }

    pub(crate) fn on_sent_to_server(&mut self, framing: &ProtocolTracker) {
        self.responded_at = None;
        self.update_busy_flag(framing);
    }

    pub(crate) fn on_sent_to_client(&mut self, framing: &ProtocolTracker) {
        self.responded_at = framing.is_opaque().then(Instant::now);
        self.update_busy_flag(framing);
    }

    fn update_busy_flag(&mut self, framing: &ProtocolTracker) {
        let is_busy = matches!(
            self.current(framing),
            SessionActivity::LoggingIn
                | SessionActivity::InCommand
                | SessionActivity::InTransaction
        );
        self.pause.set_busy(is_busy);
    }

    /// Returns whether the client may send its last command again after the loss of its server.
    pub(crate) fn automatic_retry(&self, framing: &ProtocolTracker) -> AutomaticRetry {
        match self.is_writable && !framing.is_between_commands() {
            true => self.command.automatic_retry(),
            false => AutomaticRetry::Harmless,
        }
    }

    pub(crate) fn has_logged_in(&self) -> bool {
        self.flags.is_some()
    }

    /// Returns whether certainly no command is in flight, and no transaction is open.
    pub(crate) fn is_idle(&self, framing: &ProtocolTracker) -> bool {
        self.current(framing) == SessionActivity::Idle
    }

    /// Returns how the session ends, if it has to leave and can do so now.
    pub(crate) fn departure(&mut self, framing: &ProtocolTracker) -> Option<Departure> {
        let activity = self.current(framing);
        match self.drain.departure(self.served_by, || activity)? {
            Departure::Idle(node) if self.are_flags_stale => Some(Departure::RolledBack(node)),
            departure => Some(departure),
        }
    }

    /// Returns a future that resolves when [`Self::departure`] should be called again.
    pub(crate) fn next_check(&self) -> impl Future<Output = ()> + use<'p> {
        self.drain.next_check(self.served_by, None)
    }

    /// Returns whether the client's next bytes start a command that must not be forwarded now,
    /// because the session leaves or a primary hands over for a shutdown.
    pub(crate) fn must_hold(&mut self, framing: &ProtocolTracker) -> bool {
        if framing.is_opaque() {
            return self.departure(framing).is_some();
        }
        if !framing.is_between_commands() {
            return false;
        }
        if self.departure(framing).is_some() {
            return true;
        }
        // The session must be busy before the check. See `SessionBusyFlag`.
        self.pause.set_busy(true);
        let in_transaction = !matches!(
            self.current(framing),
            SessionActivity::Idle | SessionActivity::Pinned
        );
        self.proxy.switchover_pause.shutdown_epoch().is_some()
            && self.pause.must_wait(in_transaction)
    }

    /// Returns the node whose shutdown explains the loss of the session's server, if the session was
    /// between transactions.
    pub(crate) fn left_idle_by(&self, framing: &ProtocolTracker) -> Option<NodeId> {
        let is_idle = self.is_idle(framing);
        self.drain
            .stopped_server(self.served_by)
            .filter(|_| is_idle)
    }
}

impl PacketObserver for PassThroughActivity<'_> {
    fn on_command(&mut self, is_first: bool, bytes: &[u8], is_complete: bool) {
        self.command.on_command(is_first, bytes, is_complete);
    }

    fn on_response(&mut self, head: &[u8], before: ExpectedPacket, after: ExpectedPacket) {
        self.command.on_response(head, before, after);
        let ends_result = matches!(after, ExpectedPacket::Command | ExpectedPacket::Result)
            && !matches!(
                before,
                ExpectedPacket::PrepareResponse | ExpectedPacket::Trailing(_)
            );
        match head.first().copied() {
            Some(HEADER_OK | HEADER_EOF) if ends_result => {
                let flags = status_flags(head, head.len() == CLASSIC_EOF_BYTES);
                self.are_flags_stale = false;
                if self.flags.replace(flags).is_none() {
                    self.drain.on_login();
                }
            }
            // An error has no status flags. Without autocommit, its statement may have opened a
            // transaction.
            Some(HEADER_ERR) => {
                self.are_flags_stale = true;
                if let Some(flags) = &mut self.flags
                    && *flags & SERVER_STATUS_AUTOCOMMIT == 0
                {
                    *flags |= SERVER_STATUS_IN_TRANS;
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::drain::DrainStage;
    use crate::backend::proxy::ProxySettings;
    use crate::packets::protocol::CLIENT_SSL;
    use crate::testing::{TestCluster, epoch, login_packet, packet};

    #[tokio::test(start_paused = true)]
    async fn encrypted_session_is_half_closed_only_after_a_response() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let (proxy, mut framing) = (&cluster.node(1).proxy, ProtocolTracker::default());
        let primary = BackendPrimaryOrReplica::Primary(epoch(5));
        let mut activity = PassThroughActivity::new(proxy, &PortKind::ReadWrite, primary);
        framing.server_sent(&packet(0, &[10, 0]));
        framing.client_sent(&login_packet(1, CLIENT_SSL, b""));
        activity.on_sent_to_server(&framing);
        proxy.drain.advance(DrainStage::Expired);
        assert_eq!(activity.departure(&framing), None);
        assert!(!activity.must_hold(&framing), "the rest of a request");

        activity.on_sent_to_client(&framing);
        assert!(activity.must_hold(&framing), "the next request");
        assert_eq!(activity.departure(&framing), Some(Departure::HalfClose));
    }
}
