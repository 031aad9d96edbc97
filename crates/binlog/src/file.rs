//! Streaming scanner for binlog files, which reports their transactions and any corruption.

use std::io::{self, BufReader, Read};

use bytes::Bytes;
use crc32fast::Hasher;
use quorate_types::{Gtid, GtidSet};

use crate::boundary::{PositionInTransaction, TransactionBoundaryError, TransactionBoundaryParser};
use crate::checksum::{HEAD_BYTES, TransactionChecksummer};
use crate::classify::{RollbackClassifier, RollbackEligibility};
use crate::event::{
    CHECKSUM_LEN, ChecksumAlgorithm, EventError, EventHeader, EventType, header_for_checksum,
};
use crate::format::FormatDescription;
use crate::gtid_event::GtidEvent;

/// The magic number at the start of an unencrypted binlog file.
pub const MAGIC: [u8; 4] = [0xfe, b'b', b'i', b'n'];
const READ_BUFFER_BYTES: usize = 256 << 10;
const MAGIC_ENCRYPTED: [u8; 4] = [0xfd, b'b', b'i', b'n'];

/// Maximum size of a `Previous_gtids` set that is parsed. A set with a million gaps takes 16 MB.
const GTID_SET_BYTES_MAX: usize = 64 << 20;

/// An error that prevents a binlog file from being scanned. Corruption is reported as a
/// [`FileCorruption`] instead.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    #[error("failed to read binlog file at offset {offset}")]
    Read {
        offset: u64,
        #[source]
        source: io::Error,
    },
    #[error(
        "the binlog file is encrypted, so it cannot be checked or truncated. While the server is \
         running, execute SET GLOBAL binlog_encryption=OFF, then FLUSH BINARY LOGS and PURGE \
         BINARY LOGS"
    )]
    Encrypted,
}

/// The kind of corruption found at one position in a binlog file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileCorruption {
    #[error("binlog file ends in the middle of an event or transaction")]
    Truncated,
    #[error("file does not start with the binlog magic number")]
    BadMagic,
    #[error(transparent)]
    Event(#[from] EventError),
    #[error(transparent)]
    EventOrder(#[from] TransactionBoundaryError),
}

/// A complete, intact transaction found in a binlog file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScannedTransaction {
    pub gtid: Gtid,
    /// File offset at which the transaction's GTID event starts.
    pub start: u64,
    /// File offset at which the transaction's last event ends.
    pub end: u64,
    /// Content checksum of the transaction; see [`TransactionChecksummer`].
    pub checksum: u32,
    /// Whether the server that wrote the file was the first to commit the transaction. A
    /// transaction that it applied as a replica has a different checksum than on the original
    /// server.
    pub is_original: bool,
    /// See [`GtidEvent::original_commit_us`].
    pub original_commit_us: u64,
    pub class: RollbackEligibility,
}

/// An item that [`BinlogFileScanner`] finds in a binlog file. Items are returned in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BinlogScanItem {
    PreviousGtids(GtidSet),
    Transaction(ScannedTransaction),
    /// The file is corrupt from `offset` on, and intact before it. If event boundaries can still be
    /// followed, the scan resumes at the next GTID event, so later items show whether anything was
    /// lost.
    Corruption {
        offset: u64,
        corruption: FileCorruption,
    },
}

/// Scans a binlog file from its start, and verifies the checksum of every event.
///
/// The scanner buffers at most [`HEAD_BYTES`] of an event, except for the GTID set of a
/// `Previous_gtids` event. It counts offsets itself, because the positions in event headers have
/// only 32 bits.
pub struct BinlogFileScanner<'a> {
    /// Boxed so that the scanner is compiled once, with this crate's optimization level.
    reader: BufReader<Box<dyn Read + Send + 'a>>,
    offset: u64,
    algorithm: ChecksumAlgorithm,
    server_version: String,
    phase: BinlogScanPhase,
    /// Whether the scanner is skipping events from a corruption to the next GTID event.
    resyncing: bool,
    boundary_parser: TransactionBoundaryParser,
    checksummer: TransactionChecksummer,
    classifier: RollbackClassifier,
    /// Start offset and GTID event of the current transaction.
    current_transaction: Option<(u64, GtidEvent)>,
    buffer: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BinlogScanPhase {
    Magic,
    Format,
    Events,
    Done,
}

/// Result of scanning one event: its position in the transaction and, if it ends one, that
/// transaction's class.
type EventOutcome = Result<(PositionInTransaction, Option<RollbackEligibility>), FileCorruption>;

impl<'a> BinlogFileScanner<'a> {
    pub fn new(reader: impl Read + Send + 'a) -> Self {
        Self {
            reader: BufReader::with_capacity(READ_BUFFER_BYTES, Box::new(reader)),
            offset: 0,
            algorithm: ChecksumAlgorithm::Off,
            server_version: String::new(),
            phase: BinlogScanPhase::Magic,
            resyncing: false,
            boundary_parser: TransactionBoundaryParser::new(),
            checksummer: TransactionChecksummer::new(),
            classifier: RollbackClassifier::default(),
            current_transaction: None,
            buffer: Vec::new(),
        }
    }

    /// Returns the number of bytes read so far.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the server version and checksum algorithm from the last format description event.
    /// Before one has been read, the version is empty.
    #[must_use]
    pub fn format_info(&self) -> (&str, ChecksumAlgorithm) {
        (&self.server_version, self.algorithm)
    }

    /// Returns the next item, or `None` at the end of the file.
    ///
    /// # Errors
    /// If the reader fails or the file is encrypted.
    pub fn next_item(&mut self) -> Result<Option<BinlogScanItem>, ScanError> {
        loop {
            let item = match self.phase {
                BinlogScanPhase::Done => return Ok(None),
                BinlogScanPhase::Magic => self.read_magic()?,
                BinlogScanPhase::Format | BinlogScanPhase::Events => self.read_event()?,
            };
            if item.is_some() {
                return Ok(item);
            }
        }
    }

    fn read_magic(&mut self) -> Result<Option<BinlogScanItem>, ScanError> {
        let mut magic = [0; MAGIC.len()];
        let len = self.fill(&mut magic)?;
        if magic == MAGIC_ENCRYPTED {
            return Err(ScanError::Encrypted);
        }
        if magic == MAGIC {
            self.phase = BinlogScanPhase::Format;
            return Ok(None);
        }
        let corruption = if len < MAGIC.len() {
            FileCorruption::Truncated
        } else {
            FileCorruption::BadMagic
        };
        self.offset = 0;
        self.phase = BinlogScanPhase::Done;
        Ok(Some(BinlogScanItem::Corruption {
            offset: 0,
            corruption,
        }))
    }

    fn read_event(&mut self) -> Result<Option<BinlogScanItem>, ScanError> {
        let start = self.offset;
        let mut head = [0; EventHeader::LEN];
        let len = self.fill(&mut head)?;
        if len == 0 {
            // A file with only the magic number was being created when the server stopped.
            let is_truncated =
                self.current_transaction.is_some() || self.phase == BinlogScanPhase::Format;
            self.phase = BinlogScanPhase::Done;
            return Ok(is_truncated
                .then(|| self.report_corruption(start, FileCorruption::Truncated))
                .flatten());
        }
        let header = match EventHeader::parse(&head[..len]) {
            Ok(header) => header,
            Err(error) => {
                self.phase = BinlogScanPhase::Done;
                let is_truncated = len < head.len();
                let corruption = if is_truncated {
                    FileCorruption::Truncated
                } else {
                    error.into()
                };
                return Ok(self.report_corruption(start, corruption));
            }
        };
        let Some(outcome) = self.read_event_body(header, &head)? else {
            self.phase = BinlogScanPhase::Done;
            return Ok(self.report_corruption(start, FileCorruption::Truncated));
        };
        Ok(self.finish_event(start, header.event_type, outcome))
    }

    fn finish_event(
        &mut self,
        start: u64,
        event_type: EventType,
        outcome: EventOutcome,
    ) -> Option<BinlogScanItem> {
        match outcome {
            Err(corruption) => {
                if self.phase == BinlogScanPhase::Format {
                    // Without a valid format description event, no later event can be parsed.
                    self.phase = BinlogScanPhase::Done;
                }
                self.report_corruption(start, corruption)
            }
            Ok((PositionInTransaction::Begin(event), _)) => {
                self.current_transaction = Some((start, event));
                self.resyncing = false;
                None
            }
            Ok((PositionInTransaction::End(_), class)) => {
                let (start, event) = self.current_transaction.take()?;
                Some(BinlogScanItem::Transaction(ScannedTransaction {
                    gtid: event.gtid,
                    start,
                    end: self.offset,
                    checksum: self.checksummer.finish(),
                    is_original: event.is_original(),
                    original_commit_us: event.original_commit_us,
                    class: class?,
                }))
            }
            Ok((PositionInTransaction::Outside, _)) if event_type == EventType::PREVIOUS_GTIDS => {
                let set = GtidSet::try_from_wire(&self.buffer).ok()?;
                Some(BinlogScanItem::PreviousGtids(set))
            }
            Ok((PositionInTransaction::Outside | PositionInTransaction::Within, _)) => None,
        }
    }

    /// Discards the current transaction and starts resynchronizing. Only the first corruption
    /// before the next valid GTID event is reported.
    fn report_corruption(
        &mut self,
        offset: u64,
        corruption: FileCorruption,
    ) -> Option<BinlogScanItem> {
        let offset = self
            .current_transaction
            .take()
            .map_or(offset, |(start, _)| start);
        self.boundary_parser = TransactionBoundaryParser::new();
        self.classifier = RollbackClassifier::default();
        self.checksummer.finish();
        let first = !std::mem::replace(&mut self.resyncing, true);
        first.then_some(BinlogScanItem::Corruption { offset, corruption })
    }

    /// Reads and checks the rest of an event after its header. Returns `None` if the file ends
    /// inside the event.
    fn read_event_body(
        &mut self,
        header: EventHeader,
        head: &[u8; EventHeader::LEN],
    ) -> Result<Option<EventOutcome>, ScanError> {
        let is_format = header.event_type == EventType::FORMAT_DESCRIPTION;
        let trailer_len = self.algorithm.trailer_len(header.event_type);
        let size = header.event_size as usize;
        let Some(body_len) = size.checked_sub(EventHeader::LEN + trailer_len) else {
            let len = EventHeader::LEN;
            let size = header.event_size;
            self.phase = BinlogScanPhase::Done;
            return Ok(Some(Err(EventError::SizeMismatch { len, size }.into())));
        };
        let mut crc = Hasher::new();
        let cleared = header_for_checksum(header.event_type, header.flags, head);
        crc.update(cleared.as_ref().unwrap_or(head));
        // A GTID set is parsed in full. For other events, the start of the body is enough.
        let buffered_len = match header.event_type {
            EventType::PREVIOUS_GTIDS => body_len.min(GTID_SET_BYTES_MAX),
            _ => body_len.min(HEAD_BYTES),
        };
        if !self.fill_buffer(buffered_len)? {
            return Ok(None);
        }
        crc.update(&self.buffer);
        let outcome = self.classify_event(&header, body_len == buffered_len);
        let mut remaining = body_len - buffered_len;
        while remaining > 0 {
            let chunk = remaining.min(HEAD_BYTES);
            if !self.fill_buffer(chunk)? {
                return Ok(None);
            }
            crc.update(&self.buffer);
            self.checksummer.append_body(&self.buffer);
            remaining -= chunk;
        }
        let mut found = [0; CHECKSUM_LEN];
        if self.fill(&mut found[..trailer_len])? < trailer_len {
            return Ok(None);
        }
        let checksum = found;
        let (found, expected) = (u32::from_le_bytes(found), crc.finalize());
        Ok(Some(if trailer_len > 0 && found != expected {
            // A checksum mismatch takes precedence, because it makes any parse result meaningless.
            Err(EventError::ChecksumMismatch { found, expected }.into())
        } else if is_format {
            // In a file, the format description event has a valid checksum even if other events
            // have none.
            self.apply_format_description(head, checksum)
        } else {
            outcome
        }))
    }

    fn classify_event(&mut self, header: &EventHeader, is_complete: bool) -> EventOutcome {
        let event_type = header.event_type;
        let begins = matches!(event_type, EventType::GTID | EventType::GTID_TAGGED);
        if event_type == EventType::FORMAT_DESCRIPTION || self.resyncing && !begins {
            return Ok((PositionInTransaction::Outside, None));
        }
        if self.phase == BinlogScanPhase::Format {
            return Err(TransactionBoundaryError::OutsideTransaction(event_type).into());
        }
        let step = self.boundary_parser.push_head(header, &self.buffer)?;
        if step == PositionInTransaction::Outside {
            return Ok((step, None));
        }
        self.checksummer.start_event(event_type, &self.buffer);
        let class = self
            .classifier
            .push(event_type, &self.buffer, is_complete, &step);
        Ok((step, class))
    }

    fn apply_format_description(
        &mut self,
        head: &[u8; EventHeader::LEN],
        checksum: [u8; CHECKSUM_LEN],
    ) -> EventOutcome {
        let raw: Bytes = [&head[..], &self.buffer, &checksum].concat().into();
        let format = FormatDescription::parse(raw)?;
        if self.boundary_parser.in_transaction() {
            return Err(
                TransactionBoundaryError::InsideTransaction(EventType::FORMAT_DESCRIPTION).into(),
            );
        }
        self.algorithm = format.algorithm;
        self.server_version = format.server_version;
        self.phase = BinlogScanPhase::Events;
        Ok((PositionInTransaction::Outside, None))
    }

    /// Reads `len` bytes into the buffer, and returns false if the file ends first. The buffer
    /// grows with the bytes actually read, so a corrupt length cannot cause a large allocation.
    fn fill_buffer(&mut self, len: usize) -> Result<bool, ScanError> {
        self.buffer.clear();
        let read = (&mut self.reader)
            .take(len as u64)
            .read_to_end(&mut self.buffer)
            .map_err(|source| ScanError::Read {
                offset: self.offset,
                source,
            })?;
        self.offset += read as u64;
        Ok(read == len)
    }

    fn fill(&mut self, target: &mut [u8]) -> Result<usize, ScanError> {
        let mut len = 0;
        while len < target.len() {
            match self.reader.read(&mut target[len..]) {
                Ok(0) => break,
                Ok(read) => len += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => {
                    let offset = self.offset;
                    return Err(ScanError::Read { offset, source });
                }
            }
        }
        self.offset += len as u64;
        Ok(len)
    }
}
