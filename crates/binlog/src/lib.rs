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

mod apply_work;
mod body;
mod boundary;
pub mod build;
mod chained_updates;
mod changed_keys;
mod checksum;
mod classify;
mod cut;
mod delete_order;
mod effects;
mod event;
mod file;
mod format;
mod frame;
mod gtid_event;
mod new_view;
mod note;
mod origin;
mod payload;
mod recomputed;
mod rewrite;
mod row_image;
mod server_text;
mod split_rows;
mod statement;
mod table_ddl;
mod tokens;
mod trace;

pub use apply_work::{ApplyWork, ApplyWorkScanner, RowChanges};
pub use body::{Heartbeat, Query, Rotate, previous_gtids};
pub use boundary::{AssembleError, Assembler, Ending, Step};
pub use chained_updates::ChainedUpdateSplitter;
pub use changed_keys::{Beyond, ChangedKeys, FollowedTable, Key, KeyValue};
pub use checksum::{Checksummer, HEAD_BYTES};
pub use classify::{Class, Form, Obstacle};
pub use cut::{CloneReason, Cut, CutPlan, CutTransaction, Planner, plan};
pub use delete_order::delete_first;
pub use effects::{Effects, TableEffects};
pub use event::{
    ChecksumAlgorithm, Event, EventError, EventHeader, EventType, FLAG_ARTIFICIAL,
    FLAG_BINLOG_IN_USE, FLAG_IGNORABLE,
};
pub use file::{Damage, FileScanner, Found, MAGIC, ScanError, ScannedTransaction};
pub use format::FormatDescription;
pub use gtid_event::{CLOCKS_END, GtidEvent, limit_parallel};
pub use new_view::{new_program, new_view, origin_of_statement};
pub use note::{note_event, notes};
pub use origin::Origin;
pub use recomputed::Recomputed;
pub use rewrite::{
    empty_checksum, empty_transaction, fake_rotate, heartbeat_v1, heartbeat_v2, is_accepted_inert,
    previous_gtids_event, rewrite, stream_format,
};
pub use server_text::correct_server_text;
pub use split_rows::{decompress_transaction, split_row_events};
pub use table_ddl::TableDdl;
pub use tokens::{Token, Tokens};
pub use trace::{Trace, is_committed_in_turn};
