//! The Raft log as openraft wants it, over any [`LogDisk`](quorate_storage::LogDisk).

mod marks;
mod reader;
mod store;
mod tail;
mod writer;

use std::sync::Arc;

use quorate_storage::LogRead;

pub use marks::{LogMarks, MarkSpacing};
pub(crate) use reader::LogReader;
pub(crate) use store::LogStore;
pub use writer::Exec;
pub(crate) use writer::{Done, Writer};

/// Any disk's reader, so that nothing above the log is generic over the disk.
pub(crate) type DiskReader = Arc<dyn LogRead>;
