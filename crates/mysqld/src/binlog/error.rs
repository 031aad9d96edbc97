//! The error of all operations that scan or repair the binlog.

use std::io;

use quorate_binlog::ScanError;

use crate::host::DatadirOrProcessError;

/// An error in scanning or repairing the binlog. It is always safe to retry.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("failed to access the data directory")]
    Host(#[from] DatadirOrProcessError),
    #[error("failed to {action} {file}")]
    Io {
        action: &'static str,
        file: String,
        source: io::Error,
    },
    #[error("failed to scan binlog file {file}")]
    Scan { file: String, source: ScanError },
}

pub(crate) fn io_error(action: &'static str, file: &str) -> impl FnOnce(io::Error) -> RepairError {
    let file = file.to_owned();
    move |source| RepairError::Io {
        action,
        file,
        source,
    }
}
