//! Reads and modifies mysqld's greeting (the initial handshake packet), which contains the
//! connection ID and the server's capabilities.

use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::COMPRESSION;
use crate::packets::response::split_at_nul;

/// How many bytes of the greeting to keep. It is enough for the protocol version, the short server
/// version string and the connection ID.
const MAX_BUFFERED_BYTES: usize = 256;
pub(crate) const PROTOCOL_VERSION: u8 = 10;

/// Size of the connection ID, which follows the server version string.
const ID_BYTES: usize = 4;

/// Buffers the first bytes that the server sends, to extract the connection ID from its greeting.
#[derive(Debug, Default)]
pub(crate) struct GreetingBuffer(Vec<u8>);

impl GreetingBuffer {
    pub(crate) fn server_sent(&mut self, bytes: &[u8]) {
        let room = MAX_BUFFERED_BYTES - self.0.len();
        // Reserve the full size at once, so that later responses never allocate.
        self.0.reserve_exact(room);
        self.0.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    /// Returns the server's connection ID for this session, if it has been received.
    pub(crate) fn session_id(&self) -> Option<u32> {
        let id = self.0[id_offset(&self.0)?..].first_chunk()?;
        Some(u32::from_le_bytes(*id))
    }
}

/// Returns the offset of the connection ID, which follows the header, the protocol version and the
/// NUL-terminated server version. Returns `None` for an error sent in place of a greeting.
fn id_offset(greeting: &[u8]) -> Option<usize> {
    let (_, rest) = split_at_nul(
        greeting
            .get(HEADER_BYTES..)?
            .strip_prefix(&[PROTOCOL_VERSION])?,
    )?;
    Some(greeting.len() - rest.len())
}

/// Clears the compression capabilities in a greeting, because compression would make the packets
/// unreadable to the proxy.
pub(crate) fn clear_compression_flags(greeting: &mut [u8]) {
    /// Offset of the lower capability flags, after the connection ID, the first part of the
    /// scramble and a filler byte.
    const LOWER_FLAGS_OFFSET: usize = ID_BYTES + 8 + 1;
    /// Offset of the upper capability flags, after the lower flags, the character set and the
    /// status flags.
    const UPPER_FLAGS_OFFSET: usize = LOWER_FLAGS_OFFSET + 2 + 1 + 2;
    let Some(id_offset) = id_offset(greeting) else {
        return;
    };
    let compression = COMPRESSION.to_le_bytes();
    for (at, mask) in [
        (LOWER_FLAGS_OFFSET, &compression[..2]),
        (UPPER_FLAGS_OFFSET, &compression[2..]),
    ] {
        let flags = greeting.iter_mut().skip(id_offset + at);
        for (byte, mask) in flags.zip(mask) {
            *byte &= !mask;
        }
    }
}

/// Replaces the connection ID in a greeting, so that the client sees a different ID from the
/// server's.
pub(crate) fn set_session_id(greeting: &mut [u8], id: u32) {
    let field = id_offset(greeting).and_then(|at| greeting.get_mut(at..at + ID_BYTES));
    if let Some(field) = field {
        field.copy_from_slice(&id.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: &[u8] = b"\x4e\0\0\0\x0a9.7.4-2\0\x0b\x01\0\0scramble";

    #[test]
    fn finds_connection_id_in_split_greeting() {
        for cut in 0..BYTES.len() {
            let mut greeting = GreetingBuffer::default();
            greeting.server_sent(&BYTES[..cut]);
            assert_eq!(greeting.session_id(), (cut >= 17).then_some(267), "{cut}");
            greeting.server_sent(&BYTES[cut..]);
            assert_eq!(greeting.session_id(), Some(267));
            greeting.server_sent(b"\0\0\0\0\x0a\0\x01\0\0\0");
            assert_eq!(
                greeting.session_id(),
                Some(267),
                "later packets must be ignored"
            );
        }
    }

    #[test]
    fn replaces_connection_id() {
        let mut greeting = BYTES.to_vec();
        set_session_id(&mut greeting, 0x8100_0002);
        let mut seen = GreetingBuffer::default();
        seen.server_sent(&greeting);
        assert_eq!(seen.session_id(), Some(0x8100_0002));
        let mut error = b"\x09\0\0\0\xff\x10\x04Too many\0\x01\0\0\0".to_vec();
        set_session_id(&mut error, 5);
        assert_eq!(&error[4..], b"\xff\x10\x04Too many\0\x01\0\0\0");
    }

    #[test]
    fn finds_no_id_in_error_or_oversized_packet() {
        let long = [[10; 300].as_slice(), b"\0\x01\0\0\0"].concat();
        for bytes in [
            b"\x09\0\0\0\xff\x10\x04Too many\0\x01\0\0\0".as_slice(),
            &long,
        ] {
            let mut greeting = GreetingBuffer::default();
            for byte in bytes {
                greeting.server_sent(&[*byte]);
            }
            assert_eq!(greeting.session_id(), None);
            let mut greeting = GreetingBuffer::default();
            greeting.server_sent(bytes);
            assert_eq!(greeting.session_id(), None);
        }
    }
}
