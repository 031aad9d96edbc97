//! Formats benchmark results as Markdown tables.

use std::fmt::Write as _;

use crate::run::{BenchmarkRun, Measurement, ReplicationSetupKind, name_of};
use crate::summary::{CaseResults, group_by_case, overall_sidecar_ratio};

const LOAD_HEADER: &str = "| condition | workload | system | acknowledged/s | applied/s | Quorate / system | P50 ms | \
    P99 ms | P99, Quorate / system | CPU µs on the primary | CPU µs in all | longest ms |\n\
    |---|---|---|--:|--:|---|--:|--:|---|--:|--:|--:|\n";
const IDLE_HEADER: &str = "| condition | workload | system | % of a core on the primary | % of a core in all | \
    Quorate / system |\n|---|---|---|--:|--:|---|\n";

const COUNTS_HEADER: &str = "| condition | workload | system | statements | wake-ups | bytes written per byte |\n|---|---|---|--:|--:|--:|\n";

const SIDECAR_HEADER: &str = "| condition | workload | system | sidecars / servers | Quorate / system |\n|---|---|---|--:|---|\n";

/// Formats the comparison of the sidecars' CPU time with the baseline's, if that was measured.
pub(crate) fn format_sidecar_cpu(runs: &[BenchmarkRun]) -> Option<String> {
    let overall = overall_sidecar_ratio(runs)?;
    let cells = |case: &CaseResults<'_>, system| {
        let share: fn(&Measurement) -> f64 = |it| it.cpu.sidecar_share();
        let ratio = ratio_cell(case, system, share);
        format!("{:.3} | {ratio}", case.median(system, share))
    };
    let is_compared = |run: &&BenchmarkRun| run.system.uses_quorate() && !run.workload.is_idle();
    let runs: Vec<_> = runs.iter().filter(is_compared).cloned().collect();
    let rows = rows_with(&runs, cells, cells);
    Some(format!(
        "{SIDECAR_HEADER}{rows}| all | all | baseline | | {overall} |\n"
    ))
}

/// Formats the work on the primary's machine per transaction, or per second if it is idle.
pub(crate) fn format_counts(runs: &[BenchmarkRun]) -> String {
    let cells = |case: &CaseResults<'_>, system| {
        format!(
            "{:.1} | {:.1} | {:.1}",
            case.median(system, |it| it.counts.statements / it.units()),
            case.median(system, |it| it.counts.wake_ups / it.units()),
            case.median(system, |it| it.counts.write_factor),
        )
    };
    COUNTS_HEADER.to_owned() + &rows_with(runs, cells, cells)
}

/// Formats one table for the runs with clients, and one for the idle runs.
pub(crate) fn format_tables(runs: &[BenchmarkRun]) -> String {
    let (idle, loaded): (Vec<_>, Vec<_>) =
        runs.iter().cloned().partition(|run| run.workload.is_idle());
    let tables = [(LOAD_HEADER, loaded), (IDLE_HEADER, idle)].into_iter();
    let tables = tables.filter(|(_, runs)| !runs.is_empty());
    let tables = tables.map(|(header, runs)| header.to_owned() + &format_rows(&runs));
    tables.collect::<Vec<_>>().join("\n")
}

/// Formats a row for each condition, workload and system, with the medians over the rounds.
pub(crate) fn format_rows(runs: &[BenchmarkRun]) -> String {
    rows_with(runs, idle_cells, load_cells)
}

type FormatCells = fn(&CaseResults<'_>, ReplicationSetupKind) -> String;

fn rows_with(runs: &[BenchmarkRun], idle_cells: FormatCells, load_cells: FormatCells) -> String {
    let mut text = String::new();
    for ((condition, workload), case) in group_by_case(runs) {
        let mut label = format!("{} | `{workload}`", name_of(condition));
        for system in case.systems() {
            let cells = match workload.is_idle() {
                true => idle_cells(&case, system),
                false => load_cells(&case, system),
            };
            let _ = writeln!(text, "| {label} | {} | {cells} |", name_of(system));
            "|".clone_into(&mut label);
        }
    }
    text
}

fn load_cells(case: &CaseResults<'_>, system: ReplicationSetupKind) -> String {
    let median = |value| case.median(system, value);
    format!(
        "{:.0} | {:.0} | {} | {:.2} | {:.1} | {} | {:.0} + {:.0} | {:.0} | {:.0}",
        median(|it| it.report.transactions_per_second),
        median(Measurement::applied_throughput),
        ratio_cell(case, system, Measurement::applied_throughput),
        median(|it| it.report.percentile_ms(50.0)),
        median(Measurement::p99_ms),
        ratio_cell(case, system, Measurement::p99_ms),
        median(|it| it.micros_per_transaction(it.cpu.primary_mysqld)),
        median(|it| it.micros_per_transaction(it.cpu.primary_sidecar)),
        median(|it| it.micros_per_transaction(it.cpu.total)),
        median(|it| it.report.percentile_ms(100.0)),
    )
}

fn idle_cells(case: &CaseResults<'_>, system: ReplicationSetupKind) -> String {
    let total: fn(&Measurement) -> f64 = |it| it.percent_of_core(it.cpu.total);
    format!(
        "{:.1} + {:.1} | {:.1} | {}",
        case.median(system, |it| it.percent_of_core(it.cpu.primary_mysqld)),
        case.median(system, |it| it.percent_of_core(it.cpu.primary_sidecar)),
        case.median(system, total),
        ratio_cell(case, system, total),
    )
}

fn ratio_cell(
    case: &CaseResults<'_>,
    system: ReplicationSetupKind,
    value: fn(&Measurement) -> f64,
) -> String {
    let ratio = case.ratio_to(system, value);
    ratio.map(|ratio| ratio.to_string()).unwrap_or_default()
}
