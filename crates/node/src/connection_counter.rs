//! Counts open client connections, and rejects those that exceed a limit.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use quorate_mysql_wire::ServerError;
use quorate_net::{BoxIo, IncomingConnections};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// A counter of open connections. Clones share the same count.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionCounter(Arc<ConnectionCounts>);

#[derive(Debug, Default)]
struct ConnectionCounts {
    open: AtomicUsize,
    refused: AtomicU64,
}

impl ConnectionCounter {
    /// Reserves a slot for one connection, unless `max_connections` slots are already in use.
    pub(crate) fn try_acquire(&self, max_connections: usize) -> Option<ConnectionSlot> {
        let slot = ConnectionSlot(self.clone());
        if self.0.open.fetch_add(1, Ordering::Relaxed) < max_connections {
            return Some(slot);
        }
        self.0.refused.fetch_add(1, Ordering::Relaxed);
        None
    }

    pub(crate) fn open(&self) -> usize {
        self.0.open.load(Ordering::Relaxed)
    }

    /// Returns the number of connections that were refused since the previous call.
    pub(crate) fn take_refused(&self) -> u64 {
        self.0.refused.swap(0, Ordering::Relaxed)
    }

    /// Wraps `incoming` so that at most `max_connections` connections are open at a time. Any further
    /// connection is sent `rejection` and closed.
    pub(crate) fn limit(
        self,
        incoming: IncomingConnections,
        max_connections: usize,
        rejection: Bytes,
    ) -> IncomingConnections {
        let admitted = incoming.filter_map(move |connection| {
            let (counter, rejection) = (self.clone(), rejection.clone());
            async move {
                let mut io = match connection {
                    Ok(io) => io,
                    Err(error) => return Some(Err(error)),
                };
                if let Some(slot) = counter.try_acquire(max_connections) {
                    return Some(Ok(slot.attach(io)));
                }
                // The packet fits into the socket buffer, so never wait for a client that does not
                // read.
                let _ = io.write_all(&rejection).now_or_never();
                None
            }
        });
        Box::pin(admitted)
    }
}

/// The connections that count against one limit.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionUsage {
    pub(crate) counter: ConnectionCounter,
    /// `None` if the limit is not known.
    pub(crate) max: Option<usize>,
}

impl ConnectionUsage {
    /// Returns the limit if it has been reached.
    pub(crate) fn reached_limit(&self) -> Option<usize> {
        self.max.filter(|max| self.counter.open() >= *max)
    }
}

/// A slot in a [`ConnectionCounter`], which is released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot(ConnectionCounter);

impl ConnectionSlot {
    /// Wraps `io` so that the slot is held until the connection is dropped.
    pub(crate) fn attach(self, io: BoxIo) -> BoxIo {
        let peer = io.peer();
        let counted = CountedIo { io, _slot: self };
        match peer {
            Some(peer) => BoxIo::from_peer(counted, peer),
            None => BoxIo::new(counted),
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns MySQL's "Too many connections" error packet, to be sent instead of the handshake.
/// Connection pools recognize this error.
pub(crate) fn too_many_connections() -> Bytes {
    ServerError::new(1040, "08004", "Too many connections").to_frame_before_handshake()
}

struct CountedIo {
    io: BoxIo,
    _slot: ConnectionSlot,
}

impl AsyncRead for CountedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for CountedIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn rejects_connections_over_limit_and_frees_slot_on_drop() {
        let (mut clients, servers): (Vec<_>, Vec<_>) =
            (0..3).map(|_| tokio::io::duplex(64)).unzip();
        let servers = servers.into_iter().map(|io| Ok(BoxIo::new(io)));
        let counter = ConnectionCounter::default();
        let mut admitted =
            counter
                .clone()
                .limit(Box::pin(stream::iter(servers)), 1, too_many_connections());

        let first = admitted.next().await.unwrap().unwrap();
        assert!(
            admitted.next().await.is_none(),
            "both further connections must be rejected"
        );
        let mut response = Vec::new();
        clients[1].read_to_end(&mut response).await.unwrap();
        assert_eq!(response, too_many_connections());
        assert!(counter.try_acquire(1).is_none());
        drop(first);
        assert!(counter.try_acquire(1).is_some());
    }
}
