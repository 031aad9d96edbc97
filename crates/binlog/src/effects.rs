//! Counts the rows that a transaction changed. The proxy uses the counts to reconstruct the OK
//! response (affected rows, last insert id) of a statement whose server was lost after the commit.

use std::collections::BTreeMap;
use std::io::Read;

use crate::body::QueryEvent;
use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};
use crate::origin::next_event;
use crate::payload::TransactionPayload;
use crate::row_image::{RowEventHeader, TableMap};

/// Maximum decompressed size of a compressed transaction, which is held in memory.
const DECOMPRESSED_BYTES_MAX: u64 = 16 << 20;

/// The effects of a transaction that determine the server's response to its statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionChangeSummary {
    /// Default schema, which applies to unqualified table names in the statement.
    pub schema: Vec<u8>,
    /// Whether the transaction is a standalone statement without row events, such as DDL or an
    /// account statement.
    pub is_ddl: bool,
    /// The tables that the statement could write to, including those without changed rows.
    pub tables: Vec<TableAffectedRows>,
}

/// The number of rows that a transaction inserted, updated and deleted in one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableAffectedRows {
    pub schema: Vec<u8>,
    pub name: Vec<u8>,
    pub column_count: usize,
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
    /// Whether the counts may include rows changed by foreign key cascades, which MySQL does not
    /// report as affected rows.
    pub may_cascade: bool,
    /// The integers of the first inserted or updated row by column, each read as signed and as unsigned. Those of an
    /// updated row are its new values.
    pub first_row_integers: BTreeMap<usize, [u64; 2]>,
}

impl TableAffectedRows {
    #[must_use]
    pub fn is_table(&self, schema: &[u8], name: &[u8]) -> bool {
        (&*self.schema, &*self.name) == (schema, name)
    }

    #[must_use]
    pub fn column_count(&self) -> usize {
        self.column_count
    }

    #[must_use]
    pub fn schema(&self) -> &[u8] {
        &self.schema
    }

    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns an integer column of the first inserted or updated row, encoded like the last insert id of an
    /// OK packet. `column` is zero-based.
    #[must_use]
    pub fn first_insert_id(&self, column: usize, is_unsigned: bool) -> Option<u64> {
        Some(self.first_row_integers.get(&column)?[usize::from(is_unsigned)])
    }
}

impl TransactionChangeSummary {
    /// Parses a complete transaction in binlog format.
    ///
    /// # Errors
    /// If an event is malformed or does not record its row changes, as with
    /// `binlog_format=STATEMENT`.
    pub fn parse(events: &[u8], algorithm: ChecksumAlgorithm) -> Result<Self, EventError> {
        let mut parser = ChangeSummaryParser::default();
        parser.parse_events(events, algorithm)?;
        match parser.is_complete {
            true => Ok(parser.effects),
            false => Err(EventError::Truncated),
        }
    }
}

#[derive(Default)]
struct ChangeSummaryParser {
    effects: TransactionChangeSummary,
    /// The map of each table in `effects`.
    maps: Vec<TableMap>,
    has_begun: bool,
    is_decompressed: bool,
    is_complete: bool,
}

impl ChangeSummaryParser {
    fn parse_events(
        &mut self,
        mut rest: &[u8],
        algorithm: ChecksumAlgorithm,
    ) -> Result<(), EventError> {
        while !rest.is_empty() {
            let (len, size) = (rest.len(), EventHeader::parse(rest)?.event_size);
            if size as usize > len {
                return Err(EventError::SizeMismatch { len, size });
            }
            let (event_type, body) = next_event(&mut rest, algorithm)?;
            match event_type {
                _ if self.is_complete => {
                    return Err(EventError::Malformed(
                        "event after the end of the transaction",
                    ));
                }
                EventType::GTID | EventType::GTID_TAGGED | EventType::ROWS_QUERY => {}
                // MySQL may log these context events before an account statement, which does not
                // use them.
                EventType::INTVAR | EventType::RAND | EventType::USER_VAR if !self.has_begun => {}
                EventType::QUERY => self.parse_query(&QueryEvent::parse_body(body)?)?,
                EventType::TABLE_MAP => self.parse_table_map(body)?,
                EventType::WRITE_ROWS | EventType::UPDATE_ROWS | EventType::DELETE_ROWS => {
                    self.parse_rows(event_type, body)?;
                }
                EventType::XID => self.is_complete = true,
                EventType::TRANSACTION_PAYLOAD if !self.is_decompressed => {
                    self.parse_payload(body)?
                }
                found => {
                    let expected = EventType::XID;
                    return Err(EventError::UnexpectedType { expected, found });
                }
            }
        }
        Ok(())
    }

    fn parse_query(&mut self, query: &QueryEvent<'_>) -> Result<(), EventError> {
        if self.has_begun {
            return Err(EventError::Malformed(
                "statement inside a row-based transaction",
            ));
        }
        self.has_begun = true;
        self.effects.schema = query.schema.to_vec();
        self.effects.is_ddl = query.text != b"BEGIN";
        self.is_complete = self.effects.is_ddl;
        Ok(())
    }

    fn parse_payload(&mut self, body: &[u8]) -> Result<(), EventError> {
        let unreadable = |_| EventError::Malformed("compressed transaction");
        let decompressed = TransactionPayload::parse(body)?
            .decompress()
            .map_err(unreadable)?;
        let mut events = Vec::new();
        let bound = DECOMPRESSED_BYTES_MAX + 1;
        let len = decompressed.take(bound).read_to_end(&mut events);
        if len.map_err(unreadable)? as u64 == bound {
            return Err(EventError::Malformed("decompressed size (too large)"));
        }
        self.is_decompressed = true;
        self.parse_events(&events, ChecksumAlgorithm::Off)
    }

    fn parse_table_map(&mut self, body: &[u8]) -> Result<(), EventError> {
        let map = TableMap::parse(body)?;
        let tables = &mut self.effects.tables;
        // Each statement of a transaction logs the table map again.
        if !self.maps.contains(&map) {
            tables.push(TableAffectedRows {
                schema: map.schema.clone(),
                name: map.name.clone(),
                column_count: map.column_count(),
                ..TableAffectedRows::default()
            });
            self.maps.push(map);
        }
        Ok(())
    }

    fn parse_rows(&mut self, event_type: EventType, body: &[u8]) -> Result<(), EventError> {
        const NO_FOREIGN_KEY_CHECKS: u16 = 2;
        let mut cursor = Cursor::new(body);
        let head = RowEventHeader::parse(event_type, &mut cursor)?;
        let mut tables = self.effects.tables.iter_mut().zip(&self.maps).rev();
        let table = tables.find(|(_, map)| map.id == head.table_id);
        let (table, map) = table.ok_or(EventError::Malformed("table id"))?;
        if head.column_count != table.column_count() {
            return Err(EventError::Malformed("column count"));
        }
        table.may_cascade |= head.flags & NO_FOREIGN_KEY_CHECKS != 0;
        while !cursor.is_empty() {
            let is_first =
                event_type != EventType::DELETE_ROWS && table.inserted + table.updated == 0;
            if head.present_after.is_some() {
                map.skip_row(&mut cursor, head.present, None)?;
            }
            let (present, mut integers) = (head.present_after.unwrap_or(head.present), Vec::new());
            map.skip_row(&mut cursor, present, is_first.then_some(&mut integers))?;
            table
                .first_row_integers
                .extend(
                    integers
                        .into_iter()
                        .enumerate()
                        .filter_map(|(column, value)| {
                            let read = |is_unsigned| map.to_insert_id(column, value?, is_unsigned);
                            Some((column, [read(false)?, read(true)?]))
                        }),
                );
            *match event_type {
                EventType::WRITE_ROWS => &mut table.inserted,
                EventType::UPDATE_ROWS => &mut table.updated,
                _ => &mut table.deleted,
            } += 1;
        }
        Ok(())
    }
}
