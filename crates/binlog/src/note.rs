//! Annotations that Quorate stores between the transactions of a binlog file, such as the settings
//! history in an archive. They are ignorable events, so MySQL and its tools skip them.

use std::io::{self, BufReader, ErrorKind, Read, Seek};

use bytes::Bytes;

use crate::build::EventBuilder;
use crate::event::{ChecksumAlgorithm, Event, EventHeader, EventType, FLAG_IGNORABLE};
use crate::file::MAGIC;

/// Prefix that distinguishes Quorate's annotations from other ignorable events. It is stored in
/// archived files and must not change.
const MARK: &[u8] = b"quorate\0";
const NOTE_BYTES_MAX: u32 = 16 << 20;

/// Builds an annotation event that contains `text`, for a binlog file with checksums.
#[must_use]
pub fn note_event(text: &[u8]) -> Bytes {
    let body = [MARK, text].concat();
    EventBuilder::new(0).event(EventType::IGNORABLE, FLAG_IGNORABLE, &body)
}

/// Returns the texts of all annotations in a binlog file, in order. Skips annotations with a wrong
/// checksum, and stops at a truncated event or an invalid header.
///
/// # Errors
/// If the file cannot be read.
pub fn notes(file: impl Read + Seek) -> io::Result<Vec<Bytes>> {
    let mut reader = BufReader::new(file);
    let mut notes = Vec::new();
    let mut magic = [0; MAGIC.len()];
    if !fill(&mut reader, &mut magic)? || magic != MAGIC {
        return Ok(notes);
    }
    let mut head = [0; EventHeader::LEN];
    while fill(&mut reader, &mut head)? {
        let Ok(header) = EventHeader::parse(&head) else {
            break;
        };
        let left = header.event_size as usize - EventHeader::LEN;
        if header.event_type != EventType::IGNORABLE || header.event_size > NOTE_BYTES_MAX {
            reader.seek_relative(left as i64)?;
            continue;
        }
        let mut event = head.to_vec();
        // The buffer grows with the bytes actually read, not with the size in the header.
        let read = (&mut reader).take(left as u64).read_to_end(&mut event)?;
        if read < left {
            break;
        }
        notes.extend(note(event.into()));
    }
    Ok(notes)
}

fn note(event: Bytes) -> Option<Bytes> {
    let event = Event::parse(event, ChecksumAlgorithm::Crc32).ok()?;
    event.verify_checksum().ok()?;
    let text = event.body().strip_prefix(MARK)?;
    Some(Bytes::copy_from_slice(text))
}

/// Fills `target` from `reader`. Returns false if the file ends first.
fn fill(reader: &mut impl Read, target: &mut [u8]) -> io::Result<bool> {
    match reader.read_exact(target) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn notes_are_found_and_damage_ends_the_search() {
        let events = EventBuilder::new(1);
        let mut file = MAGIC.to_vec();
        for event in [
            events.format_description("9.7.4", 0),
            note_event(b"first"),
            events.event(EventType::IGNORABLE, FLAG_IGNORABLE, b"of another program"),
            events.gtid(crate::build::any_gtid(), 0, 1),
            note_event(b"second"),
        ] {
            file.extend_from_slice(&event);
        }
        let read = |file: &[u8]| notes(Cursor::new(file.to_vec())).expect("reading from memory should not fail");
        assert_eq!(read(&file), ["first", "second"]);
        assert_eq!(read(&file[..file.len() - 1]), ["first"]);
        assert_eq!(read(&file[1..]), [""; 0]);
        let end = file.len() - 5;
        file[end] ^= 1;
        assert_eq!(read(&file), ["first"]);
        file.extend_from_slice(&[0; 30]);
        assert_eq!(read(&file), ["first"]);
    }
}
