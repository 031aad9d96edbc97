//! The values of one row image, for comparing them with the constants of an SQL statement.

use crate::event::EventError;
use crate::event::cursor::Cursor;
use crate::row_image::{ColumnInfo, TableMap};

/// The index, type and bytes of each column in a row image. `None` represents NULL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowValues(Vec<(usize, ColumnInfo, Option<Vec<u8>>)>);

impl RowValues {
    /// Reads one row image, whose columns are given by the bitmap `present`.
    pub(crate) fn read(
        map: &TableMap,
        cursor: &mut Cursor<'_>,
        present: &[u8],
    ) -> Result<Self, EventError> {
        let mut values = Vec::new();
        map.for_each_value(cursor, present, |at, column, value| {
            values.push((at, column, value.map(<[u8]>::to_vec)));
        })?;
        Ok(Self(values))
    }

    /// Returns whether the zero-based `column` has another value than `constant`, which is a decimal
    /// integer or ASCII text. Only integers, strings and NULL are compared, and strings without
    /// regard to case and trailing spaces.
    #[must_use]
    pub fn differs_from(&self, column: usize, constant: &[u8]) -> bool {
        let Some((_, info, value)) = self.0.iter().find(|(at, ..)| *at == column) else {
            return false;
        };
        let Some(value) = value else {
            return true;
        };
        if let (Some(signed), Some(bits)) = (info.integer(value), info.integer_bits()) {
            // The row does not show whether the column is unsigned.
            let signed = i128::from(signed);
            let readings = [signed, signed.rem_euclid(1 << bits)];
            let text = str::from_utf8(constant).unwrap_or_default();
            return text
                .parse::<i128>()
                .is_ok_and(|number| !readings.contains(&number));
        }
        info.is_string()
            && !value
                .trim_ascii_end()
                .eq_ignore_ascii_case(constant.trim_ascii_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_integers_and_strings_only() {
        let column = |kind, metadata| ColumnInfo { kind, metadata };
        let row = RowValues(vec![
            (0, column(1, 0), Some(vec![200])),
            (1, column(15, 40), Some(b"Ab".to_vec())),
            (2, column(3, 0), None),
            // An ENUM, which is stored as the number of its value, and a DATE.
            (3, column(254, 247 << 8 | 1), Some(vec![2])),
            (4, column(10, 0), Some(vec![1, 2, 3])),
        ]);
        for (column, constant, differs) in [
            (0, "200", false),
            (0, "-56", false),
            (0, "201", true),
            (0, "x", false),
            (1, "aB ", false),
            (1, "abc", true),
            (2, "0", true),
            (3, "red", false),
            (4, "2026-01-01", false),
            (5, "1", false),
        ] {
            let found = row.differs_from(column, constant.as_bytes());
            assert_eq!(found, differs, "{column} {constant}");
        }
    }
}
