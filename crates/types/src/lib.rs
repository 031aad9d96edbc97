//! The value types that all Quorate crates share: identifiers, GTIDs and GTID sets, binlog
//! positions, the commands of the Raft log and their outcomes, and the cluster status.
//!
//! This is the lowest layer, so every other crate may depend on it. It contains only data types and
//! pure functions: no I/O, no clock and no async runtime.
//!
//! # Invariants
//! - Parsed values are well formed: the text and binary decoders reject whatever MySQL would
//!   reject, never panic, and never allocate memory based on a count from the input.
//! - Collections iterate in the same order on every node (`BTreeMap`, never `HashMap`).

mod accepted;
mod checksums;
mod cluster;
mod command;
mod error_chain;
mod following;
mod freshness;
mod gtid;
mod gtid_set;
mod gtid_wire;
mod hidden_values;
mod ids;
mod outcome;
mod placement;
mod position;
pub mod release;
mod rule;
mod schema_change;
mod secret;
mod service;
mod split_mix;
mod takeover;
mod units;

pub use accepted::{
    AcceptedEntry, AcceptedTransaction, LogReadError, ReadIndexError, TransactionFragmentCursor,
    TransactionReadBatch,
};
pub use checksums::GtidChecksums;
pub use cluster::{
    AdminEvent, ClusterSettings, ClusterView, DiscardedTransactions, FaultTolerance, LogRetention,
    Member, Members, NodeView, OutdatedNode, RaftLogStats, Role, SchemaChangeProgress, Standing,
};
pub use command::{
    AcceptErrant, BinlogSource, ClonePermit, ClonePermitChange, Command, FRAGMENT_FIRST, Fragment,
    FragmentEnd, Transaction, TransactionBatch, TransactionSettings, WRITER_TIME_ZONE,
    WriterSettings,
};
pub use error_chain::error_chain;
pub use following::{ClusterWriteMode, FollowStatus, SourceLogin};
pub use freshness::{ParseFreshnessError, ReadFreshness};
pub use gtid::{Gtid, GtidParseError, GtidSource, Tag, Uuid};
pub use gtid_set::{GtidInterval, GtidSet};
pub use gtid_wire::GtidWireError;
pub use hidden_values::without_values;
pub use ids::{ClusterId, Epoch, Incarnation, LeaderId, LogId, LogIndex, NodeId, Term};
pub use outcome::{ApplyOutcome, ProposalOutcome, RejectReason};
pub use placement::{InvalidPriority, Placement, Priority};
pub use position::BinlogPosition;
pub use rule::{DisabledSafetyRuleGuard, Rule};
pub use schema_change::{GUARD_COLUMN, SchemaChangeSpec};
pub use secret::Secret;
pub use service::{NodeWarning, ServiceHealth};
pub use split_mix::SplitMix64;
pub use takeover::{
    ReleaseSeries, TakeoverObstacle, TakeoverPurpose, TakeoverRank, release_series, takeover_ranks,
};
pub use units::{parse_duration, parse_size};
