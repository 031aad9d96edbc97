//! Decodes the parameter values of a `COM_STMT_EXECUTE` command.

use super::{PreparedStatement, is_text};
use crate::packets::response::lenenc_bytes;

/// The flag in the second byte of a parameter's type that marks an unsigned integer.
const UNSIGNED: u8 = 0x80;

impl PreparedStatement {
    /// Returns each parameter of a command as an SQL literal. A value that is neither an integer
    /// nor a string without special characters becomes `?`. Returns `None` if the command has no
    /// parameters or is malformed.
    pub(crate) fn parameter_literals(
        &self,
        payload: &[u8],
        has_attributes: bool,
    ) -> Option<Vec<Vec<u8>>> {
        let payload = self.with_param_types(payload, has_attributes);
        let (at, count) = self.types_offset(&payload, has_attributes)?;
        let nulls = &payload[at - count.div_ceil(8)..at];
        let mut rest = payload[at..].strip_prefix(&[1])?;
        let mut types = Vec::new();
        for _ in 0..count {
            let (kind, after) = rest.split_first_chunk::<2>()?;
            types.push(*kind);
            rest = match has_attributes {
                true => lenenc_bytes(after)?.1,
                false => after,
            };
        }
        let mut literals = Vec::new();
        for (index, [code, flags]) in types.into_iter().enumerate() {
            let is_null = (nulls[index / 8] >> (index % 8)) & 1 == 1;
            let (value, after) = match code {
                _ if is_null => rest.split_at(0),
                // NULL, TINY, SHORT and YEAR, LONG and FLOAT and INT24, DOUBLE and LONGLONG.
                6 => rest.split_at(0),
                1 => rest.split_at_checked(1)?,
                2 | 13 => rest.split_at_checked(2)?,
                3 | 4 | 9 => rest.split_at_checked(4)?,
                5 | 8 => rest.split_at_checked(8)?,
                _ => lenenc_bytes(rest)?,
            };
            rest = after;
            let is_plain = !value.iter().any(|byte| matches!(*byte, b'\'' | b'\\'));
            literals.push(match code {
                1..=3 | 8 | 9 if !is_null => integer_literal(value, flags & UNSIGNED != 0),
                _ if !is_null && is_text(code) && is_plain => {
                    [&b"'"[..], value, &b"'"[..]].concat()
                }
                _ => b"?".to_vec(),
            });
        }
        Some(literals)
    }
}

/// Formats a little-endian integer of at most eight bytes.
fn integer_literal(bytes: &[u8], is_unsigned: bool) -> Vec<u8> {
    let is_negative = !is_unsigned && bytes.last().is_some_and(|byte| *byte >= 0x80);
    let sign = -i128::from(is_negative);
    let value = bytes
        .iter()
        .rfold(sign, |value, byte| (value << 8) | i128::from(*byte));
    value.to_string().into_bytes()
}
