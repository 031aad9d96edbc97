//! The reader task of capture: assembles the binlog dump into transactions, or into fragments of
//! large transactions.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use crc32fast::Hasher;
use quorate_binlog::{EventType, Heartbeat, Rotate, Step};
use quorate_mysql_wire::{DumpPacket, DumpReader, EventChunk};
use quorate_types::{BinlogPosition, BinlogSource, FRAGMENT_FIRST, FragmentEnd, Gtid};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::event_stream::{EventStream, EventStreamError, Seen};
use super::position::Position;
use super::{CaptureEnd, chain};
use crate::metrics::CaptureMetrics;

/// Bytes of the memory budget that one semaphore permit represents. Every captured transaction
/// holds at least one permit.
pub(super) const BUDGET_UNIT: usize = 1 << 10;

/// An error in assembling transactions from the primary's binlog dump.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadStopped {
    #[error("failed to parse the binlog dump")]
    Stream(#[from] EventStreamError),
    #[error("received a transaction before the format description and the binlog file name")]
    NoSource,
}

/// A captured transaction, or one fragment of a large transaction, as passed from the reader task
/// to the proposer.
pub(super) struct Captured {
    pub(super) gtid: Gtid,
    pub(super) source: BinlogSource,
    pub(super) extent: Extent,
    pub(super) bytes: Bytes,
    /// The binlog position at which the transaction ends. `None` for all fragments but the last.
    pub(super) end: Option<BinlogPosition>,
    /// Whether the primary is waiting for a semi-sync ACK of this transaction.
    pub(super) ack_wanted: bool,
    pub(super) captured_at: Instant,
    /// This item's share of the memory budget, which is released on drop.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

/// Whether captured bytes are a complete transaction or one fragment of a large transaction.
pub(super) enum Extent {
    Whole { checksum: u32 },
    Part { part: u32, end: Option<FragmentEnd> },
}

/// Reads the binlog dump and forwards its transactions to the proposer. Returns the reason why the
/// dump ended, or `None` if the proposer stopped first.
pub(super) async fn read(
    mut reader: DumpReader,
    mut assembly: Assembly,
    budget: Arc<Semaphore>,
    to_proposer: mpsc::Sender<Captured>,
    attached: watch::Sender<bool>,
) -> Option<CaptureEnd> {
    let budget_max = budget.available_permits().max(1);
    loop {
        let chunk = match reader.next().await {
            Ok(DumpPacket::Event(chunk)) => chunk,
            Ok(DumpPacket::Eof) => {
                return Some(CaptureEnd::Dump("the server sent an EOF packet".to_owned()));
            }
            Ok(DumpPacket::Error(error)) => return Some(CaptureEnd::Dump(error.to_string())),
            Err(error) => return Some(CaptureEnd::Dump(chain(&error))),
        };
        attached.send_if_modified(|attached| !std::mem::replace(attached, true));
        let mut ready = Vec::new();
        if let Err(error) = assembly.push(&chunk, &mut ready) {
            return Some(CaptureEnd::Dump(chain(&error)));
        }
        for mut captured in ready {
            // An item that is larger than the budget takes the entire budget, so it is processed
            // alone.
            let units = captured.bytes.len().div_ceil(BUDGET_UNIT);
            let units = units.clamp(1, budget_max) as u32;
            // While this waits, the socket is not read, which applies backpressure to the primary's
            // dump thread.
            captured.permit = budget.clone().acquire_many_owned(units).await.ok();
            to_proposer.send(captured).await.ok()?;
        }
    }
}

/// The state of the transaction that is currently being assembled.
struct Open {
    gtid: Gtid,
    source: BinlogSource,
    parts: u32,
    length: u64,
    bytes_crc32: Hasher,
}

/// Assembles chunks of the binlog dump into complete transactions, or into fragments of large
/// transactions.
pub(super) struct Assembly {
    stream: EventStream,
    position: Position,
    /// The current binlog file and its format. All transactions of a file share this value, which
    /// makes comparisons cheap.
    source: Option<BinlogSource>,
    open: Option<Open>,
    buffer: BytesMut,
    /// Whether the large event that is being received is the last event of its transaction.
    ends: bool,
    part_bytes_max: usize,
    metrics: Arc<CaptureMetrics>,
}

impl Assembly {
    pub(super) fn new(part_bytes_max: usize, metrics: Arc<CaptureMetrics>) -> Self {
        Self {
            stream: EventStream::default(),
            position: Position::default(),
            source: None,
            open: None,
            buffer: BytesMut::new(),
            ends: false,
            part_bytes_max,
            metrics,
        }
    }

    pub(super) fn push(
        &mut self,
        chunk: &EventChunk,
        ready: &mut Vec<Captured>,
    ) -> Result<(), ReadStopped> {
        let ended = match self.stream.push(chunk)? {
            Seen::Event { event, step } => {
                self.locate(&event)?;
                if matches!(step, Step::Outside) {
                    // A heartbeat can arrive in the middle of a transaction, but is not part of it.
                    return Ok(());
                }
                self.begin_if(step)?;
                matches!(step, Step::End(_))
            }
            Seen::Head { header, step } => {
                self.position.advance(&header);
                self.begin_if(step)?;
                self.ends = matches!(step, Step::End(_));
                false
            }
            Seen::More { last } => last && std::mem::take(&mut self.ends),
        };
        if self.open.is_none() {
            return Ok(());
        }
        self.take(&chunk.bytes, ready);
        if ended {
            self.end(chunk.ack_wanted, ready);
        }
        Ok(())
    }

    /// Updates the current binlog file and position from an event.
    fn locate(&mut self, event: &quorate_binlog::Event) -> Result<(), ReadStopped> {
        let stopped = |error| ReadStopped::Stream(EventStreamError::Event(error));
        match event.event_type() {
            EventType::ROTATE => {
                let rotate = Rotate::parse(event).map_err(stopped)?;
                self.position.rotate(&rotate.file, rotate.position);
                self.source = None;
            }
            EventType::FORMAT_DESCRIPTION => {
                self.position.advance(event.header());
                self.source = None;
            }
            EventType::HEARTBEAT | EventType::HEARTBEAT_V2 => {
                // A heartbeat carries the primary's current position, past any events that the dump
                // skipped.
                let heartbeat = Heartbeat::parse(event).map_err(stopped)?;
                self.position.rotate(&heartbeat.file, heartbeat.position);
            }
            _ => self.position.advance(event.header()),
        }
        Ok(())
    }

    fn begin_if(&mut self, step: Step) -> Result<(), ReadStopped> {
        let Step::Begin(event) = step else {
            return Ok(());
        };
        let source = match &self.source {
            Some(source) => source.clone(),
            None => {
                let format = self.stream.format().ok_or(ReadStopped::NoSource)?;
                let source = BinlogSource {
                    file: self.position.file().clone(),
                    format: format.raw.clone(),
                };
                self.source.insert(source).clone()
            }
        };
        self.open = Some(Open {
            gtid: event.gtid,
            source,
            parts: 0,
            length: 0,
            bytes_crc32: Hasher::new(),
        });
        Ok(())
    }

    /// Appends bytes to the current transaction. Emits a fragment only when the buffer would exceed
    /// the fragment size, so that the last fragment is never empty.
    fn take(&mut self, mut bytes: &[u8], ready: &mut Vec<Captured>) {
        while self.buffer.len() + bytes.len() > self.part_bytes_max {
            let (fits, rest) = bytes.split_at(self.part_bytes_max - self.buffer.len());
            self.buffer.extend_from_slice(fits);
            bytes = rest;
            ready.extend(self.cut(None, false));
        }
        self.buffer.extend_from_slice(bytes);
    }

    fn end(&mut self, ack_wanted: bool, ready: &mut Vec<Captured>) {
        let checksum = self.stream.finish_content();
        ready.extend(self.cut(Some(checksum), ack_wanted));
        self.open = None;
        self.metrics.transactions.inc();
    }

    /// Takes the buffered bytes as a complete transaction or as its next fragment. `checksum` is
    /// given only at the end of the transaction.
    fn cut(&mut self, checksum: Option<u32>, ack_wanted: bool) -> Option<Captured> {
        let bytes = self.buffer.split().freeze();
        self.metrics.bytes.inc_by(bytes.len() as u64);
        let open = self.open.as_mut()?;
        let extent = match checksum {
            Some(checksum) if open.parts == 0 => Extent::Whole { checksum },
            _ => {
                open.length += bytes.len() as u64;
                open.bytes_crc32.update(&bytes);
                let part = FRAGMENT_FIRST + open.parts;
                open.parts += 1;
                let end = checksum.map(|checksum| FragmentEnd {
                    length: open.length,
                    bytes_crc32: open.bytes_crc32.clone().finalize(),
                    checksum,
                });
                Extent::Part { part, end }
            }
        };
        Some(Captured {
            gtid: open.gtid,
            source: open.source.clone(),
            extent,
            bytes,
            end: checksum.map(|_| self.position.here()),
            ack_wanted,
            captured_at: Instant::now(),
            permit: None,
        })
    }
}
