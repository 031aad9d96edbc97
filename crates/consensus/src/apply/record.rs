//! Records of the index of accepted transactions, and their on-disk encoding.

use bytes::Bytes;
use quorate_types::{Gtid, LogIndex};

use super::codec::{CodecError, Reader, put_gtid, put_number};

/// The accepted transactions of one log entry, as stored in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexRecord {
    /// Index of the log entry. For a fragmented transaction, this is the entry of its last
    /// fragment.
    pub index: LogIndex,
    pub transactions: Vec<IndexedTransaction>,
}

/// The GTID, checksum and log location of one accepted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedTransaction {
    pub gtid: Gtid,
    pub checksum: u32,
    pub place: Place,
}

/// The location of an accepted transaction's binlog events in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The events are in the record's own log entry, at this zero-based position in its batch.
    Entry { position: u32 },
    /// The events are in the fragments with this GTID, from entry `first` to the record's entry.
    /// Rejected fragments may lie in between; readers recognize them by their part numbers.
    Parts {
        first: LogIndex,
        /// Total size of all fragments, in bytes.
        length: u64,
    },
    /// The events are not in this node's log, because the record came from another node's snapshot.
    Nowhere,
}

impl IndexedTransaction {
    /// Returns whether a log that starts at entry `first` contains all events of this transaction.
    #[must_use]
    pub fn is_in_log_from(&self, first: LogIndex) -> bool {
        match self.place {
            // A node that has the record also has the record's entry.
            Place::Entry { .. } => true,
            Place::Parts { first: begin, .. } => begin >= first,
            Place::Nowhere => false,
        }
    }
}

const PLACE_ENTRY: u8 = 0;
const PLACE_PARTS: u8 = 1;
const PLACE_NOWHERE: u8 = 2;

impl IndexRecord {
    /// Encodes the record without its log index, which the caller uses as the storage key.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        let mut source = None;
        for transaction in &self.transactions {
            put_gtid(&mut out, &mut source, transaction.gtid);
            out.extend_from_slice(&transaction.checksum.to_le_bytes());
            match transaction.place {
                Place::Entry { position } => {
                    out.push(PLACE_ENTRY);
                    put_number(&mut out, position.into());
                }
                Place::Parts { first, length } => {
                    out.push(PLACE_PARTS);
                    put_number(&mut out, first.0);
                    put_number(&mut out, length);
                }
                Place::Nowhere => out.push(PLACE_NOWHERE),
            }
        }
        out.into()
    }

    /// Decodes the record that is stored under `index`.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid output of [`IndexRecord::encode`].
    pub fn decode(index: LogIndex, bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader { rest: bytes };
        let mut source = None;
        let mut transactions = Vec::new();
        while !reader.rest.is_empty() {
            let gtid = reader.gtid(&mut source)?;
            let checksum = reader.u32()?;
            let place = match reader.array()? {
                [PLACE_ENTRY] => {
                    let position = u32::try_from(reader.number()?);
                    Place::Entry {
                        position: position.map_err(|_| CodecError::Illegal("position"))?,
                    }
                }
                [PLACE_PARTS] => Place::Parts {
                    first: LogIndex(reader.number()?),
                    length: reader.number()?,
                },
                [PLACE_NOWHERE] => Place::Nowhere,
                _ => return Err(CodecError::Illegal("event location")),
            };
            transactions.push(IndexedTransaction {
                gtid,
                checksum,
                place,
            });
        }
        Ok(Self {
            index,
            transactions,
        })
    }
}
