//! openraft's log storage, implemented on top of any [`LogDisk`](quorate_storage::LogDisk).
//!
//! Appended entries go into an in-memory cache of the log's tail, where replication and the state
//! machine can read them immediately. A single writer then writes and syncs them to disk in
//! batches.

mod reader;
mod size_history;
mod store;
mod tail;
mod writer;

use std::sync::Arc;

use quorate_storage::LogRead;

pub(crate) use reader::LogReader;
pub use size_history::{LogSizeHistory, LogSizeSamplingInterval};
pub(crate) use store::LogStore;
pub(crate) use tail::entry_bytes;
pub use writer::LogWriterExecutionMode;
pub(crate) use writer::{LogWriteCompletionMode, LogWriter};

/// Type-erased reader of the log's disk, so that code above the log is not generic over the disk
/// type.
pub(crate) type DiskReader = Arc<dyn LogRead>;
