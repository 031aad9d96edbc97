//! The results of proposing a command to Raft and of applying it in the state machine.

use crate::gtid::Gtid;
use crate::ids::{Epoch, LogIndex};

/// The result of proposing a command to the Raft leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The entry was committed and applied on this node. Its outcome is final and the same on every
    /// node.
    Applied {
        index: LogIndex,
        outcome: ApplyOutcome,
    },
    /// The entry was certainly never appended, because the node has no lease or is no longer that
    /// leader.
    Refused,
    /// The entry may or may not be committed later.
    Unknown,
}

/// The result of applying a Raft log entry in the state machine. It is final and the same on every
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// The command took effect and has no more specific result.
    Done,
    /// The command had no effect. Examples are a `SetPrimary` for a node other than the leader that
    /// appended it, a clone permit out of sequence, and a `Baseline` or `AcceptErrant` that came
    /// too late.
    Ignored,
    /// A `SetPrimary` command took effect. `epoch` is the epoch that it began, or `None` if it
    /// named no node.
    PrimarySet { epoch: Option<Epoch> },
    /// The first `accepted` transactions of the batch were accepted, and the rest had no effect for
    /// the reason in `rejected`. A fragmented transaction is counted with its last fragment.
    Transactions {
        accepted: u32,
        rejected: Option<RejectReason>,
    },
}

/// The reason why the state machine rejected a transaction or one of its fragments (protocol 3.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// The transaction's epoch is not the current one, or a different leader appended its entry.
    WrongEpoch,
    /// The transaction's sequence number is not the next one, because an earlier proposal was not
    /// accepted.
    OutOfOrder { expected: u64 },
    /// The transaction's GTID is already accepted. Nothing may be acknowledged, and the server must
    /// be cloned.
    Collision { gtid: Gtid },
    /// A fragment does not follow the previous one, or the joined fragments have the wrong length
    /// or checksum.
    InvalidFragment,
}
