//! Sequential reading of one binlog file, optionally throttled for background scans.

use std::io::{self, Read};

use quorate_binlog::{BinlogFileScanner, BinlogScanItem, ChecksumAlgorithm};
use tokio::time::Instant;

use crate::binlog::error::{RepairError, io_error};
use crate::host::BinlogFiles;

/// Lists the files in the binlog index, oldest first.
pub(crate) fn list_files(binlogs: &impl BinlogFiles) -> Result<Vec<String>, RepairError> {
    binlogs.list().map_err(io_error("list", "the binlog files"))
}

/// A sequential scan over the transactions of one binlog file.
pub(crate) struct BinlogFileScan {
    file: String,
    scanner: BinlogFileScanner<'static>,
}

impl BinlogFileScan {
    pub(crate) fn open(
        binlogs: &impl BinlogFiles,
        file: &str,
        speed: BinlogScanCpuLimit,
    ) -> Result<Self, RepairError> {
        let reader = ThrottledReader {
            reader: binlogs.open(file).map_err(io_error("open", file))?,
            speed,
            busy_since: Instant::now(),
        };
        Ok(Self {
            file: file.to_owned(),
            scanner: BinlogFileScanner::new(reader),
        })
    }

    /// Returns the next transaction, previous-GTIDs set or damaged part, or `None` at the end of
    /// the file.
    pub(crate) fn next_item(&mut self) -> Result<Option<BinlogScanItem>, RepairError> {
        let item = self.scanner.next_item();
        item.map_err(|source| RepairError::Scan {
            file: self.file.clone(),
            source,
        })
    }

    /// Returns the byte offset up to which the file has been scanned.
    pub(crate) fn offset(&self) -> u64 {
        self.scanner.offset()
    }

    /// Returns the server version and the checksum algorithm from the file header, once the scan
    /// has read it.
    pub(crate) fn writer_info(&self) -> (&str, ChecksumAlgorithm) {
        self.scanner.format_info()
    }
}

/// The share of one CPU core that a binlog scan may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BinlogScanCpuLimit {
    Full,
    Quarter,
}

/// A reader that can sleep between reads, to limit the CPU usage of a background scan.
struct ThrottledReader<R> {
    reader: R,
    speed: BinlogScanCpuLimit,
    busy_since: Instant,
}

impl<R: Read> Read for ThrottledReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.speed == BinlogScanCpuLimit::Quarter {
            std::thread::sleep(self.busy_since.elapsed() * 3);
            self.busy_since = Instant::now();
        }
        self.reader.read(buffer)
    }
}
