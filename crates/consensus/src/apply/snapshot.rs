//! Snapshots of the state machine and their binary format. Released versions read and write this
//! format, so it must not change.

use bytes::Bytes;
use quorate_types::{
    ClonePermit, Command, Epoch, Gtid, GtidSet, Incarnation, LeaderId, LogId, LogIndex, NodeId,
    Rule, SourceId, Term,
};

use super::codec::{CodecError, Reader, put_bytes, put_gtid, put_number};
use super::permit::Permits;
use super::record::{IndexRecord, IndexedTransaction};
use super::state::{Baseline, CurrentEpoch, OpenTransaction, State};

/// A state machine snapshot: everything that a node needs to continue from a log entry without the
/// earlier entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub state: State,
    /// The index records after the purge point, in ascending log order.
    pub records: Vec<SnapshotRecord>,
}

/// An index record in a snapshot. It has no event locations, because the receiver does not have the
/// log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRecord {
    pub index: LogIndex,
    /// The GTID and checksum of each accepted transaction.
    pub transactions: Vec<(Gtid, u32)>,
}

impl From<&IndexRecord> for SnapshotRecord {
    fn from(record: &IndexRecord) -> Self {
        let transactions = record.transactions.iter();
        let with_checksum = |one: &IndexedTransaction| (one.gtid, one.checksum);
        Self {
            index: record.index,
            transactions: transactions.map(with_checksum).collect(),
        }
    }
}

/// Magic bytes at the start of a snapshot. The last byte is the format version.
const MAGIC: [u8; 8] = *b"QRTSNAP\x02";

impl Snapshot {
    /// Encodes the snapshot. The encoding is deterministic: equal snapshots give equal bytes on
    /// every node.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut records = EncodedRecords::default();
        for record in &self.records {
            records.push(record);
        }
        records.with_state(&self.state)
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt, or are not a snapshot of this format version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (state, records) = SnapshotRecords::begin(bytes)?;
        let records = records.collect::<Result<_, _>>()?;
        Ok(Self { state, records })
    }
}

/// Incremental snapshot encoder, which takes the index records first and the state last.
#[derive(Default)]
pub(crate) struct EncodedRecords {
    bytes: Vec<u8>,
    count: u64,
    source: Option<SourceId>,
}

impl EncodedRecords {
    pub(crate) fn push(&mut self, record: &SnapshotRecord) {
        let out = &mut self.bytes;
        put_number(out, record.index.0);
        put_number(out, record.transactions.len() as u64);
        for (gtid, checksum) in &record.transactions {
            put_gtid(out, &mut self.source, *gtid);
            out.extend_from_slice(&checksum.to_le_bytes());
        }
        self.count += 1;
    }

    /// Returns the complete encoded snapshot: magic bytes, `state`, the records and a CRC-32.
    pub(crate) fn with_state(self, state: &State) -> Bytes {
        let mut out = MAGIC.to_vec();
        put_state(&mut out, state);
        put_number(&mut out, self.count);
        out.extend_from_slice(&self.bytes);
        let crc32 = crc32fast::hash(&out);
        out.extend_from_slice(&crc32.to_le_bytes());
        out.into()
    }
}

/// Iterator that decodes the index records of a snapshot one at a time. It ends after the first
/// error.
pub(crate) struct SnapshotRecords<'a> {
    reader: Reader<'a>,
    left: u64,
    last: Option<LogIndex>,
    source: Option<SourceId>,
}

impl<'a> SnapshotRecords<'a> {
    /// Verifies the magic bytes and the checksum, and returns the decoded state and an iterator
    /// over the records that follow it.
    pub(crate) fn begin(bytes: &'a [u8]) -> Result<(State, Self), CodecError> {
        let (body, crc32) = bytes.split_last_chunk().ok_or(CodecError::Short)?;
        let body_crc32 = crc32fast::hash(body);
        let rest = body.strip_prefix(&MAGIC).ok_or(CodecError::Version)?;
        if body_crc32 != u32::from_le_bytes(*crc32) {
            return Err(CodecError::Checksum);
        }
        let mut reader = Reader { rest };
        let state = read_state(&mut reader)?;
        let records = Self {
            left: reader.number()?,
            reader,
            last: None,
            source: None,
        };
        Ok((state, records))
    }

    fn record(&mut self) -> Result<SnapshotRecord, CodecError> {
        let index = LogIndex(self.reader.number()?);
        if self.last >= Some(index) {
            return Err(CodecError::Illegal("record order"));
        }
        self.last = Some(index);
        // The count is untrusted: each iteration consumes input or fails, and nothing is
        // preallocated.
        let mut transactions = Vec::new();
        for _ in 0..self.reader.number()? {
            transactions.push((self.reader.gtid(&mut self.source)?, self.reader.u32()?));
        }
        Ok(SnapshotRecord {
            index,
            transactions,
        })
    }
}

impl Iterator for SnapshotRecords<'_> {
    type Item = Result<SnapshotRecord, CodecError>;

    fn next(&mut self) -> Option<Self::Item> {
        let record = match self.left.checked_sub(1) {
            Some(left) => {
                self.left = left;
                self.record()
            }
            None if self.reader.rest.is_empty() => return None,
            None => Err(CodecError::Trailing(self.reader.rest.len())),
        };
        if record.is_err() {
            (self.left, self.reader.rest) = (0, &[]);
        }
        Some(record)
    }
}

fn put_state(out: &mut Vec<u8>, state: &State) {
    put_bytes(out, &state.accepted.to_wire());
    match state.epoch {
        None => out.push(0),
        Some(CurrentEpoch { epoch, node }) => {
            out.push(1);
            put_log_id(out, epoch.0);
            put_number(out, node.0);
        }
    }
    match state.set_primary {
        None => out.push(0),
        Some(id) => {
            out.push(1);
            put_log_id(out, id);
        }
    }
    put_number(out, state.next_number);
    match state.open {
        None => out.push(0),
        Some(open) => {
            out.push(1);
            put_gtid(out, &mut None, open.gtid);
            put_number(out, open.first.0);
            put_number(out, open.next_part.into());
            put_number(out, open.length);
            out.extend_from_slice(&open.crc32.to_le_bytes());
        }
    }
    match state.baseline {
        Baseline::Open => out.push(0),
        Baseline::None => out.push(1),
        Baseline::Set { checksum } => {
            out.push(2);
            out.extend_from_slice(&checksum.to_le_bytes());
        }
    }
    // Reuse the log's command encoding, which is stable and has exactly one form for each value.
    for command in [
        Command::Members(state.members.clone()),
        Command::Settings(state.settings.clone()),
    ] {
        put_bytes(out, &quorate_wire::encode_command(&command));
    }
    put_number(out, state.purged.0);
    put_permits(out, state.permits);
}

fn put_permits(out: &mut Vec<u8>, permits: Permits) {
    put_number(out, permits.last_sequence);
    match permits.open {
        None => out.push(0),
        Some(permit) => {
            out.push(1);
            put_number(out, permit.recipient.0);
            out.extend_from_slice(&permit.incarnation.0.to_le_bytes());
            put_number(out, permit.donor.0);
            put_number(out, permit.pinned.0);
        }
    }
}

fn read_permits(reader: &mut Reader<'_>) -> Result<Permits, CodecError> {
    let last_sequence = reader.number()?;
    let open = match reader.array()? {
        [0] => None,
        [1] => Some(ClonePermit {
            recipient: NodeId(reader.number()?),
            incarnation: Incarnation(u64::from_le_bytes(reader.array()?)),
            donor: NodeId(reader.number()?),
            pinned: LogIndex(reader.number()?),
        }),
        _ => return Err(CodecError::Illegal("clone permit")),
    };
    Ok(Permits {
        last_sequence,
        open,
    })
}

fn read_state(reader: &mut Reader<'_>) -> Result<State, CodecError> {
    let mut accepted = GtidSet::try_from_wire(reader.bytes()?)?;
    if !Rule::SnapshotHasTheSet.holds() {
        accepted = GtidSet::new();
    }
    let epoch = match reader.array()? {
        [0] => None,
        [1] => Some(read_epoch(reader)?),
        _ => return Err(CodecError::Illegal("epoch")),
    };
    let set_primary = match reader.array()? {
        [0] => None,
        [1] => Some(read_log_id(reader)?),
        _ => return Err(CodecError::Illegal("last SetPrimary")),
    };
    let next_number = reader.number()?;
    let open = match reader.array()? {
        [0] => None,
        [1] => Some(read_open(reader)?),
        _ => return Err(CodecError::Illegal("open transaction")),
    };
    let baseline = match reader.array()? {
        [0] => Baseline::Open,
        [1] => Baseline::None,
        [2] => Baseline::Set {
            checksum: u64::from_le_bytes(reader.array()?),
        },
        _ => return Err(CodecError::Illegal("baseline")),
    };
    let Command::Members(members) = read_command(reader)? else {
        return Err(CodecError::Illegal("members"));
    };
    let Command::Settings(settings) = read_command(reader)? else {
        return Err(CodecError::Illegal("settings"));
    };
    Ok(State {
        accepted,
        epoch,
        set_primary,
        next_number,
        open,
        baseline,
        members,
        settings,
        purged: LogIndex(reader.number()?),
        permits: read_permits(reader)?,
    })
}

fn put_log_id(out: &mut Vec<u8>, id: LogId) {
    put_number(out, id.leader.term.0);
    put_number(out, id.leader.node.0);
    put_number(out, id.index.0);
}

fn read_log_id(reader: &mut Reader<'_>) -> Result<LogId, CodecError> {
    let leader = LeaderId {
        term: Term(reader.number()?),
        node: NodeId(reader.number()?),
    };
    let index = LogIndex(reader.number()?);
    Ok(LogId { leader, index })
}

fn read_epoch(reader: &mut Reader<'_>) -> Result<CurrentEpoch, CodecError> {
    Ok(CurrentEpoch {
        epoch: Epoch(read_log_id(reader)?),
        node: NodeId(reader.number()?),
    })
}

fn read_open(reader: &mut Reader<'_>) -> Result<OpenTransaction, CodecError> {
    let gtid = reader.gtid(&mut None)?;
    let first = LogIndex(reader.number()?);
    let next_part = u32::try_from(reader.number()?);
    Ok(OpenTransaction {
        gtid,
        first,
        next_part: next_part.map_err(|_| CodecError::Illegal("part"))?,
        length: reader.number()?,
        crc32: reader.u32()?,
    })
}

fn read_command(reader: &mut Reader<'_>) -> Result<Command, CodecError> {
    let bytes = Bytes::copy_from_slice(reader.bytes()?);
    Ok(quorate_wire::decode_command(bytes)?)
}
