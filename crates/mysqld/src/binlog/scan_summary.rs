//! The scan summary, which records the part of the binlog that is already known to match the
//! accepted transactions.
//!
//! The summary is saved in the data directory and extended in the background as mysqld closes
//! binlog files, so a repair needs to scan only the newest files. It also remembers inert
//! transactions after their files are gone.

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;
use std::sync::Arc;

use quorate_binlog::BinlogScanItem;
use quorate_types::{GtidSet, LogIndex};

use crate::binlog::error::{RepairError, io_error};
use crate::binlog::scan::{BinlogFileScan, BinlogScanCpuLimit, list_files};
use crate::host::{BinlogFiles, Host};

/// A summary of the leading binlog files that need not be scanned again, because a repair or a
/// background scan found that they match the accepted transactions.
///
/// mysqld writes only to its last file, and opens a new one at every start. So a file that was
/// scanned never changes, and the next repair continues with the following file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BinlogScanCheckpoint {
    /// The name of the last scanned file. Empty if no file was scanned.
    pub(crate) file: String,
    /// The length of the last scanned file in bytes.
    pub(crate) length: u64,
    /// The timestamp of the last scanned file's first event, in Unix seconds. Distinguishes the
    /// file from one with the same name in another binlog.
    pub(crate) created_at: u32,
    /// The GTIDs in the binlog up to the end of the last scanned file, including those of purged
    /// files.
    pub(crate) gtids: GtidSet,
    /// The inert transactions found so far: they are not accepted, but change no rows.
    pub(crate) inert: GtidSet,
    /// The Raft log index at which this binlog was started. Every transaction that originated on
    /// this server in this binlog was accepted after that entry.
    pub(crate) start_index: LogIndex,
}

/// The start of the summary file's first line, which the format version follows. Version 1 has no
/// line for the start index.
const HEADER_PREFIX: &str = "quorate-judged ";

impl BinlogScanCheckpoint {
    /// Returns the name of the last scanned file, or `None` if there is none or it was purged.
    #[must_use]
    pub fn last_file(&self) -> Option<&str> {
        Some(self.file.as_str()).filter(|file| !file.is_empty())
    }

    /// Returns the GTIDs that the summary covers. Their checksums need not be read from the Raft
    /// log.
    #[must_use]
    pub fn gtids(&self) -> &GtidSet {
        &self.gtids
    }

    /// Creates the summary of a new, empty binlog file, carrying over the `inert` transactions of
    /// the old binlog.
    pub(crate) fn for_empty_file<B: BinlogFiles>(
        binlogs: &B,
        file: &str,
        inert: GtidSet,
        start_index: LogIndex,
    ) -> Result<Self, RepairError> {
        Ok(Self {
            file: file.to_owned(),
            length: binlogs
                .length(file)
                .map_err(io_error("get the size of", file))?,
            created_at: read_created_at(binlogs, file)?,
            gtids: GtidSet::new(),
            inert,
            start_index,
        })
    }

    /// Returns the Raft log index at which this binlog was started. Checksums of transactions that
    /// were accepted earlier need not be read from the Raft log.
    #[must_use]
    pub fn start_index(&self) -> LogIndex {
        self.start_index
    }

    /// Returns the files after the last scanned one, or all `files` if that one is not among them.
    pub(crate) fn unscanned<'a>(&self, files: &'a [String]) -> &'a [String] {
        let last = files.iter().position(|file| *file == self.file);
        &files[last.map_or(0, |last| last + 1)..]
    }

    /// Saves the summary in the data directory, from where [`read_saved_summary`] reads it.
    pub(crate) fn save<B: BinlogFiles>(&self, binlogs: &B) -> Result<(), RepairError> {
        let result = binlogs.write_scan_summary(&self.file, &self.to_string());
        result.map_err(io_error("save the binlog scan summary up to", &self.file))
    }

    /// Returns whether the summary still describes the start of these files. The data directory may
    /// have been replaced, or the binlog reset, since it was saved.
    fn matches_files<B: BinlogFiles>(
        &self,
        binlogs: &B,
        files: &[String],
    ) -> Result<bool, RepairError> {
        if files.contains(&self.file) {
            let length = binlogs.length(&self.file);
            let length = length.map_err(io_error("get the size of", &self.file))?;
            if (length, read_created_at(binlogs, &self.file)?) != (self.length, self.created_at) {
                return Ok(false);
            }
        }
        let Some(next) = self.unscanned(files).first() else {
            return Ok(!files.is_empty());
        };
        // Each file starts with the GTIDs of all earlier files.
        let first_item =
            BinlogFileScan::open(binlogs, next, BinlogScanCpuLimit::Full)?.next_item()?;
        Ok(
            matches!(first_item, Some(BinlogScanItem::PreviousGtids(before)) if before.contains_set(&self.gtids)),
        )
    }
}

/// Reads the timestamp of a file's first event, which follows the magic number. Returns 0 if the
/// file is too short.
pub(crate) fn read_created_at<B: BinlogFiles>(binlogs: &B, file: &str) -> Result<u32, RepairError> {
    let mut prefix = [0; 8];
    let read = binlogs
        .open(file)
        .and_then(|mut file| file.read_exact(&mut prefix));
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        Err(error) => Err(io_error("read", file)(error)),
        Ok(()) => Ok(u32::from_le_bytes([
            prefix[4], prefix[5], prefix[6], prefix[7],
        ])),
    }
}

/// Loads the scan summary. Returns an empty one if the saved summary does not match the binlog
/// files or the current `accepted` set.
///
/// # Errors
/// If a file cannot be read.
pub async fn load_scan_summary<H: Host>(
    host: &H,
    accepted: Arc<GtidSet>,
) -> Result<BinlogScanCheckpoint, RepairError> {
    host.with_binlogs(move |binlogs| load_valid_summary(binlogs, &accepted))
        .await
}

/// Lists the files that a running mysqld has closed and that the summary does not cover yet. All
/// transactions in a closed file are committed.
///
/// # Errors
/// If the binlog index cannot be read.
pub async fn unscanned_closed_files<H: Host>(
    host: &H,
    summary: &BinlogScanCheckpoint,
) -> Result<Vec<String>, RepairError> {
    let listed = host.with_binlogs(|binlogs| binlogs.list()).await;
    let mut files = listed.map_err(io_error("list", "the binlog files"))?;
    files.pop();
    Ok(summary.unscanned(&files).to_vec())
}

/// Removes from the summary the inert transactions that are no longer in `executed`, because the
/// server will reuse their GTIDs.
///
/// # Errors
/// If the summary cannot be read or written.
pub async fn forget_lost_inert<H: Host>(host: &H, executed: GtidSet) -> Result<(), RepairError> {
    update_inert(host, move |inert| inert.intersection(&executed)).await
}

/// Adds inert transactions to the summary. After a power loss, InnoDB may still have their GTIDs
/// while the binlog events that prove them inert are lost.
///
/// # Errors
/// If the summary cannot be read or written.
pub async fn remember_inert<H: Host>(host: &H, found: GtidSet) -> Result<(), RepairError> {
    let add_found = move |inert: &GtidSet| {
        let mut all = inert.clone();
        all.union(&found);
        all
    };
    update_inert(host, add_found).await
}

async fn update_inert<H: Host>(
    host: &H,
    change: impl FnOnce(&GtidSet) -> GtidSet + Send + 'static,
) -> Result<(), RepairError> {
    host.with_binlogs(move |binlogs| {
        let text = binlogs.read_scan_summary();
        let text = text.map_err(io_error("read", "the binlog scan summary"))?;
        let saved = text.and_then(|text| text.parse::<BinlogScanCheckpoint>().ok());
        let saved = saved.unwrap_or_default();
        let inert = change(&saved.inert);
        match inert == saved.inert {
            true => Ok(()),
            false => BinlogScanCheckpoint { inert, ..saved }.save(binlogs),
        }
    })
    .await
}

/// Reads the saved summary. Returns `None` if it is missing, cannot be parsed, or no longer
/// describes `files`.
pub(crate) fn read_saved_summary<B: BinlogFiles>(
    binlogs: &B,
    files: &[String],
) -> Result<Option<BinlogScanCheckpoint>, RepairError> {
    let text = binlogs.read_scan_summary();
    let text = text.map_err(io_error("read", "the binlog scan summary"))?;
    // A summary that is damaged or from a later version only makes the scan take longer.
    let Some(saved) = text.and_then(|text| text.parse::<BinlogScanCheckpoint>().ok()) else {
        return Ok(None);
    };
    Ok(saved.matches_files(binlogs, files)?.then_some(saved))
}

pub(crate) fn load_valid_summary<B: BinlogFiles>(
    binlogs: &B,
    accepted: &GtidSet,
) -> Result<BinlogScanCheckpoint, RepairError> {
    let files = list_files(binlogs)?;
    // The accepted set can shrink if the cluster was recovered from a node with a shorter log.
    let saved = read_saved_summary(binlogs, &files)?
        .filter(|saved| accepted.contains_set(&saved.gtids.difference(&saved.inert)));
    Ok(match saved {
        Some(saved) if files.contains(&saved.file) => saved,
        // mysqld has purged the last scanned file, but the recorded GTIDs remain valid.
        Some(saved) => BinlogScanCheckpoint {
            gtids: saved.gtids,
            inert: saved.inert,
            start_index: saved.start_index,
            ..BinlogScanCheckpoint::default()
        },
        None => BinlogScanCheckpoint::default(),
    })
}

impl fmt::Display for BinlogScanCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            length,
            created_at,
            gtids,
            inert,
            start_index,
        } = self;
        write!(
            f,
            "{HEADER_PREFIX}2\nfile {file}\nlength {length}\nbegun {created_at}\ngtids {gtids}\ninert {inert}\nfrom {start_index}\nend\n"
        )
    }
}

impl FromStr for BinlogScanCheckpoint {
    /// Carries no details, because a caller that cannot parse the summary scans the binlog instead.
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut lines = text.lines();
        let mut line = |name: &str| {
            lines
                .next()
                .and_then(|line| line.strip_prefix(name))
                .ok_or(())
        };
        let version = line(HEADER_PREFIX)?;
        let summary = Self {
            file: line("file ")?.to_owned(),
            length: line("length ")?.parse().map_err(drop)?,
            created_at: line("begun ")?.parse().map_err(drop)?,
            gtids: line("gtids ")?.parse().map_err(drop)?,
            inert: line("inert ")?.parse().map_err(drop)?,
            start_index: match version {
                "1" => LogIndex::ZERO,
                "2" => LogIndex(line("from ")?.parse().map_err(drop)?),
                _ => return Err(()),
            },
        };
        line("end")?;
        Ok(summary)
    }
}

#[cfg(test)]
mod tests;
