//! Sends a final error to a client whose connection is rejected or whose session is closed.

use std::time::Duration;

use quorate_net::BoxIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::packets::error_packet;
use crate::packets::framing::{Ending, Framing};

/// How long to wait for a client to read the final error and close its connection.
const LAST_WORD_MAX: Duration = Duration::from_secs(1);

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

/// The advice about an unacknowledged commit, for messages that state their own cause first.
pub(crate) const COMMIT_IS_UNKNOWN: &str = commit_is_unknown!();

/// The error message for a client whose session was closed because it lost its replica.
pub(crate) const REPLICA_LOST: &str =
    "Quorate: the replica for this connection became unhealthy or closed the session. Reconnect to \
     continue.";

/// Rejects a new connection by sending an error in place of the greeting, then closes it.
pub(crate) async fn refuse(client: BoxIo, text: &str) {
    last_word(client, &error_packet::instead_of_greeting(text)).await;
}

/// Closes a session, first sending an error with this message if the protocol state allows it.
pub(crate) async fn say_why(client: BoxIo, framing: &Framing, text: &str) {
    match framing.ending() {
        Ending::InsteadOfGreeting => {
            last_word(client, &error_packet::instead_of_greeting(text)).await;
        }
        Ending::Packet(sequence) if framing.knows_lost_connections() => {
            last_word(client, &error_packet::connection_ends(sequence, text)).await;
        }
        Ending::Packet(_) | Ending::Silent => {}
    }
}

/// Writes the packet, shuts down the write side, and drains the client's remaining input. Closing
/// with unread input would cause a TCP reset, which could make the client lose the packet.
async fn last_word(mut client: BoxIo, packet: &[u8]) {
    let _ = timeout(LAST_WORD_MAX, async {
        client.write_all(packet).await?;
        client.shutdown().await?;
        let mut ignored = [0; 256];
        while client.read(&mut ignored).await? > 0 {}
        std::io::Result::Ok(())
    })
    .await;
}
