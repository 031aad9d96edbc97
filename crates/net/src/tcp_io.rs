//! A TCP connection that fails when its peer's machine stops responding.
//!
//! Keepalive covers only idle connections. With unacknowledged data, Linux retransmits for 15
//! minutes unless `TCP_USER_TIMEOUT` is set. That option also closes the connection of a live peer
//! whose receive buffer stays full, such as a client that pauses in a large result. It is therefore
//! set only while too little data is outstanding to fill that buffer.

#![expect(
    clippy::disallowed_types,
    reason = "this module implements `Net` with tokio's sockets"
)]

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Idle time before the first TCP keepalive probe. With the interval and count below, a dead peer
/// is detected after 30 s, for example after a power loss or when a firewall dropped the
/// connection. Without keepalive, a client that vanished in a transaction would hold its locks
/// until mysqld's `wait_timeout`, because only the node has the TCP connection to it.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(10);
/// The kernel does not retransmit a probe, so a lossy link needs many. With 10 % loss in each
/// direction, four in a row go unanswered once in 800 times, and a pool has hundreds of connections.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_PROBES: u32 = 20;
/// How long data may remain unacknowledged. It equals the keepalive time, which it overrides.
const USER_TIMEOUT_MS: u32 = 30_000;
/// The largest message that is sent with the user timeout: a quarter of the usual receive window.
const SMALL_MESSAGE_BYTES: usize = 16 << 10;

/// A TCP connection with `TCP_NODELAY`, keepalive, and a user timeout for small messages.
pub(crate) struct TcpIo {
    stream: TcpStream,
    /// The bytes written since the peer last sent any. `None` on loopback, where no peer can vanish.
    unanswered_bytes: Option<usize>,
    /// Whether the last write found the send buffer full.
    is_write_blocked: bool,
    sends_fin: bool,
}

impl TcpIo {
    pub(crate) fn new(stream: TcpStream) -> Result<Self> {
        // The peer's address is unavailable if it has already reset the connection.
        let is_remote = !stream.local_addr()?.ip().to_canonical().is_loopback();
        Self::with_options(stream, is_remote)
    }

    fn with_options(stream: TcpStream, is_remote: bool) -> Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEP_ALIVE_IDLE)?;
        sockopt::set_tcp_keepintvl(&stream, KEEP_ALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(&stream, KEEP_ALIVE_PROBES)?;
        let io = Self {
            stream,
            unanswered_bytes: is_remote.then_some(0),
            is_write_blocked: false,
            sends_fin: true,
        };
        if is_remote {
            io.set_user_timeout(USER_TIMEOUT_MS);
        }
        Ok(io)
    }

    /// The side that sends the first FIN keeps its port for 60 s, which allows only 470 connections a second to one
    /// address. This connection therefore sends none, and ends with a reset.
    pub(crate) fn without_time_wait(mut self) -> Result<Self> {
        sockopt::set_socket_linger(&self.stream, Some(Duration::ZERO))?;
        self.sends_fin = false;
        Ok(self)
    }

    fn set_user_timeout(&self, milliseconds: u32) {
        // Some sandboxes do not support the option. The connection works without it.
        let _ = sockopt::set_tcp_user_timeout(&self.stream, milliseconds);
    }

    /// Updates the count of unanswered bytes, and switches the timeout if it crosses the limit.
    fn count_unanswered(&mut self, update: impl FnOnce(usize) -> usize) {
        let Some(before) = self.unanswered_bytes else {
            return;
        };
        let after = update(before);
        self.unanswered_bytes = Some(after);
        match (before > SMALL_MESSAGE_BYTES, after > SMALL_MESSAGE_BYTES) {
            (false, true) => self.set_user_timeout(0),
            (true, false) => self.set_user_timeout(USER_TIMEOUT_MS),
            _ => {}
        }
    }

    fn on_write(&mut self, result: &Poll<Result<usize>>) {
        self.is_write_blocked = result.is_pending();
        let written = match result {
            Poll::Ready(Ok(count)) => *count,
            Poll::Ready(Err(_)) => 0,
            // The send buffer is full of earlier messages.
            Poll::Pending => usize::MAX,
        };
        self.count_unanswered(|before| before.saturating_add(written));
    }
}

impl AsyncRead for TcpIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let filled = buffer.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buffer);
        // A client that pipelines can send a request before it has read the last response.
        if buffer.filled().len() > filled && !self.is_write_blocked {
            self.count_unanswered(|_| 0);
        }
        result
    }
}

impl AsyncWrite for TcpIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.on_write(&result);
        result
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.on_write(&result);
        result
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        match self.sends_fin {
            true => Pin::new(&mut self.stream).poll_shutdown(cx),
            false => Poll::Ready(Ok(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn user_timeout_is_off_from_a_large_response_until_the_next_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut io = TcpIo::with_options(listener.accept().await.unwrap().0, true).unwrap();
        let has_timeout = |io: &TcpIo| sockopt::tcp_user_timeout(&io.stream).unwrap() > 0;
        io.write_all(&[0; SMALL_MESSAGE_BYTES]).await.unwrap();
        assert!(has_timeout(&io));
        io.write_all(&[0]).await.unwrap();
        assert!(!has_timeout(&io));
        client.write_u8(1).await.unwrap();
        io.read_u8().await.unwrap();
        assert!(has_timeout(&io));

        while io.write(&[0; SMALL_MESSAGE_BYTES]).now_or_never().is_some() {}
        client.write_u8(1).await.unwrap();
        io.read_u8().await.unwrap();
        assert!(!has_timeout(&io));
    }
}
