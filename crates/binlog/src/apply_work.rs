//! Measures how much work a transaction is for a replica's applier: rows, bytes and row events per
//! table.

mod event_heads;

use bytes::Bytes;
use quorate_sql::SqlToken;
use zstd::stream::raw::{DParameter, Decoder, Operation};

use self::event_heads::{EventBodyChunk, StreamingEventParser};
use crate::body::QueryEvent;
use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};
use crate::gtid_event::GtidEvent;
use crate::payload::{TransactionPayload, WINDOW_LOG_MAX};
use crate::row_image::{RowEventHeader, TableMap};
use crate::split_rows::take_event;

/// Number of rows decoded per row event. The event's row count is extrapolated from their size.
const SAMPLED_ROWS: u64 = 64;
/// Size of the buffer through which a compressed transaction is streamed.
const DECOMPRESSED_CHUNK_BYTES: usize = 32 << 10;
/// Minimum duration, in seconds, of a statement that counts as long. The binlog rounds to seconds,
/// so even an instant statement may be recorded as taking one second.
const LONG_STATEMENT_S: u32 = 2;
/// Recorded statement durations from this many seconds on are ignored. A session can set its clock,
/// which makes the recorded duration arbitrary.
const PLAUSIBLE_STATEMENT_S: u32 = 7 * 86_400;

/// The work that one transaction causes on a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionApplyCost {
    /// `CONNECTION_ID()` of the session that committed the transaction, or `None` if the
    /// transaction was replicated from another server.
    pub connection: Option<u32>,
    /// Whether the transaction is DDL or another standalone statement.
    pub is_standalone_statement: bool,
    /// Total run time of the transaction's statements on the primary, in seconds. Counts only
    /// statements that replicas execute again and that took at least two seconds.
    pub long_statements_s: u32,
    /// Schema and name of the table that the last long statement refers to, if that statement is
    /// DDL.
    pub long_statement_table: Option<(String, String)>,
    /// Row changes, in order of first appearance.
    pub changes: Vec<TableRowChangeCounts>,
}

/// The inserts, or the updates and deletes, of one transaction in one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableRowChangeCounts {
    pub schema: String,
    pub table: String,
    /// True for updates and deletes, for which the applier must find the old rows.
    pub needs_lookup: bool,
    /// Number of changed rows. This is an estimate for events with many rows.
    pub rows: u64,
    /// Uncompressed size of the row events.
    pub bytes: u64,
    pub events: u64,
}

/// The size and duration of a transaction, as recorded in its first events.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TransactionOutline {
    /// The size of all its events.
    pub bytes: u64,
    /// The seconds from the start of its first change to its commit, which may include idle time.
    pub duration_s: f64,
}

impl TransactionOutline {
    /// Reads the outline from the first bytes of a transaction with checksums.
    ///
    /// # Errors
    /// If `start` does not begin with a GTID event and the header of another event.
    pub fn read(start: &Bytes) -> Result<Self, EventError> {
        let mut rest = start.clone();
        let gtid = GtidEvent::parse(&take_event(&mut rest, ChecksumAlgorithm::Crc32)?)?;
        // The header has the start of the statement, rounded down to seconds.
        let started_s = f64::from(EventHeader::parse(&rest)?.timestamp) + 0.5;
        Ok(Self {
            bytes: gtid.transaction_length,
            duration_s: (gtid.original_commit_us as f64 / 1e6 - started_s).max(0.0),
        })
    }
}

/// Computes the [`TransactionApplyCost`] of one transaction from chunks of any size, using bounded
/// memory.
pub struct ApplyCostScanner {
    events: StreamingEventParser,
    payload: Option<PayloadDecoder>,
    accumulator: ApplyCostAccumulator,
}

impl ApplyCostScanner {
    #[must_use]
    pub fn new(algorithm: ChecksumAlgorithm) -> Self {
        Self {
            events: StreamingEventParser::new(algorithm),
            payload: None,
            accumulator: ApplyCostAccumulator::default(),
        }
    }

    /// Reads the next bytes of the transaction.
    ///
    /// # Errors
    /// If an event is malformed. [`Self::finish`] then still returns the work found before it.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), EventError> {
        while let Some(piece) = self.events.next(&mut bytes)? {
            match piece {
                EventBodyChunk::Head {
                    event_type: EventType::TRANSACTION_PAYLOAD,
                    body,
                    ..
                } => {
                    let data = TransactionPayload::parse(body)?
                        .zstd_data()
                        .ok_or(MALFORMED_PAYLOAD)?;
                    let payload = self.payload.insert(PayloadDecoder::new()?);
                    payload.push(data, &mut self.accumulator)?;
                }
                EventBodyChunk::Head {
                    event_type,
                    body,
                    body_len,
                } => {
                    self.payload = None;
                    self.accumulator.add_event(event_type, body, body_len)?;
                }
                EventBodyChunk::Continuation(data) => {
                    if let Some(payload) = &mut self.payload {
                        payload.push(data, &mut self.accumulator)?;
                    }
                }
            }
        }
        Ok(())
    }

    #[must_use]
    pub fn finish(self) -> TransactionApplyCost {
        self.accumulator.work
    }
}

const MALFORMED_PAYLOAD: EventError = EventError::Malformed("compressed transaction");

/// Streaming decompressor for the events inside a `Transaction_payload` event.
struct PayloadDecoder {
    decoder: Decoder<'static>,
    chunk: Vec<u8>,
    events: StreamingEventParser,
}

impl PayloadDecoder {
    fn new() -> Result<Self, EventError> {
        let mut decoder = Decoder::new().map_err(|_| MALFORMED_PAYLOAD)?;
        let window = DParameter::WindowLogMax(WINDOW_LOG_MAX);
        decoder
            .set_parameter(window)
            .map_err(|_| MALFORMED_PAYLOAD)?;
        Ok(Self {
            decoder,
            chunk: vec![0; DECOMPRESSED_CHUNK_BYTES],
            events: StreamingEventParser::new(ChecksumAlgorithm::Off),
        })
    }

    fn push(
        &mut self,
        mut data: &[u8],
        accumulator: &mut ApplyCostAccumulator,
    ) -> Result<(), EventError> {
        loop {
            let step = self.decoder.run_on_buffers(data, &mut self.chunk);
            let step = step.map_err(|_| MALFORMED_PAYLOAD)?;
            data = &data[step.bytes_read..];
            let mut bytes = &self.chunk[..step.bytes_written];
            while let Some(piece) = self.events.next(&mut bytes)? {
                if let EventBodyChunk::Head {
                    event_type,
                    body,
                    body_len,
                } = piece
                {
                    accumulator.add_event(event_type, body, body_len)?;
                }
            }
            if data.is_empty() && step.bytes_written < self.chunk.len() {
                return Ok(());
            }
        }
    }
}

/// Accumulates the [`TransactionApplyCost`] of a transaction, event by event.
#[derive(Default)]
struct ApplyCostAccumulator {
    work: TransactionApplyCost,
    is_original: bool,
    has_begun: bool,
    /// The latest table map for each table id.
    maps: Vec<TableMap>,
}

impl ApplyCostAccumulator {
    /// Adds one event to the totals. `body` is a prefix of the event body, whose full length is
    /// `body_len`.
    fn add_event(
        &mut self,
        event_type: EventType,
        body: &[u8],
        body_len: usize,
    ) -> Result<(), EventError> {
        match event_type {
            EventType::GTID | EventType::GTID_TAGGED => {
                self.is_original = GtidEvent::parse_body(event_type, body)?.is_original();
            }
            EventType::QUERY => self.add_statement(body)?,
            EventType::TABLE_MAP => {
                let map = TableMap::parse(body)?;
                self.maps.retain(|existing| existing.id != map.id);
                self.maps.push(map);
            }
            EventType::WRITE_ROWS
            | EventType::UPDATE_ROWS
            | EventType::PARTIAL_UPDATE_ROWS
            | EventType::DELETE_ROWS => self.add_rows(event_type, body, body_len)?,
            _ => {}
        }
        Ok(())
    }

    fn add_statement(&mut self, body: &[u8]) -> Result<(), EventError> {
        let query = QueryEvent::parse_body(body)?;
        // Statements that only open or close a transaction record the duration of the statement
        // that triggered them, not their own.
        let is_framing = matches!(query.text, b"BEGIN" | b"COMMIT")
            || query.text.starts_with(b"XA ")
            || query.text.starts_with(b"SAVEPOINT ")
            || query.text.ends_with(b" START TRANSACTION");
        let work = &mut self.work;
        if !std::mem::replace(&mut self.has_begun, true) {
            work.connection = Some(Cursor::new(body).u32()?).filter(|_| self.is_original);
            work.is_standalone_statement = !is_framing;
        }
        if !is_framing && (LONG_STATEMENT_S..PLAUSIBLE_STATEMENT_S).contains(&query.exec_time_s) {
            work.long_statements_s = work.long_statements_s.saturating_add(query.exec_time_s);
            work.long_statement_table = ddl_table(&query);
        }
        Ok(())
    }

    fn add_rows(
        &mut self,
        event_type: EventType,
        body: &[u8],
        body_len: usize,
    ) -> Result<(), EventError> {
        let mut cursor = Cursor::new(body);
        let head = RowEventHeader::parse(event_type, &mut cursor)?;
        let map = self.maps.iter().rev().find(|map| map.id == head.table_id);
        let map = map.ok_or(EventError::Malformed("table id"))?;
        let bytes = cursor.rest().len() + (body_len - body.len());
        let rows = estimate_rows(event_type, map, &head, cursor, bytes as u64);

        let schema = String::from_utf8_lossy(&map.schema);
        let table = String::from_utf8_lossy(&map.name);
        let needs_lookup = event_type != EventType::WRITE_ROWS;
        let changes = &mut self.work.changes;
        let existing = changes.iter().rposition(|existing| {
            existing.needs_lookup == needs_lookup
                && existing.table == table
                && existing.schema == schema
        });
        let index = existing.unwrap_or_else(|| {
            changes.push(TableRowChangeCounts {
                schema: schema.into_owned(),
                table: table.into_owned(),
                needs_lookup,
                ..TableRowChangeCounts::default()
            });
            changes.len() - 1
        });
        changes[index].rows += rows;
        changes[index].bytes += bytes as u64;
        changes[index].events += 1;
        Ok(())
    }
}

/// Estimates the number of rows in `bytes` bytes of row images by sampling the first rows, which
/// `cursor` holds.
fn estimate_rows(
    event_type: EventType,
    map: &TableMap,
    head: &RowEventHeader<'_>,
    mut cursor: Cursor<'_>,
    bytes: u64,
) -> u64 {
    let skip_row = |cursor: &mut Cursor<'_>| -> Result<(), EventError> {
        map.skip_row(cursor, head.present, None)?;
        let Some(present) = head.present_after else {
            return Ok(());
        };
        map.skip_partial_json_bits(event_type, cursor)?;
        map.skip_row(cursor, present, None)
    };
    let available = cursor.rest().len();
    let (mut rows, mut sampled_bytes) = (0, 0);
    while rows < SAMPLED_ROWS && !cursor.is_empty() && skip_row(&mut cursor).is_ok() {
        rows += 1;
        sampled_bytes = (available - cursor.rest().len()) as u64;
    }
    (rows * bytes).checked_div(sampled_bytes).unwrap_or(1)
}

/// Returns the schema and table named in `ALTER TABLE t`, `OPTIMIZE TABLE t`, `CREATE INDEX i ON t`
/// and similar DDL.
fn ddl_table(query: &QueryEvent<'_>) -> Option<(String, String)> {
    /// Number of leading tokens that are searched for the keyword before the table name.
    const TOKENS_MAX: usize = 16;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut tokens = query.tokens().take(TOKENS_MAX);
    tokens.find(|token| token.is_any(&["TABLE", "ON"]))?;
    let first = tokens.find(|token| !token.is_any(&["IF", "NOT", "EXISTS"]))?;
    let first = text(&first.identifier()?);
    match tokens.next() {
        Some(SqlToken::Symbol(b'.')) => Some((first, text(&tokens.next()?.identifier()?))),
        _ => Some((text(query.schema), first)),
    }
}

#[cfg(test)]
mod tests;
