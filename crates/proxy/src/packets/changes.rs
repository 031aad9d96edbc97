//! Parses the session tracking data that the server adds to OK packets under
//! `CLIENT_SESSION_TRACK`.

use crate::packets::answer::{counted, rows_and_id, status};
use crate::packets::protocol::SERVER_SESSION_STATE_CHANGED;

/// The session state changes that an OK packet reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes<'h> {
    /// The GTID of the session's last commit, as text.
    pub(crate) gtid: Option<&'h str>,
    /// Whether a variable, the default database, a temporary table or an SQL-level prepared
    /// statement changed.
    pub(crate) is_changed: bool,
}

impl<'h> Changes<'h> {
    /// Parses the payload of an OK packet. Returns `None` if it is malformed or truncated.
    pub(crate) fn parse(payload: &'h [u8]) -> Option<Self> {
        const CHANGED: u8 = 2;
        const GTIDS: u8 = 3;
        let mut found = Self::default();
        if status(payload, false) & SERVER_SESSION_STATE_CHANGED == 0 {
            return Some(found);
        }
        let (_, rest) = rows_and_id(payload)?;
        // Skip the status flags, the warning count and the message.
        let (_, rest) = counted(rest.get(4..)?)?;
        let (mut all, _) = counted(rest)?;
        while let Some((kind, rest)) = all.split_first() {
            let (change, after) = counted(rest)?;
            match *kind {
                CHANGED => found.is_changed = true,
                GTIDS => {
                    // Skip the encoding byte, which has only one defined value.
                    let (text, _) = counted(change.get(1..)?)?;
                    found.gtid = Some(str::from_utf8(text).ok()?);
                }
                _ => {}
            }
            all = after;
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ok_tells_what_changed() {
        let gtid = "3e11fa47-71ca-11e1-9e33-c80aa9429562:23";
        let changes = [
            &[0, 4, 1, b'a', 1, b'5'][..],
            &[2, 2, 1, b'1', 3, 41, 0, 39],
            gtid.as_bytes(),
        ]
        .concat();
        let front = [0, 1, 0, 2, 0x40, 0, 0, 2, b'o', b'k', changes.len() as u8];
        let whole = [&front[..], &changes].concat();
        let expected = Changes {
            gtid: Some(gtid),
            is_changed: true,
        };
        assert_eq!(Changes::parse(&whole), Some(expected));
        for end in 5..whole.len() {
            assert_eq!(Changes::parse(&whole[..end]), None, "{end}");
        }
        let nothing = Some(Changes::default());
        assert_eq!(Changes::parse(&[0, 1, 0, 2, 0x40, 0, 0, 0, 0]), nothing);
        assert_eq!(Changes::parse(&[0, 1, 0, 2, 0, 0, 0]), nothing);
    }
}
