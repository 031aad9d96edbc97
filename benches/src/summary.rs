//! Combines the rounds of a benchmark.

use std::collections::BTreeMap;
use std::fmt;

use crate::run::{BenchmarkRun, Condition, Measurement, ReplicationSetupKind};
use crate::workload::Workload;

/// The 97.5th percentiles of Student's t-distribution, for 1 to 9 degrees of freedom.
const T_PERCENTILES: [f64; 9] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26];

/// The geometric mean of the ratios of paired runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct MeanRatio {
    pub(crate) mean: f64,
    /// The bounds of the 95 % confidence interval of the mean. A single pair has none.
    pub(crate) interval: Option<(f64, f64)>,
}

impl MeanRatio {
    fn from_ratios(ratios: impl Iterator<Item = f64>) -> Option<Self> {
        let logs: Vec<f64> = ratios.map(f64::ln).collect();
        let freedom = logs.len().checked_sub(1)?;
        let mean = logs.iter().sum::<f64>() / logs.len() as f64;
        let interval = freedom.checked_sub(1).map(|row| {
            let squares: f64 = logs.iter().map(|log| (log - mean).powi(2)).sum();
            let standard_error = (squares / (freedom * logs.len()) as f64).sqrt();
            // The formula is within 1 % of the percentiles that the table does not have.
            let t = T_PERCENTILES.get(row).copied();
            let margin = standard_error * t.unwrap_or(1.96 + 2.6 / freedom as f64);
            ((mean - margin).exp(), (mean + margin).exp())
        });
        Some(Self {
            mean: mean.exp(),
            interval,
        })
    }
}

impl fmt::Display for MeanRatio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}", self.mean)?;
        match self.interval {
            Some((low, high)) => write!(f, " ({low:.2} to {high:.2})"),
            None => Ok(()),
        }
    }
}

pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(values[last / 2].midpoint(values[values.len() / 2]))
}

/// The results of each system for one workload under one condition, by round.
#[derive(Default)]
pub(crate) struct CaseResults<'r>(BTreeMap<ReplicationSetupKind, BTreeMap<usize, &'r Measurement>>);

impl CaseResults<'_> {
    pub(crate) fn systems(&self) -> impl Iterator<Item = ReplicationSetupKind> {
        self.0.keys().copied()
    }

    /// Returns the median over the rounds of one of the [`Self::systems`].
    pub(crate) fn median(
        &self,
        system: ReplicationSetupKind,
        value: fn(&Measurement) -> f64,
    ) -> f64 {
        let values: Vec<_> = self.0[&system].values().copied().map(value).collect();
        median(values).unwrap_or(f64::NAN)
    }

    /// Returns Quorate's `value` divided by that of another system. Only runs of the same round are compared.
    pub(crate) fn ratio_to(
        &self,
        peer: ReplicationSetupKind,
        value: fn(&Measurement) -> f64,
    ) -> Option<MeanRatio> {
        if peer == ReplicationSetupKind::Quorate {
            return None;
        }
        let quorate = self.0.get(&ReplicationSetupKind::Quorate)?;
        let ratios = self
            .0
            .get(&peer)?
            .iter()
            .filter_map(|(round, result)| Some(value(quorate.get(round)?) / value(result)));
        MeanRatio::from_ratios(ratios)
    }
}

/// Returns the sidecars' relative CPU time divided by the baseline's, over all runs with clients. The runs of a round
/// share their cluster, so each round counts as one pair.
pub(crate) fn overall_sidecar_ratio(runs: &[BenchmarkRun]) -> Option<MeanRatio> {
    let mean_share = |round, system| {
        let is_selected = |run: &&BenchmarkRun| {
            (run.round, run.system) == (round, system) && !run.workload.is_idle()
        };
        let selected = runs.iter().filter(is_selected);
        let shares = selected.map(|run| run.result.cpu.sidecar_share());
        Some(MeanRatio::from_ratios(shares)?.mean)
    };
    let rounds = 0..=runs.iter().map(|run| run.round).max()?;
    MeanRatio::from_ratios(rounds.filter_map(|round| {
        let own = mean_share(round, ReplicationSetupKind::Quorate)?;
        Some(own / mean_share(round, ReplicationSetupKind::Baseline)?)
    }))
}

pub(crate) fn group_by_case(
    runs: &[BenchmarkRun],
) -> BTreeMap<(Condition, &Workload), CaseResults<'_>> {
    let mut cases = BTreeMap::<_, CaseResults<'_>>::new();
    for run in runs {
        let case = cases.entry((run.condition, &run.workload)).or_default();
        case.0
            .entry(run.system)
            .or_default()
            .insert(run.round, &run.result);
    }
    cases
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn computes_the_median() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![3.0, 1.0]), Some(2.0));
        assert_eq!(median(vec![3.0, 9.0, 1.0]), Some(3.0));
    }

    #[test]
    fn interval_narrows_with_more_pairs() {
        let estimate = |pairs| {
            let ratios = [1.0, 1.21].into_iter().cycle().take(pairs);
            MeanRatio::from_ratios(ratios).map(|ratio| ratio.to_string())
        };
        assert_eq!(estimate(0), None);
        assert_eq!(estimate(1).unwrap(), "1.00");
        assert_eq!(estimate(4).unwrap(), "1.10 (0.92 to 1.31)");
        assert_eq!(estimate(40).unwrap(), "1.10 (1.07 to 1.13)");
    }

    #[test]
    fn sidecar_ratio_ignores_the_speed_of_the_machine() {
        use ReplicationSetupKind::{Baseline, Quorate};
        let run = |(system, workload, sidecars_s, servers_s): (_, &str, u64, u64)| {
            let mut result = Measurement::default();
            result.cpu.servers = Duration::from_secs(servers_s);
            result.cpu.total = Duration::from_secs(sidecars_s + servers_s);
            BenchmarkRun {
                round: 0,
                condition: Condition::Plain,
                workload: workload.parse().unwrap(),
                system,
                result,
            }
        };
        let runs = [
            (Quorate, "bulk_load:2", 10, 40),
            (Baseline, "bulk_load:2", 10, 10),
            (Quorate, "oltp_insert:8", 3, 6),
            (Baseline, "oltp_insert:8", 1, 2),
            (Quorate, "idle", 9, 1),
        ];
        let ratio = overall_sidecar_ratio(&runs.map(run));
        assert_eq!(ratio.unwrap().to_string(), "0.50");
    }

    #[test]
    fn ratio_pairs_rounds_and_counts_the_catch_up() {
        use ReplicationSetupKind::{Quorate, Semisync};
        let run = |round, system, per_second, catch_up_s| {
            let mut result = Measurement {
                duration: Duration::from_secs(10),
                catch_up_time: Duration::from_secs(catch_up_s),
                ..Measurement::default()
            };
            result.report.transactions_per_second = per_second;
            let (condition, workload) = (Condition::Plain, "oltp_insert:8".parse().unwrap());
            BenchmarkRun {
                round,
                condition,
                workload,
                system,
                result,
            }
        };
        let runs = [
            run(0, Quorate, 100.0, 0),
            run(0, Semisync, 100.0, 10),
            run(1, Semisync, 800.0, 0),
            run(1, Quorate, 6400.0, 0),
        ];
        let case = group_by_case(&runs).pop_first().unwrap().1;
        let ratio = case.ratio_to(Semisync, Measurement::applied_throughput);
        assert!((ratio.unwrap().mean - 4.0).abs() < 1e-9);
    }
}
