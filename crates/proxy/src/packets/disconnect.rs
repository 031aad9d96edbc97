//! Sends a final error to a client whose connection is rejected or whose session is closed.

use std::time::Duration;

use quorate_net::BoxIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::packets::error_packet::{self, AutomaticRetry};
use crate::packets::protocol_tracker::{ErrorPacketPlacement, MARIADB_CLIENT, ProtocolTracker};

/// How long to wait for a client to read the final error and close its connection.
const FINAL_ERROR_TIMEOUT: Duration = Duration::from_secs(1);

macro_rules! commit_is_unknown {
    () => {
        "An unacknowledged commit may or may not have happened, or may still happen. Reconnect and \
         check its outcome."
    };
}

/// The error message for a client whose session was closed because it lost its primary.
pub(crate) const PRIMARY_LOST: &str = concat!(
    "Quorate: the primary for this connection changed, lost its lease or closed the session. ",
    commit_is_unknown!()
);

/// The error message for a client whose server was lost before its login had finished.
pub(crate) const LOGIN_LOST: &str = "Quorate: the server closed the connection or did not respond during the login. \
    Reconnect to try again.";

/// The advice about an unacknowledged commit, for messages that state their own cause first.
pub(crate) const UNKNOWN_COMMIT_ADVICE: &str = commit_is_unknown!();

/// The error message for a client whose session was closed because it lost its replica.
pub(crate) const REPLICA_LOST: &str = "Quorate: the replica for this connection became unhealthy or closed the session. Reconnect to \
     continue.";

/// Rejects a new connection by sending an error in place of the greeting, then closes it.
pub async fn reject_connection(client: BoxIo, text: &str) {
    send_and_close(client, &error_packet::instead_of_greeting(text)).await;
}

/// Returns the error with which a port closes a session whose `query` may have committed, for a fault test to inject.
/// A client whose handshake response, `login`, names MariaDB's library gets none.
#[must_use]
pub fn unknown_outcome_error(login: &[u8], query: &[u8], sequence: u8) -> Option<Vec<u8>> {
    let retry = match query == error_packet::PDO_COMMIT {
        true => AutomaticRetry::Harmless,
        false => AutomaticRetry::Harmful,
    };
    let mut parts = login.windows(MARIADB_CLIENT.len());
    let accepts_error = parts.all(|part| part != MARIADB_CLIENT);
    accepts_error.then(|| error_packet::connection_lost(sequence, PRIMARY_LOST, retry))
}

/// Closes a session, first sending an error with this message if the protocol state allows it.
pub(crate) async fn close_with_error(
    client: BoxIo,
    framing: &ProtocolTracker,
    text: &str,
    retry: AutomaticRetry,
) {
    match framing.error_delivery() {
        ErrorPacketPlacement::InsteadOfGreeting => {
            send_and_close(client, &error_packet::instead_of_greeting(text)).await;
        }
        ErrorPacketPlacement::Packet(sequence) if framing.accepts_lost_connection_error() => {
            send_and_close(
                client,
                &error_packet::connection_lost(sequence, text, retry),
            )
            .await;
        }
        ErrorPacketPlacement::Packet(_) | ErrorPacketPlacement::Impossible => {}
    }
}

/// Closes a session between transactions. The client reads the error as the response to its next
/// command, which it may already have sent. The caller must not have forwarded any of that command.
pub(crate) async fn close_idle_session(client: BoxIo, framing: &ProtocolTracker, text: &str) {
    let error = error_packet::not_executed(framing.accepts_lost_connection_error(), text);
    send_and_close(client, &error).await;
}

/// Like [`close_idle_session`], for a session that has lost its server. A client that would reject error 2006 gets no
/// packet, as from a plain server.
pub(crate) async fn close_after_idle_loss(client: BoxIo, framing: &ProtocolTracker, text: &str) {
    if framing.accepts_lost_connection_error()
        && framing.error_delivery() == ErrorPacketPlacement::Packet(1)
    {
        close_idle_session(client, framing, text).await;
    }
}

/// Writes the packet, shuts down the write side, and drains the client's remaining input. Closing
/// with unread input would cause a TCP reset, which could make the client lose the packet.
async fn send_and_close(mut client: BoxIo, packet: &[u8]) {
    let _ = timeout(FINAL_ERROR_TIMEOUT, async {
        client.write_all(packet).await?;
        client.shutdown().await?;
        let mut ignored = [0; 256];
        while client.read(&mut ignored).await? > 0 {}
        std::io::Result::Ok(())
    })
    .await;
}
