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

use quorate_binlog::{CutPlan, Found};
use quorate_types::{GtidSet, LogIndex};

use crate::binlog::repair::{AcceptedIndex, Judgement, RepairError, at, judge_files};
use crate::binlog::scan::{Pace, Scan};
use crate::host::{BinlogFiles, Host};

/// A summary of the leading binlog files that need not be scanned again, because a repair or a
/// background scan found that they match the accepted transactions.
///
/// mysqld writes only to its last file, and opens a new one at every start. So a file that was
/// scanned never changes, and the next repair continues with the following file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judged {
    /// The name of the last scanned file. Empty if no file was scanned.
    pub(crate) file: String,
    /// The length of the last scanned file in bytes.
    pub(crate) length: u64,
    /// The timestamp of the last scanned file's first event, in Unix seconds. Distinguishes the
    /// file from one with the same name in another binlog.
    pub(crate) begun: u32,
    /// The GTIDs in the binlog up to the end of the last scanned file, including those of purged
    /// files.
    pub(crate) gtids: GtidSet,
    /// The inert transactions found so far: they are not accepted, but change no rows.
    pub(crate) inert: GtidSet,
    /// The Raft log index at which this binlog was started. Every transaction that originated on
    /// this server in this binlog was accepted after that entry.
    pub(crate) from: LogIndex,
}

/// The start of the summary file's first line, which the format version follows. Version 1 has no
/// line for the start index.
const HEAD: &str = "quorate-judged ";

impl Judged {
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
    pub(crate) fn of_empty<B: BinlogFiles>(
        binlogs: &B,
        file: &str,
        inert: GtidSet,
        from: LogIndex,
    ) -> Result<Self, RepairError> {
        Ok(Self {
            file: file.to_owned(),
            length: binlogs.length(file).map_err(at("get the size of", file))?,
            begun: begun(binlogs, file)?,
            gtids: GtidSet::new(),
            inert,
            from,
        })
    }

    /// Returns the Raft log index at which this binlog was started. Checksums of transactions that
    /// were accepted earlier need not be read from the Raft log.
    #[must_use]
    pub fn from(&self) -> LogIndex {
        self.from
    }

    /// Returns the files after the last scanned one, or all `files` if that one is not among them.
    pub(crate) fn rest<'a>(&self, files: &'a [String]) -> &'a [String] {
        let last = files.iter().position(|file| *file == self.file);
        &files[last.map_or(0, |last| last + 1)..]
    }

    /// Saves the summary in the data directory, from where [`noted`] reads it.
    pub(crate) fn note<B: BinlogFiles>(&self, binlogs: &B) -> Result<(), RepairError> {
        let noted = binlogs.note_judged(&self.file, &self.to_string());
        noted.map_err(at("save the binlog scan summary up to", &self.file))
    }

    /// Returns whether the summary still describes the start of these files. The data directory may
    /// have been replaced, or the binlog reset, since it was saved.
    fn still_holds<B: BinlogFiles>(
        &self,
        binlogs: &B,
        files: &[String],
    ) -> Result<bool, RepairError> {
        if files.contains(&self.file) {
            let length = binlogs.length(&self.file);
            let length = length.map_err(at("get the size of", &self.file))?;
            if (length, begun(binlogs, &self.file)?) != (self.length, self.begun) {
                return Ok(false);
            }
        }
        let Some(next) = self.rest(files).first() else {
            return Ok(!files.is_empty());
        };
        // Each file starts with the GTIDs of all earlier files.
        let found = Scan::open(binlogs, next, Pace::Full)?.next_found()?;
        Ok(matches!(found, Some(Found::PreviousGtids(before)) if before.contains_set(&self.gtids)))
    }
}

/// Reads the timestamp of a file's first event, which follows the magic number. Returns 0 if the
/// file is too short.
pub(crate) fn begun<B: BinlogFiles>(binlogs: &B, file: &str) -> Result<u32, RepairError> {
    let mut head = [0; 8];
    let read = binlogs
        .open(file)
        .and_then(|mut file| file.read_exact(&mut head));
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        Err(error) => Err(at("read", file)(error)),
        Ok(()) => Ok(u32::from_le_bytes([head[4], head[5], head[6], head[7]])),
    }
}

/// Loads the scan summary. Returns an empty one if the saved summary does not match the binlog
/// files or the current `accepted` set.
///
/// # Errors
/// If a file cannot be read.
pub async fn known_to_agree<H: Host>(
    host: &H,
    accepted: Arc<GtidSet>,
) -> Result<Judged, RepairError> {
    host.with_binlogs(move |binlogs| known(binlogs, &accepted))
        .await
}

/// Lists the files that a running mysqld has closed and that the summary does not cover yet. All
/// transactions in a closed file are committed.
///
/// # Errors
/// If the binlog index cannot be read.
pub async fn closed_files<H: Host>(host: &H, known: &Judged) -> Result<Vec<String>, RepairError> {
    let listed = host.with_binlogs(|binlogs| binlogs.list()).await;
    let mut files = listed.map_err(at("list", "the binlog files"))?;
    files.pop();
    Ok(known.rest(&files).to_vec())
}

/// Scans closed files at a throttled speed and extends the summary with them, so that a later
/// repair has little left to scan. The files must directly follow those in the `previous` summary.
///
/// Returns `false`, and saves nothing, if they do not match the accepted transactions. Fixing that
/// is left to a repair.
///
/// # Errors
/// If a file cannot be read.
pub async fn judge_closed<H: Host>(
    host: &H,
    files: Vec<String>,
    index: impl AcceptedIndex,
    known: Judged,
) -> Result<bool, RepairError> {
    let judge = move |binlogs: &H::Binlogs| {
        let Judgement { plan, judged } =
            judge_files(binlogs, &files, &index, known, Pace::Quarter)?;
        let agrees = plan == CutPlan::Nothing;
        if agrees {
            judged.note(binlogs)?;
        }
        Ok(agrees)
    };
    host.with_binlogs(judge).await
}

/// Removes from the summary the inert transactions that are no longer in `executed`, because the
/// server will reuse their GTIDs.
///
/// # Errors
/// If the summary cannot be read or written.
pub async fn forget_lost_inert<H: Host>(host: &H, executed: GtidSet) -> Result<(), RepairError> {
    change_inert(host, move |inert| inert.intersection(&executed)).await
}

/// Adds inert transactions to the summary. After a power loss, InnoDB may still have their GTIDs
/// while the binlog events that prove them inert are lost.
///
/// # Errors
/// If the summary cannot be read or written.
pub async fn keep_inert<H: Host>(host: &H, found: GtidSet) -> Result<(), RepairError> {
    let more = move |inert: &GtidSet| {
        let mut all = inert.clone();
        all.union(&found);
        all
    };
    change_inert(host, more).await
}

async fn change_inert<H: Host>(
    host: &H,
    change: impl FnOnce(&GtidSet) -> GtidSet + Send + 'static,
) -> Result<(), RepairError> {
    host.with_binlogs(move |binlogs| {
        let text = binlogs.judged();
        let text = text.map_err(at("read", "the binlog scan summary"))?;
        let noted = text.and_then(|text| text.parse::<Judged>().ok());
        let noted = noted.unwrap_or_default();
        let inert = change(&noted.inert);
        match inert == noted.inert {
            true => Ok(()),
            false => Judged { inert, ..noted }.note(binlogs),
        }
    })
    .await
}

/// Reads the saved summary. Returns `None` if it is missing, cannot be parsed, or no longer
/// describes `files`.
pub(crate) fn noted<B: BinlogFiles>(
    binlogs: &B,
    files: &[String],
) -> Result<Option<Judged>, RepairError> {
    let text = binlogs.judged();
    let text = text.map_err(at("read", "the binlog scan summary"))?;
    // A summary that is damaged or from a later version only makes the scan take longer.
    let Some(noted) = text.and_then(|text| text.parse::<Judged>().ok()) else {
        return Ok(None);
    };
    Ok(noted.still_holds(binlogs, files)?.then_some(noted))
}

pub(crate) fn known<B: BinlogFiles>(
    binlogs: &B,
    accepted: &GtidSet,
) -> Result<Judged, RepairError> {
    let files = binlogs.list().map_err(at("list", "the binlog files"))?;
    // The accepted set can shrink if the cluster was recovered from a node with a shorter log.
    let noted = noted(binlogs, &files)?
        .filter(|noted| accepted.contains_set(&noted.gtids.difference(&noted.inert)));
    Ok(match noted {
        Some(noted) if files.contains(&noted.file) => noted,
        // mysqld has purged the last scanned file, but the recorded GTIDs remain valid.
        Some(noted) => Judged {
            gtids: noted.gtids,
            inert: noted.inert,
            from: noted.from,
            ..Judged::default()
        },
        None => Judged::default(),
    })
}

impl fmt::Display for Judged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            length,
            begun,
            gtids,
            inert,
            from,
        } = self;
        write!(
            f,
            "{HEAD}2\nfile {file}\nlength {length}\nbegun {begun}\ngtids {gtids}\ninert {inert}\nfrom {from}\nend\n"
        )
    }
}

impl FromStr for Judged {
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
        let version = line(HEAD)?;
        let judged = Self {
            file: line("file ")?.to_owned(),
            length: line("length ")?.parse().map_err(drop)?,
            begun: line("begun ")?.parse().map_err(drop)?,
            gtids: line("gtids ")?.parse().map_err(drop)?,
            inert: line("inert ")?.parse().map_err(drop)?,
            from: match version {
                "1" => LogIndex::ZERO,
                "2" => LogIndex(line("from ")?.parse().map_err(drop)?),
                _ => return Err(()),
            },
        };
        line("end")?;
        Ok(judged)
    }
}

#[cfg(test)]
mod tests;
