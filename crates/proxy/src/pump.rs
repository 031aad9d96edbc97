//! Copies the bytes of one session between client and server, in both directions.
//!
//! The pump runs in a single task, with one buffer per direction. Both the application ports and
//! the gate use it, and observe or stop the traffic through [`PumpHooks`].

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_net::BoxIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::packets::frames::read_frame;

/// Size of each of the two buffers that a session has on every node that it passes through. Large
/// results need few system calls, and a thousand idle sessions use no more than 32 MiB.
const BUFFER_BYTES: usize = 16 * 1024;

/// Callbacks that observe the bytes of a session and decide whether the pump may forward them.
pub(crate) trait PumpHooks {
    /// Decides whether bytes received from the client may be forwarded. Called immediately before
    /// each write to the server. `false` ends the session and discards the bytes; `Pending` delays
    /// them.
    fn poll_may_forward(&mut self, _cx: &mut Context<'_>) -> Poll<bool> {
        Poll::Ready(true)
    }
    /// Returns whether the caller of the pump wants to handle these client bytes itself. If so, the
    /// pump stops and leaves them in the buffer. Called before [`Self::poll_may_forward`].
    fn should_intercept(&mut self, _bytes: &[u8]) -> bool {
        false
    }
    /// Returns how many of these client bytes may be forwarded now. The rest wait until the server
    /// has sent more.
    fn forwardable_len(&self, bytes: &[u8]) -> usize {
        bytes.len()
    }
    /// Receives the client's login packet, if that is readable.
    fn on_client_login(&mut self, _login: &[u8]) {}
    /// Called after `bytes` were written to the server.
    fn on_sent_to_server(&mut self, _bytes: &[u8]) {}
    /// Decides whether bytes received from the server may be forwarded. Called immediately before
    /// each write to the client. `false` ends the session and discards the bytes; `Pending` delays
    /// them.
    fn poll_may_respond(&mut self, _cx: &mut Context<'_>) -> Poll<bool> {
        Poll::Ready(true)
    }
    /// Called immediately before each write to the client.
    fn before_send_to_client(&mut self) {}
    /// Called after `bytes` were written to the client.
    fn on_sent_to_client(&mut self, _bytes: &[u8]) {}
}

/// The reason why the pump stopped.
#[derive(Debug)]
pub(crate) enum ForwardingStopReason {
    ClientClosed,
    ServerClosed,
    /// [`PumpHooks::poll_may_forward`] or [`PumpHooks::poll_may_respond`] returned `false`.
    Denied,
    /// [`PumpHooks::should_intercept`] returned `true`.
    Intercepted,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ForwardingDirection {
    ToServer,
    ToClient,
}

/// Bytes that were read from one side of a session and not yet written to the other.
pub(crate) struct ForwardingBuffer {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    unflushed: bool,
}

impl ForwardingBuffer {
    pub(crate) fn new() -> Self {
        Self {
            bytes: vec![0; BUFFER_BYTES].into(),
            start: 0,
            end: 0,
            unflushed: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub(crate) fn buffered(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub(crate) fn clear(&mut self) {
        self.start = self.end;
    }

    /// Reads more bytes and appends them to the buffer. Returns `false` at the end of the stream or
    /// on a read error. Never resolves if the buffer is full.
    pub(crate) async fn fill(&mut self, from: &mut (impl AsyncRead + Unpin)) -> bool {
        if self.is_empty() {
            (self.start, self.end) = (0, 0);
        }
        if self.end == self.bytes.len() {
            return std::future::pending().await;
        }
        let count = from.read(&mut self.bytes[self.end..]).await.unwrap_or(0);
        self.end += count;
        count > 0
    }

    /// Resolves when the peer closes its connection. Bytes that arrive until then are kept.
    pub(crate) async fn fill_until_closed(&mut self, from: &mut (impl AsyncRead + Unpin)) {
        while self.fill(from).await {}
    }

    /// Reads the next MySQL packet, starting with any buffered bytes. Returns `None` at the end of
    /// the stream.
    pub(crate) async fn read_packet(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<Option<Vec<u8>>> {
        let mut buffered = &self.bytes[self.start..self.end];
        let packet = read_frame(&mut AsyncReadExt::chain(&mut buffered, from)).await;
        self.start = self.end - buffered.len();
        packet
    }
}

/// Forwards bytes until the server closes its connection, a connection fails, or a hook stops the
/// pump.
///
/// A client that has shut down its sending side may still be waiting for a response, so the pump
/// passes the shutdown on and runs until the server closes. Dropping the future stops the pump
/// immediately, and nothing more is written.
pub(crate) async fn pump(
    client: &mut BoxIo,
    server: &mut BoxIo,
    hooks: &mut impl PumpHooks,
) -> ForwardingStopReason {
    let (mut client_buf, mut server_buf) = (ForwardingBuffer::new(), ForwardingBuffer::new());
    pump_buffered(&mut client_buf, &mut server_buf, client, server, hooks).await
}

/// Works like [`pump`], but with the caller's buffers, which may already hold bytes from the client
/// and the server. Unwritten bytes stay in the buffers, even if the future is dropped.
pub(crate) async fn pump_buffered(
    client_buf: &mut ForwardingBuffer,
    server_buf: &mut ForwardingBuffer,
    client: &mut BoxIo,
    server: &mut BoxIo,
    hooks: &mut impl PumpHooks,
) -> ForwardingStopReason {
    let (mut client_is_done, mut shutdown_sent) = (false, false);
    poll_fn(|cx| {
        // Poll the server first, so that its final packets are delivered even if forwarding the
        // client's bytes fails.
        match poll_direction(
            cx,
            ForwardingDirection::ToClient,
            server,
            client,
            server_buf,
            hooks,
        ) {
            Poll::Ready(None) if client_is_done => {
                return Poll::Ready(ForwardingStopReason::ClientClosed);
            }
            Poll::Ready(end) => {
                return Poll::Ready(end.unwrap_or(ForwardingStopReason::ServerClosed));
            }
            Poll::Pending => {}
        }
        if !client_is_done {
            match ready!(poll_direction(
                cx,
                ForwardingDirection::ToServer,
                client,
                server,
                client_buf,
                hooks
            )) {
                Some(end) => return Poll::Ready(end),
                None => client_is_done = true,
            }
        }
        if !shutdown_sent {
            if ready!(Pin::new(&mut *server).poll_shutdown(cx)).is_err() {
                return Poll::Ready(ForwardingStopReason::ClientClosed);
            }
            shutdown_sent = true;
        }
        Poll::Pending
    })
    .await
}

/// Forwards bytes in one direction. Returns `Ready(None)` once the source has reached the end of
/// its stream and all its bytes were forwarded.
fn poll_direction(
    cx: &mut Context<'_>,
    direction: ForwardingDirection,
    from: &mut BoxIo,
    to: &mut BoxIo,
    buffer: &mut ForwardingBuffer,
    hooks: &mut impl PumpHooks,
) -> Poll<Option<ForwardingStopReason>> {
    let (source_closed, sink_closed) = match direction {
        ForwardingDirection::ToServer => (
            ForwardingStopReason::ClientClosed,
            ForwardingStopReason::ServerClosed,
        ),
        ForwardingDirection::ToClient => (
            ForwardingStopReason::ServerClosed,
            ForwardingStopReason::ClientClosed,
        ),
    };
    loop {
        while buffer.start < buffer.end {
            let mut rest = &buffer.bytes[buffer.start..buffer.end];
            if direction == ForwardingDirection::ToServer {
                if hooks.should_intercept(rest) {
                    return Poll::Ready(Some(ForwardingStopReason::Intercepted));
                }
                rest = &rest[..hooks.forwardable_len(rest)];
                if rest.is_empty() {
                    break;
                }
                if !ready!(hooks.poll_may_forward(cx)) {
                    return Poll::Ready(Some(ForwardingStopReason::Denied));
                }
            } else {
                if !ready!(hooks.poll_may_respond(cx)) {
                    return Poll::Ready(Some(ForwardingStopReason::Denied));
                }
                hooks.before_send_to_client();
            }
            let Ok(count @ 1..) = ready!(Pin::new(&mut *to).poll_write(cx, rest)) else {
                return Poll::Ready(Some(sink_closed));
            };
            match direction {
                ForwardingDirection::ToServer => hooks.on_sent_to_server(&rest[..count]),
                ForwardingDirection::ToClient => hooks.on_sent_to_client(&rest[..count]),
            }
            buffer.start += count;
            buffer.unflushed = true;
        }
        let mut result = Poll::Pending;
        if buffer.is_empty() {
            let mut read = ReadBuf::new(&mut buffer.bytes);
            result = Pin::new(&mut *from).poll_read(cx, &mut read);
            let count = read.filled().len();
            if matches!(result, Poll::Ready(Ok(()))) && count > 0 {
                (buffer.start, buffer.end) = (0, count);
                continue;
            }
        }
        // There is nothing more to write for now, so flush the bytes that a TLS stream has
        // buffered.
        if buffer.unflushed {
            match Pin::new(&mut *to).poll_flush(cx) {
                Poll::Ready(Ok(())) => buffer.unflushed = false,
                Poll::Ready(Err(_)) => return Poll::Ready(Some(sink_closed)),
                // Report the end of the stream only after the flush. The next read will return it
                // again.
                Poll::Pending => return Poll::Pending,
            }
        }
        return match result {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) => Poll::Ready(None),
            Poll::Ready(Err(_)) => Poll::Ready(Some(source_closed)),
        };
    }
}
