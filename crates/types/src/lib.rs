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
mod alteration;
mod chain;
mod checksums;
mod cluster;
mod command;
mod following;
mod gtid;
mod gtid_set;
mod gtid_wire;
mod ids;
mod outcome;
mod position;
mod rule;
mod secret;
mod split_mix;
mod units;

pub use accepted::{
    AcceptedEntry, AcceptedTransaction, BarrierError, ReadBatch, ReadError, UnreadParts,
};
pub use alteration::Alteration;
pub use chain::chain;
pub use checksums::Checksums;
pub use cluster::{
    ClusterView, HeldUp, KeptCut, LogState, Member, Members, NodeView, Order, Retention, Role,
    Safety, Settings, Standing, TableChange,
};
pub use command::{
    AcceptErrant, BinlogSource, ClonePermit, Cloning, Command, FRAGMENT_FIRST, Fragment,
    FragmentEnd, Transaction, TransactionBatch,
};
pub use following::{FollowingView, SourceLogin, Writer};
pub use gtid::{Gtid, GtidParseError, SourceId, Tag, Uuid};
pub use gtid_set::{GtidSet, Interval};
pub use gtid_wire::GtidWireError;
pub use ids::{ClusterId, Epoch, Incarnation, LeaderId, LogId, LogIndex, NodeId, Term};
pub use outcome::{Outcome, ProposalFate, Rejection};
pub use position::BinlogPosition;
pub use rule::{LeftOut, Rule};
pub use secret::Secret;
pub use split_mix::SplitMix64;
pub use units::{parse_duration, parse_size};
