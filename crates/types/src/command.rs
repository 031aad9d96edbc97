//! The commands that are stored in the Raft log and applied by the state machine on every node.

use std::sync::Arc;

use bytes::Bytes;

use crate::cluster::{ClusterSettings, Members};
use crate::gtid::Gtid;
use crate::gtid_set::GtidSet;
use crate::ids::{Epoch, Incarnation, LogIndex, NodeId};

/// The payload of one Raft log entry (protocol 3.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Ends the current epoch. If `node` is set, also begins a new epoch with that node as the
    /// primary, identified by this entry's log id.
    SetPrimary {
        node: Option<NodeId>,
    },
    /// Adds the GTIDs of the existing data from which a cluster is bootstrapped to the accepted
    /// set. Valid only as the first entry after initialization.
    Baseline {
        gtid_set: GtidSet,
        checksum: u64,
    },
    /// Grants or ends the permit to clone a member's server.
    Cloning(ClonePermitChange),
    /// Accepts one server's errant transactions, as a last resort when no server is left to clone
    /// from.
    AcceptErrant(AcceptErrant),
    /// Trims the index of accepted transactions up to and including the log index `upto`.
    Purge {
        upto: LogIndex,
    },
    Transactions(TransactionBatch),
    Fragment(Fragment),
    Members(Members),
    Settings(ClusterSettings),
}

/// A command that adds one server's errant transactions to the accepted set. The Raft log does not
/// contain their events, so every other server must then be cloned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptErrant {
    /// The node whose server has the errant transactions.
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The server's complete `gtid_executed`. The command has no effect unless this contains the
    /// entire accepted set.
    pub executed: GtidSet,
}

/// A command that grants or ends a clone permit (protocol 4.9). At most one permit is open at a
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClonePermitChange {
    /// The sequence number of the permit. It increases with each permit, so that a delayed request
    /// to end an old permit does not end its successor.
    pub sequence: u64,
    /// The permit to grant, or `None` to end the permit.
    pub permit: Option<ClonePermit>,
}

/// Permission for one node to replace its data with a clone of a donor's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClonePermit {
    pub recipient: NodeId,
    /// The incarnation of the recipient. A node that returns with a new Raft directory counts as a
    /// different member.
    pub incarnation: Incarnation,
    pub donor: NodeId,
    /// No log entry after this index is purged while the permit is open. Only permits from older releases pin the log.
    pub pinned: LogIndex,
}

impl ClonePermit {
    /// The pin of a permit that allows every purge. The leader keeps entries for it only while the log has room.
    pub const NOT_PINNED: LogIndex = LogIndex(u64::MAX);
}

/// The primary's binlog file from which events were captured, with the format that is needed to
/// parse them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogSource {
    /// The name of the primary's binlog file. Logical clocks restart in each file, so the feed
    /// starts a new virtual file when the name changes.
    pub file: Arc<str>,
    /// The format description event that the primary sent for this file, including its header and
    /// checksum.
    pub format: Bytes,
}

/// Consecutive transactions of one epoch and one binlog file, proposed together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionBatch {
    pub epoch: Epoch,
    /// The sequence number within the epoch of the first transaction. The others follow
    /// consecutively, and each epoch starts at 1.
    pub first_number: u64,
    pub source: BinlogSource,
    pub transactions: Vec<Transaction>,
    pub settings: TransactionSettings,
}

/// The values, by name, of the MySQL variables that a replica needs for a transaction and that the binlog does not record.
pub type WriterSettings = std::collections::BTreeMap<String, String>;

/// The [`WriterSettings`] of the transactions that have any. They are kept beside the events, which must stay as the primary
/// wrote them.
pub type TransactionSettings = std::collections::BTreeMap<Gtid, WriterSettings>;

/// The only name in the [`WriterSettings`] of a transaction with row events.
pub const WRITER_TIME_ZONE: &str = "time_zone";

/// A complete transaction with its binlog events as the primary wrote them, starting with the GTID
/// event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub gtid: Gtid,
    /// CRC32 of the transaction's content, which is the same in every server's binlog (see the
    /// `binlog` crate).
    pub checksum: u32,
    pub events: Bytes,
}

/// The number of the first fragment of a fragmented transaction.
pub const FRAGMENT_FIRST: u32 = 1;

/// One fragment of a transaction that is too large for a single Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fragment {
    pub epoch: Epoch,
    pub number: u64,
    pub gtid: Gtid,
    /// The number of this fragment within its transaction, starting at [`FRAGMENT_FIRST`].
    pub part: u32,
    /// The length and checksums of the complete transaction. Set only on the last fragment.
    pub end: Option<FragmentEnd>,
    pub source: BinlogSource,
    pub bytes: Bytes,
    /// Set only on the last fragment.
    pub settings: WriterSettings,
}

/// The length and checksums that the fragments of a transaction must match when they are joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FragmentEnd {
    /// The total size of all fragments in bytes.
    pub length: u64,
    /// CRC32 of the concatenated fragments. The state machine can verify it without parsing binlog
    /// events.
    pub bytes_crc32: u32,
    /// The content checksum of the transaction, as in [`Transaction::checksum`].
    pub checksum: u32,
}
