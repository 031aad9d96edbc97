//! Annotations that Quorate stores between the transactions of a binlog file, such as the settings
//! history in an archive. They are ignorable events, so MySQL and its tools skip them.

use std::io::{self, BufReader, ErrorKind, Read, Seek};

use bytes::Bytes;

use crate::build::EventBuilder;
use crate::event::{ChecksumAlgorithm, Event, EventHeader, EventType, FLAG_IGNORABLE};
use crate::file::MAGIC;

/// Prefix that distinguishes Quorate's annotations from other ignorable events. It is stored in
/// archived files and must not change.
const ANNOTATION_PREFIX: &[u8] = b"quorate\0";
const ANNOTATION_BYTES_MAX: u32 = 16 << 20;

/// Builds an annotation event that contains `text`, for a binlog file with checksums.
#[must_use]
pub fn annotation_event(text: &[u8]) -> Bytes {
    let body = [ANNOTATION_PREFIX, text].concat();
    EventBuilder::new(0).event(EventType::IGNORABLE, FLAG_IGNORABLE, &body)
}

/// Returns the texts of all annotations in a binlog file, in order. Skips annotations with a wrong
/// checksum, and stops at a truncated event or an invalid header.
///
/// # Errors
/// If the file cannot be read.
pub fn read_annotations(file: impl Read + Seek) -> io::Result<Vec<Bytes>> {
    let mut reader = BufReader::new(file);
    let mut annotations = Vec::new();
    let mut magic = [0; MAGIC.len()];
    if !fill(&mut reader, &mut magic)? || magic != MAGIC {
        return Ok(annotations);
    }
    let mut head = [0; EventHeader::LEN];
    while fill(&mut reader, &mut head)? {
        let Ok(header) = EventHeader::parse(&head) else {
            break;
        };
        let body_len = header.event_size as usize - EventHeader::LEN;
        if header.event_type != EventType::IGNORABLE || header.event_size > ANNOTATION_BYTES_MAX {
            reader.seek_relative(body_len as i64)?;
            continue;
        }
        let mut event = head.to_vec();
        // The buffer grows with the bytes actually read, not with the size in the header.
        let read = (&mut reader)
            .take(body_len as u64)
            .read_to_end(&mut event)?;
        if read < body_len {
            break;
        }
        annotations.extend(parse_annotation(event.into()));
    }
    Ok(annotations)
}

fn parse_annotation(event: Bytes) -> Option<Bytes> {
    let event = Event::parse(event, ChecksumAlgorithm::Crc32).ok()?;
    event.verify_checksum().ok()?;
    let text = event.body().strip_prefix(ANNOTATION_PREFIX)?;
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
    fn finds_annotations_up_to_corruption() {
        let events = EventBuilder::new(1);
        let mut file = MAGIC.to_vec();
        for event in [
            events.format_description("9.7.4", 0),
            annotation_event(b"first"),
            events.event(EventType::IGNORABLE, FLAG_IGNORABLE, b"of another program"),
            events.gtid(crate::build::any_gtid(), 0, 1),
            annotation_event(b"second"),
        ] {
            file.extend_from_slice(&event);
        }
        let read = |file: &[u8]| {
            read_annotations(Cursor::new(file.to_vec()))
                .expect("reading from memory should not fail")
        };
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
