//! Parses and encodes text protocol responses: result sets, OK packets and EOF packets. The parsers
//! assume that `CLIENT_DEPRECATE_EOF` is off.

use bytes::{BufMut, Bytes};

use crate::cursor::{Cursor, ParseError, lossy_string, put_lenenc_bytes};
use crate::handshake::{DEFAULT_COLLATION, STATUS_AUTOCOMMIT};

const NULL: u8 = 0xfb;
const TYPE_VAR_STRING: u8 = 0xfd;
const TYPE_LONGLONG: u8 = 0x08;
const FLAG_UNSIGNED: u16 = 32;
const FLAG_BINARY: u16 = 128;
/// Id of the `binary` character set, which is used for non-text columns.
const BINARY_CHARSET: u8 = 63;
pub(crate) const STATUS_MORE_RESULTS: u16 = 8;

/// The result of a statement. `columns` is empty if the statement returned no result set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryResult {
    pub columns: Vec<String>,
    pub rows: Vec<Row>,
}

impl QueryResult {
    /// Returns the first column of the first row as text, or `None` if there is no row or the value
    /// is NULL.
    #[must_use]
    pub fn scalar(&self) -> Option<String> {
        self.rows.first()?.text(0)
    }

    /// Returns a value of the first row by column name, ignoring case. Useful for
    /// `SHOW ... STATUS`. Returns `None` if the column or row is missing, or the value is NULL.
    #[must_use]
    pub fn value_by_name(&self, column: &str) -> Option<String> {
        let index = self
            .columns
            .iter()
            .position(|name| name.eq_ignore_ascii_case(column))?;
        self.rows.first()?.text(index)
    }
}

/// One row of a result set, with each value as the server sent it. `None` represents NULL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row(pub Vec<Option<Bytes>>);

impl Row {
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&Bytes> {
        self.0.get(index)?.as_ref()
    }

    #[must_use]
    pub fn text(&self, index: usize) -> Option<String> {
        self.get(index).map(|value| lossy_string(value))
    }

    /// Returns the first `N` values as text. NULL values and missing columns become empty strings.
    #[must_use]
    pub fn texts<const N: usize>(&self) -> [String; N] {
        std::array::from_fn(|index| self.text(index).unwrap_or_default())
    }

    pub(crate) fn parse(packet: &Bytes, columns: usize) -> Result<Self, ParseError> {
        let mut cursor = Cursor::new(packet, "text row");
        let mut values = Vec::new();
        for _ in 0..columns {
            if cursor.peek() == Some(NULL) {
                cursor.u8()?;
                values.push(None);
            } else {
                values.push(Some(cursor.lenenc_bytes()?));
            }
        }
        if cursor.is_empty() {
            Ok(Self(values))
        } else {
            Err(cursor.error())
        }
    }

    pub(crate) fn to_payload(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for value in &self.0 {
            match value {
                Some(value) => put_lenenc_bytes(&mut out, value),
                None => out.put_u8(NULL),
            }
        }
        out
    }
}

impl<T: Into<Bytes>> FromIterator<Option<T>> for Row {
    fn from_iter<I: IntoIterator<Item = Option<T>>>(values: I) -> Self {
        let values = values.into_iter().map(|value| value.map(Into::into));
        Self(values.collect())
    }
}

/// Payload of an OK packet with no affected rows and no last insert id.
pub(crate) const OK: [u8; 7] = [0, 0, 0, STATUS_AUTOCOMMIT as u8, 0, 0, 0];
/// Payload of the OK packet that ends a result set when `CLIENT_DEPRECATE_EOF` is on.
pub(crate) const OK_END_OF_ROWS: [u8; 7] = [0xfe, 0, 0, STATUS_AUTOCOMMIT as u8, 0, 0, 0];
/// Payload of the EOF packet that ends the column definitions, the rows, or a binlog dump.
pub(crate) const EOF: [u8; 5] = [0xfe, 0, 0, STATUS_AUTOCOMMIT as u8, 0];

/// Returns the server status flags of an OK packet.
pub(crate) fn ok_status(packet: &Bytes) -> Result<u16, ParseError> {
    let mut cursor = Cursor::new(packet, "OK packet");
    cursor.u8()?;
    // Skip the affected rows and the last insert id.
    cursor.lenenc()?;
    cursor.lenenc()?;
    cursor.u16()
}

/// Returns whether the payload is an EOF packet. A row with a very long first value also starts
/// with 0xfe, but has at least nine bytes.
pub(crate) fn is_eof(packet: &[u8]) -> bool {
    packet.first() == Some(&0xfe) && packet.len() < 9
}

pub(crate) fn eof_status(packet: &Bytes) -> Result<u16, ParseError> {
    let mut cursor = Cursor::new(packet, "EOF packet");
    cursor.u8()?;
    cursor.u16()?;
    cursor.u16()
}

/// The type of a result set column. Values are always sent as text, and clients use the type to
/// convert them to numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnKind {
    Text,
    /// An unsigned 64-bit integer.
    Integer,
}

/// Encodes the definition of a result set column that belongs to no table.
pub(crate) fn column_payload(name: &str, kind: ColumnKind) -> Vec<u8> {
    let mut out = Vec::new();
    for part in ["def", "", "", "", name, ""] {
        put_lenenc_bytes(&mut out, part.as_bytes());
    }
    out.put_u8(0x0c);
    let (charset, length, type_, flags, decimals) = match kind {
        ColumnKind::Text => (DEFAULT_COLLATION, u32::MAX, TYPE_VAR_STRING, 0, 31),
        ColumnKind::Integer => (
            BINARY_CHARSET,
            21,
            TYPE_LONGLONG,
            FLAG_UNSIGNED | FLAG_BINARY,
            0,
        ),
    };
    out.put_u16_le(u16::from(charset));
    out.put_u32_le(length);
    out.put_u8(type_);
    out.put_u16_le(flags);
    out.put_u8(decimals);
    out.put_u16_le(0);
    out
}

pub(crate) fn column_name(packet: &Bytes) -> Result<String, ParseError> {
    let mut cursor = Cursor::new(packet, "column definition");
    for _ in 0..4 {
        cursor.lenenc_bytes()?;
    }
    Ok(lossy_string(&cursor.lenenc_bytes()?))
}

#[cfg(test)]
mod tests;
