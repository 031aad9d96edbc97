//! Bounds-checked, allocation-free reading of values from untrusted event bytes.

use crate::event::EventError;

pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], EventError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(EventError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], EventError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(EventError::Truncated)?;
        self.rest = rest;
        Ok(*array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, EventError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, EventError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, EventError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, EventError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a little-endian integer of `len` bytes (at most 8).
    pub(crate) fn uint(&mut self, len: usize) -> Result<u64, EventError> {
        let bytes = self.take(len)?;
        Ok(bytes
            .iter()
            .rev()
            .fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// Reads a length-encoded integer, as defined by the MySQL client protocol.
    pub(crate) fn lenenc(&mut self) -> Result<u64, EventError> {
        match self.u8()? {
            0xfc => self.uint(2),
            0xfd => self.uint(3),
            0xfe => self.uint(8),
            small @ 0..=0xfa => Ok(u64::from(small)),
            _ => Err(EventError::Malformed("length-encoded integer")),
        }
    }

    /// Reads a length-encoded integer that is a length or a count.
    pub(crate) fn lenenc_usize(&mut self) -> Result<usize, EventError> {
        usize::try_from(self.lenenc()?).map_err(|_| EventError::Truncated)
    }

    pub(crate) fn lenenc_bytes(&mut self) -> Result<&'a [u8], EventError> {
        let len = self.lenenc_usize()?;
        self.take(len)
    }

    /// Reads a variable-length integer of MySQL's serialization library. The first byte has one
    /// trailing 1 bit per additional byte, then a 0 bit (omitted in the nine-byte form), and the
    /// value follows.
    pub(crate) fn varlen(&mut self) -> Result<u64, EventError> {
        let first = self.u8()?;
        let extra_bytes = first.trailing_ones() as usize;
        let high = self.uint(extra_bytes)?;
        if extra_bytes >= 7 {
            // In the eight-byte and nine-byte forms, the first byte holds no bits of the value.
            return Ok(high);
        }
        let low_bits = 7 - extra_bytes;
        Ok(high << low_bits | u64::from(first >> (extra_bytes + 1)))
    }

    /// Reads a signed variable-length integer: the lowest bit is the sign, and negative values are
    /// complemented.
    pub(crate) fn varlen_signed(&mut self) -> Result<i64, EventError> {
        let value = self.varlen()?;
        let magnitude = (value >> 1) as i64;
        Ok(if value & 1 == 1 {
            !magnitude
        } else {
            magnitude
        })
    }
}
