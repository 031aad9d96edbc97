//! Builds binlog events and files in the format that MySQL writes, for simulated servers, for tests
//! and for the few events that Quorate generates itself.

use bytes::Bytes;
use quorate_types::{Gtid, GtidSet};

use crate::event::{ChecksumAlgorithm, EventHeader, EventType};
use crate::file::MAGIC;
use crate::frame::{encode_event, put_lenenc};

/// Type and metadata of a column in a `Table_map` event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    Int,
    BigInt,
    /// `VARCHAR` with the given maximum length in bytes.
    Varchar(u16),
    /// `TINYBLOB`, whose values have a one-byte length prefix.
    TinyBlob,
}

/// Builds the binlog events of one server. The events have no file position; [`InMemoryBinlogFileBuilder`]
/// assigns one.
#[derive(Clone, Copy, Debug)]
pub struct EventBuilder {
    pub server_id: u32,
    pub timestamp: u32,
    /// Immediate commit timestamp to write into GTID events, in microseconds.
    pub commit_us: u64,
    /// Original commit timestamp in microseconds, if another server committed the transaction
    /// first.
    pub original_commit_us: Option<u64>,
    /// Connection id to write into `QUERY` events.
    pub connection: u32,
    pub algorithm: ChecksumAlgorithm,
}

impl EventBuilder {
    #[must_use]
    pub fn new(server_id: u32) -> Self {
        Self {
            server_id,
            timestamp: 0,
            commit_us: 1,
            original_commit_us: None,
            connection: 0,
            algorithm: ChecksumAlgorithm::Crc32,
        }
    }

    /// Builds an event with an arbitrary type and body.
    #[must_use]
    pub fn event(&self, event_type: EventType, flags: u16, body: &[u8]) -> Bytes {
        let header = EventHeader {
            timestamp: self.timestamp,
            event_type,
            server_id: self.server_id,
            event_size: 0,
            log_pos: 0,
            flags,
        };
        encode_event(header, body, self.algorithm)
    }

    /// Builds the format description event that starts a binlog file. `version` is truncated to 50
    /// bytes.
    #[must_use]
    pub fn format_description(&self, version: &str, flags: u16) -> Bytes {
        self.format_with_types(version, flags, usize::MAX)
    }

    /// Builds the format description event of a server that knows `types` event types: 41 before
    /// MySQL 8.3, and 42 since.
    #[must_use]
    pub fn format_with_types(&self, version: &str, flags: u16, types: usize) -> Bytes {
        // Post-header length of each event type. Parsers of binlog version 4 use their built-in
        // lengths instead.
        const POST_HEADERS: [u8; 42] = [
            0, 13, 0, 8, 0, 0, 0, 0, 4, 0, 4, 0, 0, 0, 99, 0, 4, 26, 8, 0, 0, 0, 0, 0, 0, 2, 0, 0,
            0, 10, 10, 10, 42, 42, 0, 18, 52, 0, 10, 40, 0, 0,
        ];
        let mut body = vec![4, 0];
        let mut text = [0; 50];
        let len = version.len().min(text.len());
        text[..len].copy_from_slice(&version.as_bytes()[..len]);
        body.extend_from_slice(&text);
        body.extend_from_slice(&self.timestamp.to_le_bytes());
        body.push(EventHeader::LEN as u8);
        body.extend_from_slice(&POST_HEADERS[..types.min(POST_HEADERS.len())]);
        body.push((self.algorithm == ChecksumAlgorithm::Crc32).into());
        self.event(EventType::FORMAT_DESCRIPTION, flags, &body)
    }

    /// Builds a `Previous_gtids` event, which lists the GTIDs in all earlier binlog files.
    #[must_use]
    pub fn previous_gtids(&self, set: &GtidSet) -> Bytes {
        let flags = crate::event::FLAG_IGNORABLE;
        self.event(EventType::PREVIOUS_GTIDS, flags, &set.to_wire())
    }

    /// Builds the GTID event that starts a transaction. Uses the tagged format if the GTID has a
    /// tag.
    #[must_use]
    pub fn gtid(&self, gtid: Gtid, last_committed: i64, sequence_number: i64) -> Bytes {
        if gtid.source.tag.is_empty() {
            self.untagged_gtid(gtid, last_committed, sequence_number)
        } else {
            self.tagged_gtid(gtid, last_committed, sequence_number)
        }
    }

    fn untagged_gtid(&self, gtid: Gtid, last_committed: i64, sequence_number: i64) -> Bytes {
        let mut body = vec![0];
        body.extend_from_slice(&gtid.source.uuid.0);
        body.extend_from_slice(&gtid.sequence.to_le_bytes());
        body.push(2);
        body.extend_from_slice(&last_committed.to_le_bytes());
        body.extend_from_slice(&sequence_number.to_le_bytes());
        let has_original = u64::from(self.original_commit_us.is_some()) << 55;
        let times = [Some(self.commit_us | has_original), self.original_commit_us];
        for us in times.into_iter().flatten() {
            body.extend_from_slice(&us.to_le_bytes()[..7]);
        }
        put_lenenc(&mut body, 0);
        body.extend_from_slice(&90_704_u32.to_le_bytes());
        self.event(EventType::GTID, 0, &body)
    }

    fn tagged_gtid(&self, gtid: Gtid, last_committed: i64, sequence_number: i64) -> Bytes {
        let mut fields = vec![];
        let mut field = |number: u64, values: &[u64]| {
            put_varlen(&mut fields, number);
            for value in values {
                put_varlen(&mut fields, *value);
            }
        };
        field(0, &[0]);
        field(1, &gtid.source.uuid.0.map(u64::from));
        field(2, &[gtid.sequence << 1]);
        let tag = gtid.source.tag.as_str();
        field(3, &[tag.len() as u64]);
        fields.extend_from_slice(tag.as_bytes());
        let mut field = |number: u64, value: u64| {
            put_varlen(&mut fields, number);
            put_varlen(&mut fields, value);
        };
        field(4, (last_committed as u64) << 1);
        field(5, (sequence_number as u64) << 1);
        field(6, self.commit_us);
        if let Some(us) = self.original_commit_us {
            field(7, us);
        }
        field(8, 0);
        field(9, 90_704);
        // Message header: version, total size (below 2^14, so two bytes are enough) and last
        // mandatory field.
        let mut body = vec![2];
        let size = (fields.len() + 4) as u64;
        body.extend_from_slice(&(size << 2 | 1).to_le_bytes()[..2]);
        body.push(11 << 1);
        body.extend_from_slice(&fields);
        self.event(EventType::GTID_TAGGED, 0, &body)
    }

    /// Builds a `QUERY` event. Pass `ddl_xid` for an atomic DDL statement.
    #[must_use]
    pub fn query(&self, schema: &str, text: &str, ddl_xid: Option<u64>) -> Bytes {
        let mut variables = vec![0, 0, 0, 0, 0];
        if let Some(xid) = ddl_xid {
            variables.push(17);
            variables.extend_from_slice(&xid.to_le_bytes());
        }
        self.query_with_variables(&variables, schema, text.as_bytes())
    }

    /// Builds a `QUERY` event with the given encoded status variables.
    pub(crate) fn query_with_variables(
        &self,
        variables: &[u8],
        schema: &str,
        text: &[u8],
    ) -> Bytes {
        let mut body = self.connection.to_le_bytes().to_vec();
        // Execution time in seconds.
        body.extend_from_slice(&[0; 4]);
        body.push(schema.len() as u8);
        body.extend_from_slice(&[0, 0]);
        body.extend_from_slice(&(variables.len() as u16).to_le_bytes());
        body.extend_from_slice(variables);
        body.extend_from_slice(schema.as_bytes());
        body.push(0);
        body.extend_from_slice(text);
        self.event(EventType::QUERY, 0, &body)
    }

    /// Builds a `BEGIN` statement with the default `sql_mode`.
    #[must_use]
    pub fn begin(&self, schema: &str) -> Bytes {
        self.begin_with_variables(schema, &[])
    }

    /// Like [`Self::begin`], for a session with the proxy's commit mark.
    #[must_use]
    pub fn marked_begin(&self, schema: &str) -> Bytes {
        // The collations of the client, the connection and the server.
        self.begin_with_variables(schema, &[4, 241, 0, 255, 0, 255, 0])
    }

    fn begin_with_variables(&self, schema: &str, more: &[u8]) -> Bytes {
        const DEFAULT_SQL_MODE: u64 = 0x45a0_0020;
        let variables = [&[1][..], &DEFAULT_SQL_MODE.to_le_bytes(), more].concat();
        self.query_with_variables(&variables, schema, b"BEGIN")
    }

    /// Builds a `Table_map` event, which defines the table that row events refer to by `table_id`.
    #[must_use]
    pub fn table_map(
        &self,
        table_id: u64,
        schema: &str,
        table: &str,
        columns: &[ColumnType],
    ) -> Bytes {
        let mut body = table_id.to_le_bytes()[..6].to_vec();
        body.extend_from_slice(&[1, 0]);
        for name in [schema, table] {
            body.push(name.len() as u8);
            body.extend_from_slice(name.as_bytes());
            body.push(0);
        }
        put_lenenc(&mut body, columns.len() as u64);
        let mut metadata = vec![];
        for column in columns {
            body.push(match column {
                ColumnType::Int => 3,
                ColumnType::BigInt => 8,
                ColumnType::Varchar(_) => 15,
                ColumnType::TinyBlob => 252,
            });
            match column {
                ColumnType::Varchar(bytes) => metadata.extend_from_slice(&bytes.to_le_bytes()),
                ColumnType::TinyBlob => metadata.push(1),
                ColumnType::Int | ColumnType::BigInt => {}
            }
        }
        put_lenenc(&mut body, metadata.len() as u64);
        body.extend_from_slice(&metadata);
        body.resize(body.len() + columns.len().div_ceil(8), 0xff);
        self.event(EventType::TABLE_MAP, 0, &body)
    }

    /// Builds a `Write_rows` event from encoded row images. `last` marks the last row event of the
    /// statement.
    #[must_use]
    pub fn write_rows(&self, table_id: u64, columns: usize, rows: &[u8], last: bool) -> Bytes {
        self.rows(EventType::WRITE_ROWS, table_id, columns, rows, last)
    }

    /// Builds a row event of any type from encoded row images. An update has two images per row.
    #[must_use]
    pub fn rows(
        &self,
        event_type: EventType,
        table_id: u64,
        columns: usize,
        rows: &[u8],
        last: bool,
    ) -> Bytes {
        let mut body = table_id.to_le_bytes()[..6].to_vec();
        body.extend_from_slice(&[last.into(), 0, 2, 0]);
        put_lenenc(&mut body, columns as u64);
        let images = 1 + usize::from(event_type == EventType::UPDATE_ROWS);
        body.resize(body.len() + columns.div_ceil(8) * images, 0xff);
        body.extend_from_slice(rows);
        self.event(event_type, 0, &body)
    }

    /// Builds the `Xid` event that commits a storage engine transaction.
    #[must_use]
    pub fn xid(&self, xid: u64) -> Bytes {
        self.event(EventType::XID, 0, &xid.to_le_bytes())
    }

    /// Builds the `ROTATE` event that ends a binlog file and names the next one.
    #[must_use]
    pub fn rotate(&self, next_file: &str) -> Bytes {
        let mut body = 4_u64.to_le_bytes().to_vec();
        body.extend_from_slice(next_file.as_bytes());
        self.event(EventType::ROTATE, 0, &body)
    }

    /// Builds a complete transaction that inserts one encoded row into `app.t`.
    #[must_use]
    pub fn insert(&self, gtid: Gtid, clock: i64, xid: u64, row: &[u8]) -> Vec<Bytes> {
        vec![
            self.gtid(gtid, clock - 1, clock),
            self.query("", "BEGIN", None),
            self.table_map(
                100,
                "app",
                "t",
                &[ColumnType::Int, ColumnType::Varchar(255)],
            ),
            self.write_rows(100, 2, row, true),
            self.xid(xid),
        ]
    }
}

/// Builds a binlog file in memory: the magic number, followed by events with correct end positions.
#[derive(Clone, Debug)]
pub struct InMemoryBinlogFileBuilder {
    events: EventBuilder,
    bytes: Vec<u8>,
}

impl InMemoryBinlogFileBuilder {
    /// Starts a file as MySQL does, with a format description event and a `Previous_gtids` event.
    #[must_use]
    pub fn new(events: EventBuilder, previous: &GtidSet) -> Self {
        Self::with_format(events, &events.format_description("9.7.4", 0), previous)
    }

    /// Starts a file with the given format description event, followed by a `Previous_gtids` event.
    #[must_use]
    pub fn with_format(events: EventBuilder, format: &Bytes, previous: &GtidSet) -> Self {
        let mut file = Self {
            events,
            bytes: MAGIC.to_vec(),
        };
        file.push(format);
        file.push(&events.previous_gtids(previous));
        file
    }

    /// Appends an event, setting its end position. Returns the offset at which the event starts.
    ///
    /// # Panics
    /// If `event` is too short to be an event.
    pub fn push(&mut self, event: &Bytes) -> u64 {
        let start = self.bytes.len();
        let mut header = EventHeader::parse(event).expect("event should have a complete header");
        header.log_pos = (start + event.len()) as u32;
        let checksum = self.events.algorithm.trailer_len(header.event_type);
        let body = &event[EventHeader::LEN..event.len() - checksum];
        self.bytes
            .extend_from_slice(&encode_event(header, body, self.events.algorithm));
        start as u64
    }

    /// Appends events, and returns the offset at which the first one starts.
    pub fn extend(&mut self, events: &[Bytes]) -> u64 {
        let start = self.bytes.len() as u64;
        for event in events {
            self.push(event);
        }
        start
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

fn put_varlen(out: &mut Vec<u8>, value: u64) {
    let bits = (u64::BITS - value.leading_zeros()).max(1) as usize;
    let len = bits.div_ceil(7).min(9);
    if len == 9 {
        out.push(0xff);
        out.extend_from_slice(&value.to_le_bytes());
        return;
    }
    let marked = (u128::from(value) << len) | ((1 << (len - 1)) - 1);
    out.extend_from_slice(&marked.to_le_bytes()[..len]);
}

/// Returns a fixed GTID for tests that do not depend on its value.
#[cfg(test)]
pub(crate) fn any_gtid() -> Gtid {
    "3e11fa47-71ca-11e1-9e33-c80aa9429562:1".parse().unwrap()
}
