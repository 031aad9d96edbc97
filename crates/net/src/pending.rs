//! A limit on a listener's pending connections, which idle and slow clients cannot use up.
//!
//! A connection is *pending* until its owner releases it, usually after authentication. At the
//! limit a new connection evicts an old one. Refusing or delaying the new one instead would let
//! whoever opened the old ones lock everybody else out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::io::{ErrorKind, IoSlice, Result};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::IncomingConnections;
use crate::io::BoxIo;
use crate::pending_slot::{PendingSlot, PendingState};

/// The number of evictions after which the listener pauses. It is high enough to work through a
/// full listen queue in a fraction of a second.
const EVICTION_BATCH_MAX: usize = 32;
/// The pause after a batch of evictions. In it, new connections are served before they can be
/// evicted in turn, and the owners of evicted connections close them.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);

/// Limits the pending connections of a listener to `max`. Every read and write on an evicted
/// connection fails, including one that is already waiting.
pub fn limit_pending(incoming: IncomingConnections, max: usize) -> IncomingConnections {
    let table = PendingConnections {
        by_age: VecDeque::new(),
        max,
        evicted_in_batch: 0,
    };
    let limited = stream::unfold((incoming, table), |(mut incoming, mut table)| async move {
        if table.evicted_in_batch >= (table.max / 2).clamp(1, EVICTION_BATCH_MAX) {
            table.evicted_in_batch = 0;
            tokio::time::sleep(EVICTION_PAUSE).await;
        }
        let next = incoming.next().await?.map(|io| table.admit(io));
        Some((next, (incoming, table)))
    });
    Box::pin(limited)
}

/// The pending connections of one listener.
struct PendingConnections {
    /// Oldest first. May still contain connections that were released or closed.
    by_age: VecDeque<(Option<IpAddr>, Arc<PendingState>)>,
    max: usize,
    evicted_in_batch: usize,
}

impl PendingConnections {
    fn admit(&mut self, io: BoxIo) -> BoxIo {
        while self
            .by_age
            .front()
            .is_some_and(|(_, old)| old.is_released())
        {
            self.by_age.pop_front();
        }
        if self.by_age.len() >= self.max {
            self.by_age.retain(|(_, state)| !state.is_released());
        }
        if self.by_age.len() >= self.max {
            self.evict();
        }
        let (state, caller) = (Arc::<PendingState>::default(), io.caller.clone());
        self.by_age.push_back((io.peer(), state.clone()));
        let slot = PendingSlot(Some(state.clone()));
        let mut io = BoxIo::new(EvictableIo { io, state });
        (io.caller, io.pending) = (caller, slot);
        io
    }

    /// Evicts the oldest connection of the address that has the most, so that a flood from one
    /// machine cannot evict the connections of another.
    fn evict(&mut self) {
        let mut by_address = BTreeMap::new();
        for (position, (address, _)) in self.by_age.iter().enumerate() {
            by_address
                .entry(*address)
                .or_insert((0_usize, Reverse(position)))
                .0 += 1;
        }
        if let Some((_, Reverse(oldest))) = by_address.into_values().max()
            && let Some((_, state)) = self.by_age.remove(oldest)
        {
            state.is_evicted.store(true, Ordering::SeqCst);
            state.waker.wake();
            self.evicted_in_batch += 1;
        }
    }
}

/// A connection that fails once it is evicted, and releases its slot when it is dropped.
struct EvictableIo {
    io: BoxIo,
    state: Arc<PendingState>,
}

impl EvictableIo {
    /// Returns the inner stream, unless the connection was evicted. A later eviction wakes the task.
    fn checked(&mut self, cx: &Context<'_>) -> Result<Pin<&mut BoxIo>> {
        if !self.state.is_released() {
            self.state.waker.register(cx.waker());
        }
        match self.state.is_evicted.load(Ordering::SeqCst) {
            true => Err(ErrorKind::ConnectionAborted.into()),
            false => Ok(Pin::new(&mut self.io)),
        }
    }
}

impl Drop for EvictableIo {
    fn drop(&mut self) {
        self.state.release();
    }
}

impl AsyncRead for EvictableIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let before = buffer.filled().len();
        let result = self.checked(cx)?.poll_read(cx, buffer);
        let state = &self.state;
        if !state.is_released()
            && buffer.filled().len() > before
            && state.releases_on_input.load(Ordering::SeqCst)
        {
            state.release();
        }
        result
    }
}

impl AsyncWrite for EvictableIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        self.checked(cx)?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.checked(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.checked(cx)?.poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.checked(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    /// Returns the clients, and a limited listener to which they have connected in this order. The
    /// numbers are the last bytes of their addresses.
    fn listener(machines: &[u8], max: usize) -> (Vec<DuplexStream>, IncomingConnections) {
        let connect = |machine: &u8| {
            let (client, server) = tokio::io::duplex(8);
            let server = BoxIo::from_peer(server, IpAddr::from([192, 0, 2, *machine]));
            (client, Ok(server))
        };
        let (clients, servers): (Vec<_>, Vec<Result<BoxIo>>) = machines.iter().map(connect).unzip();
        (clients, limit_pending(Box::pin(stream::iter(servers)), max))
    }

    async fn accept(incoming: &mut IncomingConnections) -> BoxIo {
        incoming.next().await.unwrap().unwrap()
    }

    fn is_evicted(io: &mut BoxIo) -> bool {
        matches!(io.read(&mut [0]).now_or_never(), Some(Err(_)))
    }

    #[tokio::test]
    async fn evicts_the_oldest_connection_of_the_busiest_address() {
        let (_clients, mut incoming) = listener(&[1, 2, 2, 2, 3], 3);
        let mut accepted = Vec::new();
        for _ in 0..5 {
            accepted.push(accept(&mut incoming).await);
        }
        assert_eq!(accepted[4].peer(), Some(IpAddr::from([192, 0, 2, 3])));
        let evicted: Vec<bool> = accepted.iter_mut().map(is_evicted).collect();
        assert_eq!(evicted, [false, true, true, false, false]);
    }

    #[tokio::test]
    async fn eviction_interrupts_slow_senders_and_slow_readers() {
        let (_clients, mut incoming) = listener(&[1; 4], 2);
        let (mut first, mut second) = (accept(&mut incoming).await, accept(&mut incoming).await);
        let read = tokio::spawn(async move { first.read(&mut [0]).await.map(drop) });
        let write = tokio::spawn(async move { second.write_all(&[0; 100]).await });
        tokio::task::yield_now().await;
        let _newer = (accept(&mut incoming).await, accept(&mut incoming).await);
        for blocked in [read, write] {
            let error = blocked.await.unwrap().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionAborted);
        }
    }

    #[tokio::test]
    async fn released_and_closed_connections_do_not_count() {
        let (mut clients, mut incoming) = listener(&[1; 6], 2);
        let mut silent = accept(&mut incoming).await;
        silent.pending_slot().release_on_input();
        let mut released = accept(&mut incoming).await;
        released.pending_slot().release();
        drop(accept(&mut incoming).await);
        let mut active = accept(&mut incoming).await;
        active.pending_slot().release_on_input();
        clients[3].write_all(&[7]).await.unwrap();
        assert_eq!(active.read_u8().await.unwrap(), 7);

        let _second_pending = accept(&mut incoming).await;
        assert!(!is_evicted(&mut silent));
        let _third_pending = accept(&mut incoming).await;
        assert!(is_evicted(&mut silent));
        assert!(!is_evicted(&mut released) && !is_evicted(&mut active));
    }
}
