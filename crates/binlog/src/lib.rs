//! Parses, classifies and rewrites MySQL binlog events, transactions and files.
//!
//! Quorate stores the primary's binlog transactions in a Raft log, and this crate holds all
//! knowledge of their byte format. Capture uses it to find transaction boundaries and compute
//! checksums, the feed to rewrite events for replicas, and repair to scan binlog files for
//! transactions that the cluster never accepted.
//!
//! The crate does no I/O except on readers that are passed in, reads no clock and does not use
//! tokio. All parsers are hand-written, because the bytes come from servers, disks and peers and
//! may be corrupt.
//!
//! # Invariants
//! - No input causes a panic, or an allocation of more than a small multiple of the bytes read.
//! - Transaction boundaries are determined by events, never by sizes, flags or packets.
//! - An event is never modified in place: rewriting creates a new event with a correct checksum.
//! - The content checksum of a transaction does not depend on event headers or event checksums, so
//!   it is the same in the original server's binlog, in its dump stream and in the Raft log.

mod annotation;
mod apply_work;
mod body;
mod boundary;
pub mod build;
mod chained_updates;
mod changed_keys;
mod checksum;
mod classify;
mod delete_order;
mod effects;
mod engine_trace;
mod event;
mod file;
mod format;
mod frame;
mod gtid_event;
mod hidden_copy;
mod key_value;
mod merge;
mod origin;
mod payload;
mod recomputed;
mod rewrite;
mod row_image;
mod scheduled_events;
mod server_text;
mod split_rows;
mod statement;
mod table_ddl;
mod tail;
mod time_zone;
mod view_ddl;

pub use annotation::{annotation_event, read_annotations};
pub use apply_work::{
    ApplyCostScanner, TableRowChangeCounts, TransactionApplyCost, TransactionOutline,
};
pub use body::{HeartbeatEvent, QueryEvent, RotateEvent, parse_previous_gtids};
pub use boundary::{
    PositionInTransaction, TransactionBoundaryError, TransactionBoundaryParser, TransactionEnd,
};
pub use chained_updates::BlobUpdateEventSplitter;
pub use changed_keys::{
    ChangeTrackedTable, ChangedKeyScanner, ChangedRowCounts, RowKeyValues, XaOrUntrackedStatement,
};
pub use checksum::{HEAD_BYTES, TransactionChecksummer};
pub use classify::{RollbackBlocker, RollbackEligibility, RollbackableTxnKind};
pub use delete_order::reorder_deletes;
pub use effects::{TableAffectedRows, TransactionChangeSummary};
pub use engine_trace::{StorageEngineWriteKind, commits_in_binlog_order};
pub use event::{
    ChecksumAlgorithm, Event, EventError, EventHeader, EventType, FLAG_ARTIFICIAL,
    FLAG_BINLOG_IN_USE, FLAG_IGNORABLE,
};
pub use file::{
    BinlogFileScanner, BinlogScanItem, FileCorruption, MAGIC, ScanError, ScannedTransaction,
};
pub use format::FormatDescription;
pub use gtid_event::{GtidEvent, LOGICAL_CLOCK_END, limit_parallelism};
pub use hidden_copy::{
    EquivalentAlter, HIDDEN_COPY_OFFSET, HIDDEN_COPY_THREAD_ID, replace_hidden_copy,
};
pub use key_value::KeyColumnValue;
pub use merge::MergedTransaction;
pub use origin::{COMMIT_MARKS, CommitTimeAndConnectionId};
pub use recomputed::NondeterministicChanges;
pub use rewrite::{
    empty_transaction, empty_transaction_checksum, fake_rotate, heartbeat_v1, heartbeat_v2,
    is_accepted_inert, previous_gtids_event, rewrite_event, stream_format_description,
};
pub use scheduled_events::EventStatuses;
pub use server_text::correct_server_text;
pub use split_rows::{decompress_transaction, split_few_row_events, split_row_events};
pub use table_ddl::TableDdlStatementInfo;
pub use tail::{
    BinlogTailRepairPlan, BinlogTailRepairPlanner, BinlogTailToTruncate, BinlogTailTransaction,
    UnrepairableBinlogReason, plan_tail,
};
pub use time_zone::{add_time_zone, schemas_missing_time_zone};
pub use view_ddl::{
    is_standalone_statement, may_read_settings, origin_of_statement, stored_program_ddl_text,
    table_ddl_text, view_ddl_text,
};
