use std::time::Duration;

use futures_util::{Stream, StreamExt};
use quorate_net::{BoxIo, Tls};
use tokio::time::timeout;

/// How long a handshake of an incoming connection may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// TLS handshakes of peers under way at once.
const HANDSHAKES_MAX: usize = 64;

/// Connections after their handshake, however long each takes: a slow one holds up no other.
pub(crate) fn secure(
    incoming: impl Stream<Item = std::io::Result<BoxIo>>,
    tls: Option<Tls>,
) -> impl Stream<Item = std::io::Result<BoxIo>> {
    let handshake = move |io: std::io::Result<BoxIo>| {
        let tls = tls.clone();
        async move {
            match (io, tls) {
                (Ok(io), Some(tls)) => match timeout(HANDSHAKE_MAX, tls.accept(io)).await {
                    Ok(Ok((io, _))) => Some(Ok(io)),
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "a peer's TLS handshake failed");
                        None
                    }
                    Err(_) => None,
                },
                (io, _) => Some(io),
            }
        }
    };
    incoming
        .map(handshake)
        .buffer_unordered(HANDSHAKES_MAX)
        .filter_map(std::future::ready)
}
