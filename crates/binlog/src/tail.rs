//! Finds the unaccepted tail of a stopped server's binlog, and decides whether it can be discarded.
//!
//! The tail holds transactions that the cluster never accepted, so no client received an
//! acknowledgement for them. Repair discards them before mysqld restarts, or clones the server if
//! crash recovery would not roll them back (protocol 4.6).

use std::io::Read;

use quorate_types::Gtid;

use crate::classify::{RollbackBlocker, RollbackEligibility};
use crate::file::{BinlogFileScanner, BinlogScanItem, ScanError, ScannedTransaction};
use crate::rewrite::is_accepted_inert;

/// The repair that a server needs, according to its binlog, before it restarts without that binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BinlogTailRepairPlan {
    /// The binlog has no unaccepted tail.
    NoTail,
    /// The binlog has an unaccepted tail, which can be discarded.
    Discard(BinlogTailToTruncate),
    /// Discarding the binlog would not make the server consistent with the cluster, so the server
    /// must be cloned.
    Clone { reason: UnrepairableBinlogReason },
}

/// The part of a binlog from its first unaccepted transaction or its first corruption to its end.
/// The server rolls back the unaccepted transactions, and a copy is kept for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogTailToTruncate {
    /// Name of the binlog file in which the tail starts.
    pub file: String,
    /// Byte offset in `file` at which the tail starts.
    pub offset: u64,
    /// Names of the binlog files after `file`, which belong entirely to the tail.
    pub later_files: Vec<String>,
    /// The readable unaccepted transactions, in binlog order.
    pub transactions: Vec<BinlogTailTransaction>,
}

/// An unaccepted transaction in the binlog tail, and the file that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogTailTransaction {
    pub file: String,
    pub transaction: ScannedTransaction,
}

/// Reason why a server must be cloned: even without its binlog, its data would differ from the
/// accepted transactions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnrepairableBinlogReason {
    #[error(
        "transaction {gtid} in {file} differs from the accepted transaction with the same GTID"
    )]
    ChecksumMismatch { gtid: Gtid, file: String },
    #[error("unaccepted transaction {gtid} in {file} cannot be rolled back: {blocker}")]
    NotRollbackable {
        gtid: Gtid,
        file: String,
        blocker: RollbackBlocker,
    },
}

/// Builds a [`BinlogTailRepairPlan`] from the scan results of each binlog file, in the order of the
/// binlog index file. Only the tail is kept in memory.
///
/// - The tail starts at the first unaccepted transaction or at the first corruption. A server that
///   does not sync its binlog can lose any part of it in a power failure.
/// - An unaccepted inert transaction does not start a tail.
/// - The server must be cloned if a transaction that it originally committed differs from the
///   accepted transaction with the same GTID, or if the tail contains a transaction that cannot be
///   rolled back.
pub struct BinlogTailRepairPlanner<'a> {
    /// Whether to discard even transactions that crash recovery cannot roll back, instead of
    /// requiring a clone.
    pub allows_irreversible: bool,
    is_accepted: &'a dyn Fn(&Gtid) -> bool,
    checksum_of: &'a dyn Fn(&Gtid) -> Option<u32>,
    file: String,
    tail: Option<BinlogTailToTruncate>,
    clone_reason: Option<UnrepairableBinlogReason>,
}

impl<'a> BinlogTailRepairPlanner<'a> {
    /// Creates a planner. `checksum_of` returns `None` for an accepted transaction that has been
    /// purged from the transaction index.
    #[must_use]
    pub fn new(
        is_accepted: &'a dyn Fn(&Gtid) -> bool,
        checksum_of: &'a dyn Fn(&Gtid) -> Option<u32>,
    ) -> Self {
        Self {
            allows_irreversible: false,
            is_accepted,
            checksum_of,
            file: String::new(),
            tail: None,
            clone_reason: None,
        }
    }

    /// Starts the next binlog file. Subsequent scan results belong to it.
    pub fn begin_file(&mut self, name: &str) {
        name.clone_into(&mut self.file);
        if let Some(tail) = &mut self.tail {
            tail.later_files.push(self.file.clone());
        }
    }

    /// Processes the next scan result. Returns true if the server must be cloned, in which case the
    /// caller can stop scanning.
    pub fn push(&mut self, item: BinlogScanItem) -> bool {
        let result = match item {
            BinlogScanItem::PreviousGtids(_) => Ok(()),
            BinlogScanItem::Corruption { offset, .. } => {
                self.get_or_start_tail(offset);
                Ok(())
            }
            BinlogScanItem::Transaction(transaction) => self.check_transaction(transaction),
        };
        self.clone_reason = result.err();
        self.clone_reason.is_some()
    }

    fn check_transaction(
        &mut self,
        transaction: ScannedTransaction,
    ) -> Result<(), UnrepairableBinlogReason> {
        let gtid = transaction.gtid;
        let file = self.file.clone();
        if (self.is_accepted)(&gtid) {
            return match self.has_checksum_mismatch(&transaction) {
                true => Err(UnrepairableBinlogReason::ChecksumMismatch { gtid, file }),
                false => Ok(()),
            };
        }
        match transaction.class {
            RollbackEligibility::Inert if self.tail.is_none() => return Ok(()),
            RollbackEligibility::Inert | RollbackEligibility::Rollbackable(_) => {}
            RollbackEligibility::NotRollbackable(_) if self.allows_irreversible => {}
            RollbackEligibility::NotRollbackable(blocker) => {
                return Err(UnrepairableBinlogReason::NotRollbackable {
                    gtid,
                    file,
                    blocker,
                });
            }
        }
        let tail = self.get_or_start_tail(transaction.start);
        tail.transactions
            .push(BinlogTailTransaction { file, transaction });
        Ok(())
    }

    /// Returns whether the server originally committed a different transaction under the GTID of an
    /// accepted one.
    fn has_checksum_mismatch(&self, transaction: &ScannedTransaction) -> bool {
        // Transactions that the server applied as a replica came from the accepted ones, and need
        // no check.
        let Some(expected) =
            (self.checksum_of)(&transaction.gtid).filter(|_| transaction.is_original)
        else {
            return false;
        };
        match transaction.class {
            RollbackEligibility::Inert => {
                !is_accepted_inert(transaction.gtid, transaction.checksum, expected)
            }
            _ => expected != transaction.checksum,
        }
    }

    /// Returns the tail, starting it at `offset` in the current file if there is none yet.
    fn get_or_start_tail(&mut self, offset: u64) -> &mut BinlogTailToTruncate {
        self.tail.get_or_insert_with(|| BinlogTailToTruncate {
            file: self.file.clone(),
            offset,
            later_files: Vec::new(),
            transactions: Vec::new(),
        })
    }

    #[must_use]
    pub fn finish(self) -> BinlogTailRepairPlan {
        match (self.clone_reason, self.tail) {
            (Some(reason), _) => BinlogTailRepairPlan::Clone { reason },
            (None, Some(tail)) => BinlogTailRepairPlan::Discard(tail),
            (None, None) => BinlogTailRepairPlan::NoTail,
        }
    }
}

/// Scans all binlog files, given in the order of the binlog index file, and returns the repair that
/// the server needs.
///
/// # Errors
/// If a file cannot be read or is encrypted.
pub fn plan_tail<R: Read + Send>(
    files: impl IntoIterator<Item = (String, R)>,
    is_accepted: &dyn Fn(&Gtid) -> bool,
    checksum_of: &dyn Fn(&Gtid) -> Option<u32>,
) -> Result<BinlogTailRepairPlan, ScanError> {
    let mut planner = BinlogTailRepairPlanner::new(is_accepted, checksum_of);
    for (name, reader) in files {
        planner.begin_file(&name);
        let mut scanner = BinlogFileScanner::new(reader);
        while let Some(item) = scanner.next_item()? {
            if planner.push(item) {
                return Ok(planner.finish());
            }
        }
    }
    Ok(planner.finish())
}
