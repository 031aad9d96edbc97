//! Decompresses dumps, and converts those with a byte order mark to plain UTF-8 for the `mysql` client. PowerShell, for
//! example, writes `mysqldump > dump.sql` as UTF-16.

use std::io::{self, BufRead, BufReader, Read};

const READ_BUFFER_BYTES: usize = 1 << 20;

/// Recognizes a compressed dump by its first bytes.
pub(super) fn decompress(mut dump: Box<dyn BufRead>) -> io::Result<Box<dyn BufRead>> {
    let decoder: Box<dyn Read> = match dump.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(dump)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(dump)?),
        [0xfd, b'7', b'z', ..]
        | [b'B', b'Z', b'h', ..]
        | [b'P', b'K', 3, 4, ..]
        | [4, 0x22, 0x4d, 0x18, ..] => {
            return Err(io::Error::other(
                "only gzip and zstd are supported; decompress the dump into a pipe, and load `-`",
            ));
        }
        _ => return Ok(dump),
    };
    Ok(Box::new(BufReader::with_capacity(
        READ_BUFFER_BYTES,
        decoder,
    )))
}

/// Strips the dump's byte order mark and converts UTF-16 to UTF-8. A dump without a byte order mark
/// is returned unchanged.
pub(super) fn decode_to_utf8(mut dump: Box<dyn BufRead>) -> io::Result<Box<dyn BufRead>> {
    let (bom_len, decode_unit) = match dump.fill_buf()? {
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes as fn([u8; 2]) -> u16)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes as fn([u8; 2]) -> u16)),
        _ => return Ok(dump),
    };
    dump.consume(bom_len);
    Ok(match decode_unit {
        None => dump,
        Some(decode_unit) => Box::new(BufReader::with_capacity(
            READ_BUFFER_BYTES,
            Utf16Reader {
                dump,
                decode_unit,
                high_surrogate: None,
                decoded: io::Cursor::default(),
            },
        )),
    })
}

/// A reader that converts UTF-16 input to UTF-8.
struct Utf16Reader {
    dump: Box<dyn BufRead>,
    decode_unit: fn([u8; 2]) -> u16,
    /// A high surrogate at the end of the previous chunk, whose pair starts the next one.
    high_surrogate: Option<u16>,
    /// Decoded UTF-8 bytes that have not been returned yet.
    decoded: io::Cursor<Vec<u8>>,
}

impl Utf16Reader {
    fn refill(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        (&mut self.dump)
            .take(READ_BUFFER_BYTES as u64)
            .read_to_end(&mut bytes)?;
        let (pairs, rest) = bytes.as_chunks();
        let units = self.high_surrogate.take().into_iter();
        let mut units: Vec<u16> = units
            .chain(pairs.iter().map(|pair| (self.decode_unit)(*pair)))
            .collect();
        // A full chunk may end inside a surrogate pair. A shorter one is the end of the input.
        if bytes.len() == READ_BUFFER_BYTES {
            self.high_surrogate = units.pop_if(|last| (0xd800..0xdc00).contains(last));
        }
        let text: Result<String, _> = char::decode_utf16(units).collect();
        let text = text.ok().filter(|_| rest.is_empty());
        let text = text.ok_or_else(|| {
            let message = "the dump has a UTF-16 byte order mark but is not valid UTF-16: create it \
                 again with `mysqldump --result-file`";
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        self.decoded = io::Cursor::new(text.into_bytes());
        Ok(())
    }
}

impl Read for Utf16Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.decoded.read(into)?;
        if read > 0 || into.is_empty() {
            return Ok(read);
        }
        self.refill()?;
        self.decoded.read(into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: Vec<u8>) -> io::Result<String> {
        let mut text = String::new();
        decode_to_utf8(Box::new(io::Cursor::new(bytes)))?.read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn decodes_each_encoding_with_bom() {
        // The text is longer than one chunk, with a surrogate pair at the chunk boundary.
        let text =
            "INSERT INTO `t` VALUES ('ü');\r\n".repeat(READ_BUFFER_BYTES / 62) + &"𝄞".repeat(100);
        let units = || text.encode_utf16();
        let little = [0xff, 0xfe]
            .into_iter()
            .chain(units().flat_map(u16::to_le_bytes));
        let big = [0xfe, 0xff]
            .into_iter()
            .chain(units().flat_map(u16::to_be_bytes));
        let utf8_with_bom = [&[0xef, 0xbb, 0xbf], text.as_bytes()].concat();
        for bytes in [
            little.collect(),
            big.collect(),
            utf8_with_bom,
            text.clone().into_bytes(),
        ] {
            assert_eq!(read(bytes).expect("failed to decode the dump"), text);
        }
    }

    #[test]
    fn rejects_truncated_utf16_character() {
        for bytes in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8"] {
            assert!(read(bytes.to_vec()).is_err());
        }
    }

    #[test]
    fn decompresses_complete_dumps_only() {
        let read = |bytes: &[u8]| {
            io::read_to_string(decompress(Box::new(io::Cursor::new(bytes.to_vec())))?)
        };
        let (text, mut gzip) = (&b"DO 1;"[..], Vec::new());
        flate2::read::GzEncoder::new(text, flate2::Compression::fast())
            .read_to_end(&mut gzip)
            .unwrap();
        for packed in [gzip, zstd::encode_all(text, 1).unwrap()] {
            assert_eq!(read(&packed.repeat(2)).unwrap(), "DO 1;DO 1;");
            assert!(read(&packed[..packed.len() - 1]).is_err());
        }
        assert!(read(b"BZh91AY").is_err());
    }
}
