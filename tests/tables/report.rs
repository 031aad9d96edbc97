//! Counts the outcomes of a run, and groups its failures by kind.

use std::collections::BTreeMap;

use crate::case::{Case, join};
use crate::compare::Difference;

/// How far a case got. A case with any outcome but `Skipped` can have differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// MySQL rejected a table definition with this error code.
    Skipped(u16),
    /// MySQL rejected the change with this error code, and so did Quorate.
    FailedAlike(u16),
    /// Quorate left the change to MySQL, or the mistake changed nothing.
    Plain,
    Online,
    Copied,
    Undone,
    Replicated,
    /// Only one side failed, or the case could not be completed.
    Aborted,
}

#[derive(Debug)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    pub(crate) differences: Vec<Difference>,
}

impl Verdict {
    pub(crate) fn new(outcome: Outcome, differences: impl IntoIterator<Item = Difference>) -> Self {
        Self {
            outcome,
            differences: differences.into_iter().collect(),
        }
    }
}

/// The failures of one kind, with the shortest case among them.
pub(crate) struct FailureGroup {
    pub(crate) numbers: Vec<u64>,
    pub(crate) case: Case,
    pub(crate) difference: Difference,
}

#[derive(Default)]
pub(crate) struct Report {
    outcomes: Vec<Outcome>,
    failed_cases: usize,
    pub(crate) groups: BTreeMap<String, FailureGroup>,
}

impl Report {
    pub(crate) fn record(&mut self, number: u64, case: &Case, verdict: Verdict) {
        self.outcomes.push(verdict.outcome);
        self.failed_cases += usize::from(!verdict.differences.is_empty());
        for difference in verdict.differences {
            println!("case {number}: {}\n{}", difference.kind, difference.detail);
            let group = self
                .groups
                .entry(difference.kind.clone())
                .or_insert_with(|| FailureGroup {
                    numbers: Vec::new(),
                    case: case.clone(),
                    difference: difference.clone(),
                });
            if group.numbers.last() != Some(&number) {
                group.numbers.push(number);
            }
            if case.to_string().len() < group.case.to_string().len() {
                (group.case, group.difference) = (case.clone(), difference);
            }
        }
    }

    fn count(&self, outcome: Outcome) -> usize {
        self.outcomes.iter().filter(|it| **it == outcome).count()
    }

    /// Returns whether at least a tenth of the cases ran online, or were copied, undone or replicated. With fewer, the run
    /// has mostly compared MySQL with itself.
    pub(crate) fn is_meaningful(&self) -> bool {
        let exercised = [
            Outcome::Online,
            Outcome::Copied,
            Outcome::Undone,
            Outcome::Replicated,
        ];
        let exercised: usize = exercised.map(|outcome| self.count(outcome)).iter().sum();
        exercised > 0 && exercised * 10 >= self.outcomes.len()
    }

    pub(crate) fn summary(&self) -> String {
        let (mut skipped, mut failed_alike) = (BTreeMap::new(), BTreeMap::new());
        for outcome in &self.outcomes {
            match *outcome {
                Outcome::Skipped(code) => *skipped.entry(code).or_default() += 1,
                Outcome::FailedAlike(code) => *failed_alike.entry(code).or_default() += 1,
                _ => {}
            }
        }
        let by_code = |counts: &BTreeMap<u16, usize>| {
            let codes = join(
                counts
                    .iter()
                    .map(|(code, count)| format!("{code}: {count}")),
                ", ",
            );
            format!("{} ({codes})", counts.values().sum::<usize>())
        };
        format!(
            "{} cases, {} with differences of {} kinds\n  online {}, copied {}, undone {}, replicated {}, plain {}, aborted {}\n  \
             failed alike {}\n  skipped {}",
            self.outcomes.len(),
            self.failed_cases,
            self.groups.len(),
            self.count(Outcome::Online),
            self.count(Outcome::Copied),
            self.count(Outcome::Undone),
            self.count(Outcome::Replicated),
            self.count(Outcome::Plain),
            self.count(Outcome::Aborted),
            by_code(&failed_alike),
            by_code(&skipped),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_without_online_changes_is_not_meaningful() {
        let mut report = Report::default();
        report.record(0, &Case::default(), Verdict::new(Outcome::Plain, None));
        assert!(!report.is_meaningful());
        report.record(1, &Case::default(), Verdict::new(Outcome::Online, None));
        assert!(report.is_meaningful());
    }
}
