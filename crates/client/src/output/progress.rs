//! Progress output for long-running operations: the amount done, the rate, and the estimated time
//! left.

use std::collections::VecDeque;
use std::fmt::{Display, Write as _};
use std::time::Duration;

use tokio::time::Instant;

use super::json::OutputArgs;
use super::size::format_size;
use super::time::format_duration;

/// Minimum interval between two progress lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The period over which the rate is averaged, so that the estimate follows changes in speed.
const RATE_WINDOW: Duration = Duration::from_secs(30);
/// The shortest period from which a rate is computed.
const MIN_RATE_PERIOD: Duration = Duration::from_secs(1);

/// Prints a line about a step of a command as soon as the step is done. The line goes to standard
/// output, or with `--json` to standard error.
pub fn print_step(output: OutputArgs, text: impl Display) {
    match output.json {
        true => crate::eprintln!("{text}"),
        false => crate::println!("{text}"),
    }
}

/// Prints progress lines to standard error, at most one per `REPORT_INTERVAL`. For work that can be
/// counted, use [`ProgressMeter`].
pub struct ProgressReporter {
    last_report: Instant,
}

impl Default for ProgressReporter {
    fn default() -> Self {
        Self::new()
    }
}

impl ProgressReporter {
    pub fn new() -> Self {
        Self {
            last_report: Instant::now(),
        }
    }

    /// Prints the line that `text` builds, if enough time has passed since the previous one.
    pub fn report(&mut self, text: impl FnOnce() -> String) {
        if self.last_report.elapsed() >= REPORT_INTERVAL {
            self.last_report = Instant::now();
            crate::eprintln!("{}", text());
        }
    }
}

/// The unit in which an operation counts its work.
#[derive(Clone, Copy, Debug)]
pub enum ProgressUnit {
    Bytes,
    Rows,
    Transactions,
}

/// The total amount of work of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressTotal {
    Unknown,
    Exact(u64),
    /// An estimate, such as a row count from table statistics. It counts as unknown once the work
    /// done has reached it.
    Approximate(u64),
}

/// Prints the progress of work that can be counted, such as "1.0 GiB of 4.0 GiB (25%), 100 MiB/s,
/// about 31 s left". Without a total, it prints only the amount done and the rate.
pub struct ProgressMeter {
    unit: ProgressUnit,
    created: Instant,
    estimator: RateEstimator,
    reporter: ProgressReporter,
}

impl ProgressMeter {
    pub fn new(unit: ProgressUnit) -> Self {
        Self {
            unit,
            created: Instant::now(),
            estimator: RateEstimator::default(),
            reporter: ProgressReporter::new(),
        }
    }

    /// Records that `done` units are complete. If a line is due, passes the formatted progress to
    /// `line` and prints the result.
    pub fn update(&mut self, done: u64, total: ProgressTotal, line: impl FnOnce(&str) -> String) {
        if self.estimator.samples.is_empty() {
            self.estimator.record(self.created.elapsed(), done);
        }
        self.reporter.report(|| {
            self.estimator.record(self.created.elapsed(), done);
            let rate = self.estimator.rate();
            line(&format_progress(self.unit, done, total, rate))
        });
    }

    /// Prints a line without figures if one is due, for a phase whose work cannot be counted.
    pub fn report(&mut self, text: impl FnOnce() -> String) {
        self.reporter.report(text);
    }

    /// Discards the measured rate, because the next update counts from a new starting point.
    pub fn restart(&mut self) {
        self.estimator = RateEstimator::default();
    }
}

/// Computes the recent rate of work from samples of the amount done. It does not read a clock.
#[derive(Debug, Default)]
struct RateEstimator {
    /// The time since the start and the amount done by then, oldest first.
    samples: VecDeque<(Duration, u64)>,
}

impl RateEstimator {
    fn record(&mut self, at: Duration, done: u64) {
        // The amount decreases when work is repeated, as after a failover.
        if self.samples.back().is_some_and(|(_, last)| done < *last) {
            self.samples.clear();
        }
        self.samples.push_back((at, done));
        // Keep one sample from before the window, so that rare samples still give a rate.
        let window_start = at.saturating_sub(RATE_WINDOW);
        while self.samples.len() > 2 && self.samples[1].0 <= window_start {
            self.samples.pop_front();
        }
    }

    /// Returns the units per second, or `None` if the samples cover too short a period. The rate is
    /// zero if nothing was done since the previous sample, so paused work has no time estimate.
    fn rate(&self) -> Option<f64> {
        let (first_at, first_done) = *self.samples.front()?;
        let mut newest_first = self.samples.iter().rev();
        let ((at, done), (_, previous_done)) = (*newest_first.next()?, *newest_first.next()?);
        let period = at.saturating_sub(first_at);
        (period >= MIN_RATE_PERIOD).then(|| match done == previous_done {
            true => 0.0,
            false => (done - first_done) as f64 / period.as_secs_f64(),
        })
    }
}

/// Returns the time that `remaining` units take at `rate` units per second, rounded up to seconds.
fn time_left(remaining: u64, rate: f64) -> Option<Duration> {
    let seconds = (remaining > 0 && rate > 0.0).then(|| (remaining as f64 / rate).ceil())?;
    Duration::try_from_secs_f64(seconds).ok()
}

/// Formats the amount done, and the rate in units per second. The time left needs both a total and
/// a rate.
pub fn format_progress(
    unit: ProgressUnit,
    done: u64,
    total: ProgressTotal,
    rate: Option<f64>,
) -> String {
    let suffix = match unit {
        ProgressUnit::Bytes => "",
        ProgressUnit::Rows => " rows",
        ProgressUnit::Transactions => " transactions",
    };
    let amount = |count: u64| match unit {
        ProgressUnit::Bytes => format_size(count),
        ProgressUnit::Rows | ProgressUnit::Transactions => count.to_string(),
    };
    let total = match total {
        ProgressTotal::Exact(total) if total > 0 && done <= total => Some((total, "")),
        ProgressTotal::Approximate(total) if done < total => Some((total, "about ")),
        _ => None,
    };
    let mut text = amount(done);
    let _ = match total {
        Some((total, about)) => {
            let percent = u128::from(done) * 100 / u128::from(total);
            write!(text, " of {about}{}{suffix} ({percent}%)", amount(total))
        }
        None => write!(text, "{suffix}"),
    };
    let Some(rate) = rate else { return text };
    let _ = match unit {
        ProgressUnit::Rows | ProgressUnit::Transactions if rate > 0.0 && rate < 10.0 => {
            write!(text, ", {rate:.1}{suffix}/s")
        }
        _ => write!(text, ", {}{suffix}/s", amount(rate as u64)),
    };
    if let Some(left) = total.and_then(|(total, _)| time_left(total - done, rate)) {
        let _ = write!(text, ", about {} left", format_duration(left));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::ProgressTotal::{Approximate, Exact, Unknown};
    use super::ProgressUnit::{Bytes, Rows, Transactions};
    use super::*;

    /// Returns the rate after the given samples, each a time in seconds and an amount.
    fn rate(samples: impl IntoIterator<Item = (u64, u64)>) -> Option<f64> {
        let mut estimator = RateEstimator::default();
        for (seconds, done) in samples {
            estimator.record(Duration::from_secs(seconds), done);
        }
        estimator.rate()
    }

    #[test]
    fn rate_needs_two_samples_some_time_apart() {
        assert_eq!(rate([]), None);
        assert_eq!(rate([(5, 100)]), None);
        assert_eq!(rate([(5, 100), (5, 200)]), None);
        assert_eq!(rate([(5, 100), (10, 200)]), Some(20.0));
        assert_eq!(rate([(0, 0), (100, 100), (200, 400)]), Some(3.0));
    }

    #[test]
    fn rate_follows_a_change_in_speed() {
        let fast = (0..=12).map(|step| (step * 5, step * 5000));
        let slow = (1..=6).map(|step| (60 + step * 5, 60_000 + step * 50));
        assert_eq!(rate(fast.clone()), Some(1000.0));
        assert_eq!(rate(fast.chain(slow)), Some(10.0));
    }

    #[test]
    fn rate_is_zero_while_paused_and_restarts_when_work_is_repeated() {
        assert_eq!(rate([(0, 0), (5, 500), (10, 500)]), Some(0.0));
        assert_eq!(rate([(0, 0), (5, 500), (10, 100)]), None);
        assert_eq!(rate([(0, 0), (5, 500), (10, 100), (15, 150)]), Some(10.0));
    }

    #[test]
    fn shows_percentage_rate_and_time_left() {
        assert_eq!(
            format_progress(Bytes, 1 << 30, Exact(4 << 30), Some(f64::from(100 << 20))),
            "1.0 GiB of 4.0 GiB (25%), 100 MiB/s, about 31 s left"
        );
        assert_eq!(
            format_progress(Rows, 250, Approximate(1000), Some(2.5)),
            "250 of about 1000 rows (25%), 2.5 rows/s, about 5 min left"
        );
    }

    #[test]
    fn shows_no_estimate_without_total_or_rate() {
        for (done, total, rate, expected) in [
            (
                50,
                Unknown,
                Some(10.0),
                "50 transactions, 10 transactions/s",
            ),
            (50, Approximate(50), None, "50 transactions"),
            (50, Exact(40), None, "50 transactions"),
            (0, Exact(0), None, "0 transactions"),
            (5, Exact(10), None, "5 of 10 transactions (50%)"),
            (
                5,
                Exact(10),
                Some(0.0),
                "5 of 10 transactions (50%), 0 transactions/s",
            ),
            (
                9,
                Exact(9),
                Some(20.0),
                "9 of 9 transactions (100%), 20 transactions/s",
            ),
        ] {
            assert_eq!(format_progress(Transactions, done, total, rate), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn meter_reports_once_per_interval() {
        let (mut meter, mut lines) = (ProgressMeter::new(Rows), Vec::new());
        for second in 0..=10 {
            meter.update(second * 100, Exact(2000), |progress| {
                lines.push(progress.to_owned());
                String::new()
            });
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let expected = [
            "500 of 2000 rows (25%), 100 rows/s, about 15 s left",
            "1000 of 2000 rows (50%), 100 rows/s, about 10 s left",
        ];
        assert_eq!(lines, expected);
    }
}
