//! Combines the rounds of a benchmark.

use std::collections::BTreeMap;

use crate::run::{BenchmarkRun, Condition, Measurement, ReplicationSetupKind, Workload};

/// The minimum, median and maximum of a set of measurements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct MinMedianMax {
    pub(crate) low: f64,
    pub(crate) median: f64,
    pub(crate) high: f64,
}

impl MinMedianMax {
    fn from_values(values: &[f64]) -> Option<Self> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let middle = sorted.len() / 2;
        let median = match sorted.len() % 2 {
            1 => *sorted.get(middle)?,
            _ => (sorted.get(middle.checked_sub(1)?)? + sorted.get(middle)?) / 2.0,
        };
        Some(Self {
            low: *sorted.first()?,
            median,
            high: *sorted.last()?,
        })
    }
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
        MinMedianMax::from_values(&values).map_or(f64::NAN, |all| all.median)
    }

    /// Returns Quorate's applied throughput divided by that of another system. Only runs of the same round are compared.
    pub(crate) fn ratio_to(&self, peer: ReplicationSetupKind) -> Option<MinMedianMax> {
        if peer == ReplicationSetupKind::Quorate {
            return None;
        }
        let quorate = self.0.get(&ReplicationSetupKind::Quorate)?;
        let ratios = self.0.get(&peer)?.iter().filter_map(|(round, result)| {
            Some(quorate.get(round)?.applied_throughput() / result.applied_throughput())
        });
        MinMedianMax::from_values(&ratios.collect::<Vec<_>>())
    }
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
    fn computes_min_median_and_max() {
        let spread =
            |values: &[f64]| MinMedianMax::from_values(values).map(|s| (s.low, s.median, s.high));
        assert_eq!(spread(&[]), None);
        assert_eq!(spread(&[2.0]), Some((2.0, 2.0, 2.0)));
        assert_eq!(spread(&[3.0, 1.0]), Some((1.0, 2.0, 3.0)));
        assert_eq!(spread(&[3.0, 9.0, 1.0]), Some((1.0, 3.0, 9.0)));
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
            run(1, Quorate, 400.0, 0),
        ];
        let case = group_by_case(&runs).pop_first().unwrap().1;
        let ratio = case.ratio_to(Semisync).unwrap();
        assert_eq!((ratio.low, ratio.high), (0.5, 2.0));
    }
}
