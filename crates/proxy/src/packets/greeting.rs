//! Reads and modifies mysqld's greeting (the initial handshake packet), which contains the
//! connection ID and the server's capabilities.

use crate::packets::answer::until_zero;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::framing::COMPRESSION;

/// How many bytes of the greeting to keep. It is enough for the protocol version, the short server
/// version string and the connection ID.
const BYTES_MAX: usize = 256;
pub(crate) const PROTOCOL: u8 = 10;

/// Size of the connection ID, which follows the server version string.
const ID_BYTES: usize = 4;

/// Buffers the first bytes that the server sends, to extract the connection ID from its greeting.
#[derive(Debug, Default)]
pub(crate) struct Greeting(Vec<u8>);

impl Greeting {
    pub(crate) fn server_sent(&mut self, bytes: &[u8]) {
        let room = BYTES_MAX - self.0.len();
        // Reserve the full size at once, so that later responses never allocate.
        self.0.reserve_exact(room);
        self.0.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    /// Returns the server's connection ID for this session, if it has been received.
    pub(crate) fn session_id(&self) -> Option<u32> {
        let id = self.0[id_at(&self.0)?..].first_chunk()?;
        Some(u32::from_le_bytes(*id))
    }
}

/// Returns the offset of the connection ID, which follows the header, the protocol version and the
/// NUL-terminated server version. Returns `None` for an error sent in place of a greeting.
fn id_at(greeting: &[u8]) -> Option<usize> {
    let (_, rest) = until_zero(greeting.get(HEADER_BYTES..)?.strip_prefix(&[PROTOCOL])?)?;
    Some(greeting.len() - rest.len())
}

/// Clears the compression capabilities in a greeting, because compression would make the packets
/// unreadable to the proxy.
pub(crate) fn offer_no_compression(greeting: &mut [u8]) {
    /// Offset of the lower capability flags, after the connection ID, the first part of the
    /// scramble and a filler byte.
    const LOW: usize = ID_BYTES + 8 + 1;
    /// Offset of the upper capability flags, after the lower flags, the character set and the
    /// status flags.
    const HIGH: usize = LOW + 2 + 1 + 2;
    let Some(id_at) = id_at(greeting) else {
        return;
    };
    let hidden = COMPRESSION.to_le_bytes();
    for (at, mask) in [(LOW, &hidden[..2]), (HIGH, &hidden[2..])] {
        let found = greeting.iter_mut().skip(id_at + at);
        for (byte, mask) in found.zip(mask) {
            *byte &= !mask;
        }
    }
}

/// Replaces the connection ID in a greeting, so that the client sees a different ID from the
/// server's.
pub(crate) fn set_session_id(greeting: &mut [u8], id: u32) {
    let place = id_at(greeting).and_then(|at| greeting.get_mut(at..at + ID_BYTES));
    if let Some(place) = place {
        place.copy_from_slice(&id.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: &[u8] = b"\x4e\0\0\0\x0a9.7.4-2\0\x0b\x01\0\0scramble";

    #[test]
    fn the_session_s_id_is_found_however_the_greeting_is_cut() {
        for cut in 0..BYTES.len() {
            let mut greeting = Greeting::default();
            greeting.server_sent(&BYTES[..cut]);
            assert_eq!(greeting.session_id(), (cut >= 17).then_some(267), "{cut}");
            greeting.server_sent(&BYTES[cut..]);
            assert_eq!(greeting.session_id(), Some(267));
            greeting.server_sent(b"\0\0\0\0\x0a\0\x01\0\0\0");
            assert_eq!(greeting.session_id(), Some(267), "later packets must be ignored");
        }
    }

    #[test]
    fn a_greeting_takes_another_id() {
        let mut greeting = BYTES.to_vec();
        set_session_id(&mut greeting, 0x8100_0002);
        let mut seen = Greeting::default();
        seen.server_sent(&greeting);
        assert_eq!(seen.session_id(), Some(0x8100_0002));
        let mut error = b"\x09\0\0\0\xff\x10\x04Too many\0\x01\0\0\0".to_vec();
        set_session_id(&mut error, 5);
        assert_eq!(&error[4..], b"\xff\x10\x04Too many\0\x01\0\0\0");
    }

    #[test]
    fn what_is_no_greeting_has_no_id() {
        let long = [[10; 300].as_slice(), b"\0\x01\0\0\0"].concat();
        for bytes in [
            b"\x09\0\0\0\xff\x10\x04Too many\0\x01\0\0\0".as_slice(),
            &long,
        ] {
            let mut greeting = Greeting::default();
            for byte in bytes {
                greeting.server_sent(&[*byte]);
            }
            assert_eq!(greeting.session_id(), None);
            let mut greeting = Greeting::default();
            greeting.server_sent(bytes);
            assert_eq!(greeting.session_id(), None);
        }
    }
}
