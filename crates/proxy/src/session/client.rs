//! The client's side of a session: its connection, and the bytes that it has sent ahead.

use std::io;
use std::net::IpAddr;

use futures_util::FutureExt;
use quorate_net::BoxIo;

use super::error::{CloseReason, Interrupt};
use crate::packets::frames::write;
use crate::pump::{ForwardingBuffer, ForwardingStopReason, PumpHooks, pump_buffered};

/// The connection to a client, which stays open across migrations.
///
/// The pump and the `wait_for` methods are cancellation safe: bytes that they have read stay in the
/// buffer. Reading or writing a packet is not.
pub(super) struct ClientConnection {
    pub(super) io: BoxIo,
    /// Bytes received from the client and not yet sent to the server.
    buffer: ForwardingBuffer,
}

impl ClientConnection {
    pub(super) fn new(io: BoxIo) -> Self {
        let buffer = ForwardingBuffer::new();
        Self { io, buffer }
    }

    pub(super) fn peer(&self) -> Option<IpAddr> {
        self.io.peer()
    }

    /// Forwards bytes in both directions until the pump stops.
    pub(super) async fn pump(
        &mut self,
        server: &mut BoxIo,
        server_buf: &mut ForwardingBuffer,
        hooks: &mut impl PumpHooks,
    ) -> ForwardingStopReason {
        pump_buffered(&mut self.buffer, server_buf, &mut self.io, server, hooks).await
    }

    pub(super) async fn read_packet(&mut self) -> Result<Vec<u8>, CloseReason> {
        let packet = self.buffer.read_packet(&mut self.io).await;
        let packet = packet.map_err(CloseReason::client_io)?;
        packet.ok_or(CloseReason::CLIENT_CLOSED)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), CloseReason> {
        let written = write(&mut self.io, bytes).await;
        written.map_err(CloseReason::client_io)
    }

    pub(super) fn has_buffered_input(&self) -> bool {
        !self.buffer.is_empty()
    }

    pub(super) fn buffered_input(&self) -> &[u8] {
        self.buffer.buffered()
    }

    /// Returns whether the client has already sent another command, without waiting for one.
    pub(super) fn has_pipelined(&mut self) -> bool {
        matches!(self.wait_for_input().now_or_never(), Some(Ok(())))
    }

    /// Waits until at least one byte is buffered.
    pub(super) async fn wait_for_input(&mut self) -> Result<(), CloseReason> {
        let has_input = self.has_buffered_input() || self.buffer.fill(&mut self.io).await;
        has_input.then_some(()).ok_or(CloseReason::CLIENT_CLOSED)
    }

    pub(super) async fn wait_for_close(&mut self) -> CloseReason {
        self.buffer.fill_until_closed(&mut self.io).await;
        CloseReason::CLIENT_CLOSED
    }

    /// Keeps the client waiting for `work`, which is dropped if the server is lost or the client
    /// disconnects first. Either interrupt ends the use of the backend connection.
    pub(super) async fn wait_for<T>(
        &mut self,
        server_lost: impl Future<Output = ()>,
        work: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Interrupt> {
        tokio::select! {
            biased;
            () = server_lost => Err(Interrupt::ServerLost),
            result = work => result.map_err(Interrupt::from),
            reason = self.wait_for_close() => Err(Interrupt::Close(reason)),
        }
    }
}
