//! A type-erased byte stream that also carries the identity of the remote client.

use std::io::{IoSlice, Result};
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::caller::CallerIdentity;
use crate::pending_slot::PendingSlot;

/// An asynchronous, bidirectional byte stream that can be moved between threads.
pub trait AsyncStream: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> AsyncStream for T {}

/// A boxed byte stream that hides its transport (TCP, Unix socket, TLS or simulated).
pub struct BoxIo {
    io: Box<dyn AsyncStream>,
    pub(crate) caller: CallerIdentity,
    pub(crate) pending: PendingSlot,
}

impl BoxIo {
    pub fn new(io: impl AsyncStream) -> Self {
        Self {
            io: Box::new(io),
            caller: CallerIdentity::default(),
            pending: PendingSlot::default(),
        }
    }

    /// Boxes a stream and records the IP address of its remote peer.
    pub fn from_peer(io: impl AsyncStream, peer: IpAddr) -> Self {
        let mut boxed = Self::new(io);
        boxed.caller.address = Some(peer);
        boxed
    }

    /// Replaces the recorded address of the remote peer.
    pub fn set_peer(&mut self, peer: Option<IpAddr>) {
        self.caller.address = peer;
    }

    /// Returns the IP address of the remote peer, if known. Behind a load balancer, all clients
    /// have the balancer's address, unless it was replaced with [`Self::set_peer`].
    #[must_use]
    pub fn peer(&self) -> Option<IpAddr> {
        self.caller.address
    }

    /// Returns the handle that exempts an accepted connection from eviction.
    #[must_use]
    pub fn pending_slot(&self) -> PendingSlot {
        self.pending.clone()
    }
}

impl std::fmt::Debug for BoxIo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BoxIo")
    }
}

impl AsyncRead for BoxIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut *self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for BoxIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut *self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut *self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut *self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut *self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

impl tonic::transport::server::Connected for BoxIo {
    type ConnectInfo = CallerIdentity;

    fn connect_info(&self) -> CallerIdentity {
        self.caller.clone()
    }
}
