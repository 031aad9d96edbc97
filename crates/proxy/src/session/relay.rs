//! Passes packets between a session's client and its current server, and records them in the
//! tracker.

use std::borrow::Cow;
use std::io;

use quorate_net::BoxIo;
use tokio::io::AsyncWriteExt;

use super::binlog_dump::parse_gtid;
use super::client::ClientConnection;
use super::error::{CloseReason, Interrupt, MigrationError, UnmigratableSessionState};
use super::route::{CommandStage, Delivery, PendingCommand};
use super::server::BackendSession;
use super::state::SessionState;
use super::statement_ids::is_connection_error;
use super::tracker::SessionTracker;
use super::waiting_command::WaitingCommand;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::packets::frames::HEADER_BYTES;
use crate::packets::response::MAX_PAYLOAD_LENGTH;
use crate::pump::{ForwardingBuffer, ForwardingStopReason, PumpHooks};
use crate::sql::xa;

/// The length of a packet that the next packet continues.
pub(super) const FULL_PACKET_BYTES: usize = HEADER_BYTES + MAX_PAYLOAD_LENGTH as usize;

/// The two connections of a session and its tracker, which the other components borrow. The fields
/// are visible so that they can be borrowed separately.
pub(super) struct SessionRelay<'p> {
    pub(super) proxy: &'p Proxy,
    pub(super) port: &'p PortKind,
    pub(super) client: ClientConnection,
    pub(super) server: BackendSession,
    pub(super) tracker: SessionTracker<'p>,
    pub(super) waiting: WaitingCommand<'p>,
    /// Bytes received from the server and not yet sent to the client. The buffer outlives a
    /// migration, because it also records whether the client's stream still needs a flush.
    server_buf: ForwardingBuffer,
}

impl<'p> SessionRelay<'p> {
    pub(super) fn new(
        proxy: &'p Proxy,
        port: &'p PortKind,
        client: BoxIo,
        backend: BackendConnection,
    ) -> Self {
        let tracker = SessionTracker::new(proxy, port);
        Self {
            proxy,
            port,
            client: ClientConnection::new(client),
            server: BackendSession::new(backend),
            waiting: WaitingCommand::new(proxy, tracker.identity.clone()),
            tracker,
            server_buf: ForwardingBuffer::new(),
        }
    }

    pub(super) fn state(&self) -> &SessionState {
        &self.tracker.state
    }

    pub(super) fn state_mut(&mut self) -> &mut SessionState {
        &mut self.tracker.state
    }

    /// Returns a future that resolves when the current server has lost its role, which its
    /// connection may not reveal.
    pub(super) fn server_lost(&self) -> impl Future<Output = ()> + use<'p> {
        let proxy: &'p Proxy = self.proxy;
        let (served_by, ignores_lag) = (self.server.served_by, self.tracker.ignores_lag());
        async move {
            match ignores_lag {
                true => proxy.wait_until_backend_stops_serving(served_by).await,
                false => proxy.wait_until_backend_lost(served_by).await,
            }
        }
    }

    /// Replaces the server, and discards the previous server's undelivered bytes.
    pub(super) fn switch_server(&mut self, server: BackendSession) {
        let ids = &self.tracker.state.connection_id;
        if ids.was_read() && !ids.has_changed() {
            self.tracker
                .identity
                .set_former_id(self.server.connection_id);
        }
        self.server = server;
        self.server_buf.clear();
        self.tracker.metrics.record_migration();
    }

    /// Records that a command has to wait for another server.
    pub(super) fn delay(&mut self, command: &mut PendingCommand) {
        command.on_delay();
        self.waiting.delay(&command.packet, &self.tracker.state);
    }

    /// Forwards bytes in both directions until the pump stops. Cancellation safe.
    pub(super) async fn pump(&mut self) -> ForwardingStopReason {
        let (server, buffer) = (&mut self.server.io, &mut self.server_buf);
        self.client.pump(server, buffer, &mut self.tracker).await
    }

    /// Sends a packet to the client, and records it as a response.
    pub(super) async fn send_to_client(&mut self, packet: &[u8]) -> Result<(), CloseReason> {
        self.tracker.before_send_to_client();
        self.client.write(packet).await?;
        self.tracker.on_sent_to_client(packet);
        Ok(())
    }

    /// Translates and sends a command. It becomes `unsent` if the server is lost before it can have the command.
    pub(super) async fn send(
        &mut self,
        command: &PendingCommand,
        delivery: Delivery,
        unsent: &mut Option<PendingCommand>,
    ) -> Result<(), Interrupt> {
        let translated = self.prepare_to_send(command, delivery, unsent).await?;
        self.send_to_server(command, translated.as_deref(), unsent)
            .await
    }

    /// Does the part of [`Self::send`] that precedes [`Self::send_to_server`].
    pub(super) async fn prepare_to_send(
        &mut self,
        command: &PendingCommand,
        delivery: Delivery,
        unsent: &mut Option<PendingCommand>,
    ) -> Result<Option<Vec<u8>>, Interrupt> {
        self.tracker.on_sending(&command.packet[HEADER_BYTES..]);
        match self.translate(&command.packet, delivery).await {
            Ok(translated) => Ok(translated),
            Err(error) if is_connection_error(&error) => {
                *unsent = Some(command.clone());
                Err(Interrupt::ServerLost)
            }
            Err(error) => Err(MigrationError::Translation(error).into()),
        }
    }

    /// Translates the ids in a command for the current server, without sending the command. Returns
    /// `None` if it need not be sent.
    async fn translate(
        &mut self,
        command: &[u8],
        delivery: Delivery,
    ) -> io::Result<Option<Vec<u8>>> {
        let state = &mut self.tracker.state;
        if delivery == Delivery::OnePhaseCommit
            && !state.status.in_transaction()
            && let Some(text) = state.sql_text(&command[HEADER_BYTES..])
            && let Some(keywords) = xa::one_phase_clause(text, state.dialect())
        {
            let mut translated = command.to_vec();
            for keyword in keywords {
                translated[command.len() - text.len()..][keyword].fill(b' ');
            }
            return Ok(Some(translated));
        }
        // This includes a prepared `KILL` whose target was not found, which the server reports.
        if state.prepared.needs_translation(&command[HEADER_BYTES..]) {
            return self.server.translate(state, command).await;
        }
        Ok(Some(command.to_vec()))
    }

    /// Records that a command is in flight, unless it was recorded before its first attempt.
    pub(super) fn record(&mut self, command: &PendingCommand) {
        if !command.is_retry() {
            self.tracker.on_sent_to_server(&command.packet);
        }
        if command.stage == CommandStage::LeftByLostReplica {
            self.tracker.state.command.mark_retried();
        }
    }

    /// Sends the translation of a command, if any, and the command's continuation packets. If the
    /// first write fails, the server cannot have the complete command, which becomes `unsent`.
    pub(super) async fn send_to_server(
        &mut self,
        command: &PendingCommand,
        translated: Option<&[u8]>,
        unsent: &mut Option<PendingCommand>,
    ) -> Result<(), Interrupt> {
        let mut sent = Ok(());
        if let Some(translated) = translated {
            let lost = self.server_lost();
            let count = tokio::select! {
                biased;
                () = lost => 0,
                count = self.server.io.write(translated) => count.unwrap_or(0),
            };
            if count == 0 {
                self.server.abandon();
                *unsent = Some(command.clone());
                return Err(Interrupt::ServerLost);
            }
            sent = self.server.write(&translated[count..]).await;
        }
        // Record the command even if the write failed, because part of it may have reached the
        // server.
        self.record(command);
        sent?;
        self.forward_continuation(&command.packet, true).await
    }

    /// Reads the continuation packets of a command of 16 MiB or more, and forwards them if
    /// `should_send` is set.
    pub(super) async fn forward_continuation(
        &mut self,
        first: &[u8],
        should_send: bool,
    ) -> Result<(), Interrupt> {
        let (mut previous, mut is_allowed) = (Cow::Borrowed(first), true);
        while previous.len() == FULL_PACKET_BYTES {
            let next_part = self.client.read_packet().await?;
            if should_send && is_allowed {
                let (before, payload) = (&previous[HEADER_BYTES..], &next_part[HEADER_BYTES..]);
                is_allowed = self.state_mut().check_continuation(before, payload);
            }
            // The server does not execute a command whose last packet it has not received.
            if should_send && is_allowed {
                self.server.write(&next_part).await?;
            }
            self.tracker.on_sent_to_server(&next_part);
            previous = Cow::Owned(next_part);
        }
        match is_allowed {
            true => Ok(()),
            false => {
                Err(MigrationError::MissingState(UnmigratableSessionState::Diagnostics).into())
            }
        }
    }

    /// Reads the first packet of a response, which the caller has to forward.
    pub(super) async fn read_response(&mut self) -> Result<Vec<u8>, Interrupt> {
        let lost = self.server_lost();
        tokio::select! {
            biased;
            response = self.server_buf.read_packet(&mut self.server.io) => {
                response?.ok_or(Interrupt::ServerLost)
            }
            () = lost => Err(Interrupt::ServerLost),
        }
    }

    /// Forwards the first packet of a `COM_STMT_PREPARE` response, replacing the server's statement
    /// id with one that the client has never received.
    pub(super) async fn forward_prepare_response(&mut self) -> Result<(), Interrupt> {
        let mut response = self.read_response().await?;
        if let [0, i0, i1, i2, i3, ..] = response[HEADER_BYTES..] {
            let server_id = u32::from_le_bytes([i0, i1, i2, i3]);
            let id = self.state().prepared.last_id().wrapping_add(1);
            self.server.statement_ids.insert(id, server_id);
            response[HEADER_BYTES + 1..][..4].copy_from_slice(&id.to_le_bytes());
        }
        Ok(self.send_to_client(&response).await?)
    }

    /// Forwards the response to a binlog dump command, delaying each transaction until it is
    /// accepted.
    pub(super) async fn forward_binlog_dump(&mut self) -> Result<(), Interrupt> {
        // A replica receives only accepted transactions, and its clients are disconnected before it
        // is promoted.
        if matches!(self.server.served_by, BackendPrimaryOrReplica::Replica(_)) {
            return Ok(());
        }
        let (proxy, mut is_continued) = (self.proxy, false);
        while !self.tracker.framing.is_between_commands() {
            let lost = self.server_lost();
            let (server, buffer) = (&mut self.server.io, &mut self.server_buf);
            let next = async {
                let packet = buffer.read_packet(server).await.ok()??;
                if let Some(gtid) = parse_gtid(&packet[HEADER_BYTES..]).filter(|_| !is_continued) {
                    tokio::select! {
                        biased;
                        () = proxy.parts.outcomes.wait_until_accepted(gtid) => {}
                        () = buffer.fill_until_closed(server) => return None,
                    }
                }
                Some(packet)
            };
            let packet = tokio::select! {
                biased;
                () = lost => None,
                reason = self.client.wait_for_close() => return Err(reason.into()),
                packet = next => packet,
            };
            let packet = packet.ok_or(Interrupt::ServerLost)?;
            is_continued = packet.len() == FULL_PACKET_BYTES;
            self.send_to_client(&packet).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeId;
    use tokio::io::duplex;

    use super::*;
    use crate::backend::proxy::ProxySettings;
    use crate::packets::frames::packet;
    use crate::session::route::CommandStage;
    use crate::sql::kill::KillStatement;
    use crate::testing::TestCluster;

    const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];

    fn prepare_response(id: u8) -> Vec<u8> {
        packet(1, &[0, id, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
    }

    fn execute(id: u8) -> Vec<u8> {
        packet(0, &[0x17, id, 0, 0, 0, 0, 1, 0, 0, 0])
    }

    #[tokio::test]
    async fn command_stays_pending_if_no_byte_was_sent() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        let (proxy, port) = (&cluster.node(1).proxy, PortKind::ReadWrite);
        for is_open in [true, false] {
            let ((client, _application), (gate, server)) = (duplex(64), duplex(64));
            let _server = is_open.then_some(server);
            let backend = BackendConnection::primary(BoxIo::new(gate), crate::testing::epoch(5));
            let mut relay = SessionRelay::new(proxy, &port, BoxIo::new(client), backend);
            let (command, mut unsent) = (PendingCommand::new(execute(1), CommandStage::New), None);
            let sent = relay
                .send_to_server(&command, Some(&command.packet), &mut unsent)
                .await;
            assert_eq!((sent.is_ok(), unsent.is_none()), (is_open, is_open));
        }
    }

    #[tokio::test]
    async fn translates_id_of_prepared_kill_without_target() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        let (proxy, port) = (&cluster.node(1).proxy, PortKind::ReadWrite);
        let ((client, _application), (gate, mut server)) = (duplex(4096), duplex(4096));
        let backend = BackendConnection::replica(BoxIo::new(gate), NodeId(1), None);
        let mut relay = SessionRelay::new(proxy, &port, BoxIo::new(client), backend);
        let tracker = &mut relay.tracker;
        tracker.on_sent_to_client(&packet(0, &[10, 0]));
        tracker.on_sent_to_server(&packet(1, &[0; 36]));
        tracker.on_sent_to_client(&packet(2, OK));
        tracker.on_sent_to_server(&packet(0, b"\x16KILL 2147483653"));
        tracker.on_sent_to_client(&prepare_response(1));
        tracker.on_migrated();

        server.write_all(&prepare_response(9)).await.unwrap();
        let kill = Delivery::Kill(KillStatement {
            only_query: false,
            id: 2_147_483_653,
        });
        let translated = relay.translate(&execute(1), kill).await.unwrap();
        assert_eq!(translated, Some(execute(9)));
    }
}
