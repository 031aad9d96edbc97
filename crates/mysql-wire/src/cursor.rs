//! Reads and writes the basic data types of the MySQL protocol: integers, and length-encoded and
//! NUL-terminated strings.

use bytes::{BufMut, Bytes};

/// A malformed MySQL protocol packet: what was being parsed, and the offset at which parsing
/// failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {packet_kind} at byte {offset}")]
pub struct ParseError {
    pub packet_kind: &'static str,
    pub offset: usize,
}

/// Reads the fields of a packet in order. A length from the wire is only checked against the
/// available bytes, and never used to allocate memory.
pub(crate) struct Cursor<'a> {
    packet: &'a Bytes,
    offset: usize,
    packet_kind: &'static str,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(packet: &'a Bytes, packet_kind: &'static str) -> Self {
        Self {
            packet,
            offset: 0,
            packet_kind,
        }
    }

    pub(crate) fn error(&self) -> ParseError {
        ParseError {
            packet_kind: self.packet_kind,
            offset: self.offset,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.offset == self.packet.len()
    }

    pub(crate) fn peek(&self) -> Option<u8> {
        self.packet.get(self.offset).copied()
    }

    pub(crate) fn rest(&mut self) -> Bytes {
        let rest = self.packet.slice(self.offset..);
        self.offset = self.packet.len();
        rest
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Result<Bytes, ParseError> {
        if self.packet.len() - self.offset < len {
            return Err(self.error());
        }
        let bytes = self.packet.slice(self.offset..self.offset + len);
        self.offset += len;
        Ok(bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ParseError> {
        let array = *self.packet[self.offset..]
            .first_chunk()
            .ok_or_else(|| self.error())?;
        self.offset += N;
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, ParseError> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, ParseError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, ParseError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, ParseError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn lenenc(&mut self) -> Result<u64, ParseError> {
        match self.u8()? {
            small @ 0..=0xfa => Ok(u64::from(small)),
            0xfc => self.u16().map(u64::from),
            0xfd => {
                let [a, b, c] = self.array()?;
                Ok(u64::from(u32::from_le_bytes([a, b, c, 0])))
            }
            0xfe => self.u64(),
            _ => Err(self.error()),
        }
    }

    pub(crate) fn lenenc_bytes(&mut self) -> Result<Bytes, ParseError> {
        let len = self.lenenc()?;
        let len = usize::try_from(len).map_err(|_| self.error())?;
        self.bytes(len)
    }

    /// Reads a NUL-terminated string. The NUL is consumed but not returned.
    pub(crate) fn nul_bytes(&mut self) -> Result<Bytes, ParseError> {
        let len = self.packet[self.offset..]
            .iter()
            .position(|byte| *byte == 0)
            .ok_or_else(|| self.error())?;
        let bytes = self.bytes(len)?;
        self.offset += 1;
        Ok(bytes)
    }
}

pub(crate) fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Appends a length-encoded integer.
pub fn put_lenenc(out: &mut Vec<u8>, value: u64) {
    match value {
        0..=0xfa => out.put_u8(value as u8),
        0xfb..=0xffff => {
            out.put_u8(0xfc);
            out.put_u16_le(value as u16);
        }
        0x1_0000..=0xff_ffff => {
            out.put_u8(0xfd);
            out.put_uint_le(value, 3);
        }
        _ => {
            out.put_u8(0xfe);
            out.put_u64_le(value);
        }
    }
}

pub(crate) fn put_lenenc_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_lenenc(out, bytes.len() as u64);
    out.put_slice(bytes);
}

pub(crate) fn put_nul_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_slice(bytes);
    out.put_u8(0);
}
