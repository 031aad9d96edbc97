//! Binlog events and transactions as bytes: frame, checksum, classify, rewrite; binlog files: scan,
//! find the cut.
//!
//! No IO but what is passed in, no clock, no tokio. Everything is parsed by hand, since the bytes
//! come from servers, disks and peers that may be damaged.
//!
//! # Invariants
//! - No bytes make anything here panic, or allocate more than a small multiple of what was read.
//! - Transactions are bounded by events, never by sizes, flags or packets.
//! - An event is never changed in place: rewriting makes a new one, with a right checksum.
//! - The content checksum of a transaction is the same for every server's copy of it.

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
