//! Draws the throughput ratios as an SVG bar chart.

use std::fmt::Write as _;

use crate::run::{BenchmarkRun, Measurement, ReplicationSetupKind, name_of};
use crate::summary::group_by_case;

/// The system that Quorate is compared with.
const PEER: ReplicationSetupKind = ReplicationSetupKind::SemisyncHaproxy;
const LABEL_WIDTH: f64 = 360.0;
const PLOT_WIDTH: f64 = 440.0;
const TITLE_HEIGHT: usize = 56;
const ROW_HEIGHT: usize = 22;

/// Draws a bar for each condition and workload, with a line for its confidence interval.
pub(crate) fn draw(runs: &[BenchmarkRun]) -> String {
    let cases = group_by_case(runs).into_iter();
    let bars: Vec<_> = cases
        .filter(|((_, workload), _)| !workload.is_idle())
        .filter_map(|(key, case)| {
            Some((key, case.ratio_to(PEER, Measurement::applied_throughput)?))
        })
        .collect();
    let largest = bars.iter().fold(1.0, |max, (_, ratio)| ratio.mean.max(max));
    let largest = largest * 1.15;
    let x_of = |ratio: f64| (LABEL_WIDTH + PLOT_WIDTH * ratio / largest).round();
    let (width, height) = (x_of(largest) + 20.0, TITLE_HEIGHT + ROW_HEIGHT * bars.len());
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' font-family='sans-serif' \
         font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n\
         <text x='10' y='20' font-weight='bold'>Applied throughput: Quorate / semi-sync behind HAProxy</text>\n"
    );
    for (row, ((condition, workload), ratio)) in bars.into_iter().enumerate() {
        let y = TITLE_HEIGHT + ROW_HEIGHT * row;
        let (low, high) = ratio.interval.unwrap_or((ratio.mean, ratio.mean));
        let [low, end, high] = [low, ratio.mean, high].map(x_of);
        let color = if ratio.mean < 1.0 {
            "#e69f00"
        } else {
            "#56b4e9"
        };
        let workload = workload
            .to_string()
            .replace('&', "&amp;")
            .replace('<', "&lt;");
        let _ = writeln!(
            svg,
            "<g transform='translate(0 {y})'><text x='10' y='4'>{}</text><text x='85' y='4'>{workload}</text>\
             <text x='323' y='4'>{:.2}</text><path d='M{LABEL_WIDTH} 0H{end}' stroke='{color}' stroke-width='16'/>\
             <path d='M{low} 0H{high}' stroke='black'/></g>",
            name_of(condition),
            ratio.mean,
        );
    }
    let equal = x_of(1.0);
    format!(
        "{svg}<text x='{equal}' y='39' text-anchor='middle'>equal</text>\
         <path d='M{equal} 44V{height}' stroke='black' stroke-dasharray='3'/>\n</svg>\n"
    )
}
