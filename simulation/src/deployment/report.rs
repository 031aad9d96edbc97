//! Compares the runs of a deployment with its expectations, and formats the result.

use std::fmt::Write as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Deployment, Fault, NodeChoice};

/// The measurements of a fault and its recovery, or of the period before the first fault.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PeriodResult {
    /// The longest time in which no client's write was acknowledged.
    pub(super) longest_pause: Duration,
    /// Whether no write began and was acknowledged during the fault.
    pub(super) have_writes_stopped: bool,
    pub(super) has_primary_changed: bool,
    /// The primary at the end of the fault.
    pub(super) primary: Option<u64>,
    /// The elections that were not part of replacing a primary without a majority.
    pub(super) needless_elections: u64,
}

/// The result of one seed.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeploymentRun {
    pub seed: u64,
    pub(super) periods: Vec<PeriodResult>,
    pub(super) violation: Option<String>,
}

impl Fault {
    fn describe(&self) -> String {
        let list = |choices: &[NodeChoice]| {
            let names = choices.iter().map(|choice| match choice {
                NodeChoice::Id(id) => id.to_string(),
                role => format!("{role:?}"),
            });
            names.collect::<Vec<_>>().join(", ")
        };
        let from = if self.from.is_empty() { "" } else { " from " };
        format!(
            "line {}: {:?} of {}{from}{}",
            self.line,
            self.kind,
            list(&self.nodes),
            list(&self.from)
        )
        .to_lowercase()
    }

    fn unmet_expectations(&self, result: &PeriodResult) -> impl Iterator<Item = String> {
        let differs = |key, expected: Option<bool>, found: bool| {
            (expected == Some(!found)).then(|| format!("`{key} = {}` did not hold", !found))
        };
        let late = self
            .writes_resume_within
            .filter(|limit| result.longest_pause > *limit);
        let is_misplaced = !self.primary_among.is_empty()
            && self
                .primary_among
                .iter()
                .all(|id| Some(id.0) != result.primary);
        let unmet = [
            late.map(|limit| {
                format!(
                    "writes paused for {:.2?}, but `writes_resume_within` is {limit:?}",
                    result.longest_pause
                )
            }),
            differs("writes_stop", self.writes_stop, result.have_writes_stopped),
            differs(
                "primary_stays",
                self.primary_stays,
                !result.has_primary_changed,
            ),
            is_misplaced.then(|| match result.primary {
                Some(id) => format!("node {id} was the primary, which is not in `primary_among`"),
                None => "no node was the primary, despite `primary_among`".to_owned(),
            }),
        ];
        unmet
            .into_iter()
            .flatten()
            .map(|text| format!("{}: {text}", self.describe()))
    }
}

impl Deployment {
    /// Returns the expectations and invariants that a run has violated.
    #[must_use]
    pub fn failures(&self, run: &DeploymentRun) -> Vec<String> {
        let mut failures = Vec::new();
        if run
            .periods
            .first()
            .is_some_and(|calm| calm.have_writes_stopped)
        {
            failures.push("no write succeeds, even without a fault".to_owned());
        }
        for (fault, result) in self.faults.iter().zip(run.periods.iter().skip(1)) {
            failures.extend(fault.unmet_expectations(result));
        }
        let needless: u64 = run
            .periods
            .iter()
            .map(|period| period.needless_elections)
            .sum();
        if needless > self.needless_elections_max {
            failures.push(format!(
                "{needless} needless elections, but `needless_elections_max` is {}",
                self.needless_elections_max
            ));
        }
        failures.extend(run.violation.clone());
        failures
    }

    /// Describes what is simulated, and what is not.
    #[must_use]
    pub fn describe(&self) -> String {
        let pairs = self.voters * (self.voters - 1) / 2;
        let default = Some(&self.round_trip).filter(|_| (self.links.len() as u64) < pairs);
        let longest = self
            .links
            .values()
            .chain(default)
            .max()
            .copied()
            .unwrap_or_default();
        let (min, max) = (self.timing.election_min, self.timing.election_max);
        let mut text = format!(
            "{} voters, {} of them without a server; round trips of up to {longest:?}; election timeout {min:?} to {max:?}\n",
            self.voters,
            self.witnesses.len()
        );
        if !self.ignored_settings.is_empty() {
            let _ = writeln!(
                text,
                "Ignored in the node's config file: {}",
                self.ignored_settings.join(", ")
            );
        }
        if max < 3 * longest {
            let ms = longest.as_millis();
            let _ = writeln!(
                text,
                "For these round trips, try election_min_ms = {}, election_max_ms = {} and quorum_loss_probe_ms = {}",
                3 * ms,
                6 * ms,
                12 * ms
            );
        }
        text
    }

    /// Formats the measurements of all runs, with one line per fault.
    #[must_use]
    pub fn format_table(&self, runs: &[DeploymentRun]) -> String {
        let names: Vec<_> = ["no fault".to_owned()]
            .into_iter()
            .chain(self.faults.iter().map(Fault::describe))
            .collect();
        let width = names.iter().map(String::len).max().unwrap_or_default();
        let mut text = format!(
            "{:width$}  MEDIAN PAUSE  LONGEST  FAILOVERS  NEEDLESS ELECTIONS\n",
            ""
        );
        for (index, name) in names.iter().enumerate() {
            let mut results: Vec<_> = runs
                .iter()
                .filter_map(|run| run.periods.get(index))
                .collect();
            results.sort_by_key(|result| result.longest_pause);
            let Some(longest) = results.last() else { break };
            let [median, longest] = [results[results.len() / 2], longest]
                .map(|result| result.longest_pause.as_secs_f64());
            let failovers = results
                .iter()
                .filter(|result| result.has_primary_changed)
                .count();
            let needless: u64 = results.iter().map(|result| result.needless_elections).sum();
            let _ = writeln!(
                text,
                "{name:width$}  {median:10.2} s  {longest:5.2} s  {:>9}  {needless:18}",
                format!("{failovers} of {}", results.len())
            );
        }
        text
    }
}
