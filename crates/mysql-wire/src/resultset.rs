//! Answers of the text protocol, both ways, without `CLIENT_DEPRECATE_EOF`.

use bytes::{BufMut, Bytes};

use crate::cursor::{Cursor, ParseError, put_lenenc_bytes, text};
use crate::handshake::{CHARSET, STATUS_AUTOCOMMIT};

const NULL: u8 = 0xfb;
const TYPE_VAR_STRING: u8 = 0xfd;
const TYPE_LONGLONG: u8 = 0x08;
const FLAG_UNSIGNED: u16 = 32;
const FLAG_BINARY: u16 = 128;
/// The character set of what is no text.
const BINARY: u8 = 63;
pub(crate) const STATUS_MORE_RESULTS: u16 = 8;

/// What a statement gave: for one without rows, `columns` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryResult {
    pub columns: Vec<String>,
    pub rows: Vec<Row>,
}

impl QueryResult {
    /// The first column of the first row as text; none if there is no row or it is NULL.
    #[must_use]
    pub fn scalar(&self) -> Option<String> {
        self.rows.first()?.text(0)
    }

    /// A value of the first row by its column's name, whatever its case (`SHOW ... STATUS`).
    #[must_use]
    pub fn named(&self, column: &str) -> Option<String> {
        let index = self
            .columns
            .iter()
            .position(|name| name.eq_ignore_ascii_case(column))?;
        self.rows.first()?.text(index)
    }
}

/// One row's values as the server wrote them; none is NULL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row(pub Vec<Option<Bytes>>);

impl Row {
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&Bytes> {
        self.0.get(index)?.as_ref()
    }

    #[must_use]
    pub fn text(&self, index: usize) -> Option<String> {
        self.get(index).map(|value| text(value))
    }

    /// The first values as text. NULL is an empty text, and so is a column that the row lacks.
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

/// An OK packet. No rows changed, and no id.
pub(crate) const OK: [u8; 7] = [0, 0, 0, STATUS_AUTOCOMMIT as u8, 0, 0, 0];
/// The end of rows in the same form.
pub(crate) const END: [u8; 7] = [0xfe, 0, 0, STATUS_AUTOCOMMIT as u8, 0, 0, 0];
/// The end of columns, of rows, or of a dump.
pub(crate) const EOF: [u8; 5] = [0xfe, 0, 0, STATUS_AUTOCOMMIT as u8, 0];

/// The status in an OK packet.
pub(crate) fn ok_status(packet: &Bytes) -> Result<u16, ParseError> {
    let mut cursor = Cursor::new(packet, "OK packet");
    cursor.u8()?;
    // Changed rows, and the last id.
    cursor.lenenc()?;
    cursor.lenenc()?;
    cursor.u16()
}

/// A row may start with 0xfe too (a long value), but then it is long.
pub(crate) fn is_eof(packet: &[u8]) -> bool {
    packet.first() == Some(&0xfe) && packet.len() < 9
}

pub(crate) fn eof_status(packet: &Bytes) -> Result<u16, ParseError> {
    let mut cursor = Cursor::new(packet, "EOF packet");
    cursor.u8()?;
    cursor.u16()?;
    cursor.u16()
}

/// What a column holds. Its values are text on the way, and clients make numbers of them by this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnKind {
    Text,
    /// It has no sign.
    Integer,
}

/// A column of no table.
pub(crate) fn column_payload(name: &str, kind: ColumnKind) -> Vec<u8> {
    let mut out = Vec::new();
    for part in ["def", "", "", "", name, ""] {
        put_lenenc_bytes(&mut out, part.as_bytes());
    }
    out.put_u8(0x0c);
    let (charset, length, type_, flags, decimals) = match kind {
        ColumnKind::Text => (CHARSET, u32::MAX, TYPE_VAR_STRING, 0, 31),
        ColumnKind::Integer => (BINARY, 21, TYPE_LONGLONG, FLAG_UNSIGNED | FLAG_BINARY, 0),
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
    Ok(text(&cursor.lenenc_bytes()?))
}

#[cfg(test)]
mod tests;
