//! What happens to a server's files before it may start again.

use std::fmt::Write as _;
use std::io;

use quorate_binlog::{Class, CloneReason, Cut, CutPlan, CutTransaction, Found, Planner, ScanError};
use quorate_types::{Gtid, GtidSet, LogIndex};

use crate::binlog::judged::{Judged, begun};
use crate::binlog::names;
use crate::binlog::scan::{Pace, Scan};
use crate::host::{BinlogFiles, Host, HostError, Signal};

/// How often the data folder's locks are looked at.
const POLL: std::time::Duration = std::time::Duration::from_millis(20);

/// Why a repair came to no end. Trying again is safe after any of them.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("reach the data folder")]
    Host(#[from] HostError),
    #[error("{what} {file}")]
    Files {
        what: &'static str,
        file: String,
        source: io::Error,
    },
    #[error("read {file}")]
    Scan { file: String, source: ScanError },
}

/// What the log says of transactions: as of a read index obtained after the server was gone, and
/// after the end of the last epoch that the marker names.
pub trait AcceptedIndex: Send + 'static {
    fn is_accepted(&self, gtid: &Gtid) -> bool;

    /// The content's checksum; none if it was trimmed from the index.
    fn checksum(&self, gtid: &Gtid) -> Option<u32>;

    /// The entry of the log as of which it speaks.
    fn as_of(&self) -> LogIndex {
        LogIndex::ZERO
    }

    /// Whether an operator accepts that the effects of unaccepted statements may remain in the server's data.
    fn allows_irreversible(&self) -> bool {
        false
    }
}

/// What was found, and done about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairReport {
    /// What was kept of it, if some of it was not accepted.
    pub cut: Option<Cut>,
    /// Transactions that are not accepted and stay, since they change no rows: the server may have
    /// them on top of the accepted ones.
    pub inert: GtidSet,
    /// All that the binlog had, but for what was cut.
    pub logged: GtidSet,
}

/// How a repair ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repaired {
    MayStart(RepairReport),
    /// Nothing was changed.
    MustClone(CloneReason),
}

/// Kills the server and returns when it is gone. The gate must be closed before: no byte of what it
/// still says may reach a client.
pub async fn kill_server<H: Host>(host: &H, process: &H::Process) -> Result<(), HostError> {
    host.signal(process, Signal::Kill)?;
    host.exited(process).await;
    wait_until_free(host).await
}

/// Returns when no process holds the locks of the data folder. It has no bound of its own.
pub async fn wait_until_free<H: Host>(host: &H) -> Result<(), HostError> {
    while !host.data_folder_is_free()? {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Kills whatever server of this data folder runs, known or not, and returns when none does.
pub async fn ensure_stopped<H: Host>(host: &H) -> Result<(), HostError> {
    loop {
        if let Some(process) = host.adopt().await? {
            kill_server(host, &process).await?;
        } else if host.data_folder_is_free()? {
            return Ok(());
        } else {
            // One that is just being started, or just ending.
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Judges the binlog of a server that is gone, keeps what of it is not accepted, and has the server start
/// without it.
///
/// The engine alone then says what the server executed: it rolls back what is prepared, and a binlog
/// that is not synced may name transactions that the engine lost with the power. The feed has what was
/// accepted.
///
/// What is `known` ([`known_to_agree`](crate::known_to_agree)) is not read again, and `index` need
/// not have its checksums. `label` names the copies of what is kept. Safe to repeat after a crash at any
/// point: nothing of the old files goes before the new one stands.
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
            "cut what was never acknowledged off the binlog"
        ),
        Repaired::MayStart(_) => tracing::info!("the binlog held accepted transactions only"),
        Repaired::MustClone(reason) => tracing::warn!(%reason, "the server must be cloned"),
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
        made.map_err(at("begin a binlog file behind", last))?;
        // Before the old files go: the server may still have such transactions then.
        Judged::of_empty(binlogs, &new, inert.clone(), index.as_of())?.note(binlogs)?;
        binlogs
            .keep_only(&new)
            .map_err(at("give up the binlog before", &new))?;
    }
    Ok(Repaired::MayStart(RepairReport { cut, inert, logged }))
}

/// What was found out about a binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgement {
    pub plan: CutPlan,
    /// What need not be read again once the plan was carried out; nothing to go by if it is to clone.
    pub(crate) judged: Judged,
}

/// What a repair would find, without one. The server may run; its last transactions may then be
/// taken for torn ones.
pub fn judge<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
) -> Result<Judgement, RepairError> {
    judge_after(binlogs, index, Judged::default())
}

/// The same, where what is `known` is not read again.
pub(crate) fn judge_after<B: BinlogFiles>(
    binlogs: &B,
    index: &impl AcceptedIndex,
    known: Judged,
) -> Result<Judgement, RepairError> {
    let files = binlogs.list().map_err(at("list", "the binlog files"))?;
    judge_files(binlogs, &files, index, known, Pace::Full)
}

/// The same of some files, which may begin with what is `known` or follow it.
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

/// Copies it, for people.
pub(crate) fn keep<B: BinlogFiles>(binlogs: &B, label: &str, cut: &Cut) -> Result<(), RepairError> {
    let text = describe(cut);
    binlogs
        .describe_kept(label, &text)
        .map_err(at("describe what is kept of", &cut.file))?;
    let parts = [(&cut.file, cut.offset)].into_iter();
    for (file, start) in parts.chain(cut.drop_files.iter().map(|file| (file, 0))) {
        let end = binlogs.length(file).map_err(at("measure", file))?;
        let kept = binlogs.keep_aside(label, file, start..end);
        kept.map_err(at("keep a copy of the tail of", file))?;
    }
    Ok(())
}

/// For whoever looks at what was kept.
fn describe(cut: &Cut) -> String {
    let mut text = format!(
        "cut off before the server started, since nobody was told that it is committed\n\
         {} from byte {} on\n",
        cut.file, cut.offset
    );
    for file in &cut.drop_files {
        let _ = writeln!(text, "{file}, all of it");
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
