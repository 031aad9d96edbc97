//! Formats benchmark results as a Markdown table.

use std::fmt::Write as _;

use crate::run::{BenchmarkRun, name_of};
use crate::summary::group_by_case;

pub(crate) const HEADER: &str = "| condition | workload | system | acknowledged/s | applied/s | Quorate / system | \
    P50 ms | P99 ms | CPU µs on the primary | CPU µs in all |\n|---|---|---|--:|--:|---|--:|--:|--:|--:|";

/// Formats a row for each condition, workload and system, with the medians over the rounds.
pub(crate) fn format_rows(runs: &[BenchmarkRun]) -> String {
    let mut text = String::new();
    for ((condition, workload), case) in group_by_case(runs) {
        let mut label = format!("{} | `{workload}`", name_of(condition));
        for system in case.systems() {
            let ratio = case.ratio_to(system);
            let ratio =
                ratio.map(|it| format!("{:.2} ({:.2} to {:.2})", it.median, it.low, it.high));
            let _ = writeln!(
                text,
                "| {label} | {} | {:.0} | {:.0} | {} | {:.2} | {:.1} | {:.0} + {:.0} | {:.0} |",
                name_of(system),
                case.median(system, |it| it.report.transactions_per_second),
                case.median(system, |it| it.applied_throughput()),
                ratio.unwrap_or_default(),
                case.median(system, |it| it.report.percentile_ms(50.0)),
                case.median(system, |it| it.report.percentile_ms(99.0)),
                case.median(system, |it| it
                    .micros_per_transaction(it.cpu.primary_mysqld)),
                case.median(system, |it| it
                    .micros_per_transaction(it.cpu.primary_sidecar)),
                case.median(system, |it| it.micros_per_transaction(it.cpu.total)),
            );
            "|".clone_into(&mut label);
        }
    }
    text
}
