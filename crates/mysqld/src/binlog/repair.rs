//! The file-level steps of a repair, which must run before mysqld may start (protocol 4.6).
//!
//! A repair stops any running server, compares its binlog with the accepted transactions, saves the
//! unaccepted tail for the operator, and replaces the binlog with an empty one.

use std::fmt::Write as _;
use std::io;

use quorate_binlog::{Class, CloneReason, Cut, CutPlan, CutTransaction, Found, Planner, ScanError};
use quorate_types::{Gtid, GtidSet, LogIndex};

use crate::binlog::judged::{Judged, begun};
use crate::binlog::names;
use crate::binlog::scan::{Pace, Scan};
use crate::host::{BinlogFiles, Host, HostError, Signal};

/// The interval at which the locks of the data directory are checked while waiting for mysqld to
/// exit.
const POLL: std::time::Duration = std::time::Duration::from_millis(20);

/// An error in scanning or repairing the binlog. It is always safe to retry.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("failed to access the data directory")]
    Host(#[from] HostError),
    #[error("failed to {what} {file}")]
    Files {
        what: &'static str,
        file: String,
        source: io::Error,
    },
    #[error("failed to scan binlog file {file}")]
    Scan { file: String, source: ScanError },
}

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
pub struct RepairReport {
    /// The unaccepted or damaged tail that was discarded and saved for the operator, if there was
    /// one.
    pub cut: Option<Cut>,
    /// Unaccepted transactions that were not discarded, because they change no rows. The server may
    /// have these in addition to the accepted set.
    pub inert: GtidSet,
    /// All GTIDs that the binlog contained, except for the discarded transactions.
    pub logged: GtidSet,
}

/// The outcome of a binlog repair: either mysqld may start, or the server must be cloned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repaired {
    MayStart(RepairReport),
    /// The binlog cannot be repaired. No file was modified.
    MustClone(CloneReason),
}

/// Kills mysqld and waits until it has exited and released the data directory. The gate must
/// already be closed, so that no further response from this server reaches a client.
pub async fn kill_server<H: Host>(host: &H, process: &H::Process) -> Result<(), HostError> {
    host.signal(process, Signal::Kill)?;
    host.exited(process).await;
    wait_until_free(host).await
}

/// Waits until no process holds the locks of the data directory. There is no timeout.
pub async fn wait_until_free<H: Host>(host: &H) -> Result<(), HostError> {
    while !host.data_folder_is_free()? {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Kills any mysqld that is running on this data directory, whether or not this node started it,
/// and waits until none is left.
pub async fn ensure_stopped<H: Host>(host: &H) -> Result<(), HostError> {
    loop {
        if let Some(process) = host.adopt().await? {
            kill_server(host, &process).await?;
        } else if host.data_folder_is_free()? {
            return Ok(());
        } else {
            // A process holds the locks but cannot be adopted: it is just starting or exiting.
            tokio::time::sleep(POLL).await;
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
/// Files covered by the `previous` summary (see [`known_to_agree`](crate::known_to_agree)) are not
/// scanned again, and `index` does not need their checksums. `label` names the saved copy. Safe to
/// repeat after a crash at any point, because no old file is removed before the new one is durable.
pub async fn give_up_binlog<H: Host>(
    host: &H,
    label: String,
    index: impl AcceptedIndex,
    known: Judged,
) -> Result<Repaired, RepairError> {
    if !host.data_folder_is_free()? {
        return Err(HostError::InUse.into());
    }
    let work = move |binlogs: &H::Binlogs| judge_and_give_up(binlogs, &label, &index, known);
    let repaired = host.change_binlogs(work).await?;
    match &repaired {
        Repaired::MayStart(RepairReport { cut: Some(cut), .. }) => tracing::warn!(
            file = cut.file,
            offset = cut.offset,
            transactions = cut.tail.len(),
            files_dropped = cut.drop_files.len(),
            "discarded unaccepted transactions from the binlog"
        ),
        Repaired::MayStart(_) => tracing::info!("binlog has no transactions to discard"),
        Repaired::MustClone(reason) => tracing::warn!(%reason, "cannot repair the binlog; the server must be cloned"),
    }
    Ok(repaired)
}

pub(crate) fn judge_and_give_up<B: BinlogFiles>(
    binlogs: &B,
    label: &str,
    index: &impl AcceptedIndex,
    known: Judged,
) -> Result<Repaired, RepairError> {
    let Judgement { plan, judged } = judge_after(binlogs, index, known)?;
    let cut = match plan {
        CutPlan::Nothing => None,
        CutPlan::Clone { reason } => return Ok(Repaired::MustClone(reason)),
        CutPlan::Cut(cut) => {
            keep(binlogs, label, &cut)?;
            Some(cut)
        }
    };
    let (inert, logged) = (judged.inert, judged.gtids);
    let files = binlogs.list().map_err(at("list", "the binlog files"))?;
    if let Some(last) = files.last() {
        let new = names::next(last);
        let made = binlogs.make_empty(&new);
        made.map_err(at("create an empty binlog file after", last))?;
        // Save the summary before removing the old files, so that the record of the server's inert
        // transactions is never lost.
        Judged::of_empty(binlogs, &new, inert.clone(), index.as_of())?.note(binlogs)?;
        binlogs
            .keep_only(&new)
            .map_err(at("remove the binlog files before", &new))?;
    }
    Ok(Repaired::MayStart(RepairReport { cut, inert, logged }))
}

/// The result of comparing a binlog with the accepted transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgement {
    pub plan: CutPlan,
    /// The scan summary that is valid once the plan has been carried out. Meaningless if the plan
    /// is to clone.
    pub(crate) judged: Judged,
}

/// Compares the entire binlog with the accepted transactions, without modifying it. If mysqld is
/// running, a transaction that is still being written may be reported as truncated.
pub fn judge<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
) -> Result<Judgement, RepairError> {
    judge_after(binlogs, index, Judged::default())
}

/// Like [`judge`], but skips the files that the `previous` summary covers.
pub(crate) fn judge_after<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
    known: Judged,
) -> Result<Judgement, RepairError> {
    let files = binlogs.list().map_err(at("list", "the binlog files"))?;
    judge_files(binlogs, &files, index, known, Pace::Full)
}

/// Compares the given `files` with the accepted transactions. The list may start with files that
/// the `previous` summary covers, which are skipped, or directly after them.
pub(crate) fn judge_files<B: BinlogFiles>(
    binlogs: &B,
    files: &[String],
    index: &impl AcceptedIndex,
    known: Judged,
    pace: Pace,
) -> Result<Judgement, RepairError> {
    let accepted = |gtid: &Gtid| index.is_accepted(gtid);
    let checksum = |gtid: &Gtid| index.checksum(gtid);
    let mut planner = Planner::new(&accepted, &checksum);
    planner.allows_irreversible = index.allows_irreversible();
    let mut judged = known;
    let rest = judged.rest(files);
    'files: for file in rest {
        let mut scan = Scan::open(binlogs, file, pace)?;
        planner.begin_file(file);
        while let Some(found) = scan.next_found()? {
            match &found {
                Found::Transaction(transaction) => {
                    judged.gtids.insert(transaction.gtid);
                    if transaction.class == Class::Inert && !index.is_accepted(&transaction.gtid) {
                        judged.inert.insert(transaction.gtid);
                    }
                }
                Found::PreviousGtids(before) => judged.gtids.union(before),
                Found::Damage { .. } => {}
            }
            if planner.push(found) {
                break 'files;
            }
        }
        (judged.file, judged.length) = (file.clone(), scan.offset());
    }
    let plan = planner.finish();
    if let CutPlan::Cut(cut) = &plan {
        let tail: GtidSet = cut.tail.iter().map(|tail| tail.transaction.gtid).collect();
        judged.gtids = judged.gtids.difference(&tail);
        judged.inert = judged.inert.difference(&tail);
    }
    if !judged.file.is_empty() {
        judged.begun = begun(binlogs, &judged.file)?;
    }
    Ok(Judgement { plan, judged })
}

/// Saves a copy and a description of the discarded transactions for the operator.
pub(crate) fn keep<B: BinlogFiles>(binlogs: &B, label: &str, cut: &Cut) -> Result<(), RepairError> {
    let text = describe(cut);
    binlogs
        .describe_kept(label, &text)
        .map_err(at("describe the discarded transactions of", &cut.file))?;
    let parts = [(&cut.file, cut.offset)].into_iter();
    for (file, start) in parts.chain(cut.drop_files.iter().map(|file| (file, 0))) {
        let end = binlogs.length(file).map_err(at("get the size of", file))?;
        let kept = binlogs.keep_aside(label, file, start..end);
        kept.map_err(at("save the discarded transactions of", file))?;
    }
    Ok(())
}

/// Returns the text of `repair.txt`, which lists the discarded transactions for the operator.
fn describe(cut: &Cut) -> String {
    let mut text = format!(
        "discarded before mysqld started, because the cluster never accepted these transactions\n\
         {} from byte {} onwards\n",
        cut.file, cut.offset
    );
    for file in &cut.drop_files {
        let _ = writeln!(text, "{file} (entire file)");
    }
    for CutTransaction { file, transaction } in &cut.tail {
        let (gtid, start, end) = (transaction.gtid, transaction.start, transaction.end);
        let _ = writeln!(
            text,
            "{gtid} {file} {start} to {end}, {}",
            transaction.class
        );
    }
    text
}

pub(crate) fn at(what: &'static str, file: &str) -> impl FnOnce(io::Error) -> RepairError {
    let file = file.to_owned();
    move |source| RepairError::Files { what, file, source }
}

#[cfg(test)]
pub(crate) mod tests;
