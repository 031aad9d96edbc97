//! The file-level steps of a repair, which must run before mysqld may start (protocol 4.6).
//!
//! A repair stops any running server, compares its binlog with the accepted transactions, saves the
//! unaccepted tail for the operator, and replaces the binlog with an empty one.

use std::fmt::Write as _;

use quorate_binlog::{
    BinlogScanItem, BinlogTailRepairPlan, BinlogTailRepairPlanner, BinlogTailToTruncate,
    BinlogTailTransaction, RollbackEligibility, RollbackableTxnKind, UnrepairableBinlogReason,
};
use quorate_types::{Gtid, GtidSet, LogIndex};

use crate::binlog::error::{RepairError, io_error};
use crate::binlog::names;
use crate::binlog::scan::{BinlogFileScan, BinlogScanCpuLimit, list_files};
use crate::binlog::scan_summary::{BinlogScanCheckpoint, read_created_at};
use crate::host::{BinlogFiles, DatadirOrProcessError, Host, Signal};

/// The interval at which the locks of the data directory are checked while waiting for mysqld to
/// exit.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// A snapshot of the transactions that the Raft log has accepted.
///
/// For a repair, the snapshot must reflect a read index that was obtained after mysqld exited, and
/// the end of the last epoch in the data directory's marker.
pub trait AcceptedIndex: Send + 'static {
    fn is_accepted(&self, gtid: &Gtid) -> bool;

    /// Returns the checksum of a transaction's content, or `None` if it was purged from the index.
    fn checksum(&self, gtid: &Gtid) -> Option<u32>;

    /// Returns the Raft log index at which this snapshot was taken.
    fn as_of(&self) -> LogIndex {
        LogIndex::ZERO
    }

    /// Whether an operator accepts that the effects of unaccepted statements may remain in the server's data.
    fn allows_irreversible(&self) -> bool {
        false
    }
}

/// The findings of a successful binlog repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BinlogRepairReport {
    /// The unaccepted or damaged tail that was discarded and saved for the operator, if there was
    /// one.
    pub cut: Option<BinlogTailToTruncate>,
    /// Unaccepted transactions that were not discarded, because they change no rows. The server may
    /// have these in addition to the accepted set.
    pub inert: GtidSet,
    /// All GTIDs that the binlog contained, except for the discarded transactions.
    pub logged: GtidSet,
    /// The row and XA transactions among `logged`, in the files that the repair read. A server that
    /// executed one of them has its GTID in the storage engine.
    pub logged_writes: GtidSet,
}

/// The outcome of a binlog repair: either mysqld may start, or the server must be cloned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BinlogRepairOutcome {
    MayStart(BinlogRepairReport),
    /// The binlog cannot be repaired. No file was modified.
    MustClone(UnrepairableBinlogReason),
}

/// Kills mysqld and waits until it has exited and released the data directory. The gate must
/// already be closed, so that no further response from this server reaches a client.
pub async fn kill_server<H: Host>(
    host: &H,
    process: &H::Process,
) -> Result<(), DatadirOrProcessError> {
    host.signal(process, Signal::Kill)?;
    host.wait_for_exit(process).await;
    wait_until_free(host).await
}

/// Waits until no process holds the locks of the data directory. There is no timeout.
pub async fn wait_until_free<H: Host>(host: &H) -> Result<(), DatadirOrProcessError> {
    while !host.is_datadir_free()? {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Kills any mysqld that is running on this data directory, whether or not this node started it,
/// and waits until none is left.
pub async fn ensure_stopped<H: Host>(host: &H) -> Result<(), DatadirOrProcessError> {
    loop {
        if let Some(process) = host.adopt().await? {
            kill_server(host, &process).await?;
        } else if host.is_datadir_free()? {
            return Ok(());
        } else {
            // A process holds the locks but cannot be adopted: it is just starting or exiting.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Scans the binlog of a stopped mysqld, saves a copy of its unaccepted tail, and replaces the
/// binlog with an empty one.
///
/// At the next start, InnoDB rolls back all prepared transactions and alone determines what the
/// server has executed. The old binlog cannot be trusted for that: it is not synced, so it may
/// contain transactions that InnoDB lost in a power loss. The feed resends any accepted
/// transactions that are missing.
///
/// Files covered by the `previous` summary (see [`load_scan_summary`](crate::load_scan_summary)) are not
/// scanned again, and `index` does not need their checksums. `label` names the saved copy. Safe to
/// repeat after a crash at any point, because no old file is removed before the new one is durable.
pub async fn reset_binlog<H: Host>(
    host: &H,
    label: String,
    index: impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
) -> Result<BinlogRepairOutcome, RepairError> {
    if !host.is_datadir_free()? {
        return Err(DatadirOrProcessError::InUse.into());
    }
    let work = move |binlogs: &H::Binlogs| analyze_and_reset(binlogs, &label, &index, previous);
    let outcome = host.change_binlogs(work).await?;
    match &outcome {
        BinlogRepairOutcome::MayStart(BinlogRepairReport { cut: Some(cut), .. }) => tracing::warn!(
            file = cut.file,
            offset = cut.offset,
            transactions = cut.transactions.len(),
            files_dropped = cut.later_files.len(),
            "discarded unaccepted transactions from the binlog"
        ),
        BinlogRepairOutcome::MayStart(_) => tracing::info!("binlog has no transactions to discard"),
        BinlogRepairOutcome::MustClone(reason) => {
            tracing::warn!(%reason, "cannot repair the binlog; the server must be cloned")
        }
    }
    Ok(outcome)
}

pub(crate) fn analyze_and_reset<B: BinlogFiles>(
    binlogs: &B,
    label: &str,
    index: &impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
) -> Result<BinlogRepairOutcome, RepairError> {
    let analysis = analyze_unscanned(binlogs, index, previous)?;
    let cut = match analysis.plan {
        BinlogTailRepairPlan::NoTail => None,
        BinlogTailRepairPlan::Clone { reason } => {
            return Ok(BinlogRepairOutcome::MustClone(reason));
        }
        BinlogTailRepairPlan::Discard(cut) => {
            save_discarded_tail(binlogs, label, &cut)?;
            Some(cut)
        }
    };
    let (inert, logged) = (analysis.summary.inert, analysis.summary.gtids);
    let files = list_files(binlogs)?;
    if let Some(last) = files.last() {
        let new_file = names::next_file(last);
        let created = binlogs.create_empty(&new_file);
        created.map_err(io_error("create an empty binlog file after", last))?;
        // Save the summary before removing the old files, so that the record of the server's inert
        // transactions is never lost.
        BinlogScanCheckpoint::for_empty_file(binlogs, &new_file, inert.clone(), index.as_of())?
            .save(binlogs)?;
        binlogs
            .keep_only(&new_file)
            .map_err(io_error("remove the binlog files before", &new_file))?;
    }
    Ok(BinlogRepairOutcome::MayStart(BinlogRepairReport {
        cut,
        inert,
        logged,
        logged_writes: analysis.writes,
    }))
}

/// The result of comparing a binlog with the accepted transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BinlogRepairAnalysis {
    pub plan: BinlogTailRepairPlan,
    /// The scan summary that is valid once the plan has been carried out. Meaningless if the plan
    /// is to clone.
    pub(crate) summary: BinlogScanCheckpoint,
    /// See [`BinlogRepairReport::logged_writes`].
    pub(crate) writes: GtidSet,
}

/// Compares the entire binlog with the accepted transactions, without modifying it. If mysqld is
/// running, a transaction that is still being written may be reported as truncated.
pub fn analyze_binlog<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
) -> Result<BinlogRepairAnalysis, RepairError> {
    analyze_unscanned(binlogs, index, BinlogScanCheckpoint::default())
}

/// Like [`analyze_binlog`], but skips the files that the `previous` summary covers.
pub(crate) fn analyze_unscanned<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
) -> Result<BinlogRepairAnalysis, RepairError> {
    let files = list_files(binlogs)?;
    analyze_files(binlogs, &files, index, previous, BinlogScanCpuLimit::Full)
}

/// Compares the given `files` with the accepted transactions. The list may start with files that
/// the `previous` summary covers, which are skipped, or directly after them.
fn analyze_files<B: BinlogFiles>(
    binlogs: &B,
    files: &[String],
    index: &impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
    speed: BinlogScanCpuLimit,
) -> Result<BinlogRepairAnalysis, RepairError> {
    let accepted = |gtid: &Gtid| index.is_accepted(gtid);
    let checksum = |gtid: &Gtid| index.checksum(gtid);
    let mut planner = BinlogTailRepairPlanner::new(&accepted, &checksum);
    planner.allows_irreversible = index.allows_irreversible();
    let (mut summary, mut writes) = (previous, GtidSet::new());
    let unscanned = summary.unscanned(files);
    'files: for file in unscanned {
        let mut scan = BinlogFileScan::open(binlogs, file, speed)?;
        planner.begin_file(file);
        while let Some(item) = scan.next_item()? {
            match &item {
                BinlogScanItem::Transaction(transaction) => {
                    summary.gtids.insert(transaction.gtid);
                    if is_row_or_xa(transaction.class) {
                        writes.insert(transaction.gtid);
                    }
                    if transaction.class == RollbackEligibility::Inert
                        && !index.is_accepted(&transaction.gtid)
                    {
                        summary.inert.insert(transaction.gtid);
                    }
                }
                BinlogScanItem::PreviousGtids(before) => summary.gtids.union(before),
                BinlogScanItem::Corruption { .. } => {}
            }
            if planner.push(item) {
                break 'files;
            }
        }
        (summary.file, summary.length) = (file.clone(), scan.offset());
    }
    let plan = planner.finish();
    if let BinlogTailRepairPlan::Discard(cut) = &plan {
        let tail: GtidSet = cut
            .transactions
            .iter()
            .map(|tail| tail.transaction.gtid)
            .collect();
        summary.gtids = summary.gtids.difference(&tail);
        summary.inert = summary.inert.difference(&tail);
        writes = writes.difference(&tail);
    }
    if !summary.file.is_empty() {
        summary.created_at = read_created_at(binlogs, &summary.file)?;
    }
    Ok(BinlogRepairAnalysis {
        plan,
        summary,
        writes,
    })
}

fn is_row_or_xa(class: RollbackEligibility) -> bool {
    use RollbackableTxnKind::{CompressedRows, Rows, Xa};
    matches!(
        class,
        RollbackEligibility::Rollbackable(Rows | CompressedRows | Xa)
    )
}

/// Saves a copy and a description of the discarded transactions for the operator.
pub(crate) fn save_discarded_tail<B: BinlogFiles>(
    binlogs: &B,
    label: &str,
    cut: &BinlogTailToTruncate,
) -> Result<(), RepairError> {
    let text = describe_tail(cut);
    binlogs.describe_discarded(label, &text).map_err(io_error(
        "describe the discarded transactions of",
        &cut.file,
    ))?;
    let parts = [(&cut.file, cut.offset)].into_iter();
    for (file, start) in parts.chain(cut.later_files.iter().map(|file| (file, 0))) {
        let end = binlogs
            .length(file)
            .map_err(io_error("get the size of", file))?;
        let saved = binlogs.save_discarded(label, file, start..end);
        saved.map_err(io_error("save the discarded transactions of", file))?;
    }
    Ok(())
}

/// Returns the text of `repair.txt`, which lists the discarded transactions for the operator.
fn describe_tail(cut: &BinlogTailToTruncate) -> String {
    let mut text = format!(
        "discarded before mysqld started, because the cluster never accepted these transactions\n\
         {} from byte {} onwards\n",
        cut.file, cut.offset
    );
    for file in &cut.later_files {
        let _ = writeln!(text, "{file} (entire file)");
    }
    for BinlogTailTransaction { file, transaction } in &cut.transactions {
        let (gtid, start, end) = (transaction.gtid, transaction.start, transaction.end);
        let _ = writeln!(
            text,
            "{gtid} {file} {start} to {end}, {}",
            transaction.class
        );
    }
    text
}

/// Scans closed files at a throttled speed and extends the summary with them, so that a later
/// repair has little left to scan. The files must directly follow those in the `previous` summary.
///
/// Returns `false`, and saves nothing, if they do not match the accepted transactions. Fixing that
/// is left to a repair.
///
/// # Errors
/// If a file cannot be read.
pub async fn scan_closed_files<H: Host>(
    host: &H,
    files: Vec<String>,
    index: impl AcceptedIndex,
    previous: BinlogScanCheckpoint,
) -> Result<bool, RepairError> {
    let scan = move |binlogs: &H::Binlogs| {
        let BinlogRepairAnalysis { plan, summary, .. } = analyze_files(
            binlogs,
            &files,
            &index,
            previous,
            BinlogScanCpuLimit::Quarter,
        )?;
        let is_consistent = plan == BinlogTailRepairPlan::NoTail;
        if is_consistent {
            summary.save(binlogs)?;
        }
        Ok(is_consistent)
    };
    host.with_binlogs(scan).await
}

#[cfg(test)]
pub(crate) mod tests;
