//! Moves the bytes of one session both ways, within one task and two buffers.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_net::BoxIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::packets::frames::read_frame;

/// Two of them per session and node on the way: large results cost few system calls, and a
/// thousand idle sessions no more than 32 MiB.
const BUFFER_BYTES: usize = 16 * 1024;

/// Who sees the bytes of a session, and decides over those of the client.
pub(crate) trait Watch {
    /// Asked after bytes of the client were received, right before each write of them. False ends
    /// the session, and they go nowhere; while it is pending they wait.
    fn poll_pass(&mut self, _cx: &mut Context<'_>) -> Poll<bool> {
        Poll::Ready(true)
    }
    /// Asked before that: true stops here, and these bytes of the client are left in the buffer.
    fn takes_over(&mut self, _bytes: &[u8]) -> bool {
        false
    }
    /// How many of them may go to the server now. The others wait until it has said more.
    fn may_pass(&self, bytes: &[u8]) -> usize {
        bytes.len()
    }
    /// What the client says of itself, where that can be read.
    fn logs_in(&mut self, _login: &[u8]) {}
    fn passed_to_server(&mut self, _bytes: &[u8]) {}
    /// Asked after bytes of the server were received, right before each write of them. False ends the session, and they
    /// go nowhere.
    fn may_answer(&mut self) -> bool {
        true
    }
    /// Right before bytes leave for the client.
    fn passes_to_client(&mut self) {}
    fn passed_to_client(&mut self, _bytes: &[u8]) {}
}

/// Why a session's bytes stopped.
#[derive(Debug)]
pub(crate) enum End {
    ClientClosed,
    ServerClosed,
    /// [`Watch::poll_pass`] or [`Watch::may_answer`] said no.
    Barred,
    /// [`Watch::takes_over`] said yes.
    TakenOver,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    ToServer,
    ToClient,
}

/// What was read and is not written yet.
pub(crate) struct Buffer {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    unflushed: bool,
}

impl Buffer {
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

    pub(crate) fn clear(&mut self) {
        self.start = self.end;
    }

    /// Reads more behind what is there. False at the end of the stream. Never ready while there is no room.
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

    /// The next packet, of which a part may be here already; none at the end.
    pub(crate) async fn packet(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<Option<Vec<u8>>> {
        let mut known = &self.bytes[self.start..self.end];
        let packet = read_frame(&mut AsyncReadExt::chain(&mut known, from)).await;
        self.start = self.end - known.len();
        packet
    }
}

/// Runs until the server ends, a connection fails, or the watch says no. A client that sends no more may
/// still wait for its answer: the server is told, and ends. Dropped, it stops at once, and nothing more is written.
pub(crate) async fn pump(client: &mut BoxIo, server: &mut BoxIo, watch: &mut impl Watch) -> End {
    let (mut up, mut down) = (Buffer::new(), Buffer::new());
    pump_from(&mut up, &mut down, client, server, watch).await
}

/// The same, with what was read of the client and the server already. What was not written stays there, also if this
/// is dropped.
pub(crate) async fn pump_from(
    up: &mut Buffer,
    down: &mut Buffer,
    client: &mut BoxIo,
    server: &mut BoxIo,
    watch: &mut impl Watch,
) -> End {
    let (mut client_is_done, mut server_knows) = (false, false);
    poll_fn(|cx| {
        // The server's side first: its last words are delivered even if the client's writes fail.
        match poll_one(cx, Direction::ToClient, server, client, down, watch) {
            Poll::Ready(None) if client_is_done => return Poll::Ready(End::ClientClosed),
            Poll::Ready(end) => return Poll::Ready(end.unwrap_or(End::ServerClosed)),
            Poll::Pending => {}
        }
        if !client_is_done {
            match ready!(poll_one(cx, Direction::ToServer, client, server, up, watch)) {
                Some(end) => return Poll::Ready(end),
                None => client_is_done = true,
            }
        }
        if !server_knows {
            if ready!(Pin::new(&mut *server).poll_shutdown(cx)).is_err() {
                return Poll::Ready(End::ClientClosed);
            }
            server_knows = true;
        }
        Poll::Pending
    })
    .await
}

/// Ready with none when the source has ended and all that it sent was passed on.
fn poll_one(
    cx: &mut Context<'_>,
    direction: Direction,
    from: &mut BoxIo,
    to: &mut BoxIo,
    buffer: &mut Buffer,
    watch: &mut impl Watch,
) -> Poll<Option<End>> {
    let (from_ended, to_ended) = match direction {
        Direction::ToServer => (End::ClientClosed, End::ServerClosed),
        Direction::ToClient => (End::ServerClosed, End::ClientClosed),
    };
    loop {
        while buffer.start < buffer.end {
            let mut rest = &buffer.bytes[buffer.start..buffer.end];
            if direction == Direction::ToServer {
                if watch.takes_over(rest) {
                    return Poll::Ready(Some(End::TakenOver));
                }
                rest = &rest[..watch.may_pass(rest)];
                if rest.is_empty() {
                    break;
                }
                if !ready!(watch.poll_pass(cx)) {
                    return Poll::Ready(Some(End::Barred));
                }
            } else {
                if !watch.may_answer() {
                    return Poll::Ready(Some(End::Barred));
                }
                watch.passes_to_client();
            }
            let Ok(count @ 1..) = ready!(Pin::new(&mut *to).poll_write(cx, rest)) else {
                return Poll::Ready(Some(to_ended));
            };
            match direction {
                Direction::ToServer => watch.passed_to_server(&rest[..count]),
                Direction::ToClient => watch.passed_to_client(&rest[..count]),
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
        // Nothing more for now: what a TLS stream holds back must leave.
        if buffer.unflushed {
            match Pin::new(&mut *to).poll_flush(cx) {
                Poll::Ready(Ok(())) => buffer.unflushed = false,
                Poll::Ready(Err(_)) => return Poll::Ready(Some(to_ended)),
                // The end waits for the flush: reading an ended stream again says so again.
                Poll::Pending => return Poll::Pending,
            }
        }
        return match result {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) => Poll::Ready(None),
            Poll::Ready(Err(_)) => Poll::Ready(Some(from_ended)),
        };
    }
}
