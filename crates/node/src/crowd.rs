//! Counts open client connections, and rejects those that exceed a limit.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use quorate_mysql_wire::ServerError;
use quorate_net::{BoxIo, Incoming};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// A counter of open connections. Clones share the same count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Crowd(Arc<AtomicUsize>);

impl Crowd {
    /// Reserves a slot for one connection, unless `most` slots are already in use.
    pub(crate) fn enter(&self, most: usize) -> Option<Entered> {
        let entered = Entered(self.clone());
        let others = self.0.fetch_add(1, Ordering::Relaxed);
        (others < most).then_some(entered)
    }

    /// Wraps `incoming` so that at most `most` connections are open at a time. Any further
    /// connection is sent `last` and closed.
    pub(crate) fn limit(self, incoming: Incoming, most: usize, last: Bytes) -> Incoming {
        let admitted = incoming.filter_map(move |connection| {
            let (crowd, last) = (self.clone(), last.clone());
            async move {
                let mut io = match connection {
                    Ok(io) => io,
                    Err(error) => return Some(Err(error)),
                };
                if let Some(entered) = crowd.enter(most) {
                    return Some(Ok(entered.with(io)));
                }
                // The packet fits into the socket buffer, so never wait for a client that does not
                // read.
                let _ = io.write_all(&last).now_or_never();
                None
            }
        });
        Box::pin(admitted)
    }
}

/// A slot in a [`Crowd`], which is released on drop.
#[derive(Debug)]
pub(crate) struct Entered(Crowd);

impl Entered {
    /// Wraps `io` so that the slot is held until the connection is dropped.
    pub(crate) fn with(self, io: BoxIo) -> BoxIo {
        let peer = io.peer();
        let counted = Counted { io, _entered: self };
        match peer {
            Some(peer) => BoxIo::from_peer(counted, peer),
            None => BoxIo::new(counted),
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns MySQL's "Too many connections" error packet, to be sent instead of the handshake.
/// Connection pools recognize this error.
pub(crate) fn too_many() -> Bytes {
    ServerError::new(1040, "08004", "Too many connections").to_frame_before_handshake()
}

struct Counted {
    io: BoxIo,
    _entered: Entered,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Counted {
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
    async fn who_finds_no_room_is_told_so_and_who_leaves_makes_room() {
        let (mut clients, servers): (Vec<_>, Vec<_>) =
            (0..3).map(|_| tokio::io::duplex(64)).unzip();
        let servers = servers.into_iter().map(|io| Ok(BoxIo::new(io)));
        let crowd = Crowd::default();
        let mut admitted = crowd
            .clone()
            .limit(Box::pin(stream::iter(servers)), 1, too_many());

        let first = admitted.next().await.unwrap().unwrap();
        assert!(admitted.next().await.is_none(), "both further connections must be rejected");
        let mut said = Vec::new();
        clients[1].read_to_end(&mut said).await.unwrap();
        assert_eq!(said, too_many());
        assert!(crowd.enter(1).is_none());
        drop(first);
        assert!(crowd.enter(1).is_some());
    }
}
