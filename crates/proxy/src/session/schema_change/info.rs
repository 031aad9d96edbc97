//! Tells the client whether its statement ran as an online schema change, in the info text of the OK packet.
//!
//! Unlike a warning, which some frameworks turn into an exception, the text does not affect clients that ignore it.

use crate::packets::protocol::HEADER_OK;
use crate::packets::response::{lenenc_bytes, parse_ok_counts};

/// The maximum length of the info text. Its length then takes a single byte, and any session tracking data after it
/// stays within the part of the packet that the proxy inspects.
const INFO_BYTES_MAX: usize = 250;

/// Adds the info text of an online schema change to an OK packet that has none.
pub(super) fn mark_online(response: Vec<u8>) -> Vec<u8> {
    // MySQL's own text comes first, for programs that parse it.
    let note = "Records: 0  Duplicates: 0  Warnings: 0  Quorate: online";
    append_info(&response, note).unwrap_or(response)
}

/// Adds the reason why the server executed the statement itself. An error packet is returned unchanged.
pub(super) fn mark_plain(response: Vec<u8>, reason: &str) -> Vec<u8> {
    let note = match reason {
        "" => "Quorate: not online".to_owned(),
        reason => format!("Quorate: not online: {reason}"),
    };
    append_info(&response, &note).unwrap_or(response)
}

/// Returns `None` if the payload is not an OK packet.
fn append_info(payload: &[u8], note: &str) -> Option<Vec<u8>> {
    let (_, rest) = parse_ok_counts(payload).filter(|_| payload.first() == Some(&HEADER_OK))?;
    // Skip the status flags and the warning count. The server omits an empty text unless other data follows.
    let tail = rest.get(4..)?;
    let (old, tracking) = match tail.is_empty() {
        true => (tail, tail),
        false => lenenc_bytes(tail)?,
    };
    let mut info = old.to_vec();
    if !info.is_empty() {
        info.extend_from_slice(b"  ");
    }
    // Clients decode the text in their own character set.
    let ascii = note
        .chars()
        .map(|c| if c.is_ascii() { c as u8 } else { b'?' });
    info.extend(ascii);
    info.truncate(INFO_BYTES_MAX);
    let mut marked = payload[..payload.len() - tail.len()].to_vec();
    marked.push(info.len() as u8);
    marked.extend_from_slice(&info);
    marked.extend_from_slice(tracking);
    Some(marked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packets::response::session_track_data;

    const OK: [u8; 7] = [0, 0, 0, 2, 0, 0, 0];

    fn info(payload: &[u8]) -> &str {
        str::from_utf8(lenenc_bytes(&payload[OK.len()..]).unwrap().0).unwrap()
    }

    #[test]
    fn appends_note_and_keeps_the_rest_of_the_packet() {
        let online = mark_online(OK.to_vec());
        assert!(online.starts_with(&OK));
        assert!(info(&online).ends_with("  Quorate: online"));

        let tracked = vec![0, 0, 0, 2, 0x40, 0, 0, 2, b'o', b'k', 3, 2, 1, b'1'];
        let plain = mark_plain(tracked.clone(), "größe");
        assert_eq!(info(&plain), "ok  Quorate: not online: gr??e");
        assert_eq!(session_track_data(&plain), session_track_data(&tracked));

        let long = mark_plain(OK.to_vec(), &"x".repeat(1000));
        assert_eq!(info(&long).len(), INFO_BYTES_MAX);
        let error = b"\xff\x28\x04#42000syntax".to_vec();
        assert_eq!(mark_plain(error.clone(), "reason"), error);
    }
}
