//! The binary format of GTID sets that MySQL uses in `COM_BINLOG_DUMP_GTID` and in `Previous_gtids`
//! events.
//!
//! The untagged format starts with the number of sources as a u64. Each source has a 16-byte UUID,
//! a u64 number of intervals, and for each interval a u64 start and an exclusive u64 end. All
//! integers are little endian.
//!
//! In the tagged format (MySQL 8.3 and later), the first u64 has the format code 1 in its lowest
//! and highest byte, and the number of sources in the six bytes between. Each UUID is followed by
//! its tag: one byte with twice the tag's length, then the text.
//!
//! Source: mysql-server `sql/rpl_gtid_set.cc`, `Gtid_set::encode` and `add_gtid_encoding`.

use crate::gtid::{Gtid, GtidSource, Tag, Uuid};
use crate::gtid_set::{GtidInterval, GtidSet};

/// An error in decoding a GTID set from MySQL's binary format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GtidWireError {
    #[error("encoded GTID set is truncated after {0} bytes")]
    Truncated(usize),
    #[error("encoded GTID set has unknown format {0}")]
    Format(u8),
    #[error("encoded GTID set has an invalid tag at byte {0}")]
    Tag(usize),
    #[error("encoded GTID set has an invalid interval at byte {0}")]
    Interval(usize),
    #[error("encoded GTID set has {0} trailing bytes")]
    Trailing(usize),
}

const FORMAT_TAGGED: u8 = 1;

impl GtidSet {
    /// Encodes the set in MySQL's binary format. Like MySQL, it uses the tagged format only if the
    /// set contains a tag.
    #[must_use]
    pub fn to_wire(&self) -> Vec<u8> {
        let tagged = self.sources().any(|(source, _)| !source.tag.is_empty());
        let count = self.sources().count() as u64;
        let mut out = Vec::new();
        if tagged {
            let format = u64::from(FORMAT_TAGGED);
            out.extend_from_slice(&(format << 56 | count << 8 | format).to_le_bytes());
        } else {
            out.extend_from_slice(&count.to_le_bytes());
        }
        for (source, intervals) in self.sources() {
            out.extend_from_slice(&source.uuid.0);
            if tagged {
                let tag = source.tag.as_str();
                out.push((tag.len() as u8) << 1);
                out.extend_from_slice(tag.as_bytes());
            }
            out.extend_from_slice(&(intervals.len() as u64).to_le_bytes());
            for GtidInterval { start, end } in intervals {
                out.extend_from_slice(&start.to_le_bytes());
                out.extend_from_slice(&end.to_le_bytes());
            }
        }
        out
    }

    /// Decodes a set from MySQL's binary format.
    ///
    /// # Errors
    /// Fails unless the bytes are exactly one valid GTID set.
    pub fn try_from_wire(bytes: &[u8]) -> Result<Self, GtidWireError> {
        let mut reader = GtidSetReader { bytes, offset: 0 };
        let header = reader.u64()?;
        let format = (header >> 56) as u8;
        let tagged = match format {
            0 => false,
            FORMAT_TAGGED => true,
            other => return Err(GtidWireError::Format(other)),
        };
        let sources = if tagged { header << 8 >> 16 } else { header };
        let mut set = Self::new();
        // The counts are untrusted input: each iteration consumes bytes or fails, and nothing is
        // preallocated.
        for _ in 0..sources {
            let uuid = Uuid(reader.array()?);
            let tag = if tagged { reader.tag()? } else { Tag::EMPTY };
            for _ in 0..reader.u64()? {
                let offset = reader.offset;
                let (start, end) = (reader.u64()?, reader.u64()?);
                if start == 0 || end <= start || end > Gtid::SEQUENCE_LAST + 1 {
                    return Err(GtidWireError::Interval(offset));
                }
                set.insert_interval(GtidSource { uuid, tag }, GtidInterval { start, end });
            }
        }
        match bytes.len() - reader.offset {
            0 => Ok(set),
            trailing => Err(GtidWireError::Trailing(trailing)),
        }
    }
}

struct GtidSetReader<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl GtidSetReader<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], GtidWireError> {
        let array = self.bytes[self.offset..]
            .first_chunk()
            .ok_or(GtidWireError::Truncated(self.bytes.len()))?;
        self.offset += N;
        Ok(*array)
    }

    fn u64(&mut self) -> Result<u64, GtidWireError> {
        self.array().map(u64::from_le_bytes)
    }

    fn tag(&mut self) -> Result<Tag, GtidWireError> {
        let offset = self.offset;
        let [doubled_len] = self.array()?;
        let len = usize::from(doubled_len >> 1);
        let rest = &self.bytes[self.offset..];
        if len == 0 {
            return Ok(Tag::EMPTY);
        }
        let text = rest
            .get(..len)
            .ok_or(GtidWireError::Truncated(self.bytes.len()))?;
        self.offset += len;
        let text = std::str::from_utf8(text).map_err(|_| GtidWireError::Tag(offset))?;
        text.parse().map_err(|_| GtidWireError::Tag(offset))
    }
}
