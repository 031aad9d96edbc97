//! Parses the session tracking data that the server adds to OK packets under
//! `CLIENT_SESSION_TRACK`.

use std::collections::BTreeMap;

use quorate_mysql_wire::put_lenenc;

use crate::packets::protocol::SERVER_SESSION_STATE_CHANGED;
use crate::packets::response::{
    add_session_track, lenenc_bytes, parse_ok_counts, status_flags, strip_session_track,
};

const TRACK_SYSTEM_VARIABLES: u8 = 0;
const TRACK_STATE_CHANGE: u8 = 2;
const TRACK_GTIDS: u8 = 3;

/// Returns the encoded reports of a packet in OK format, or `None` if it is malformed or truncated.
fn report_entries(payload: &[u8]) -> Option<&[u8]> {
    if status_flags(payload, false) & SERVER_SESSION_STATE_CHANGED == 0 {
        return Some(&[]);
    }
    let (_, rest) = parse_ok_counts(payload)?;
    // Skip the status flags, the warning count and the message.
    let (_, rest) = lenenc_bytes(rest.get(4..)?)?;
    Some(lenenc_bytes(rest)?.0)
}

/// The reports that a classic EOF packet could not carry. As in MySQL, the next OK packet has the
/// latest one of each kind and variable.
#[derive(Default)]
pub(super) struct DeferredReports(BTreeMap<(u8, Vec<u8>), Vec<u8>>);

impl DeferredReports {
    pub(super) fn collect(&mut self, payload: &[u8]) {
        let mut entries = report_entries(payload).unwrap_or_default();
        while let Some((kind, rest)) = entries.split_first()
            && let Some((report, after)) = lenenc_bytes(rest)
        {
            let variable = lenenc_bytes(report).filter(|_| *kind == TRACK_SYSTEM_VARIABLES);
            let key = (*kind, variable.unwrap_or_default().0.to_vec());
            self.0
                .insert(key, entries[..entries.len() - after.len()].to_vec());
            entries = after;
        }
    }

    /// Moves the reports into an OK packet. Returns `None` if there are none.
    pub(super) fn add_to(&mut self, payload: &[u8]) -> Option<Vec<u8>> {
        if self.0.is_empty() {
            return None;
        }
        self.collect(payload);
        let entries: Vec<u8> = std::mem::take(&mut self.0)
            .into_values()
            .flatten()
            .collect();
        let mut data = Vec::new();
        put_lenenc(&mut data, entries.len() as u64);
        data.extend(entries);
        let mut payload = strip_session_track(payload).unwrap_or_else(|| payload.to_vec());
        add_session_track(&mut payload, &data);
        Some(payload)
    }
}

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
        let (mut parsed, mut entries) = (Self::default(), report_entries(payload)?);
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
