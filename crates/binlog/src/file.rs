//! Streaming scanner for binlog files, which reports their transactions and any corruption.

use std::io::{self, Read};

use bytes::Bytes;
use crc32fast::Hasher;
use quorate_types::{Gtid, GtidSet};

use crate::boundary::{AssembleError, Assembler, Step};
use crate::checksum::{Checksummer, HEAD_BYTES};
use crate::classify::{Class, Classifier};
use crate::event::{
    CHECKSUM_LEN, ChecksumAlgorithm, EventError, EventHeader, EventType, plain_head,
};
use crate::format::FormatDescription;
use crate::gtid_event::GtidEvent;

/// The magic number at the start of an unencrypted binlog file.
pub const MAGIC: [u8; 4] = [0xfe, b'b', b'i', b'n'];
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
pub enum Damage {
    #[error("binlog file ends in the middle of an event or transaction")]
    Torn,
    #[error("file does not start with the binlog magic number")]
    Magic,
    #[error(transparent)]
    Event(#[from] EventError),
    #[error(transparent)]
    Order(#[from] AssembleError),
}

/// A complete, intact transaction found in a binlog file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScannedTransaction {
    pub gtid: Gtid,
    /// File offset at which the transaction's GTID event starts.
    pub start: u64,
    /// File offset at which the transaction's last event ends.
    pub end: u64,
    /// Content checksum of the transaction; see [`Checksummer`].
    pub checksum: u32,
    /// Whether the server that wrote the file was the first to commit the transaction. A
    /// transaction that it applied as a replica has a different checksum than on the original
    /// server.
    pub is_original: bool,
    pub class: Class,
}

/// An item that [`FileScanner`] finds in a binlog file. Items are returned in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    PreviousGtids(GtidSet),
    Transaction(ScannedTransaction),
    /// The file is corrupt from `offset` on, and intact before it. If event boundaries can still be
    /// followed, the scan resumes at the next GTID event, so later items show whether anything was
    /// lost.
    Damage {
        offset: u64,
        damage: Damage,
    },
}

/// Scans a binlog file from its start, and verifies the checksum of every event.
///
/// The scanner buffers at most [`HEAD_BYTES`] of an event, except for the GTID set of a
/// `Previous_gtids` event. It counts offsets itself, because the positions in event headers have
/// only 32 bits.
pub struct FileScanner<R> {
    reader: R,
    offset: u64,
    algorithm: ChecksumAlgorithm,
    server_version: String,
    phase: Phase,
    /// Whether the scanner is skipping events from a corruption to the next GTID event.
    resyncing: bool,
    assembler: Assembler,
    checksummer: Checksummer,
    classifier: Classifier,
    /// Start offset and GTID event of the current transaction.
    open: Option<(u64, GtidEvent)>,
    buffer: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Magic,
    Format,
    Events,
    Done,
}

/// Result of scanning one event: its position in the transaction and, if it ends one, that
/// transaction's class.
type Passed = Result<(Step, Option<Class>), Damage>;

impl<R: Read> FileScanner<R> {
    pub fn new(reader: R) -> Self {
        Self {
            reader,
            offset: 0,
            algorithm: ChecksumAlgorithm::Off,
            server_version: String::new(),
            phase: Phase::Magic,
            resyncing: false,
            assembler: Assembler::new(),
            checksummer: Checksummer::new(),
            classifier: Classifier::default(),
            open: None,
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
    pub fn written_by(&self) -> (&str, ChecksumAlgorithm) {
        (&self.server_version, self.algorithm)
    }

    /// Returns the next item, or `None` at the end of the file.
    ///
    /// # Errors
    /// If the reader fails or the file is encrypted.
    pub fn next_found(&mut self) -> Result<Option<Found>, ScanError> {
        loop {
            let found = match self.phase {
                Phase::Done => return Ok(None),
                Phase::Magic => self.magic()?,
                Phase::Format | Phase::Events => self.event()?,
            };
            if found.is_some() {
                return Ok(found);
            }
        }
    }

    fn magic(&mut self) -> Result<Option<Found>, ScanError> {
        let mut magic = [0; MAGIC.len()];
        let len = self.fill(&mut magic)?;
        if magic == MAGIC_ENCRYPTED {
            return Err(ScanError::Encrypted);
        }
        if magic == MAGIC {
            self.phase = Phase::Format;
            return Ok(None);
        }
        let damage = if len < MAGIC.len() {
            Damage::Torn
        } else {
            Damage::Magic
        };
        self.offset = 0;
        self.phase = Phase::Done;
        Ok(Some(Found::Damage { offset: 0, damage }))
    }

    fn event(&mut self) -> Result<Option<Found>, ScanError> {
        let start = self.offset;
        let mut head = [0; EventHeader::LEN];
        let len = self.fill(&mut head)?;
        if len == 0 {
            // A file with only the magic number was being created when the server stopped.
            let torn = self.open.is_some() || self.phase == Phase::Format;
            self.phase = Phase::Done;
            return Ok(torn.then(|| self.damaged(start, Damage::Torn)).flatten());
        }
        let header = match EventHeader::parse(&head[..len]) {
            Ok(header) => header,
            Err(error) => {
                self.phase = Phase::Done;
                let torn = len < head.len();
                let damage = if torn { Damage::Torn } else { error.into() };
                return Ok(self.damaged(start, damage));
            }
        };
        let Some(passed) = self.pass(header, &head)? else {
            self.phase = Phase::Done;
            return Ok(self.damaged(start, Damage::Torn));
        };
        Ok(self.conclude(start, header.event_type, passed))
    }

    fn conclude(&mut self, start: u64, event_type: EventType, passed: Passed) -> Option<Found> {
        match passed {
            Err(damage) => {
                if self.phase == Phase::Format {
                    // Without a valid format description event, no later event can be parsed.
                    self.phase = Phase::Done;
                }
                self.damaged(start, damage)
            }
            Ok((Step::Begin(event), _)) => {
                self.open = Some((start, event));
                self.resyncing = false;
                None
            }
            Ok((Step::End(_), class)) => {
                let (start, event) = self.open.take()?;
                Some(Found::Transaction(ScannedTransaction {
                    gtid: event.gtid,
                    start,
                    end: self.offset,
                    checksum: self.checksummer.finish(),
                    is_original: event.is_original(),
                    class: class?,
                }))
            }
            Ok((Step::Outside, _)) if event_type == EventType::PREVIOUS_GTIDS => {
                let set = GtidSet::try_from_wire(&self.buffer).ok()?;
                Some(Found::PreviousGtids(set))
            }
            Ok((Step::Outside | Step::Within, _)) => None,
        }
    }

    /// Discards the current transaction and starts resynchronizing. Only the first corruption
    /// before the next valid GTID event is reported.
    fn damaged(&mut self, offset: u64, damage: Damage) -> Option<Found> {
        let offset = self.open.take().map_or(offset, |(start, _)| start);
        self.assembler = Assembler::new();
        self.classifier = Classifier::default();
        self.checksummer.finish();
        let first = !std::mem::replace(&mut self.resyncing, true);
        first.then_some(Found::Damage { offset, damage })
    }

    /// Reads and checks the rest of an event after its header. Returns `None` if the file ends
    /// inside the event.
    fn pass(
        &mut self,
        header: EventHeader,
        head: &[u8; EventHeader::LEN],
    ) -> Result<Option<Passed>, ScanError> {
        let is_format = header.event_type == EventType::FORMAT_DESCRIPTION;
        let reserved = self.algorithm.reserved(header.event_type);
        let size = header.event_size as usize;
        let Some(body_len) = size.checked_sub(EventHeader::LEN + reserved) else {
            let len = EventHeader::LEN;
            let size = header.event_size;
            self.phase = Phase::Done;
            return Ok(Some(Err(EventError::Size { len, size }.into())));
        };
        let mut crc = Hasher::new();
        let plain = plain_head(header.event_type, header.flags, head);
        crc.update(plain.as_ref().unwrap_or(head));
        // A GTID set is parsed in full. For other events, the start of the body is enough.
        let held = match header.event_type {
            EventType::PREVIOUS_GTIDS => body_len.min(GTID_SET_BYTES_MAX),
            _ => body_len.min(HEAD_BYTES),
        };
        if !self.fill_buffer(held)? {
            return Ok(None);
        }
        crc.update(&self.buffer);
        let judged = self.judge(&header, body_len == held);
        let mut left = body_len - held;
        while left > 0 {
            let chunk = left.min(HEAD_BYTES);
            if !self.fill_buffer(chunk)? {
                return Ok(None);
            }
            crc.update(&self.buffer);
            self.checksummer.go_on(&self.buffer);
            left -= chunk;
        }
        let mut found = [0; CHECKSUM_LEN];
        if self.fill(&mut found[..reserved])? < reserved {
            return Ok(None);
        }
        let checksum = found;
        let (found, expected) = (u32::from_le_bytes(found), crc.finalize());
        Ok(Some(if reserved > 0 && found != expected {
            // A checksum mismatch takes precedence, because it makes any parse result meaningless.
            Err(EventError::Checksum { found, expected }.into())
        } else if is_format {
            // In a file, the format description event has a valid checksum even if other events
            // have none.
            self.format(head, checksum)
        } else {
            judged
        }))
    }

    fn judge(&mut self, header: &EventHeader, whole: bool) -> Passed {
        let event_type = header.event_type;
        let begins = matches!(event_type, EventType::GTID | EventType::GTID_TAGGED);
        if event_type == EventType::FORMAT_DESCRIPTION || self.resyncing && !begins {
            return Ok((Step::Outside, None));
        }
        if self.phase == Phase::Format {
            return Err(AssembleError::Outside(event_type).into());
        }
        let step = self.assembler.push_head(header, &self.buffer)?;
        if step == Step::Outside {
            return Ok((step, None));
        }
        self.checksummer.start(event_type, &self.buffer);
        let class = self.classifier.push(event_type, &self.buffer, whole, &step);
        Ok((step, class))
    }

    fn format(&mut self, head: &[u8; EventHeader::LEN], checksum: [u8; CHECKSUM_LEN]) -> Passed {
        let raw: Bytes = [&head[..], &self.buffer, &checksum].concat().into();
        let format = FormatDescription::parse(raw)?;
        if self.assembler.in_transaction() {
            return Err(AssembleError::Inside(EventType::FORMAT_DESCRIPTION).into());
        }
        self.algorithm = format.algorithm;
        self.server_version = format.server_version;
        self.phase = Phase::Events;
        Ok((Step::Outside, None))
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
