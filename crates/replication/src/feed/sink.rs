//! Writes binlog events to a feed consumer, with positions and checksums rewritten for the
//! consumer's virtual binlog files.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use crc32fast::Hasher;
use quorate_binlog::build::EventBuilder;
use quorate_binlog::{
    CLOCKS_END, ChecksumAlgorithm, EventError, EventHeader, EventType, FormatDescription,
    fake_rotate, heartbeat_v1, heartbeat_v2, limit_parallel, previous_gtids_event, stream_format,
};
use quorate_mysql_wire::{PacketError, PacketWriter, ServerError};
use quorate_types::{BinlogSource, Epoch, GtidSet};
use tokio::time::Instant;

use super::FeedOptions;
use super::virtual_file::{FILE_BYTES_MAX, FIRST_POSITION, Place, VirtualFile};
use crate::metrics::FeedMetrics;

/// An error in sending binlog events to a feed consumer.
#[derive(Debug, thiserror::Error)]
pub(super) enum SinkError {
    #[error("failed to write to the consumer")]
    Packet(#[from] PacketError),
    #[error("failed to parse a binlog event from the Raft log")]
    Event(#[from] EventError),
    #[error("a transaction in the Raft log ends in the middle of a binlog event")]
    Torn,
}

/// The stream options that a consumer negotiated before its binlog dump.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreed {
    pub(super) algorithm: ChecksumAlgorithm,
    pub(super) heartbeat_v2: bool,
}

/// Writes binlog events to one consumer. It places each event in a virtual binlog file, and
/// rewrites its position and checksum accordingly.
pub(super) struct Sink {
    writer: PacketWriter,
    agreed: Agreed,
    options: Arc<FeedOptions>,
    metrics: Arc<FeedMetrics>,
    file: Option<VirtualFile>,
    /// Buffer for an event header that has arrived only in part.
    head: BytesMut,
    event: Option<OpenEvent>,
    pub(super) last_sent: Instant,
}

/// The state of an event whose header has been sent, but whose body or checksum has not been sent
/// completely.
struct OpenEvent {
    body_left: usize,
    source_crc: Option<Hasher>,
    /// The bytes of the event's original checksum that have arrived so far.
    found: Vec<u8>,
    found_len: usize,
    crc: Option<Hasher>,
    /// Buffer for the start of a GTID event's body, kept until the logical clock fields are
    /// complete and can be rewritten.
    front: Option<Vec<u8>>,
}

impl Sink {
    pub(super) fn new(
        writer: PacketWriter,
        agreed: Agreed,
        options: Arc<FeedOptions>,
        metrics: Arc<FeedMetrics>,
    ) -> Self {
        Self {
            writer,
            agreed,
            options,
            metrics,
            file: None,
            head: BytesMut::new(),
            event: None,
            last_sent: Instant::now(),
        }
    }

    /// Switches to the virtual binlog file for the next transaction, and sends the header events if
    /// that file is new.
    pub(super) async fn enter(
        &mut self,
        epoch: Epoch,
        source: &BinlogSource,
        place: Place<'_>,
    ) -> Result<(), SinkError> {
        let current = self.file.as_ref();
        match VirtualFile::next(current, epoch, source, place, FILE_BYTES_MAX)? {
            None => Ok(()),
            Some((file, format)) => self.open(file, &format, place.executed).await,
        }
    }

    /// Opens the placeholder start file if the stream has no file yet, because consumers accept
    /// heartbeats only inside a file. No source format is known yet, so the format description is
    /// built from the feed's version.
    async fn open_start(&mut self, executed: &GtidSet) -> Result<(), SinkError> {
        if self.file.is_some() {
            return Ok(());
        }
        let builder = EventBuilder::new(self.options.server_id);
        let version = &self.options.server_version;
        let format = FormatDescription::parse(builder.format_description(version, 0))?;
        self.open(VirtualFile::start(), &format, executed).await
    }

    async fn open(
        &mut self,
        mut file: VirtualFile,
        format: &FormatDescription,
        executed: &GtidSet,
    ) -> Result<(), SinkError> {
        let (algorithm, id) = (self.agreed.algorithm, self.options.server_id);
        let rotate = fake_rotate(&file.name, FIRST_POSITION, id, algorithm);
        self.send(rotate).await?;
        // Rewriting a format description does not change its size.
        file.position += format.raw.len() as u64;
        self.send(stream_format(format, Some(file.position), algorithm))
            .await?;
        let bytes = previous_gtids_event(executed, 0, id, algorithm).len();
        file.position += bytes as u64;
        let previous = previous_gtids_event(executed, file.position, id, algorithm);
        self.file = Some(file);
        self.send(previous).await
    }

    async fn send(&mut self, event: Bytes) -> Result<(), SinkError> {
        self.metrics.bytes.inc_by(event.len() as u64);
        self.last_sent = Instant::now();
        Ok(self.writer.event(&[event]).await?)
    }

    /// Sends the next bytes of a transaction. They may begin and end anywhere within an event.
    pub(super) async fn push(&mut self, mut bytes: &[u8]) -> Result<(), SinkError> {
        while !bytes.is_empty() {
            if self.event.is_none() {
                let missing = EventHeader::LEN - self.head.len();
                let (now, later) = bytes.split_at(missing.min(bytes.len()));
                self.head.extend_from_slice(now);
                bytes = later;
                if self.head.len() == EventHeader::LEN {
                    self.begin_event().await?;
                }
            } else {
                bytes = self.go_on(bytes).await?;
            }
            if self.event.as_ref().is_some_and(OpenEvent::is_whole) {
                self.end_event().await?;
            }
        }
        Ok(())
    }

    /// Marks the end of a transaction and counts it in the metrics.
    ///
    /// # Errors
    /// Fails if the bytes sent so far end in the middle of an event.
    pub(super) fn end_transaction(&mut self) -> Result<(), SinkError> {
        self.metrics.transactions.inc();
        if self.event.is_some() || !self.head.is_empty() {
            return Err(SinkError::Torn);
        }
        Ok(())
    }

    async fn begin_event(&mut self) -> Result<(), SinkError> {
        let head = self.head.split();
        let mut header = EventHeader::parse(&head)?;
        let file = self.file.as_mut().ok_or(SinkError::Torn)?;
        let found_len = file.source_algorithm.len();
        let body_left = (header.event_size as usize)
            .checked_sub(EventHeader::LEN + found_len)
            .ok_or(EventError::Short)?;
        let size = EventHeader::LEN + body_left + self.agreed.algorithm.len();
        file.position += size as u64;
        header.event_size = u32::try_from(size).map_err(|_| EventError::Malformed("size"))?;
        header.log_pos = file.position as u32;
        let hasher = |is_wanted: bool, bytes: &[u8]| {
            is_wanted.then(|| {
                let mut hasher = Hasher::new();
                hasher.update(bytes);
                hasher
            })
        };
        let rewritten = header.to_bytes();
        let has_clocks = header.event_type == EventType::GTID && body_left >= CLOCKS_END;
        self.event = Some(OpenEvent {
            body_left,
            source_crc: hasher(found_len > 0, &head),
            found: Vec::new(),
            found_len,
            crc: hasher(!self.agreed.algorithm.is_empty(), &rewritten),
            front: has_clocks.then(Vec::new),
        });
        self.metrics.bytes.inc_by(size as u64);
        self.last_sent = Instant::now();
        self.writer.begin_event(size).await?;
        Ok(self.writer.append(&rewritten).await?)
    }

    /// Consumes the bytes that belong to the current event, and returns the remaining bytes.
    async fn go_on<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], SinkError> {
        let event = self.event.as_mut().ok_or(SinkError::Torn)?;
        let (body, rest) = bytes.split_at(event.body_left.min(bytes.len()));
        event.body_left -= body.len();
        if let Some(source_crc) = &mut event.source_crc {
            source_crc.update(body);
        }
        let missing = event.found_len - event.found.len();
        let (found, rest) = match event.body_left {
            0 => rest.split_at(missing.min(rest.len())),
            _ => (&[][..], rest),
        };
        event.found.extend_from_slice(found);
        self.last_sent = Instant::now();
        let mut body = body;
        if let Some(mut front) = event.front.take() {
            let (now, later) = body.split_at((CLOCKS_END - front.len()).min(body.len()));
            front.extend_from_slice(now);
            body = later;
            match <&mut [u8; CLOCKS_END]>::try_from(front.as_mut_slice()) {
                Ok(whole) => {
                    limit_parallel(whole, self.options.parallel_max);
                    self.append(&front).await?;
                }
                Err(_) => event.front = Some(front),
            }
        }
        self.append(body).await?;
        Ok(rest)
    }

    /// Sends bytes of the current event's body and adds them to its new checksum.
    async fn append(&mut self, body: &[u8]) -> Result<(), SinkError> {
        if let Some(crc) = self.event.as_mut().and_then(|event| event.crc.as_mut()) {
            crc.update(body);
        }
        Ok(self.writer.append(body).await?)
    }

    /// Verifies the original checksum of the current event, then sends the new one. A corrupt event
    /// is left incomplete, because a valid new checksum would hide the corruption.
    async fn end_event(&mut self) -> Result<(), SinkError> {
        let event = self.event.as_mut().ok_or(SinkError::Torn)?;
        if let Some(crc) = event.source_crc.take() {
            let found = event.found.first_chunk().ok_or(EventError::Short)?;
            let found = u32::from_le_bytes(*found);
            let expected = crc.finalize();
            if found != expected {
                return Err(EventError::Checksum { found, expected }.into());
            }
        }
        if let Some(crc) = event.crc.take() {
            self.writer.append(&crc.finalize().to_le_bytes()).await?;
        }
        self.event = None;
        Ok(())
    }

    /// Sends a heartbeat event and flushes it immediately.
    pub(super) async fn heartbeat(&mut self, executed: &GtidSet) -> Result<(), SinkError> {
        self.open_start(executed).await?;
        let file = self.file.as_ref().ok_or(SinkError::Torn)?;
        let (algorithm, id) = (self.agreed.algorithm, self.options.server_id);
        let heartbeat = if self.agreed.heartbeat_v2 {
            heartbeat_v2(&file.name, file.position, id, algorithm)
        } else {
            heartbeat_v1(&file.name, file.position as u32, id, algorithm)
        };
        self.send(heartbeat).await?;
        Ok(self.writer.flush().await?)
    }

    /// Flushes all queued events once the consumer has caught up. Sends the file header events
    /// first if the stream has none yet.
    pub(super) async fn caught_up(&mut self, executed: &GtidSet) -> Result<(), SinkError> {
        self.open_start(executed).await?;
        self.flush().await
    }

    pub(super) async fn flush(&mut self) -> Result<(), SinkError> {
        Ok(self.writer.flush().await?)
    }

    pub(super) async fn eof(&mut self) -> Result<(), SinkError> {
        self.writer.eof().await?;
        Ok(self.writer.shutdown().await?)
    }

    /// Sends a final error packet and closes the connection. The error is omitted if an event has
    /// been sent only in part.
    pub(super) async fn refuse(&mut self, error: &ServerError) -> Result<(), PacketError> {
        if self.event.is_none() {
            self.writer.err(error).await?;
        }
        self.writer.shutdown().await
    }
}

impl OpenEvent {
    fn is_whole(&self) -> bool {
        self.body_left == 0 && self.found.len() == self.found_len
    }
}
