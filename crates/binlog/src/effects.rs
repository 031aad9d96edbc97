//! Counts the rows that a transaction changed. The proxy uses the counts to reconstruct the OK
//! response (affected rows, last insert id) of a statement whose server was lost after the commit.

use std::io::Read;

use crate::body::Query;
use crate::event::cursor::Cursor;
use crate::event::{ChecksumAlgorithm, EventError, EventHeader, EventType};
use crate::origin::next_event;
use crate::payload::Payload;
use crate::row_image::{RowsHead, TableMap};

/// Maximum decompressed size of a compressed transaction, which is held in memory.
const UNPACKED_BYTES_MAX: u64 = 16 << 20;
/// The `sql_mode` bits of `STRICT_TRANS_TABLES` and `STRICT_ALL_TABLES`.
const STRICT: u64 = 1 << 21 | 1 << 22;

/// The effects of a transaction that determine the server's response to its statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Default schema, which applies to unqualified table names in the statement.
    pub schema: Vec<u8>,
    /// Whether the transaction is a standalone statement without row events, such as DDL or an
    /// account statement.
    pub is_definition: bool,
    /// Whether strict SQL mode was on, in which a value that does not fit its column is an error
    /// instead of a warning.
    pub is_strict: bool,
    /// The tables that the statement could write to, including those without changed rows.
    pub tables: Vec<TableEffects>,
}

/// The number of rows that a transaction inserted, updated and deleted in one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableEffects {
    map: TableMap,
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
    /// Whether the counts may include rows changed by foreign key cascades, which MySQL does not
    /// report as affected rows.
    pub may_cascade: bool,
    /// Integer values of the first inserted row, indexed by column.
    first: Vec<Option<i64>>,
}

impl TableEffects {
    #[must_use]
    pub fn is(&self, schema: &[u8], name: &[u8]) -> bool {
        (&*self.map.schema, &*self.map.name) == (schema, name)
    }

    #[must_use]
    pub fn columns(&self) -> usize {
        self.map.columns()
    }

    #[must_use]
    pub fn schema(&self) -> &[u8] {
        &self.map.schema
    }

    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.map.name
    }

    /// Returns an integer column of the first inserted row, encoded like the last insert id of an
    /// OK packet. `column` is zero-based.
    #[must_use]
    pub fn first_id(&self, column: usize, is_unsigned: bool) -> Option<u64> {
        let value = self.first.get(column).copied().flatten()?;
        self.map.id(column, value, is_unsigned)
    }
}

impl Effects {
    /// Parses a complete transaction in binlog format.
    ///
    /// # Errors
    /// If an event is malformed or does not record its row changes, as with
    /// `binlog_format=STATEMENT`.
    pub fn read(events: &[u8], algorithm: ChecksumAlgorithm) -> Result<Self, EventError> {
        let mut reading = Reading::default();
        reading.events(events, algorithm)?;
        match reading.is_over {
            true => Ok(reading.effects),
            false => Err(EventError::Short),
        }
    }
}

#[derive(Default)]
struct Reading {
    effects: Effects,
    has_begun: bool,
    is_unpacked: bool,
    is_over: bool,
}

impl Reading {
    fn events(&mut self, mut rest: &[u8], algorithm: ChecksumAlgorithm) -> Result<(), EventError> {
        while !rest.is_empty() {
            let (len, size) = (rest.len(), EventHeader::parse(rest)?.event_size);
            if size as usize > len {
                return Err(EventError::Size { len, size });
            }
            let (event_type, body) = next_event(&mut rest, algorithm)?;
            match event_type {
                _ if self.is_over => return Err(EventError::Malformed("event after the end of the transaction")),
                EventType::GTID | EventType::GTID_TAGGED | EventType::ROWS_QUERY => {}
                // MySQL may log these context events before an account statement, which does not
                // use them.
                EventType::INTVAR | EventType::RAND | EventType::USER_VAR if !self.has_begun => {}
                EventType::QUERY => self.query(&Query::parse_body(body)?)?,
                EventType::TABLE_MAP => self.map(body)?,
                EventType::WRITE_ROWS | EventType::UPDATE_ROWS | EventType::DELETE_ROWS => {
                    self.rows(event_type, body)?;
                }
                EventType::XID => self.is_over = true,
                EventType::TRANSACTION_PAYLOAD if !self.is_unpacked => self.payload(body)?,
                found => {
                    let expected = EventType::XID;
                    return Err(EventError::Type { expected, found });
                }
            }
        }
        Ok(())
    }

    fn query(&mut self, query: &Query<'_>) -> Result<(), EventError> {
        if self.has_begun {
            return Err(EventError::Malformed("statement inside a row-based transaction"));
        }
        self.has_begun = true;
        self.effects.schema = query.schema.to_vec();
        self.effects.is_strict = query.sql_mode.is_some_and(|mode| mode & STRICT != 0);
        self.effects.is_definition = query.text != b"BEGIN";
        self.is_over = self.effects.is_definition;
        Ok(())
    }

    fn payload(&mut self, body: &[u8]) -> Result<(), EventError> {
        let unreadable = |_| EventError::Malformed("compressed transaction");
        let unpacked = Payload::parse(body)?.unpack().map_err(unreadable)?;
        let mut events = Vec::new();
        let bound = UNPACKED_BYTES_MAX + 1;
        let len = unpacked.take(bound).read_to_end(&mut events);
        if len.map_err(unreadable)? as u64 == bound {
            return Err(EventError::Malformed("decompressed size (too large)"));
        }
        self.is_unpacked = true;
        self.events(&events, ChecksumAlgorithm::Off)
    }

    fn map(&mut self, body: &[u8]) -> Result<(), EventError> {
        let map = TableMap::parse(body)?;
        let tables = &mut self.effects.tables;
        // Each statement of a transaction logs the table map again.
        if tables.iter().all(|table| table.map != map) {
            tables.push(TableEffects {
                map,
                inserted: 0,
                updated: 0,
                deleted: 0,
                may_cascade: false,
                first: Vec::new(),
            });
        }
        Ok(())
    }

    fn rows(&mut self, event_type: EventType, body: &[u8]) -> Result<(), EventError> {
        const NO_FOREIGN_KEY_CHECKS: u16 = 2;
        let mut cursor = Cursor::new(body);
        let head = RowsHead::parse(event_type, &mut cursor)?;
        let mut tables = self.effects.tables.iter_mut().rev();
        let table = tables.find(|table| table.map.id == head.table_id);
        let table = table.ok_or(EventError::Malformed("table id"))?;
        if head.columns != table.columns() {
            return Err(EventError::Malformed("column count"));
        }
        table.may_cascade |= head.flags & NO_FOREIGN_KEY_CHECKS != 0;
        while !cursor.is_empty() {
            let is_first = event_type == EventType::WRITE_ROWS && table.inserted == 0;
            let integers = is_first.then_some(&mut table.first);
            table.map.pass_row(&mut cursor, head.present, integers)?;
            if let Some(present) = head.present_after {
                table.map.pass_row(&mut cursor, present, None)?;
            }
            *match event_type {
                EventType::WRITE_ROWS => &mut table.inserted,
                EventType::UPDATE_ROWS => &mut table.updated,
                _ => &mut table.deleted,
            } += 1;
        }
        Ok(())
    }
}
