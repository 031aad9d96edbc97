//! The sled tree for Raft metadata values and for the store's own bookkeeping: format version,
//! purge floors, watermark and journal mark.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::LogIndex;
use sled::{Batch, Tree};

use super::data_file::DataFile;
use super::failure::SledStoreError;
use super::frame::{self, PAYLOAD_BYTES_MAX, StoredValueKind, decode_value, encode_value};
use super::records::apply_in_batches;
use crate::RaftMetadataKey;

/// The key prefix of a metadata value. The constants below are the other prefixes and keys in this
/// tree.
const VALUE_PREFIX: u8 = b'v';
const PIECE_PREFIX: u8 = b'p';
const FLOOR_PREFIX: u8 = b'f';
const WATERMARK_KEY: &[u8] = b"mark";
const JOURNAL_MARK_KEY: &[u8] = b"journal";
const FORMAT_KEY: &[u8] = b"format";
const FORMAT_VERSION: &[u8] = &[0, 1];
/// The maximum size of a metadata value, which bounds the memory needed to read one.
const META_BYTES_MAX: usize = 64 << 20;

/// Selects the purge floor of one of the two record trees. Records below a tree's floor count as
/// deleted.
#[derive(Clone, Copy, Debug)]
pub(super) enum PurgeableTreeKind {
    Log = b'l' as isize,
    Accepted = b'a' as isize,
}

/// A handle to the metadata tree, shared by the writer and the readers.
#[derive(Clone, Debug)]
pub(super) struct MetaTree {
    tree: Tree,
}

/// The current generation number of each metadata value that is stored in pieces. Only the writer
/// uses it.
#[derive(Debug, Default)]
pub(super) struct ChunkedMetadataVersions(BTreeMap<RaftMetadataKey, u64>);

impl MetaTree {
    pub(super) fn new(tree: Tree) -> Self {
        Self { tree }
    }

    /// Checks the store's format version, or writes it for a new store. Also deletes pieces that no
    /// pointer refers to, which a crash may have left behind.
    pub(super) fn recover(&self) -> Result<ChunkedMetadataVersions, SledStoreError> {
        match self.tree.get(FORMAT_KEY)? {
            Some(value) => {
                if decode_value(FORMAT_KEY, &value)?.payload != FORMAT_VERSION {
                    return Err(SledStoreError::Corrupt(
                        "the store has a format version that this release \
                         does not support",
                    ));
                }
            }
            None => {
                self.tree.insert(
                    FORMAT_KEY,
                    encode_value(FORMAT_KEY, StoredValueKind::Inline, 0, FORMAT_VERSION),
                )?;
            }
        }
        let mut generations = ChunkedMetadataVersions::default();
        for key in META_KEYS {
            if let Some((generation, _)) = self.pointer(key)? {
                generations.0.insert(key, generation);
            }
            self.drop_pieces(key, generations.0.get(&key).copied())?;
        }
        Ok(generations)
    }

    pub(super) fn get(&self, key: RaftMetadataKey) -> Result<Option<Bytes>, SledStoreError> {
        let Some(value) = self.tree.get(value_key(key))? else {
            return Ok(None);
        };
        if let Some((generation, total_bytes)) = self.pointer(key)? {
            return self.read_pieces(key, generation, total_bytes).map(Some);
        }
        Ok(Some(Bytes::copy_from_slice(
            decode_value(&value_key(key), &value)?.payload,
        )))
    }

    /// Writes the pieces of a large value and returns their generation, or returns `None` if the
    /// value fits inline. Readers do not see them before [`MetaTree::publish`].
    pub(super) fn put_pieces(
        &self,
        generations: &ChunkedMetadataVersions,
        key: RaftMetadataKey,
        value: &[u8],
        file: &mut DataFile,
    ) -> Result<Option<u64>, SledStoreError> {
        if value.len() <= PAYLOAD_BYTES_MAX {
            return Ok(None);
        }
        if value.len() > META_BYTES_MAX {
            return Err(SledStoreError::Io(std::io::ErrorKind::FileTooLarge.into()));
        }
        let generation = generations
            .0
            .get(&key)
            .map_or(0, |generation| generation + 1);
        let pieces = frame::encode_pieces(value, |piece| piece_key(key, generation, piece));
        apply_in_batches(&self.tree, pieces, file)?;
        Ok(Some(generation))
    }

    /// Makes `value` the current value of `key`. This is a single small write, so it is atomic.
    pub(super) fn publish(
        &self,
        key: RaftMetadataKey,
        generation: Option<u64>,
        value: &[u8],
    ) -> Result<(), SledStoreError> {
        let tree_key = value_key(key);
        let encoded = match generation {
            None => encode_value(&tree_key, StoredValueKind::Inline, 0, value),
            Some(generation) => {
                let mut pointer = generation.to_be_bytes().to_vec();
                pointer.extend_from_slice(&(value.len() as u64).to_be_bytes());
                encode_value(&tree_key, StoredValueKind::Pointer, 0, &pointer)
            }
        };
        self.tree.insert(tree_key, encoded)?;
        Ok(())
    }

    /// Deletes the pieces of the previous value of `key`, and records the new generation.
    pub(super) fn drop_old_pieces(
        &self,
        generations: &mut ChunkedMetadataVersions,
        key: RaftMetadataKey,
        generation: Option<u64>,
    ) -> Result<(), SledStoreError> {
        if generations.0.contains_key(&key) {
            self.drop_pieces(key, generation)?;
        }
        match generation {
            Some(generation) => generations.0.insert(key, generation),
            None => generations.0.remove(&key),
        };
        Ok(())
    }

    /// Returns whether the current value of `key` is stored in pieces.
    pub(super) fn is_in_pieces(
        generations: &ChunkedMetadataVersions,
        key: RaftMetadataKey,
    ) -> bool {
        generations.0.contains_key(&key)
    }

    pub(super) fn floor(&self, floor: PurgeableTreeKind) -> Result<LogIndex, SledStoreError> {
        let tree_key = [FLOOR_PREFIX, floor as u8];
        let Some(value) = self.tree.get(tree_key)? else {
            return Ok(LogIndex::ZERO);
        };
        let index = decode_value(&tree_key, &value)?.payload.try_into();
        let index = index
            .map_err(|_| SledStoreError::Corrupt("a stored purge floor has the wrong length"))?;
        Ok(LogIndex(u64::from_be_bytes(index)))
    }

    pub(super) fn set_floor(
        &self,
        floor: PurgeableTreeKind,
        index: LogIndex,
    ) -> Result<(), SledStoreError> {
        let tree_key = [FLOOR_PREFIX, floor as u8];
        self.tree.insert(
            tree_key,
            encode_value(
                &tree_key,
                StoredValueKind::Inline,
                0,
                &index.0.to_be_bytes(),
            ),
        )?;
        Ok(())
    }

    /// Returns the watermark stored in sled, which is compared with the watermark file to detect
    /// lost data.
    pub(super) fn watermark(&self) -> Result<u64, SledStoreError> {
        self.read_u64(WATERMARK_KEY)
    }

    pub(super) fn set_watermark(&self, number: u64) -> Result<(), SledStoreError> {
        self.write_u64(WATERMARK_KEY, number)
    }

    pub(super) fn journal_mark(&self) -> Result<u64, SledStoreError> {
        self.read_u64(JOURNAL_MARK_KEY)
    }

    pub(super) fn set_journal_mark(&self, frame: u64) -> Result<(), SledStoreError> {
        self.write_u64(JOURNAL_MARK_KEY, frame)
    }

    fn read_u64(&self, tree_key: &[u8]) -> Result<u64, SledStoreError> {
        let Some(value) = self.tree.get(tree_key)? else {
            return Ok(0);
        };
        let number = decode_value(tree_key, &value)?.payload.try_into();
        Ok(u64::from_be_bytes(number.map_err(|_| {
            SledStoreError::Corrupt("a stored watermark or journal mark has the wrong length")
        })?))
    }

    fn write_u64(&self, tree_key: &[u8], number: u64) -> Result<(), SledStoreError> {
        self.tree.insert(
            tree_key,
            encode_value(tree_key, StoredValueKind::Inline, 0, &number.to_be_bytes()),
        )?;
        Ok(())
    }

    /// Returns the generation and total length of a value that is stored in pieces, or `None` if
    /// the value is inline or absent.
    fn pointer(&self, key: RaftMetadataKey) -> Result<Option<(u64, u64)>, SledStoreError> {
        let tree_key = value_key(key);
        let Some(value) = self.tree.get(tree_key)? else {
            return Ok(None);
        };
        let frame = decode_value(&tree_key, &value)?;
        match frame.kind {
            StoredValueKind::Inline => Ok(None),
            StoredValueKind::Pointer => {
                let bad_length = |_| {
                    SledStoreError::Corrupt(
                        "the pointer to a large metadata value has the \
                     wrong length",
                    )
                };
                let pointer: [u8; 16] = frame.payload.try_into().map_err(bad_length)?;
                let pointer = u128::from_be_bytes(pointer);
                Ok(Some(((pointer >> 64) as u64, pointer as u64)))
            }
            StoredValueKind::Records | StoredValueKind::Piece => Err(SledStoreError::Corrupt(
                "the metadata tree contains a value of an unexpected type",
            )),
        }
    }

    fn read_pieces(
        &self,
        key: RaftMetadataKey,
        generation: u64,
        total_bytes: u64,
    ) -> Result<Bytes, SledStoreError> {
        let mut bytes = Vec::new();
        let entries = self.tree.scan_prefix(generation_key(key, generation));
        for (expected, entry) in (0..).zip(entries) {
            let (tree_key, value) = entry?;
            let frame = decode_value(&tree_key, &value)?;
            if tree_key != piece_key(key, generation, expected)
                || frame.kind != StoredValueKind::Piece
            {
                return Err(SledStoreError::Corrupt(
                    "a large metadata value is missing a piece",
                ));
            }
            bytes.extend_from_slice(frame.payload);
        }
        if bytes.len() as u64 != total_bytes {
            return Err(SledStoreError::Corrupt(
                "a large metadata value is missing a piece",
            ));
        }
        Ok(Bytes::from(bytes))
    }

    fn drop_pieces(&self, key: RaftMetadataKey, except: Option<u64>) -> Result<(), SledStoreError> {
        let mut batch = Batch::default();
        let kept = except.map(|generation| generation_key(key, generation));
        for tree_key in self.tree.scan_prefix([PIECE_PREFIX, tag(key)]).keys() {
            let tree_key = tree_key?;
            if kept.is_none_or(|kept| !tree_key.starts_with(&kept)) {
                batch.remove(tree_key);
            }
        }
        self.tree.apply_batch(batch)?;
        Ok(())
    }
}

pub(super) const META_KEYS: [RaftMetadataKey; 7] = [
    RaftMetadataKey::Identity,
    RaftMetadataKey::Vote,
    RaftMetadataKey::Committed,
    RaftMetadataKey::Purged,
    RaftMetadataKey::Snapshot,
    RaftMetadataKey::PeerStarts,
    RaftMetadataKey::Marks,
];

/// Returns the byte that identifies a metadata key on disk. These tags must never change.
pub(super) fn tag(key: RaftMetadataKey) -> u8 {
    match key {
        RaftMetadataKey::Identity => b'i',
        RaftMetadataKey::Vote => b'v',
        RaftMetadataKey::Committed => b'c',
        RaftMetadataKey::Purged => b'p',
        RaftMetadataKey::Snapshot => b's',
        RaftMetadataKey::PeerStarts => b'n',
        RaftMetadataKey::Marks => b'k',
    }
}

fn value_key(key: RaftMetadataKey) -> [u8; 2] {
    [VALUE_PREFIX, tag(key)]
}

fn generation_key(key: RaftMetadataKey, generation: u64) -> [u8; 10] {
    let mut tree_key = [0; 10];
    tree_key[..2].copy_from_slice(&[PIECE_PREFIX, tag(key)]);
    tree_key[2..].copy_from_slice(&generation.to_be_bytes());
    tree_key
}

fn piece_key(key: RaftMetadataKey, generation: u64, piece: u32) -> [u8; 14] {
    let mut tree_key = [0; 14];
    tree_key[..10].copy_from_slice(&generation_key(key, generation));
    tree_key[10..].copy_from_slice(&piece.to_be_bytes());
    tree_key
}
