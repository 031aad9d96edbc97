//! Refuses the logins for which a substitute address would get another account than the client's.
//!
//! A client names a user in its handshake response and in `COM_CHANGE_USER`. To read both, the guard
//! terminates TLS with mysqld's own certificate, and allows neither compression nor file uploads.

use std::io::{ErrorKind, Result};
use std::sync::Arc;

use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy, duplex, sink, split};
use tokio::time::timeout;

use super::accounts::{AccountCache, Substitution};
use crate::MysqldSessionControl;
use crate::login::{TlsCertificateSource, read_greeting};
use crate::packets::error_packet;
use crate::packets::frames::{
    HEADER_BYTES, LOGIN_STEP_TIMEOUT, capabilities, read_frame, read_login_frame, write,
};
use crate::packets::greeting::clear_compression_flags;
use crate::packets::protocol::CLIENT_PROTOCOL_41;
use crate::packets::protocol::{CLIENT_SSL, COM_CHANGE_USER};

/// Buffer size, per direction, between the gate's session and its guard.
const BUFFER_BYTES: usize = 16 * 1024;
/// The capability for `LOAD DATA LOCAL`, in the first byte of the flags.
const CLIENT_LOCAL_FILES: u8 = 1 << 7;
/// The offset of the user name in a handshake response with [`CLIENT_PROTOCOL_41`].
const LOGIN_USER_OFFSET: usize = HEADER_BYTES + 4 + 4 + 1 + 23;

/// Checks the user names on one connection to mysqld.
pub(super) struct LoginGuard {
    pub(super) substitution: Substitution,
    pub(super) accounts: Arc<AccountCache>,
    pub(super) sessions: Arc<dyn MysqldSessionControl>,
    pub(super) node: NodeId,
}

impl LoginGuard {
    /// Returns a stream that takes the place of `server`, a connection from which nothing has been
    /// read yet. A task relays between the two until mysqld has closed the connection, or has sent
    /// something after the returned stream was dropped.
    pub(super) fn attach(self, mut server: BoxIo) -> BoxIo {
        let (gate_end, guard_end) = duplex(BUFFER_BYTES);
        let mut client = BoxIo::new(guard_end);
        tokio::spawn(async move {
            if let Err(error) = self.relay(&mut client, &mut server).await {
                tracing::debug!(%error, "session with a login guard closed with an error");
                // The gate has dropped its stream, or mysqld has already closed the connection.
                if error.kind() == ErrorKind::BrokenPipe {
                    return;
                }
            }
            // The gate takes the end of the stream as proof that the session can no longer commit
            // (see `orphans`), so mysqld has to close its side first.
            let _ = server.shutdown().await;
            let _ = copy(&mut server, &mut sink()).await;
            let _ = client.shutdown().await;
        });
        BoxIo::new(gate_end)
    }

    async fn relay(&self, client: &mut BoxIo, server: &mut BoxIo) -> Result<()> {
        let login = Box::pin(self.read_handshake(client, server)).await?;
        if let Some(refusal) = self.check(&login, LOGIN_USER_OFFSET).await? {
            return write(client, &refusal).await;
        }
        write(server, &login).await?;
        let (commands, mut to_client) = split(client);
        let (mut responses, mut to_server) = split(server);
        let refused = async {
            let forwarding = self.forward_commands(BufReader::new(commands), &mut to_server);
            match forwarding.await {
                Ok(Some(refusal)) => return refusal,
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "failed to forward a guarded command"),
            }
            // Keep relaying responses. If the gate is gone, that fails and closes the connection,
            // which stops a long result or a binlog dump.
            let _ = to_server.shutdown().await;
            std::future::pending().await
        };
        let refusal: Vec<u8> = tokio::select! {
            biased;
            copied = copy(&mut responses, &mut to_client) => return copied.map(drop),
            refusal = refused => refusal,
        };
        // mysqld also closes the session after a failed `COM_CHANGE_USER`.
        write(&mut to_client, &refusal).await
    }

    /// Forwards the greeting and sets up TLS. Returns the client's handshake response, which mysqld
    /// has not received yet.
    async fn read_handshake(&self, client: &mut BoxIo, server: &mut BoxIo) -> Result<Vec<u8>> {
        let greeting = read_greeting(server).await;
        let mut greeting = greeting.ok_or(ErrorKind::UnexpectedEof)?;
        clear_compression_flags(&mut greeting);
        write(client, &greeting).await?;
        let first = read_login_packet(client).await?;
        // mysqld takes the capabilities from the first packet, even if that only requests TLS. They
        // determine where the user name is, and whether later packets are compressed.
        let requested = capabilities(&first)?;
        if requested & CLIENT_PROTOCOL_41 == 0 {
            return Err(ErrorKind::InvalidData.into());
        }
        if requested & CLIENT_SSL == 0 {
            return Ok(first);
        }
        write(server, &first).await?;
        let certificate = TlsCertificateSource::Mysqld(&*self.sessions);
        certificate.terminate_tls(client, server).await?;
        read_login_packet(client).await
    }

    /// Forwards the client's packets until one is refused, and returns the error packet. Returns
    /// `None` if the client disconnects first.
    async fn forward_commands(
        &self,
        mut client: impl AsyncRead + Unpin,
        server: &mut (impl AsyncWrite + Unpin),
    ) -> Result<Option<Vec<u8>>> {
        while let Some(frame) = read_frame(&mut client).await? {
            // mysqld closes the session if a command's sequence ID is not 0, so the check need not
            // track the protocol's state.
            if matches!(frame[HEADER_BYTES - 1..], [0, COM_CHANGE_USER, ..])
                && let Some(refusal) = self.check(&frame, HEADER_BYTES + 1).await?
            {
                return Ok(Some(refusal));
            }
            write(server, &frame).await?;
        }
        Ok(None)
    }

    /// Checks the user name that starts at `offset` in a packet against the current accounts.
    /// Returns the error packet for the client if the name is refused.
    async fn check(&self, frame: &[u8], offset: usize) -> Result<Option<Vec<u8>>> {
        let rest = frame.get(offset..).unwrap_or_default();
        let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
        let accounts = self.accounts.current().await?;
        if accounts.admits(self.substitution, name) {
            return Ok(None);
        }
        let (user, node) = (String::from_utf8_lossy(name), self.node);
        let client = self.substitution.client;
        let host = client.map_or_else(|| "unknown".to_owned(), |client| client.to_string());
        let remedy = match client {
            _ if !accounts.has_account(client, name) => String::new(),
            Some(_) => format!(
                " (Quorate: node {node} has no address that matches the same accounts of this user \
                 as the client does. Set applications.host_restrictions = \"transparent\", or use \
                 account hosts that also cover the nodes)"
            ),
            None => format!(
                " (Quorate: node {node} enforces the host part of accounts, but did not receive the \
                 client's address. Connect over TCP, through an upgraded node that enforces it too)"
            ),
        };
        let text = format!("Access denied for user '{user}'@'{host}'{remedy}");
        let sequence = frame[HEADER_BYTES - 1].wrapping_add(1);
        Ok(Some(error_packet::access_denied(sequence, &text)))
    }
}

/// Reads a TLS request or a handshake response, and clears its [`CLIENT_LOCAL_FILES`].
///
/// If a packet of a file has a wrong sequence ID, mysqld fails only the statement, and reads its next
/// command from within that packet's payload. The guard would not see that command.
async fn read_login_packet(client: &mut BoxIo) -> Result<Vec<u8>> {
    let frame = timeout(LOGIN_STEP_TIMEOUT, read_login_frame(client)).await??;
    let mut frame = frame.ok_or(ErrorKind::UnexpectedEof)?;
    if let Some(flags) = frame.get_mut(HEADER_BYTES) {
        *flags &= !CLIENT_LOCAL_FILES;
    }
    Ok(frame)
}
