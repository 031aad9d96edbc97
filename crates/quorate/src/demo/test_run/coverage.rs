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
        "the program exited before this fault; pass --repeat, or let it work for 15 s per fault after any --warmup"
    )]
    NotInjected,
    #[error(
        "the program was idle or had exited; pass --repeat, or let it work without long pauses"
    )]
    Idle,
    #[error(
        "the program commits, but no crash met one of its commits; pass --repeat, or let it write more often"
    )]
    NoCommitLost,
}

/// Succeeds if a fault of `kind` has hit the primary while the program was working.
///
/// Only a lost response exposes an unsafe retry. A crash therefore counts only if it has lost one, or if the program has
/// not committed anything since.
pub(super) fn check(
    kind: FaultKind,
    faults: &[FaultRecord],
    counts: TrafficCounts,
) -> Result<(), UntestedReason> {
    let hits = || attempts(kind, faults).filter(|fault| fault.hit.is_some());
    let has_tested = |fault: &FaultRecord| {
        kind != FaultKind::Crash
            || fault.hit == Some(CriticalPoint::AfterCommit)
            || fault.commits_before == counts.commits
    };
    Err(match counts {
        _ if hits().any(has_tested) => return Ok(()),
        _ if hits().next().is_some() => UntestedReason::NoCommitLost,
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

    use super::UntestedReason::{Idle, NoCommitLost, NotInjected};
    use super::*;
    use CriticalPoint::{AfterCommit, Statement};
    use FaultKind::{Crash, Freeze};

    #[test]
    fn fault_counts_only_on_the_primary_of_a_working_program() {
        for (kind, was_primary, hit, commits, expected) in [
            (Freeze, true, Some(Statement), 9, Ok(())),
            (Freeze, false, Some(Statement), 9, Err(NotInjected)),
            (Freeze, true, None, 9, Err(Idle)),
            (Crash, true, Some(AfterCommit), 9, Ok(())),
            (Crash, false, Some(AfterCommit), 9, Err(NotInjected)),
            (Crash, true, Some(Statement), 9, Err(NoCommitLost)),
            (Crash, true, Some(Statement), 1, Ok(())),
        ] {
            let fault = || FaultRecord {
                kind,
                at: Duration::ZERO,
                node: 1,
                was_primary,
                hit,
                commits_before: 1,
                lasted: None,
                recovery: None,
                traffic: Default::default(),
            };
            let counts = TrafficCounts {
                requests: 20,
                statements: 10,
                commits,
            };
            let faults: Vec<_> = std::iter::repeat_with(fault).take(ATTEMPTS_MAX).collect();
            assert_eq!(needs_another_run(kind, &faults, counts), !was_primary);
            assert_eq!(check(kind, &faults[..1], counts), expected);
            let other = check(FaultKind::Partition, &faults, counts);
            assert_eq!(other, Err(NotInjected));
        }
    }
}
