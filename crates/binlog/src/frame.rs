//! Encodes binlog events from a header and a body.

use bytes::{BufMut, Bytes, BytesMut};

use crate::event::{ChecksumAlgorithm, EventHeader, event_crc};

/// Encodes an event, setting the size in its header and appending the checksum.
pub(crate) fn encode_event(
    mut header: EventHeader,
    body: &[u8],
    algorithm: ChecksumAlgorithm,
) -> Bytes {
    let trailer_len = algorithm.trailer_len(header.event_type);
    let size = EventHeader::LEN + body.len() + trailer_len;
    header.event_size = u32::try_from(size).expect("event size should fit in 32 bits");
    let mut bytes = BytesMut::with_capacity(size);
    bytes.put_slice(&header.to_bytes());
    bytes.put_slice(body);
    if trailer_len > 0 {
        let crc = event_crc(header.event_type, header.flags, &bytes);
        bytes.put_u32_le(crc);
    }
    bytes.freeze()
}

pub(crate) fn put_lenenc(out: &mut Vec<u8>, value: u64) {
    let bytes = value.to_le_bytes();
    match value {
        0..=0xfa => out.push(bytes[0]),
        0xfb..=0xffff => out.extend_from_slice(&[0xfc, bytes[0], bytes[1]]),
        0x1_0000..=0xff_ffff => out.extend_from_slice(&[0xfd, bytes[0], bytes[1], bytes[2]]),
        _ => {
            out.push(0xfe);
            out.extend_from_slice(&bytes);
        }
    }
}
