//! Prevents a read-only session from writing when it is served by the primary, which is writable.
//!
//! Only mysqld knows what a statement does, so the gate lets mysqld enforce the rule: it sends one
//! statement at a time, and before each one it puts the session in a state in which that statement
//! cannot write. Section 6 of the protocol has the argument.
//!
//! To send SQL of its own, the gate terminates the client's TLS and opens another TLS connection to
//! mysqld, using mysqld's own certificate for both. A session whose packets it cannot read is closed.

mod access_mode;
mod commands;
mod relay;

use std::io::{ErrorKind, Result};

use quorate_net::BoxIo;
use quorate_sql::ServerVersion;
use tokio::io::AsyncWriteExt;

use crate::MysqldSessionControl;
use crate::login::{LoginRelay, TlsCertificateSource, read_greeting};
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::CLIENT_PROTOCOL_41;
use crate::packets::response::split_at_nul;
use crate::pump::{ForwardingStopReason, PumpHooks};
use access_mode::AccessModeGuard;
use commands::ReadOnlySession;
use relay::PacketRelay;

/// Serves a read-only session until it closes. Must be called before the client has received any
/// bytes from mysqld.
pub(crate) async fn serve(
    client: &mut BoxIo,
    server: &mut BoxIo,
    hooks: &mut impl PumpHooks,
    sessions: &dyn MysqldSessionControl,
) -> ForwardingStopReason {
    let exit = log_in(client, server, hooks, sessions).await;
    exit.unwrap_or_else(|error| {
        tracing::debug!(%error, "read-only session on the primary closed with an error");
        ForwardingStopReason::ServerClosed
    })
}

async fn log_in(
    client: &mut BoxIo,
    server: &mut BoxIo,
    hooks: &mut impl PumpHooks,
    sessions: &dyn MysqldSessionControl,
) -> Result<ForwardingStopReason> {
    let relay = LoginRelay {
        tls: Some(TlsCertificateSource::Mysqld(sessions)),
        balancers: None,
        session_id: None,
        machine: None,
    };
    let Some(greeting) = read_greeting(server).await else {
        return Ok(ForwardingStopReason::ServerClosed);
    };
    let handshake = relay.exchange_greeting(client, server, hooks, greeting);
    let handshake = match handshake.await? {
        Ok(handshake) => handshake,
        Err(exit) => return Ok(exit),
    };
    let capabilities = handshake
        .first_capabilities
        .filter(|flags| flags & CLIENT_PROTOCOL_41 != 0)
        .ok_or(ErrorKind::InvalidData)?;
    // The protocol version is followed by the server's version, the connection ID and the first
    // eight bytes of the scramble.
    let fields = handshake.greeting.get(HEADER_BYTES + 1..);
    let (version, rest) = fields.and_then(split_at_nul).unwrap_or_default();
    let session = ReadOnlySession::new(
        PacketRelay::new(client, server, hooks, capabilities),
        AccessModeGuard::new(&rest[..rest.len().min(4 + 8)]),
        parse_version(version).unwrap_or(ServerVersion::AnySupported),
    );
    let exit = Box::pin(session.run(&handshake.login)).await;
    if handshake.has_tls {
        // Send a TLS `close_notify`, so that the client sees a clean shutdown.
        let _ = client.shutdown().await;
    }
    Ok(exit)
}

/// Parses the start of a version such as `8.4.2-log`.
fn parse_version(text: &[u8]) -> Option<ServerVersion> {
    let mut numbers = str::from_utf8(text).ok()?.split(['.', '-']);
    let mut next = || numbers.next()?.parse::<u8>().ok().map(u32::from);
    Some(ServerVersion::Exact(
        next()? * 10_000 + next()? * 100 + next()?,
    ))
}

#[cfg(test)]
mod tests;
