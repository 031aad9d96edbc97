//! Finds the SQL text of a `COM_QUERY` after its query attributes.

use crate::packets::response::lenenc_int;

/// Splits the payload after the command byte into the attributes and the SQL text.
///
/// The server must find the text at the same offset. Returns `None` for malformed attributes, and
/// also for the unusual types and lengths that the server reads differently from other packets
/// (`parse_query_bind_params` in its `sql/protocol_classic.cc`).
pub(crate) fn split_attributes(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let (count, rest) = parse_length(body)?;
    // There is always one set of parameters.
    let mut rest = rest.strip_prefix(&[1])?;
    if count > 0 {
        let (nulls, after) = rest.split_at_checked(count.div_ceil(8))?;
        // The flag that announces the types.
        rest = after.strip_prefix(&[1])?;
        let mut types = Vec::new();
        for _ in 0..count {
            let [code, 0 | 0x80, name @ ..] = rest else {
                return None;
            };
            types.push(*code);
            rest = skip_string(name)?;
        }
        for (index, code) in types.into_iter().enumerate() {
            if nulls[index / 8] & (1 << (index % 8)) == 0 {
                rest = skip_value(code, rest)?;
            }
        }
    }
    Some(body.split_at(body.len() - rest.len()))
}

fn skip_value(type_code: u8, bytes: &[u8]) -> Option<&[u8]> {
    match type_code {
        // TINY, SHORT, LONG and FLOAT, DOUBLE and LONGLONG.
        1 => bytes.get(1..),
        2 => bytes.get(2..),
        3 | 4 => bytes.get(4..),
        5 | 8 => bytes.get(8..),
        // Decimals, dates, times and strings.
        0 | 7 | 10..=12 | 15 | 245..=254 => skip_string(bytes),
        _ => None,
    }
}

fn skip_string(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = parse_length(bytes)?;
    rest.get(length..)
}

/// Parses a length-encoded integer of at most three bytes.
fn parse_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    if matches!(bytes.first()?, 0xfb | 0xfe | 0xff) {
        return None;
    }
    lenenc_int(bytes).map(|(length, rest)| (length as usize, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_text_after_attributes() {
        // A string, a NULL and an unsigned integer.
        let three = b"\x03\x01\x02\x01\xfe\0\x01a\x06\0\x01b\x03\x80\0\x04DROP1234";
        for attributes in [&b"\0\x01"[..], &three[..]] {
            let body = [attributes, b"DO 1"].concat();
            assert_eq!(split_attributes(&body), Some((attributes, &b"DO 1"[..])));
            for end in 0..attributes.len() {
                assert_eq!(split_attributes(&attributes[..end]), None, "{end}");
            }
        }
    }

    #[test]
    fn rejects_what_the_server_reads_differently() {
        let bodies: [&[u8]; 3] = [
            // The server takes a `YEAR` and an unknown type for strings, and ignores the upper half
            // of an eight-byte length.
            b"\x01\x01\0\x01\x0d\0\0\x01aDO 1",
            b"\x01\x01\0\x01\x01\x01\0\x01aDO 1",
            b"\x01\x01\0\x01\xfe\0\0\xfe\0\0\0\0\0\0\0\0DO 1",
        ];
        for body in bodies {
            assert_eq!(split_attributes(body), None);
        }
    }
}
