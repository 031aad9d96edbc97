//! Sequential reading of one binlog file, optionally throttled for background scans.

use std::io::{self, BufReader, Read};

use quorate_binlog::{ChecksumAlgorithm, FileScanner, Found};
use tokio::time::Instant;

use crate::binlog::repair::{RepairError, at};
use crate::host::BinlogFiles;

const READ_BYTES: usize = 256 << 10;

/// A sequential scan over the transactions of one binlog file.
pub(crate) struct Scan<R> {
    file: String,
    scanner: FileScanner<BufReader<Paced<R>>>,
}

impl<R: Read> Scan<R> {
    pub(crate) fn open<B: BinlogFiles<File = R>>(
        binlogs: &B,
        file: &str,
        pace: Pace,
    ) -> Result<Self, RepairError> {
        let reader = Paced {
            reader: binlogs.open(file).map_err(at("open", file))?,
            pace,
            since: Instant::now(),
        };
        Ok(Self {
            file: file.to_owned(),
            scanner: FileScanner::new(BufReader::with_capacity(READ_BYTES, reader)),
        })
    }

    /// Returns the next transaction, previous-GTIDs set or damaged part, or `None` at the end of
    /// the file.
    pub(crate) fn next_found(&mut self) -> Result<Option<Found>, RepairError> {
        let found = self.scanner.next_found();
        found.map_err(|source| RepairError::Scan {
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
    pub(crate) fn written_by(&self) -> (&str, ChecksumAlgorithm) {
        self.scanner.written_by()
    }
}

/// The share of one CPU core that a binlog scan may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Full,
    Quarter,
}

/// A reader that can sleep between reads, to limit the CPU usage of a background scan.
struct Paced<R> {
    reader: R,
    pace: Pace,
    since: Instant,
}

impl<R: Read> Read for Paced<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pace == Pace::Quarter {
            std::thread::sleep(self.since.elapsed() * 3);
            self.since = Instant::now();
        }
        self.reader.read(buffer)
    }
}
