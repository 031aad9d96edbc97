//! Decides whether a kind of fault has tested the program.

use super::result::FaultRecord;
use super::schedule::FaultKind;
use crate::demo::traffic::{CriticalPoint, TrafficCounts};

/// `--repeat` gives up on a kind that has missed the program's work this often.
const ATTEMPTS_MAX: usize = 5;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UntestedReason {
    #[error("the program never connected; let it use DATABASE_URL or the MYSQL_* variables")]
    NoConnection,
    #[error("the program sent no statement; check its output for a failed login")]
    NoStatement,
    #[error(
        "the program exited before this fault; let it work for 15 s per fault after any --warmup"
    )]
    NotInjected,
    #[error("the program was idle or had exited; let it work without long pauses")]
    Idle,
    #[error("the program commits, but no crash met one of its commits; let it write more often")]
    NoCommitLost,
    #[error("the program has transactions, but the fault met none; let it write more often")]
    NoTransactionMet,
}

impl UntestedReason {
    pub(super) fn to_error(&self, repeats: bool) -> anyhow::Error {
        match repeats || matches!(self, Self::NoConnection | Self::NoStatement) {
            true => anyhow::anyhow!("{self}"),
            false => anyhow::anyhow!("{self}, or pass --repeat"),
        }
    }
}

/// Succeeds if a fault of `kind` has hit the primary while the program was working.
///
/// Only a lost response exposes an unsafe retry, and only a lost transaction an ignored error. A fault that has missed its
/// point, for example during the program's startup, counts only if the program has not reached that point since.
pub(super) fn check(
    kind: FaultKind,
    faults: &[FaultRecord],
    counts: TrafficCounts,
) -> Result<(), UntestedReason> {
    let hits = || attempts(kind, faults).filter(|fault| fault.hit.is_some());
    let has_tested = |fault: &FaultRecord| match kind {
        FaultKind::Switchover => true,
        FaultKind::Crash => {
            fault.hit == Some(CriticalPoint::AfterCommit)
                || fault.counts_before.commits == counts.commits
        }
        _ => {
            fault.hit != Some(CriticalPoint::Statement)
                || fault.counts_before.transactions == counts.transactions
        }
    };
    Err(match counts {
        _ if hits().any(has_tested) => return Ok(()),
        _ if hits().next().is_some() && kind == FaultKind::Crash => UntestedReason::NoCommitLost,
        _ if hits().next().is_some() => UntestedReason::NoTransactionMet,
        TrafficCounts { requests: 0, .. } => UntestedReason::NoConnection,
        TrafficCounts { statements: 0, .. } => UntestedReason::NoStatement,
        _ if attempts(kind, faults).next().is_some() => UntestedReason::Idle,
        _ => UntestedReason::NotInjected,
    })
}

/// Returns whether another run of the program could let `kind` test it.
pub(super) fn needs_another_run(
    kind: FaultKind,
    faults: &[FaultRecord],
    counts: TrafficCounts,
) -> bool {
    check(kind, faults, counts).is_err() && attempts(kind, faults).count() < ATTEMPTS_MAX
}

fn attempts(kind: FaultKind, faults: &[FaultRecord]) -> impl Iterator<Item = &FaultRecord> {
    let is_attempt = move |fault: &&FaultRecord| fault.kind == kind && fault.was_primary;
    faults.iter().filter(is_attempt)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::UntestedReason::{Idle, NoCommitLost, NoTransactionMet, NotInjected};
    use super::*;
    use CriticalPoint::{AfterCommit, BeforeCommit, Statement};
    use FaultKind::{Crash, Freeze};

    #[test]
    fn fault_counts_only_on_the_primary_of_a_working_program() {
        for (kind, was_primary, hit, commits, expected) in [
            (Freeze, true, Some(BeforeCommit), 9, Ok(())),
            (Freeze, true, Some(Statement), 9, Err(NoTransactionMet)),
            (Freeze, true, Some(Statement), 1, Ok(())),
            (Freeze, false, Some(Statement), 9, Err(NotInjected)),
            (Freeze, true, None, 9, Err(Idle)),
            (Crash, true, Some(AfterCommit), 9, Ok(())),
            (Crash, false, Some(AfterCommit), 9, Err(NotInjected)),
            (Crash, true, Some(Statement), 9, Err(NoCommitLost)),
            (Crash, true, Some(Statement), 1, Ok(())),
        ] {
            let counts_after = |commits| TrafficCounts {
                requests: 20,
                statements: 10,
                commits,
                transactions: commits,
            };
            let counts = counts_after(commits);
            let fault = || FaultRecord {
                kind,
                at: Duration::ZERO,
                node: 1,
                was_primary,
                hit,
                counts_before: counts_after(1),
                lasted: None,
                recovery: None,
                traffic: Default::default(),
            };
            let faults: Vec<_> = std::iter::repeat_with(fault).take(ATTEMPTS_MAX).collect();
            assert_eq!(needs_another_run(kind, &faults, counts), !was_primary);
            assert_eq!(check(kind, &faults[..1], counts), expected);
            let other = check(FaultKind::Partition, &faults, counts);
            assert_eq!(other, Err(NotInjected));
        }
    }
}
