//! Crash recovery that commits a former primary's last accepted transactions instead of rolling them back.
//!
//! A repair normally starts mysqld with an empty binlog, so the engine rolls back every prepared transaction and the
//! accepted ones are replayed from the log. If no applier can replay one of them, that would destroy its only
//! executable copy. This module truncates the binlog after the last accepted transaction instead, and MySQL's crash
//! recovery commits what remains by XID (protocol 4.6).
//!
//! That is correct only if the engine has prepared everything in the binlog. mysqld writes the redo log before the
//! binlog but syncs neither, so it holds only as long as the machine has not rebooted.

use quorate_binlog::{
    BinlogScanItem, BinlogTailRepairPlan, RollbackEligibility, RollbackableTxnKind,
};
use quorate_types::{Gtid, GtidSet};

use crate::binlog::error::{RepairError, io_error};
use crate::binlog::repair::{
    AcceptedIndex, BinlogRepairAnalysis, BinlogRepairReport, analyze_unscanned, save_discarded_tail,
};
use crate::binlog::scan::{BinlogFileScan, BinlogScanCpuLimit, list_files};
use crate::binlog::scan_summary::BinlogScanCheckpoint;
use crate::host::{BinlogFiles, DatadirOrProcessError, DatadirStateFile, Host};

/// The binlog position up to which crash recovery commits prepared transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ResumePoint {
    file: String,
    length: u64,
}

impl ResumePoint {
    fn parse(text: &str) -> Option<Self> {
        let (file, length) = text.trim_end().rsplit_once(' ')?;
        Some(Self {
            file: file.to_owned(),
            length: length.parse().ok()?,
        })
    }
}

/// The plan for a resumed recovery of a crashed server that may hold accepted transactions in the
/// prepared state.
#[derive(Clone, Debug)]
pub struct PreparedTxnRecoveryPlan {
    point: ResumePoint,
    analysis: BinlogRepairAnalysis,
    /// The last accepted transaction in the binlog. It originated on this server.
    pub last_accepted: Gtid,
}

/// Records that the server is about to start during the current boot of the machine.
///
/// # Errors
/// If the file cannot be written.
pub fn record_boot<H: Host>(host: &H) -> Result<(), DatadirOrProcessError> {
    let boot_id = host.boot_id();
    if host.read_state_file(DatadirStateFile::BootId)? == boot_id {
        return Ok(());
    }
    host.write_state_file(DatadirStateFile::BootId, boot_id.as_deref())
}

/// Rules out a resumed recovery until the server is started again. Call it when the server runs with a wrong setting:
/// with `innodb_flush_log_at_trx_commit=0` it writes the binlog before the redo log.
///
/// # Errors
/// If the file cannot be removed.
pub fn forbid_resume<H: Host>(host: &H) -> Result<(), DatadirOrProcessError> {
    remove_if_present(host, DatadirStateFile::BootId)
}

/// Checks whether crash recovery can commit the accepted transactions of a stopped server. Changes nothing.
///
/// `expected` is the set of accepted transactions that the binlog must contain if no write was lost.
///
/// # Errors
/// If the binlog cannot be read.
pub async fn find_resumable<H: Host>(
    host: &H,
    index: impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
    expected: GtidSet,
) -> Result<Option<PreparedTxnRecoveryPlan>, RepairError> {
    let recorded = host.read_state_file(DatadirStateFile::BootId)?;
    if recorded.is_none() || recorded != host.boot_id() {
        return Ok(None);
    }
    host.with_binlogs(move |binlogs| plan_resume(binlogs, &index, previous, &expected))
        .await
}

fn plan_resume<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
    expected: &GtidSet,
) -> Result<Option<PreparedTxnRecoveryPlan>, RepairError> {
    // mysqld rotates only when no transaction is prepared, so only the last file can have any.
    let last = list_files(binlogs)?.pop();
    let unclosed = binlogs
        .find_unclosed()
        .map_err(io_error("read", "the last binlog file"))?;
    let Some(file) = last.filter(|last| unclosed.as_ref() == Some(last)) else {
        return Ok(None);
    };
    let analysis = analyze_unscanned(binlogs, index, previous)?;
    let length = match &analysis.plan {
        BinlogTailRepairPlan::NoTail => binlogs
            .length(&file)
            .map_err(io_error("get the size of", &file))?,
        BinlogTailRepairPlan::Discard(cut) if cut.file == file => cut.offset,
        BinlogTailRepairPlan::Discard(_) | BinlogTailRepairPlan::Clone { .. } => return Ok(None),
    };
    let mut last_accepted = None;
    let mut scan = BinlogFileScan::open(binlogs, &file, BinlogScanCpuLimit::Full)?;
    while let Some(item) = scan.next_item()? {
        let BinlogScanItem::Transaction(transaction) = item else {
            continue;
        };
        if !index.is_accepted(&transaction.gtid) {
            continue;
        }
        // After a one-phase XA commit, MySQL's recovery also commits a later prepared transaction that reuses its XA
        // id, whether or not the binlog has it. A compressed transaction may be such a commit.
        let may_be_xa = matches!(
            transaction.class,
            RollbackEligibility::Rollbackable(
                RollbackableTxnKind::Xa | RollbackableTxnKind::CompressedRows
            )
        );
        // A process crash tears only the end of the file, so an accepted transaction cannot follow damage.
        if may_be_xa || transaction.end > length {
            return Ok(None);
        }
        last_accepted = transaction.is_original.then_some(transaction.gtid);
    }
    let is_complete = analysis.summary.gtids.contains_set(expected);
    Ok(last_accepted
        .filter(|_| is_complete)
        .map(|last_accepted| PreparedTxnRecoveryPlan {
            point: ResumePoint { file, length },
            analysis,
            last_accepted,
        }))
}

/// Decides durably that the server's next start commits its accepted transactions, and prepares the binlog for it.
/// `label` names the copy of the discarded transactions.
///
/// From then on every repair must call [`continue_resume`] until [`finish_resume`], even after a reboot: recovery
/// commits transactions without their GTIDs, which only this binlog has until mysqld has stored them in a table.
///
/// # Errors
/// If a file cannot be synced or written.
pub async fn begin_resume<H: Host>(
    host: &H,
    label: String,
    resumable: PreparedTxnRecoveryPlan,
) -> Result<(), RepairError> {
    let PreparedTxnRecoveryPlan {
        point, analysis, ..
    } = resumable;
    let file = point.file.clone();
    host.change_binlogs(move |binlogs| {
        if let BinlogTailRepairPlan::Discard(cut) = &analysis.plan {
            save_discarded_tail(binlogs, &label, cut)?;
        }
        let synced = binlogs.sync_with_redo_log(&file);
        synced.map_err(io_error("sync the redo log and", &file))
    })
    .await?;
    let text = format!("{} {}\n", point.file, point.length);
    Ok(host.write_state_file(DatadirStateFile::ResumePoint, Some(&text))?)
}

/// Truncates the binlog of a stopped server at the point that [`begin_resume`] recorded. Returns `None`, and changes
/// nothing, if there is none. Safe to repeat after a crash at any point.
///
/// # Errors
/// If a file cannot be read or written.
pub async fn continue_resume<H: Host>(
    host: &H,
    index: impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
) -> Result<Option<BinlogRepairReport>, RepairError> {
    let Some(text) = host.read_state_file(DatadirStateFile::ResumePoint)? else {
        return Ok(None);
    };
    let ResumePoint { file, length } = ResumePoint::parse(&text).ok_or(
        DatadirOrProcessError::DamagedStateFile(DatadirStateFile::ResumePoint),
    )?;
    if !host.is_datadir_free()? {
        return Err(DatadirOrProcessError::InUse.into());
    }
    host.change_binlogs(move |binlogs| {
        binlogs
            .reopen_at(&file, length)
            .map_err(io_error("truncate", &file))?;
        let analysis = analyze_unscanned(binlogs, &index, previous)?;
        Ok(Some(BinlogRepairReport {
            cut: None,
            inert: analysis.summary.inert,
            logged: analysis.summary.gtids,
            logged_writes: analysis.writes,
        }))
    })
    .await
}

/// Ends a resumed recovery. The running server must have synced its engine, and must not have replicated yet.
///
/// # Errors
/// If the file cannot be removed.
pub fn finish_resume<H: Host>(host: &H) -> Result<(), DatadirOrProcessError> {
    remove_if_present(host, DatadirStateFile::ResumePoint)
}

fn remove_if_present<H: Host>(
    host: &H,
    file: DatadirStateFile,
) -> Result<(), DatadirOrProcessError> {
    match host.read_state_file(file)? {
        Some(_) => host.write_state_file(file, None),
        None => Ok(()),
    }
}
