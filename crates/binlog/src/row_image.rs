//! Parses `Table_map` events and row images, in enough detail to count rows, split row events and
//! read integer and key columns.

use crate::event::cursor::Cursor;
use crate::event::{EventError, EventType};

const TINY: u8 = 1;
const SHORT: u8 = 2;
const LONG: u8 = 3;
const LONGLONG: u8 = 8;
const INT24: u8 = 9;
const JSON: u8 = 245;
const ENUM: u16 = 247;
const SET: u16 = 248;

/// Type code and type-specific metadata of a column, as stored in a `Table_map` event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ColumnInfo {
    pub(crate) kind: u8,
    pub(crate) metadata: u16,
}

/// The fields of a row event that precede its row images.
pub(crate) struct RowEventHeader<'a> {
    pub(crate) table_id: u64,
    pub(crate) flags: u16,
    pub(crate) column_count: usize,
    /// Bitmap of the columns that are present in each row image (the before image, for an update).
    pub(crate) present: &'a [u8],
    /// Bitmap of the columns that are present in the after image. Only updates have one.
    pub(crate) present_after: Option<&'a [u8]>,
}

impl<'a> RowEventHeader<'a> {
    pub(crate) fn parse(
        event_type: EventType,
        cursor: &mut Cursor<'a>,
    ) -> Result<Self, EventError> {
        let table_id = cursor.uint(6)?;
        let flags = cursor.u16()?;
        let extra = usize::from(cursor.u16()?).checked_sub(2);
        cursor.take(extra.ok_or(EventError::Truncated)?)?;
        let columns = cursor.lenenc_usize()?;
        let bits = columns.div_ceil(8);
        Ok(Self {
            table_id,
            flags,
            column_count: columns,
            present: cursor.take(bits)?,
            present_after: match event_type {
                EventType::UPDATE_ROWS | EventType::PARTIAL_UPDATE_ROWS => Some(cursor.take(bits)?),
                _ => None,
            },
        })
    }
}

/// A `Table_map` event: the id, name and column types of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableMap {
    pub(crate) id: u64,
    pub(crate) schema: Vec<u8>,
    pub(crate) name: Vec<u8>,
    columns: Vec<ColumnInfo>,
}

impl TableMap {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, EventError> {
        let mut cursor = Cursor::new(body);
        let id = cursor.uint(6)?;
        let _flags = cursor.u16()?;
        let mut name = || {
            let len = usize::from(cursor.u8()?);
            let name = cursor.take(len)?.to_vec();
            // Skip the NUL terminator.
            cursor.u8().map(|_| name)
        };
        let (schema, name) = (name()?, name()?);
        let kinds = cursor.lenenc_bytes()?;
        let mut metadata = Cursor::new(cursor.lenenc_bytes()?);
        let columns = kinds
            .iter()
            .map(|kind| ColumnInfo::parse(*kind, &mut metadata));
        Ok(Self {
            id,
            schema,
            name,
            columns: columns.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn column_count(&self) -> usize {
        self.columns.len()
    }

    pub(crate) fn has_blobs(&self) -> bool {
        self.columns.iter().any(|column| column.is_blob())
    }

    /// Skips the bitmap that precedes the after image in a partial JSON update. It marks the JSON columns that hold
    /// a list of changes instead of a document; both have a length prefix.
    pub(crate) fn skip_partial_json_bits(
        &self,
        event_type: EventType,
        cursor: &mut Cursor<'_>,
    ) -> Result<(), EventError> {
        if event_type == EventType::PARTIAL_UPDATE_ROWS && cursor.lenenc()? != 0 {
            let json_columns = self.columns.iter().filter(|column| column.kind == JSON);
            cursor.take(json_columns.count().div_ceil(8))?;
        }
        Ok(())
    }

    /// Advances the cursor past one row image, whose columns are given by the bitmap `present`. If
    /// `integers` is given, stores the row's integer values in it, indexed by column.
    pub(crate) fn skip_row(
        &self,
        cursor: &mut Cursor<'_>,
        present: &[u8],
        integers: Option<&mut Vec<Option<i64>>>,
    ) -> Result<(), EventError> {
        let Some(integers) = integers else {
            return self.for_each_value(cursor, present, |_, _, _| {});
        };
        integers.resize(self.columns.len(), None);
        self.for_each_value(cursor, present, |at, column, value| {
            integers[at] = value.and_then(|value| column.integer(value));
        })
    }

    /// Advances the cursor past one row image, and calls `on_value` with the index, type and bytes
    /// of each present column. `None` represents NULL.
    pub(crate) fn for_each_value<'a>(
        &self,
        cursor: &mut Cursor<'a>,
        present: &[u8],
        mut on_value: impl FnMut(usize, ColumnInfo, Option<&'a [u8]>),
    ) -> Result<(), EventError> {
        let is_set = |bits: &[u8], at: usize| {
            bits.get(at / 8)
                .is_some_and(|byte| byte >> (at % 8) & 1 == 1)
        };
        let count = (0..self.columns.len())
            .filter(|at| is_set(present, *at))
            .count();
        if count == 0 {
            return Err(EventError::Malformed("row image (no columns)"));
        }
        let nulls = cursor.take(count.div_ceil(8))?;
        let mut null_index = 0;
        for (at, column) in self.columns.iter().enumerate() {
            if !is_set(present, at) {
                continue;
            }
            let value = match is_set(nulls, null_index) {
                true => None,
                false => Some(column.read_value(cursor)?),
            };
            on_value(at, *column, value);
            null_index += 1;
        }
        Ok(())
    }
}

impl ColumnInfo {
    fn parse(kind: u8, metadata: &mut Cursor<'_>) -> Result<Self, EventError> {
        let metadata = match kind {
            // FLOAT, DOUBLE, times with fractions, VECTOR, JSON, all BLOBs, GEOMETRY.
            4 | 5 | 17..=19 | 242 | 245 | 249..=252 | 255 => metadata.u8()?.into(),
            // VARCHAR, BIT.
            15 | 16 | 253 => metadata.u16()?,
            // DECIMAL, ENUM, SET, CHAR.
            246..=248 | 254 => metadata.u16()?.swap_bytes(),
            _ => 0,
        };
        Ok(Self { kind, metadata })
    }

    /// Returns whether MySQL stores the column as a BLOB: VECTOR, JSON, BLOB, TEXT and spatial
    /// types.
    pub(crate) fn is_blob(self) -> bool {
        matches!(self.kind, 242 | JSON | 249..=252 | 255)
    }

    /// Returns whether the column stores a string as it is: CHAR, VARCHAR, TEXT and their binary
    /// variants.
    pub(crate) fn is_string(self) -> bool {
        match self.kind {
            254 => !matches!(self.metadata >> 8, ENUM | SET),
            kind => matches!(kind, 15 | 249..=253),
        }
    }

    /// Reads the bytes of one non-NULL value of this column.
    fn read_value<'a>(self, cursor: &mut Cursor<'a>) -> Result<&'a [u8], EventError> {
        let metadata = usize::from(self.metadata);
        let (kind, low) = (self.metadata >> 8, usize::from(self.metadata & 0xff));
        let fraction = metadata.div_ceil(2);
        let prefix = |longest: usize| if longest > 255 { 2 } else { 1 };
        let len = match self.kind {
            6 => 0,
            // YEAR.
            TINY | 13 => 1,
            SHORT => 2,
            // DATE, and TIME without a fraction.
            INT24 | 10 | 11 | 14 => 3,
            // FLOAT and TIMESTAMP.
            LONG | 4 | 7 => 4,
            // DOUBLE and DATETIME.
            LONGLONG | 5 | 12 => 8,
            17 => 4 + fraction,
            18 => 5 + fraction,
            19 => 3 + fraction,
            16 => usize::from(kind) + usize::from(low > 0),
            246 => decimal_bytes(kind.into(), low)?,
            15 | 253 => read_length_prefix(cursor, prefix(metadata))?,
            242 | 245 | 249..=252 | 255 => read_length_prefix(cursor, metadata)?,
            247 | 248 => low,
            254 if matches!(kind, ENUM | SET) => low,
            // For a long `CHAR` column, the two high bits of the maximum length are stored inverted
            // in the type byte.
            254 => read_length_prefix(cursor, prefix((metadata >> 4 & 0x300 ^ 0x300) + low))?,
            _ => return Err(EventError::Malformed("column type")),
        };
        cursor.take(len)
    }

    pub(crate) fn integer(self, value: &[u8]) -> Option<i64> {
        let unused = 64 - self.integer_bits()?;
        let value = Cursor::new(value).uint(value.len()).ok()?;
        // Sign-extend to 64 bits.
        Some((value << unused) as i64 >> unused)
    }

    pub(crate) fn integer_bits(self) -> Option<u32> {
        match self.kind {
            TINY => Some(8),
            SHORT => Some(16),
            INT24 => Some(24),
            LONG => Some(32),
            LONGLONG => Some(64),
            _ => None,
        }
    }
}

impl TableMap {
    /// Converts an integer value of `column` to a last insert id as the client protocol encodes it:
    /// 64 bits, with negative values in two's complement.
    pub(crate) fn to_insert_id(&self, column: usize, value: i64, is_unsigned: bool) -> Option<u64> {
        let bits = self.columns.get(column)?.integer_bits()?;
        Some(match is_unsigned {
            true => value as u64 & u64::MAX >> (64 - bits),
            false => value as u64,
        })
    }
}

/// Reads a length prefix of `bytes` bytes.
fn read_length_prefix(cursor: &mut Cursor<'_>, bytes: usize) -> Result<usize, EventError> {
    match bytes {
        1..=4 => usize::try_from(cursor.uint(bytes)?).map_err(|_| EventError::Truncated),
        _ => Err(EventError::Malformed("value length")),
    }
}

/// Returns the storage size of a `DECIMAL` with `digits` digits, of which `scale` follow the
/// decimal point. On each side of the point, nine digits take four bytes, and a remainder takes
/// fewer.
fn decimal_bytes(digits: usize, scale: usize) -> Result<usize, EventError> {
    let integer_digits = digits
        .checked_sub(scale)
        .ok_or(EventError::Malformed("decimal precision"))?;
    let bytes = |digits: usize| digits / 9 * 4 + (digits % 9).div_ceil(2);
    Ok(bytes(integer_digits) + bytes(scale))
}
