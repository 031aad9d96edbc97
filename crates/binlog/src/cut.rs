//! Finds the unaccepted tail of a stopped server's binlog, and decides whether it can be discarded.
//!
//! The tail holds transactions that the cluster never accepted, so no client received an
//! acknowledgement for them. Repair discards them before mysqld restarts, or clones the server if
//! crash recovery would not roll them back (protocol 4.6).

use std::io::Read;

use quorate_types::Gtid;

use crate::classify::{Class, Obstacle};
use crate::file::{FileScanner, Found, ScanError, ScannedTransaction};
use crate::rewrite::is_accepted_inert;

/// The repair that a server needs, according to its binlog, before it restarts without that binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutPlan {
    /// The binlog has no unaccepted tail.
    Nothing,
    /// The binlog has an unaccepted tail, which can be discarded.
    Cut(Cut),
    /// Discarding the binlog would not make the server consistent with the cluster, so the server
    /// must be cloned.
    Clone { reason: CloneReason },
}

/// The part of a binlog from its first unaccepted transaction or its first corruption to its end.
/// The server rolls back the unaccepted transactions, and a copy is kept for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Name of the binlog file in which the tail starts.
    pub file: String,
    /// Byte offset in `file` at which the tail starts.
    pub offset: u64,
    /// Names of the binlog files after `file`, which belong entirely to the tail.
    pub drop_files: Vec<String>,
    /// The readable unaccepted transactions, in binlog order.
    pub tail: Vec<CutTransaction>,
}

/// An unaccepted transaction in the binlog tail, and the file that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutTransaction {
    pub file: String,
    pub transaction: ScannedTransaction,
}

/// Reason why a server must be cloned: even without its binlog, its data would differ from the
/// accepted transactions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloneReason {
    #[error("transaction {gtid} in {file} differs from the accepted transaction with the same GTID")]
    ChecksumDiffers { gtid: Gtid, file: String },
    #[error("unaccepted transaction {gtid} in {file} cannot be rolled back: {obstacle}")]
    NotRollbackable {
        gtid: Gtid,
        file: String,
        obstacle: Obstacle,
    },
}

/// Builds a [`CutPlan`] from the scan results of each binlog file, in the order of the binlog index
/// file. Only the tail is kept in memory.
///
/// - The tail starts at the first unaccepted transaction or at the first corruption. A server that
///   does not sync its binlog can lose any part of it in a power failure.
/// - An unaccepted inert transaction does not start a tail.
/// - The server must be cloned if a transaction that it originally committed differs from the
///   accepted transaction with the same GTID, or if the tail contains a transaction that cannot be
///   rolled back.
pub struct Planner<'a> {
    /// Whether to discard even transactions that crash recovery cannot roll back, instead of
    /// requiring a clone.
    pub allows_irreversible: bool,
    accepted: &'a dyn Fn(&Gtid) -> bool,
    checksum_of: &'a dyn Fn(&Gtid) -> Option<u32>,
    file: String,
    cut: Option<Cut>,
    clone: Option<CloneReason>,
}

impl<'a> Planner<'a> {
    /// Creates a planner. `checksum_of` returns `None` for an accepted transaction that has been
    /// purged from the transaction index.
    #[must_use]
    pub fn new(
        accepted: &'a dyn Fn(&Gtid) -> bool,
        checksum_of: &'a dyn Fn(&Gtid) -> Option<u32>,
    ) -> Self {
        Self {
            allows_irreversible: false,
            accepted,
            checksum_of,
            file: String::new(),
            cut: None,
            clone: None,
        }
    }

    /// Starts the next binlog file. Subsequent scan results belong to it.
    pub fn begin_file(&mut self, name: &str) {
        name.clone_into(&mut self.file);
        if let Some(cut) = &mut self.cut {
            cut.drop_files.push(self.file.clone());
        }
    }

    /// Processes the next scan result. Returns true if the server must be cloned, in which case the
    /// caller can stop scanning.
    pub fn push(&mut self, found: Found) -> bool {
        let judged = match found {
            Found::PreviousGtids(_) => Ok(()),
            Found::Damage { offset, .. } => {
                self.tail_from(offset);
                Ok(())
            }
            Found::Transaction(transaction) => self.transaction(transaction),
        };
        self.clone = judged.err();
        self.clone.is_some()
    }

    fn transaction(&mut self, transaction: ScannedTransaction) -> Result<(), CloneReason> {
        let gtid = transaction.gtid;
        let file = self.file.clone();
        if (self.accepted)(&gtid) {
            return match self.has_other_content(&transaction) {
                true => Err(CloneReason::ChecksumDiffers { gtid, file }),
                false => Ok(()),
            };
        }
        match transaction.class {
            Class::Inert if self.cut.is_none() => return Ok(()),
            Class::Inert | Class::Rollbackable(_) => {}
            Class::NotRollbackable(_) if self.allows_irreversible => {}
            Class::NotRollbackable(obstacle) => {
                return Err(CloneReason::NotRollbackable {
                    gtid,
                    file,
                    obstacle,
                });
            }
        }
        let cut = self.tail_from(transaction.start);
        cut.tail.push(CutTransaction { file, transaction });
        Ok(())
    }

    /// Returns whether the server originally committed a different transaction under the GTID of an
    /// accepted one.
    fn has_other_content(&self, transaction: &ScannedTransaction) -> bool {
        // Transactions that the server applied as a replica came from the accepted ones, and need
        // no check.
        let Some(wanted) =
            (self.checksum_of)(&transaction.gtid).filter(|_| transaction.is_original)
        else {
            return false;
        };
        match transaction.class {
            Class::Inert => !is_accepted_inert(transaction.gtid, transaction.checksum, wanted),
            _ => wanted != transaction.checksum,
        }
    }

    /// Returns the tail, starting it at `offset` in the current file if there is none yet.
    fn tail_from(&mut self, offset: u64) -> &mut Cut {
        self.cut.get_or_insert_with(|| Cut {
            file: self.file.clone(),
            offset,
            drop_files: Vec::new(),
            tail: Vec::new(),
        })
    }

    #[must_use]
    pub fn finish(self) -> CutPlan {
        match (self.clone, self.cut) {
            (Some(reason), _) => CutPlan::Clone { reason },
            (None, Some(cut)) => CutPlan::Cut(cut),
            (None, None) => CutPlan::Nothing,
        }
    }
}

/// Scans all binlog files, given in the order of the binlog index file, and returns the repair that
/// the server needs.
///
/// # Errors
/// If a file cannot be read or is encrypted.
pub fn plan<R: Read>(
    files: impl IntoIterator<Item = (String, R)>,
    accepted: &dyn Fn(&Gtid) -> bool,
    checksum_of: &dyn Fn(&Gtid) -> Option<u32>,
) -> Result<CutPlan, ScanError> {
    let mut planner = Planner::new(accepted, checksum_of);
    for (name, reader) in files {
        planner.begin_file(&name);
        let mut scanner = FileScanner::new(reader);
        while let Some(found) = scanner.next_found()? {
            if planner.push(found) {
                return Ok(planner.finish());
            }
        }
    }
    Ok(planner.finish())
}
