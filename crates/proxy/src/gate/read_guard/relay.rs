//! Moves the packets of a read-only session between its client and the primary's mysqld.
//!
//! One command of the client can become several for mysqld, so each side has its own sequence IDs.
//! The relay checks them on both sides: the guard's decisions depend on mysqld's responses, and a
//! leftover packet of an earlier response must never be taken for one.

use std::future::poll_fn;

use quorate_net::BoxIo;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, BufWriter};

use crate::packets::error_packet;
use crate::packets::frames::{
    HEADER_BYTES, is_continued, message, packet, query, read_frame, write,
};
use crate::packets::protocol::CLIENT_QUERY_ATTRIBUTES;
use crate::packets::response::{
    ExpectedPacket, MAX_PAYLOAD_LENGTH, clear_status_flags, error_code, requests_cursor,
};
use crate::pump::ForwardingStopReason::{ClientClosed, Denied, ServerClosed};
use crate::pump::{ForwardingStopReason, PumpHooks};

/// Maximum length of a command, which the gate holds in memory. It is mysqld's default for
/// `max_allowed_packet`.
const MAX_COMMAND_BYTES: usize = 64 << 20;

/// The result of an operation whose failure ends the session.
pub(super) type RelayResult<T> = Result<T, ForwardingStopReason>;

/// How the response to a command is forwarded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResponseRules {
    /// The status flags that the client must not see.
    pub(super) hidden_flags: u16,
    /// Whether mysqld may request a file. The gate does not inspect the packets of a file.
    pub(super) allows_upload: bool,
}

/// The two connections of a session, after the client's handshake response. Both yield plaintext.
///
/// No method is cancellation safe.
pub(super) struct PacketRelay<'s, W> {
    client: BufWriter<&'s mut BoxIo>,
    server: BufReader<&'s mut BoxIo>,
    hooks: &'s mut W,
    capabilities: u32,
    /// The sequence ID of the next packet from or to the client.
    client_sequence: u8,
    server_sequence: u8,
}

impl<'s, W: PumpHooks> PacketRelay<'s, W> {
    pub(super) fn new(
        client: &'s mut BoxIo,
        server: &'s mut BoxIo,
        hooks: &'s mut W,
        capabilities: u32,
    ) -> Self {
        Self {
            client: BufWriter::new(client),
            server: BufReader::new(server),
            hooks,
            capabilities,
            client_sequence: 0,
            server_sequence: 0,
        }
    }

    pub(super) fn capabilities(&self) -> u32 {
        self.capabilities
    }

    pub(super) fn client_sequence(&self) -> u8 {
        self.client_sequence
    }

    /// Sends the handshake response, given with its header, and relays the authentication. Returns
    /// the final OK or error, which the client has not received yet.
    pub(super) async fn forward_login(&mut self, login: &[u8]) -> RelayResult<Vec<u8>> {
        self.write_server(login).await?;
        self.client_sequence = self.server_sequence;
        let rules = ResponseRules::default();
        self.forward_response(ExpectedPacket::Login, false, rules)
            .await
    }

    /// Reads the payload of the client's next command, from all of its packets.
    pub(super) async fn read_command(&mut self) -> RelayResult<Vec<u8>> {
        self.client_sequence = 0;
        let mut command = self.read_client().await?;
        let (mut has_more, mut is_too_long) = (is_continued(&command), false);
        while has_more {
            let part = self.read_client().await?;
            has_more = is_continued(&part);
            is_too_long |= command.len() + part.len() > MAX_COMMAND_BYTES;
            if !is_too_long {
                command.extend_from_slice(&part);
            }
        }
        if is_too_long {
            // mysqld closes the session too, because some commands have no response.
            let error = error_packet::too_large_for_read_only_port(0);
            self.respond(&error[HEADER_BYTES..]).await?;
            return Err(ServerClosed);
        }
        Ok(command)
    }

    /// Sends a command without reading its response.
    pub(super) async fn send(&mut self, command: &[u8]) -> RelayResult<()> {
        let packets = message(0, command);
        for frame in packets.chunks(HEADER_BYTES + MAX_PAYLOAD_LENGTH as usize) {
            self.write_server(frame).await?;
        }
        Ok(())
    }

    /// Sends a command and forwards its response, except for the last packet, which is returned.
    pub(super) async fn forward(
        &mut self,
        command: &[u8],
        rules: ResponseRules,
    ) -> RelayResult<Vec<u8>> {
        self.send(command).await?;
        let expected = ExpectedPacket::after_command(command[0]);
        self.forward_response(expected, requests_cursor(command), rules)
            .await
    }

    /// Sends a command whose response is short, and returns the payloads of that response. The
    /// client receives nothing.
    pub(super) async fn exchange(&mut self, command: &[u8]) -> RelayResult<Vec<Vec<u8>>> {
        self.send(command).await?;
        let mut expected = ExpectedPacket::after_command(command[0]);
        let mut payloads = Vec::new();
        while !expected.is_response_complete() {
            let payload = self.read_server().await?;
            expected = expected.after_packet(&payload, payload.len() as u32, self.capabilities);
            payloads.push(payload);
        }
        Ok(payloads)
    }

    /// Works like [`Self::exchange`], but returns only the last payload.
    pub(super) async fn request(&mut self, command: &[u8]) -> RelayResult<Vec<u8>> {
        Ok(self.exchange(command).await?.pop().unwrap_or_default())
    }

    /// Builds the command for a statement of the gate's own.
    pub(super) fn query_command(&self, sql: &str) -> Vec<u8> {
        query(sql, self.capabilities & CLIENT_QUERY_ATTRIBUTES != 0)
    }

    /// Executes a statement of the gate's own, and returns its OK or error.
    pub(super) async fn execute(&mut self, sql: &str) -> RelayResult<Vec<u8>> {
        let command = self.query_command(sql);
        self.request(&command).await
    }

    /// Sends a packet to the client at once.
    pub(super) async fn respond(&mut self, payload: &[u8]) -> RelayResult<()> {
        self.write_client(payload).await?;
        self.flush().await
    }

    /// Queues a packet for the client. The queue is flushed before the relay waits for input.
    pub(super) async fn write_client(&mut self, payload: &[u8]) -> RelayResult<()> {
        let frame = packet(self.client_sequence, payload);
        self.client_sequence = self.client_sequence.wrapping_add(1);
        let written = self.client.write_all(&frame).await;
        written.map_err(|_| ClientClosed)?;
        self.hooks.on_sent_to_client(&frame);
        Ok(())
    }

    async fn flush(&mut self) -> RelayResult<()> {
        self.client.flush().await.map_err(|_| ClientClosed)
    }

    async fn forward_response(
        &mut self,
        mut expected: ExpectedPacket,
        wants_cursor: bool,
        rules: ResponseRules,
    ) -> RelayResult<Vec<u8>> {
        loop {
            let mut payload = self.read_server().await?;
            let (before, length) = (expected, payload.len() as u32);
            expected = match wants_cursor {
                true => before.after_cursor_packet(&payload, length, self.capabilities),
                false => before.after_packet(&payload, length, self.capabilities),
            };
            let is_last = expected.is_response_complete();
            if is_last || expected == ExpectedPacket::Result || before == ExpectedPacket::ColumnsEnd
            {
                clear_status_flags(&mut payload, self.capabilities, rules.hidden_flags);
            }
            if is_last {
                return Ok(payload);
            }
            self.write_client(&payload).await?;
            while is_continued(&payload) {
                payload = self.read_server().await?;
                self.write_client(&payload).await?;
            }
            match expected {
                ExpectedPacket::LoginReply => {
                    let reply = self.read_client().await?;
                    self.write_requested(&reply).await?;
                }
                ExpectedPacket::LocalFile if rules.allows_upload => self.forward_file().await?,
                ExpectedPacket::LocalFile => return Err(ServerClosed),
                _ => {}
            }
        }
    }

    /// Forwards a file up to the empty message that ends it.
    ///
    /// mysqld can stop reading earlier, as `LOAD XML` does at an invalid character. It then executes
    /// the next packet as a command if its sequence ID has wrapped around to 0, and otherwise closes
    /// the session. Such a packet therefore gets only one byte, which leaves no room for a statement.
    async fn forward_file(&mut self) -> RelayResult<()> {
        let mut is_continuation = false;
        loop {
            let payload = self.read_client().await?;
            if payload.is_empty() && !is_continuation {
                return self.write_requested(&payload).await;
            }
            is_continuation = is_continued(&payload);
            // mysqld joins the messages of a file, so each packet can be a message of its own.
            let mut rest = &payload[..];
            while !rest.is_empty() {
                let limit = match self.server_sequence {
                    0 => 1,
                    _ => MAX_PAYLOAD_LENGTH as usize - 1,
                };
                let (part, after) = rest.split_at(rest.len().min(limit));
                self.write_requested(part).await?;
                rest = after;
            }
        }
    }

    /// Sends a packet that mysqld has asked for.
    async fn write_requested(&mut self, payload: &[u8]) -> RelayResult<()> {
        let frame = packet(self.server_sequence, payload);
        self.write_server(&frame).await
    }

    async fn read_client(&mut self) -> RelayResult<Vec<u8>> {
        self.flush().await?;
        let frame = tokio::select! {
            biased;
            // The server only sends unprompted when it closes the session, possibly with an error
            // packet.
            bytes = self.server.fill_buf() => Err(bytes.unwrap_or_default().to_vec()),
            frame = read_frame(&mut self.client) => Ok(frame),
        };
        match frame {
            Ok(Ok(Some(mut frame))) if frame[HEADER_BYTES - 1] == self.client_sequence => {
                self.client_sequence = self.client_sequence.wrapping_add(1);
                frame.drain(..HEADER_BYTES);
                Ok(frame)
            }
            Ok(_) => Err(ClientClosed),
            Err(last_bytes) => {
                let _ = write(&mut self.client, &last_bytes).await;
                Err(ServerClosed)
            }
        }
    }

    async fn read_server(&mut self) -> RelayResult<Vec<u8>> {
        if self.server.buffer().is_empty() {
            self.flush().await?;
        }
        let Ok(Some(mut frame)) = read_frame(&mut self.server).await else {
            return Err(ServerClosed);
        };
        let sequence = frame[HEADER_BYTES - 1];
        frame.drain(..HEADER_BYTES);
        if sequence != self.server_sequence {
            // The error with which mysqld closes a session can have any sequence ID.
            if error_code(&frame).is_some() {
                self.respond(&frame).await?;
            }
            return Err(ServerClosed);
        }
        self.server_sequence = sequence.wrapping_add(1);
        Ok(frame)
    }

    /// Writes one packet to mysqld if the grant still allows it.
    async fn write_server(&mut self, frame: &[u8]) -> RelayResult<()> {
        if !poll_fn(|cx| self.hooks.poll_may_forward(cx)).await {
            return Err(Denied);
        }
        let written = write(&mut self.server, frame).await;
        written.map_err(|_| ServerClosed)?;
        self.hooks.on_sent_to_server(frame);
        self.server_sequence = frame[HEADER_BYTES - 1].wrapping_add(1);
        Ok(())
    }
}
