//! A Unix socket client stream that avoids needless wakeups on the commit path.

#![expect(
    clippy::disallowed_types,
    reason = "only this module and `tokio_net` may use tokio's sockets"
)]

use std::io::{ErrorKind, IoSlice, Result, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;

/// A Unix socket stream that does not wake its thread each time the peer reads a message.
///
/// Linux wakes every task that polls a Unix socket for writability whenever the peer consumes a
/// message, and tokio's `UnixStream` always polls for both reading and writing. A thread that only
/// waits for the next binlog event would therefore be woken when mysqld reads the previous
/// semi-sync ACK: in the middle of a commit, on a CPU that mysqld needs.
///
/// This type polls for writability only while a write is blocked. It wraps the socket in tokio's
/// pipe types, which poll in one direction only and use system calls that also work on sockets.
pub(crate) struct UnixSocketIo {
    socket: UnixStream,
    reader: pipe::Receiver,
    /// The handle that polls for writability. Present only while a write is blocked.
    writer: Option<pipe::Sender>,
}

impl UnixSocketIo {
    pub(crate) async fn connect(path: &Path) -> Result<Self> {
        // tokio sets non-blocking mode, which also applies to duplicates of the descriptor.
        let socket = tokio::net::UnixStream::connect(path).await?.into_std()?;
        let reader = pipe::Receiver::from_owned_fd_unchecked(socket.try_clone()?.into())?;
        Ok(Self {
            socket,
            reader,
            writer: None,
        })
    }

    /// Tries to write immediately with `now`. If the socket buffer is full, waits for space and
    /// writes with `later`.
    fn poll_write_with(
        &mut self,
        now: impl FnOnce(&UnixStream) -> Result<usize>,
        later: impl FnOnce(Pin<&mut pipe::Sender>) -> Poll<Result<usize>>,
    ) -> Poll<Result<usize>> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => match now(&self.socket) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    let duplicate_fd = self.socket.try_clone()?.into();
                    self.writer
                        .insert(pipe::Sender::from_owned_fd_unchecked(duplicate_fd)?)
                }
                result => return Poll::Ready(result),
            },
        };
        let result = ready!(later(Pin::new(writer)));
        self.writer = None;
        Poll::Ready(result)
    }
}

impl AsyncRead for UnixSocketIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for UnixSocketIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        self.poll_write_with(
            |mut socket| socket.write(bytes),
            |writer| writer.poll_write(cx, bytes),
        )
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.poll_write_with(
            |mut socket| socket.write_vectored(slices),
            |writer| writer.poll_write_vectored(cx, slices),
        )
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(self.socket.shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Returns a connected `UnixSocketIo` and the blocking socket of its peer.
    async fn pair() -> (UnixSocketIo, UnixStream) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let io = UnixSocketIo::connect(&path).await.unwrap();
        (io, listener.accept().unwrap().0)
    }

    /// Returns the number of voluntary context switches of the calling thread.
    fn context_switches() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        line.unwrap().trim().parse().unwrap()
    }

    #[tokio::test]
    async fn echoes_data_larger_than_socket_buffer() {
        let (mut io, mut peer) = pair().await;
        let content: Vec<u8> = (0..3_000_000_u32).map(|n| (n >> 5) as u8).collect();
        let expected = content.clone();
        let echo = tokio::task::spawn_blocking(move || {
            let mut received = Vec::new();
            peer.read_to_end(&mut received).unwrap();
            peer.write_all(&received).unwrap();
        });
        io.write_all(&content[..10]).await.unwrap();
        // This write fills the socket buffer and must wait while the peer reads.
        io.write_all(&content[10..]).await.unwrap();
        io.shutdown().await.unwrap();
        let mut echoed = Vec::new();
        io.read_to_end(&mut echoed).await.unwrap();
        assert!(echoed == expected);
        echo.await.unwrap();
    }

    #[tokio::test]
    async fn reads_delayed_data_until_eof() {
        let (mut io, mut peer) = pair().await;
        let delayed_writer = tokio::task::spawn_blocking(move || {
            for _ in 0..3 {
                std::thread::sleep(Duration::from_millis(10));
                peer.write_all(b"word").unwrap();
            }
        });
        let mut all = Vec::new();
        io.read_to_end(&mut all).await.unwrap();
        assert_eq!(all, b"wordwordword");
        delayed_writer.await.unwrap();
        assert!(io.write_all(b"nobody").await.is_err());
    }

    #[tokio::test]
    async fn peer_reads_do_not_wake_thread() {
        const MESSAGES: u64 = 100;
        let (mut io, mut peer) = pair().await;
        for _ in 0..MESSAGES {
            io.write_all(b"ack").await.unwrap();
        }
        let before = context_switches();
        let reading = tokio::task::spawn_blocking(move || {
            for _ in 0..MESSAGES {
                peer.read_exact(&mut [0; 3]).unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
            peer.write_all(b"!").unwrap();
        });
        io.read_exact(&mut [0]).await.unwrap();
        let wakeups = context_switches() - before;
        // With tokio's `UnixStream`, the thread would wake once per message.
        assert!(wakeups < MESSAGES / 4, "the thread woke up {wakeups} times");
        reading.await.unwrap();
    }
}
