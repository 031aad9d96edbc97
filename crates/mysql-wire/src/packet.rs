//! MySQL packet framing over an async byte stream.
//!
//! A packet is sent as one or more frames, each with a four-byte header that holds the payload
//! length and a sequence id. Large packets can be read and written in chunks, so that a binlog
//! event never has to be buffered in full.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_net::BoxIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};

use crate::error::ServerError;
use crate::resultset::EOF;

/// Maximum payload size of a frame. A frame of exactly this size is followed by another frame of
/// the same packet.
pub(crate) const FRAME_BYTES_MAX: usize = 0xff_ffff;
const HEADER_BYTES: usize = 4;
/// Maximum size of one chunk of a large packet, which bounds the memory used for reading it.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Minimum amount by which the read buffer grows, so that one read can fetch many small packets.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// Number of queued bytes at which packets are written without waiting for a flush.
const WRITE_QUEUE_BYTES: usize = 256 << 10;

/// An error that makes a MySQL connection unusable for reading or writing packets.
#[derive(Debug, thiserror::Error)]
pub enum PacketError {
    #[error("connection closed by the peer")]
    Closed,
    #[error("connection closed in the middle of a packet")]
    Truncated,
    #[error("packet out of order: expected sequence id {expected}, got {found}")]
    OutOfSequence { expected: u8, found: u8 },
    #[error("packet exceeds the limit of {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
    #[error("the connection is unusable: an earlier write was cancelled in the middle of a packet")]
    Interrupted,
    #[error("network I/O error")]
    Io(#[from] io::Error),
}

/// A part of a packet's payload. A packet of at most [`CHUNK_BYTES_MAX`] is a single chunk. A
/// larger packet has several chunks, of which the last may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PacketChunk {
    pub(crate) first: bool,
    pub(crate) last: bool,
    /// A slice of the read buffer. Holding it keeps up to 64 KiB (or the chunk's size) of adjacent
    /// data allocated.
    pub(crate) bytes: Bytes,
}

/// Buffer and framing state for incoming packets, independent of the underlying stream.
#[derive(Debug)]
struct PacketDecoder {
    buffer: BytesMut,
    sequence: u8,
    /// Whether sequence ids are checked. The check is off during a binlog dump, because a semi-sync
    /// source restarts the sequence after each transaction that waits for an ACK.
    checks_sequence: bool,
    packet_bytes_max: usize,
    /// Whether read-ahead is disabled. This is needed during login, because the bytes after a TLS
    /// request belong to the TLS handshake.
    no_read_ahead: bool,
    /// Number of bytes of the current frame that have not been returned yet, or `None` between
    /// frames.
    frame_remaining: Option<usize>,
    frame_is_last: bool,
    /// Whether at least one chunk of the current packet has been returned.
    in_packet: bool,
    /// Chunks of the packet that is being reassembled. They are stored here so that a cancelled
    /// read loses no data.
    reassembled: BytesMut,
}

impl PacketDecoder {
    /// Reads until the buffer holds at least `min_len` bytes. This method is cancel safe.
    async fn fill(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
        min_len: usize,
    ) -> Result<(), PacketError> {
        while self.buffer.len() < min_len {
            let missing = min_len - self.buffer.len();
            if self.buffer.capacity() - self.buffer.len() < missing {
                self.buffer.reserve(missing.max(READ_BUFFER_BYTES));
            }
            let read = if self.no_read_ahead {
                io.read_buf(&mut (&mut self.buffer).limit(missing)).await?
            } else {
                io.read_buf(&mut self.buffer).await?
            };
            if read == 0 {
                let between_packets =
                    self.buffer.is_empty() && self.frame_remaining.is_none() && !self.in_packet;
                return Err(if between_packets {
                    PacketError::Closed
                } else {
                    PacketError::Truncated
                });
            }
        }
        Ok(())
    }

    async fn next_chunk(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
    ) -> Result<PacketChunk, PacketError> {
        let remaining = match self.frame_remaining {
            Some(remaining) => remaining,
            None => {
                self.fill(io, HEADER_BYTES).await?;
                let remaining = self.buffer.get_uint_le(3) as usize;
                let found = self.buffer.get_u8();
                if self.checks_sequence && found != self.sequence {
                    return Err(PacketError::OutOfSequence {
                        expected: self.sequence,
                        found,
                    });
                }
                self.sequence = found.wrapping_add(1);
                self.frame_is_last = remaining < FRAME_BYTES_MAX;
                self.frame_remaining = Some(remaining);
                remaining
            }
        };
        let take = remaining.min(CHUNK_BYTES_MAX);
        self.fill(io, take).await?;
        let bytes = self.buffer.split_to(take).freeze();
        self.frame_remaining = Some(remaining - take).filter(|remaining| *remaining > 0);
        let last = self.frame_is_last && self.frame_remaining.is_none();
        let first = !std::mem::replace(&mut self.in_packet, !last);
        Ok(PacketChunk { first, last, bytes })
    }

    async fn next_packet(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
    ) -> Result<Bytes, PacketError> {
        loop {
            let chunk = self.next_chunk(io).await?;
            if self.reassembled.len() + chunk.bytes.len() > self.packet_bytes_max {
                return Err(PacketError::TooLarge {
                    bytes_max: self.packet_bytes_max,
                });
            }
            if chunk.first && chunk.last {
                return Ok(chunk.bytes);
            }
            self.reassembled.extend_from_slice(&chunk.bytes);
            if chunk.last {
                return Ok(std::mem::take(&mut self.reassembled).freeze());
            }
        }
    }
}

/// Buffer and framing state for outgoing packets that have not been written yet.
#[derive(Debug, Default)]
struct PacketEncoder {
    buffer: BytesMut,
    sequence: u8,
    /// Number of bytes of the current packet that remain to be appended, or `None` between packets.
    remaining: Option<usize>,
    frame_remaining: usize,
    frame_was_full: bool,
    /// Set while bytes are being appended. If that is cancelled, the flag stays set and the stream
    /// is unusable.
    is_appending: bool,
}

impl PacketEncoder {
    /// Writes all queued bytes. This method is cancel safe: unwritten bytes stay queued.
    async fn drain(&mut self, io: &mut (impl AsyncWrite + Unpin)) -> Result<(), PacketError> {
        while !self.buffer.is_empty() {
            if io.write_buf(&mut self.buffer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
        }
        Ok(())
    }

    async fn flush(&mut self, io: &mut (impl AsyncWrite + Unpin)) -> Result<(), PacketError> {
        if self.is_appending {
            return Err(PacketError::Interrupted);
        }
        self.drain(io).await?;
        Ok(io.flush().await?)
    }

    /// Queues one packet whose payload is the concatenation of `parts`. Writes to `io` only when
    /// the queue is full.
    async fn queue(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        parts: &[&[u8]],
    ) -> Result<(), PacketError> {
        self.begin_packet(parts.iter().map(|part| part.len()).sum())?;
        for part in parts {
            self.append(io, part).await?;
        }
        Ok(())
    }

    /// Starts a packet with a payload of `bytes` bytes, which the caller then passes to
    /// [`Self::append`].
    fn begin_packet(&mut self, bytes: usize) -> Result<(), PacketError> {
        if self.is_appending || self.remaining.is_some() {
            return Err(PacketError::Interrupted);
        }
        self.remaining = Some(bytes);
        self.begin_frame();
        Ok(())
    }

    fn begin_frame(&mut self) {
        let remaining = self
            .remaining
            .expect("a frame should start only inside a packet");
        let frame = remaining.min(FRAME_BYTES_MAX);
        self.buffer.put_uint_le(frame as u64, 3);
        self.buffer.put_u8(self.sequence);
        self.sequence = self.sequence.wrapping_add(1);
        self.frame_remaining = frame;
        self.frame_was_full = frame == FRAME_BYTES_MAX;
        if frame == 0 {
            self.remaining = None;
        }
    }

    async fn append(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        mut bytes: &[u8],
    ) -> Result<(), PacketError> {
        if std::mem::replace(&mut self.is_appending, true) {
            return Err(PacketError::Interrupted);
        }
        while !bytes.is_empty() {
            let (now, later) =
                bytes.split_at(bytes.len().min(self.frame_remaining).min(WRITE_QUEUE_BYTES));
            assert!(
                !now.is_empty(),
                "payload exceeds the declared packet length"
            );
            self.put(now);
            bytes = later;
            if self.buffer.len() >= WRITE_QUEUE_BYTES {
                self.drain(io).await?;
            }
        }
        self.is_appending = false;
        Ok(())
    }

    /// Appends bytes to the current frame. When the frame is complete, starts the next frame or
    /// ends the packet.
    fn put(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
        self.frame_remaining -= bytes.len();
        let remaining = self.remaining.expect("a packet should be in progress") - bytes.len();
        self.remaining = Some(remaining);
        if self.frame_remaining > 0 {
            return;
        }
        // If the last frame of a packet has the maximum size, an empty frame must follow.
        if remaining > 0 || self.frame_was_full {
            self.begin_frame();
        } else {
            self.remaining = None;
        }
    }
}

/// Reads and writes the MySQL packets of one connection, with one sequence id counter for both
/// directions.
///
/// **Cancellation.** Reads are cancel safe. Cancelling the write of a packet that is larger than
/// the write queue makes every later write fail with [`PacketError::Interrupted`].
#[derive(Debug)]
pub struct PacketStream {
    io: BoxIo,
    input: PacketDecoder,
    output: PacketEncoder,
}

impl PacketStream {
    #[must_use]
    pub fn new(io: BoxIo, packet_bytes_max: usize) -> Self {
        let input = PacketDecoder {
            buffer: BytesMut::new(),
            sequence: 0,
            checks_sequence: true,
            packet_bytes_max,
            no_read_ahead: false,
            frame_remaining: None,
            frame_is_last: true,
            in_packet: false,
            reassembled: BytesMut::new(),
        };
        Self {
            io,
            input,
            output: PacketEncoder::default(),
        }
    }

    /// Resets the sequence id to 0, as required at the start of each command.
    pub fn start_command(&mut self) {
        self.input.sequence = 0;
        self.output.sequence = 0;
    }

    pub async fn read(&mut self) -> Result<Bytes, PacketError> {
        let packet = self.input.next_packet(&mut self.io).await?;
        self.output.sequence = self.input.sequence;
        Ok(packet)
    }

    pub async fn queue(&mut self, parts: &[&[u8]]) -> Result<(), PacketError> {
        self.output.queue(&mut self.io, parts).await?;
        self.input.sequence = self.output.sequence;
        Ok(())
    }

    pub async fn flush(&mut self) -> Result<(), PacketError> {
        self.output.flush(&mut self.io).await
    }

    /// Writes one packet and flushes it.
    pub async fn write(&mut self, payload: &[u8]) -> Result<(), PacketError> {
        self.queue(&[payload]).await?;
        self.flush().await
    }

    /// Creates a stream for the login phase. It never reads ahead, so it can switch to TLS after
    /// any packet.
    pub(crate) fn for_login(io: BoxIo, packet_bytes_max: usize) -> Self {
        let mut stream = Self::new(io, packet_bytes_max);
        stream.input.no_read_ahead = true;
        stream
    }

    /// Sets the maximum size of incoming packets, and enables read-ahead, which is off during
    /// login.
    pub(crate) fn set_read_limit(&mut self, packet_bytes_max: usize) {
        self.input.no_read_ahead = false;
        self.input.packet_bytes_max = packet_bytes_max;
    }

    /// Replaces the underlying stream with the TLS stream that `upgrade` creates from it. Sequence
    /// ids continue.
    ///
    /// Nothing has been read ahead, so any plaintext injected after the TLS request reaches the TLS
    /// layer, which rejects it.
    pub(crate) async fn upgrade<F, Fut>(mut self, upgrade: F) -> io::Result<Self>
    where
        F: FnOnce(BoxIo) -> Fut,
        Fut: Future<Output = io::Result<BoxIo>>,
    {
        assert!(
            self.input.no_read_ahead
                && self.input.buffer.is_empty()
                && self.output.buffer.is_empty(),
            "a TLS upgrade requires empty buffers and disabled read-ahead"
        );
        self.io = upgrade(self.io).await?;
        Ok(self)
    }

    /// Returns the underlying stream and any bytes that were read ahead. Call this only between
    /// packets.
    #[must_use]
    pub fn into_io(self) -> (BoxIo, BytesMut) {
        (self.io, self.input.buffer)
    }

    /// Splits the stream into a reader and a writer for a binlog dump. The halves have separate
    /// sequence ids, and the reader does not check them.
    #[must_use]
    pub fn split(mut self) -> (PacketReader, PacketWriter) {
        self.input.checks_sequence = false;
        let (read, write) = split(self.io);
        (
            PacketReader {
                io: read,
                input: self.input,
            },
            PacketWriter {
                io: write,
                output: self.output,
            },
        )
    }
}

/// The read half of a [`PacketStream`]. Reads are cancel safe.
#[derive(Debug)]
pub struct PacketReader {
    io: ReadHalf<BoxIo>,
    input: PacketDecoder,
}

impl PacketReader {
    pub(crate) async fn next_chunk(&mut self) -> Result<PacketChunk, PacketError> {
        self.input.next_chunk(&mut self.io).await
    }

    /// Reads one complete packet, such as a semi-sync ACK.
    pub async fn next_packet(&mut self) -> Result<Bytes, PacketError> {
        self.input.next_packet(&mut self.io).await
    }
}

/// The write half of a [`PacketStream`]. Queued packets are written by [`Self::flush`], or when the
/// queue is full.
///
/// **Cancellation.** As with a [`PacketStream`], do not cancel the write of a packet that is larger
/// than the queue.
#[derive(Debug)]
pub struct PacketWriter {
    io: WriteHalf<BoxIo>,
    output: PacketEncoder,
}

impl PacketWriter {
    pub(crate) async fn queue(&mut self, parts: &[&[u8]]) -> Result<(), PacketError> {
        self.output.queue(&mut self.io, parts).await
    }

    pub async fn flush(&mut self) -> Result<(), PacketError> {
        self.output.flush(&mut self.io).await
    }

    /// Starts the packet for a binlog event of `bytes` bytes that is too large to buffer. Pass the
    /// event's bytes to [`Self::append`] afterwards.
    pub async fn begin_event(&mut self, bytes: usize) -> Result<(), PacketError> {
        self.output.begin_packet(1 + bytes)?;
        self.append(&[0]).await
    }

    /// Appends bytes to the event started by [`Self::begin_event`].
    ///
    /// # Panics
    /// If the total exceeds the length passed to [`Self::begin_event`].
    pub async fn append(&mut self, bytes: &[u8]) -> Result<(), PacketError> {
        self.output.append(&mut self.io, bytes).await
    }

    pub(crate) fn set_sequence(&mut self, sequence: u8) {
        self.output.sequence = sequence;
    }

    /// Queues one binlog event, given as the concatenation of `parts`.
    pub async fn queue_event(&mut self, parts: &[Bytes]) -> Result<(), PacketError> {
        let mut slices: Vec<&[u8]> = vec![&[0]];
        slices.extend(parts.iter().map(|part| &part[..]));
        self.queue(&slices).await
    }

    /// Ends the binlog dump with an EOF packet, as MySQL does for a non-blocking dump.
    pub async fn write_eof(&mut self) -> Result<(), PacketError> {
        self.queue(&[&EOF]).await?;
        self.flush().await
    }

    /// Ends the binlog dump with an error packet.
    pub async fn write_error(&mut self, error: &ServerError) -> Result<(), PacketError> {
        self.queue(&[&error.to_payload()]).await?;
        self.flush().await
    }

    /// Flushes queued packets and shuts down the write side of the connection.
    pub async fn shutdown(&mut self) -> Result<(), PacketError> {
        self.flush().await?;
        Ok(self.io.shutdown().await?)
    }
}

#[cfg(test)]
mod tests;
