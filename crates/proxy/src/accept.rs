//! The accept loop shared by the application ports, the gate and the clone tunnel.

use futures_util::StreamExt;
use quorate_net::{BoxIo, IncomingConnections};
use tokio::task::JoinSet;

/// Maximum number of concurrent sessions per listener. It is far more than mysqld would accept
/// (`max_connections` defaults to 151), and only keeps a connection flood from exhausting memory.
const SESSIONS_MAX: usize = 16 * 1024;

/// Spawns a session task for each incoming connection. Dropping the future aborts all of them.
pub(crate) async fn accept_loop<F>(
    mut incoming: IncomingConnections,
    port: &'static str,
    mut session: impl FnMut(BoxIo) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let mut sessions = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(result) = sessions.join_next(), if !sessions.is_empty() => {
                if let Err(error) = result {
                    tracing::error!(port, %error, "session task failed");
                }
            }
            connection = incoming.next() => match connection {
                Some(Ok(io)) if sessions.len() < SESSIONS_MAX => {
                    sessions.spawn(session(io));
                }
                Some(Ok(_)) => tracing::warn!(
                    port,
                    SESSIONS_MAX,
                    "dropping new connection: too many sessions"
                ),
                Some(Err(error)) => tracing::warn!(port, %error, "failed to accept a connection"),
                None => return,
            }
        }
    }
}
