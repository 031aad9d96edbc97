//! What of a binlog nobody was told of when its server ended.

use std::io::Read;

use quorate_types::Gtid;

use crate::classify::{Class, Obstacle};
use crate::file::{FileScanner, Found, ScanError, ScannedTransaction};
use crate::rewrite::is_accepted_inert;

/// What a binlog says of its server, before that starts without it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutPlan {
    Nothing,
    Cut(Cut),
    Clone { reason: CloneReason },
}

/// The part that is kept for people, from its first transaction that is not accepted on. The server
/// rolls those back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    pub file: String,
    /// Where it begins in that file.
    pub offset: u64,
    /// The files after it.
    pub drop_files: Vec<String>,
    /// What is not accepted, in order, as far as it can be read.
    pub tail: Vec<CutTransaction>,
}

/// A transaction that is cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutTransaction {
    pub file: String,
    pub transaction: ScannedTransaction,
}

/// Why a server that starts without its binlog would not agree with the accepted transactions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloneReason {
    #[error("{gtid} in {file} is not the accepted transaction of that GTID")]
    ChecksumDiffers { gtid: Gtid, file: String },
    #[error("{gtid} in {file} would not be rolled back: {obstacle}")]
    NotRollbackable {
        gtid: Gtid,
        file: String,
        obstacle: Obstacle,
    },
}

/// Judges the binlog file by file, in the order of the index file, keeping only the tail.
///
/// - The tail starts at the first transaction that is not accepted, or at the first damage: a server
///   that does not sync its binlog leaves any part of it when the power fails.
/// - Inert transactions that are not accepted start no tail.
/// - One of the server's own with other content than the accepted one of its GTID, or a tail with
///   anything that is not rolled back: clone.
pub struct Planner<'a> {
    /// Discard transactions that crash recovery does not roll back like any other, instead of asking for a clone.
    pub allows_irreversible: bool,
    accepted: &'a dyn Fn(&Gtid) -> bool,
    checksum_of: &'a dyn Fn(&Gtid) -> Option<u32>,
    file: String,
    cut: Option<Cut>,
    clone: Option<CloneReason>,
}

impl<'a> Planner<'a> {
    /// `checksum_of` gives none for an accepted transaction that the index no longer holds.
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

    /// What is pushed from now on is of this file.
    pub fn begin_file(&mut self, name: &str) {
        name.clone_into(&mut self.file);
        if let Some(cut) = &mut self.cut {
            cut.drop_files.push(self.file.clone());
        }
    }

    /// True if the verdict is clear: the rest need not be read.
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

    /// Whether the server committed, as its own, another transaction under an accepted one's GTID.
    fn has_other_content(&self, transaction: &ScannedTransaction) -> bool {
        // What it applied as a replica came from the accepted ones.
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

    /// The tail, which starts here if it has not yet.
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

/// Scans all files, in the order of the index file, and says what to do.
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
