//! Parses the session tracking data that the server adds to OK packets under
//! `CLIENT_SESSION_TRACK`.

use crate::packets::protocol::SERVER_SESSION_STATE_CHANGED;
use crate::packets::response::{lenenc_bytes, parse_ok_counts, status_flags};

/// The session state changes that an OK packet reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionStateChanges<'h> {
    /// The GTID of the session's last commit, as text.
    pub(crate) gtid: Option<&'h str>,
    /// Whether a variable, the default database, a temporary table or an SQL-level prepared
    /// statement changed.
    pub(crate) is_changed: bool,
}

impl<'h> SessionStateChanges<'h> {
    /// Parses the payload of an OK packet. Returns `None` if it is malformed or truncated.
    pub(crate) fn parse(payload: &'h [u8]) -> Option<Self> {
        const TRACK_STATE_CHANGE: u8 = 2;
        const TRACK_GTIDS: u8 = 3;
        let mut parsed = Self::default();
        if status_flags(payload, false) & SERVER_SESSION_STATE_CHANGED == 0 {
            return Some(parsed);
        }
        let (_, rest) = parse_ok_counts(payload)?;
        // Skip the status flags, the warning count and the message.
        let (_, rest) = lenenc_bytes(rest.get(4..)?)?;
        let (mut entries, _) = lenenc_bytes(rest)?;
        while let Some((kind, rest)) = entries.split_first() {
            let (change, after) = lenenc_bytes(rest)?;
            match *kind {
                TRACK_STATE_CHANGE => parsed.is_changed = true,
                TRACK_GTIDS => {
                    // Skip the encoding byte, which has only one defined value.
                    let (text, _) = lenenc_bytes(change.get(1..)?)?;
                    parsed.gtid = Some(str::from_utf8(text).ok()?);
                }
                _ => {}
            }
            entries = after;
        }
        Some(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gtid_and_state_change() {
        let gtid = "3e11fa47-71ca-11e1-9e33-c80aa9429562:23";
        let changes = [
            &[0, 4, 1, b'a', 1, b'5'][..],
            &[2, 2, 1, b'1', 3, 41, 0, 39],
            gtid.as_bytes(),
        ]
        .concat();
        let prefix = [0, 1, 0, 2, 0x40, 0, 0, 2, b'o', b'k', changes.len() as u8];
        let complete = [&prefix[..], &changes].concat();
        let expected = SessionStateChanges {
            gtid: Some(gtid),
            is_changed: true,
        };
        assert_eq!(SessionStateChanges::parse(&complete), Some(expected));
        for end in 5..complete.len() {
            assert_eq!(SessionStateChanges::parse(&complete[..end]), None, "{end}");
        }
        let empty = Some(SessionStateChanges::default());
        assert_eq!(
            SessionStateChanges::parse(&[0, 1, 0, 2, 0x40, 0, 0, 0, 0]),
            empty
        );
        assert_eq!(SessionStateChanges::parse(&[0, 1, 0, 2, 0, 0, 0]), empty);
    }
}
