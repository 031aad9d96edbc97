//! Positions in a server's binlog.

use std::fmt;
use std::sync::Arc;

/// A position in a server's binlog: directly after the event that ends at `offset` in `file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogPosition {
    pub file: Arc<str>,
    /// The byte offset in the file. It has 64 bits, whereas the position field in an event header
    /// wraps at 4 GiB.
    pub offset: u64,
}

impl fmt::Display for BinlogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.offset)
    }
}
