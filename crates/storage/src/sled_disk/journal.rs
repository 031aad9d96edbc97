//! The write-ahead journal: a fixed-size file in which each group of writes becomes durable with a
//! single write and sync.
//!
//! Each group is one frame, appended after the previous one. Once sled has durably stored all
//! frames, which is forced when the file is full, writing restarts at the beginning. Frames are
//! numbered, and sled records the last one that it contains, so recovery replays the later ones in
//! order. At most one frame is unsynced at any time, so only the last can be torn. An intact newer
//! frame after a corrupt one therefore means that synced data was lost.
//!
//! Frames contain client data, and stale bytes from an earlier pass follow the last frame. To keep
//! a crafted row from being mistaken for a frame, every frame starts with a random key that only
//! this file knows.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use quorate_types::LogIndex;
use rustix::fs::{Advice, fadvise};

use super::SyncMode;
use super::failure::SledStoreError;
use super::meta_tree::{META_KEYS, tag};
use crate::{EncodedLogRecord, Error, RaftMetadataKey, Write};

const FILE_NAME: &str = "journal";
/// The size of the journal file. It is fully written at creation, so that a later sync never has to
/// update the file size or allocate blocks.
const FILE_BYTES: usize = 8 << 20;
/// The first bytes of the journal file. The file's random key and a checksum over both follow.
const MAGIC: [u8; 8] = *b"QRTJRNL\x01";
/// The file offset of the first frame.
const FIRST_FRAME_OFFSET: usize = 4096;
/// The size of a frame header: the file's key, a checksum over the rest of the frame, the content
/// length, and the frame number.
const HEADER_BYTES: usize = 24;
/// The alignment of frames within the file, in bytes.
const ALIGN: usize = 8;

const APPEND: u8 = b'a';
const SET_META: u8 = b'm';
const PUT_ACCEPTED: u8 = b'p';

#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    dir: std::path::PathBuf,
    sync: SyncMode,
    key: [u8; 8],
    /// The file offset at which the next frame is written.
    offset: usize,
    last_frame: u64,
    /// The encoded next frame, if one was prepared. The buffer is reused to avoid allocations.
    frame: Vec<u8>,
}

impl Journal {
    /// Opens the journal, creating it if necessary. Also returns the writes in all frames after
    /// frame number `mark`.
    pub(super) fn open(
        dir: &Path,
        sync: SyncMode,
        mark: u64,
    ) -> Result<(Self, Vec<Write>), SledStoreError> {
        let path = dir.join(FILE_NAME);
        if !path.exists() {
            if mark > 0 {
                return Err(SledStoreError::Corrupt("the journal file is missing"));
            }
            create(dir)?;
        }
        let file = File::options().read(true).write(true).open(&path)?;
        // Cache the file in single pages. Otherwise the kernel marks up to 2 MiB as dirty for each small frame.
        for advice in [Advice::DontNeed, Advice::Random] {
            let _ = fadvise(&file, 0, None, advice);
        }
        let mut bytes = Vec::new();
        (&file).read_to_end(&mut bytes)?;
        if bytes.len() != FILE_BYTES {
            return Err(SledStoreError::Corrupt(
                "the journal file has the wrong size",
            ));
        }
        let key = read_header(&bytes)?;
        let (last_frame, writes) = read_frames(key, &bytes, mark)?;
        let journal = Self {
            file,
            dir: dir.to_path_buf(),
            sync,
            key,
            offset: FIRST_FRAME_OFFSET,
            last_frame,
            frame: Vec::new(),
        };
        Ok((journal, writes))
    }

    /// Returns the number of the last written frame.
    pub(super) fn last_frame(&self) -> u64 {
        self.last_frame
    }

    /// Makes the next frame start at the beginning of the file. sled must already have durably
    /// recorded that it contains the last frame.
    pub(super) fn rewind(&mut self) {
        self.offset = FIRST_FRAME_OFFSET;
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.offset > FILE_BYTES / 2
    }

    /// Encodes a group of writes as the next frame, and returns whether it fits into the rest of
    /// the file.
    pub(super) fn prepare(&mut self, group: &[Write]) -> bool {
        self.frame.clear();
        self.frame.resize(HEADER_BYTES, 0);
        // Only the last write of each metadata key in a group needs to be stored.
        let last_positions = META_KEYS.map(|key| {
            let sets_key =
                |write: &Write| matches!(write, Write::SetMeta(other, _) if *other == key);
            group.iter().rposition(sets_key)
        });
        for (position, write) in group.iter().enumerate() {
            if !matches!(write, Write::SetMeta(..)) || last_positions.contains(&Some(position)) {
                encode(&mut self.frame, write);
            }
        }
        self.frame
            .resize(self.frame.len().next_multiple_of(ALIGN), 0);
        let number = self.last_frame + 1;
        let length = u32::try_from(self.frame.len() - HEADER_BYTES).unwrap_or(u32::MAX);
        self.frame[..8].copy_from_slice(&self.key);
        self.frame[12..16].copy_from_slice(&length.to_be_bytes());
        self.frame[16..24].copy_from_slice(&number.to_be_bytes());
        let checksum = crc32fast::hash(&self.frame[12..]);
        self.frame[8..12].copy_from_slice(&checksum.to_be_bytes());
        self.has_space()
    }

    /// Returns whether the prepared frame fits into the rest of the file.
    pub(super) fn has_space(&self) -> bool {
        self.offset + self.frame.len() <= FILE_BYTES
    }

    /// Writes and syncs the prepared frame.
    pub(super) fn write(&mut self) -> Result<(), Error> {
        self.try_write().map_err(|error| {
            SledStoreError::from(error).into_error("write the Raft log journal", &self.dir)
        })
    }

    fn try_write(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.frame, self.offset as u64)?;
        if self.sync == SyncMode::Fdatasync {
            self.file.sync_data()?;
        }
        self.offset += self.frame.len();
        self.last_frame += 1;
        Ok(())
    }
}

/// Creates the journal file under a temporary name and renames it, so that a crash never leaves an
/// incomplete one.
fn create(dir: &Path) -> Result<(), SledStoreError> {
    let temp_path = dir.join("journal.new");
    let mut key = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut key)?;
    let mut file = File::create(&temp_path)?;
    file.write_all(&encode_header(key))?;
    file.write_all(&vec![0; FILE_BYTES - FIRST_FRAME_OFFSET])?;
    file.sync_all()?;
    fs::rename(&temp_path, dir.join(FILE_NAME))?;
    File::open(dir)?.sync_all()?;
    Ok(())
}

fn encode_header(key: [u8; 8]) -> Vec<u8> {
    let mut header = [MAGIC, key].concat();
    header.extend_from_slice(&crc32fast::hash(&header).to_be_bytes());
    header.resize(FIRST_FRAME_OFFSET, 0);
    header
}

fn read_header(file: &[u8]) -> Result<[u8; 8], SledStoreError> {
    let mut rest = file;
    let magic: Option<[u8; 8]> = take_bytes(&mut rest);
    let key = take_bytes(&mut rest).filter(|_| magic == Some(MAGIC));
    key.filter(|key| file.starts_with(&encode_header(*key)))
        .ok_or(SledStoreError::Corrupt(
            "the journal file has an invalid header",
        ))
}

/// Returns the highest frame number used so far, and the writes in all frames after frame number
/// `mark`.
fn read_frames(key: [u8; 8], file: &[u8], mark: u64) -> Result<(u64, Vec<Write>), SledStoreError> {
    let mut last = None;
    let mut writes = Vec::new();
    let mut offset = FIRST_FRAME_OFFSET;
    while let Some((number, content)) = frame_at(key, file, offset) {
        if last.is_some_and(|last| number != last + 1) {
            break;
        }
        if last.is_none() && number > mark + 1 {
            return Err(SledStoreError::Corrupt(
                "the journal's first frames are missing",
            ));
        }
        if number > mark {
            decode(content, &mut writes)?;
        }
        last = Some(number);
        offset += HEADER_BYTES + content.len();
    }
    let last = last.map_or(mark, |last| last.max(mark));
    let has_newer_frame =
        |offset: &usize| frame_at(key, file, *offset).is_some_and(|(number, _)| number > last);
    if (offset..file.len())
        .step_by(ALIGN)
        .any(|offset| has_newer_frame(&offset))
    {
        return Err(SledStoreError::Corrupt("a synced journal frame is corrupt"));
    }
    Ok((last, writes))
}

/// Returns the number and content of the frame at this offset, or `None` if no intact frame starts
/// there.
fn frame_at(key: [u8; 8], file: &[u8], offset: usize) -> Option<(u64, &[u8])> {
    let rest = file.get(offset..)?;
    let header = rest.get(..HEADER_BYTES)?;
    if header[..8] != key {
        return None;
    }
    let read_u32 = |offset: usize| {
        u32::from_be_bytes([
            header[offset],
            header[offset + 1],
            header[offset + 2],
            header[offset + 3],
        ])
    };
    let length = usize::try_from(read_u32(12)).ok()?;
    let content = rest.get(HEADER_BYTES..HEADER_BYTES.checked_add(length)?)?;
    if crc32fast::hash(&rest[12..HEADER_BYTES + length]) != read_u32(8) {
        return None;
    }
    let number = u64::from(read_u32(16)) << 32 | u64::from(read_u32(20));
    Some((number, content))
}

/// Encodes a write as its type, a record count, and the index, length and bytes of each record. A
/// metadata value is encoded as one record whose index is its key's tag. A frame's content ends at
/// a zero type byte, or at the end of the frame.
fn encode(out: &mut Vec<u8>, write: &Write) {
    match write {
        Write::Append(records) => encode_records(out, APPEND, records),
        Write::PutAccepted(records) => encode_records(out, PUT_ACCEPTED, records),
        Write::SetMeta(key, value) => {
            let index = LogIndex(tag(*key).into());
            let bytes = value.clone();
            encode_records(out, SET_META, &[EncodedLogRecord { index, bytes }]);
        }
        // Writes that remove data are never journaled.
        Write::TruncateFrom(_)
        | Write::PurgeTo(_)
        | Write::PurgeAcceptedTo(_)
        | Write::ClearAccepted => {}
    }
}

fn encode_records(out: &mut Vec<u8>, kind: u8, records: &[EncodedLogRecord]) {
    out.push(kind);
    out.extend_from_slice(&(records.len() as u32).to_be_bytes());
    for record in records {
        out.extend_from_slice(&record.index.0.to_be_bytes());
        out.extend_from_slice(&(record.bytes.len() as u32).to_be_bytes());
        out.extend_from_slice(&record.bytes);
    }
}

fn decode(mut content: &[u8], writes: &mut Vec<Write>) -> Result<(), SledStoreError> {
    const TRUNCATED: SledStoreError = SledStoreError::Corrupt("a journal frame is truncated");
    while let Some((&kind, rest)) = content.split_first() {
        if kind == 0 {
            break;
        }
        content = rest;
        let count = take_bytes(&mut content)
            .map(u32::from_be_bytes)
            .ok_or(TRUNCATED)?;
        let mut records = Vec::new();
        for _ in 0..count {
            let index = take_bytes(&mut content)
                .map(u64::from_be_bytes)
                .ok_or(TRUNCATED)?;
            let length = take_bytes(&mut content)
                .map(u32::from_be_bytes)
                .ok_or(TRUNCATED)?;
            let (bytes, rest) = content.split_at_checked(length as usize).ok_or(TRUNCATED)?;
            content = rest;
            records.push(EncodedLogRecord {
                index: LogIndex(index),
                bytes: Bytes::copy_from_slice(bytes),
            });
        }
        match kind {
            APPEND => writes.push(Write::Append(records)),
            PUT_ACCEPTED => writes.push(Write::PutAccepted(records)),
            SET_META => {
                for record in records {
                    let key = meta_key(record.index.0);
                    let unknown =
                        SledStoreError::Corrupt("the journal contains an unknown metadata key");
                    writes.push(Write::SetMeta(key.ok_or(unknown)?, record.bytes));
                }
            }
            _ => {
                return Err(SledStoreError::Corrupt(
                    "the journal contains an unknown type of write",
                ));
            }
        }
    }
    Ok(())
}

fn meta_key(key_tag: u64) -> Option<RaftMetadataKey> {
    META_KEYS
        .into_iter()
        .find(|key| u64::from(tag(*key)) == key_tag)
}

fn take_bytes<const N: usize>(content: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = content.split_first_chunk()?;
    *content = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::records;

    const KEY: [u8; 8] = *b"own key!";

    fn frame(number: u64, group: &[Write]) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let (mut journal, _) = Journal::open(dir.path(), SyncMode::Fdatasync, 0).unwrap();
        journal.key = KEY;
        journal.last_frame = number - 1;
        assert!(journal.prepare(group));
        journal.frame
    }

    fn file(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut file = encode_header(KEY);
        file.extend(frames.concat());
        file.resize(FILE_BYTES, 0);
        file
    }

    fn group(from: u64) -> Vec<Write> {
        vec![
            Write::Append(records(from..from + 2, 77)),
            Write::SetMeta(RaftMetadataKey::Committed, Bytes::from_static(b"old")),
            Write::PutAccepted(records(from..from + 1, 5)),
            Write::SetMeta(RaftMetadataKey::Committed, Bytes::from_static(b"new")),
        ]
    }

    fn last_and_appended(file: &[u8], mark: u64) -> Result<(u64, Vec<u64>), String> {
        let read = read_header(file).and_then(|key| read_frames(key, file, mark));
        let (last, writes) = read.map_err(|error| format!("{error:?}"))?;
        let appended = writes.iter().filter_map(|write| match write {
            Write::Append(records) => Some(records[0].index.0),
            _ => None,
        });
        Ok((last, appended.collect()))
    }

    #[test]
    fn replays_frames_after_mark_in_order() {
        let frames: Vec<_> = (5..9).map(|n| frame(n, &group(n * 10))).collect();
        let found = |mark| last_and_appended(&file(&frames), mark);
        assert_eq!(found(4), Ok((8, vec![50, 60, 70, 80])));
        assert_eq!(found(6), Ok((8, vec![70, 80])));
        assert_eq!(found(8), Ok((8, vec![])));
        // If sled's mark is past all frames, none of them is replayed.
        assert_eq!(found(12), Ok((12, vec![])));
        assert!(found(3).is_err());
        let rewound = file(&[frame(9, &group(90)), frames[1].clone()]);
        assert_eq!(last_and_appended(&rewound, 8), Ok((9, vec![90])));
    }

    #[test]
    fn group_round_trips_without_overwritten_metadata() {
        let (_, writes) = read_frames(KEY, &file(&[frame(1, &group(10))]), 0).unwrap();
        let mut expected = group(10);
        expected.remove(1);
        assert_eq!(format!("{writes:?}"), format!("{expected:?}"));
    }

    #[test]
    fn tolerates_corruption_only_in_last_frame() {
        let frames: Vec<_> = (1..4).map(|n| frame(n, &group(n * 10))).collect();
        let lengths: Vec<_> = frames.iter().map(Vec::len).collect();
        let intact = file(&frames);
        let mut torn = intact;
        for offset in
            (0..20).chain(FIRST_FRAME_OFFSET..FIRST_FRAME_OFFSET + lengths.iter().sum::<usize>())
        {
            torn[offset] ^= 0x55;
            let found = last_and_appended(&torn, 0);
            torn[offset] ^= 0x55;
            if offset < FIRST_FRAME_OFFSET + lengths[0] + lengths[1] {
                assert!(found.is_err(), "{offset}: {found:?}");
            } else {
                assert_eq!(found, Ok((2, vec![10, 20])), "{offset}");
            }
        }
        assert_eq!(last_and_appended(&file(&[]), 7), Ok((7, vec![])));
    }

    #[test]
    fn ignores_frame_forged_in_client_data() {
        let mut forged = frame(2, &group(20));
        forged[..8].copy_from_slice(b"guessed!");
        let row = Write::Append(vec![EncodedLogRecord {
            index: LogIndex(10),
            bytes: Bytes::from([vec![0; 7], forged.clone()].concat()),
        }]);
        let found = last_and_appended(&file(&[frame(1, &[row]), forged.clone()]), 0);
        assert_eq!(found, Ok((1, vec![10])));
        // Stale bytes from an earlier pass follow the last frame.
        let found = last_and_appended(&file(&[frame(1, &group(10)), vec![0; 16], forged]), 0);
        assert_eq!(found, Ok((1, vec![10])));
    }
}
