//! Rate-limited progress output for long-running operations.

use std::io::Write as _;
use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between two progress lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Prints progress lines to standard error, at most one per `REPORT_INTERVAL`.
pub(crate) struct ProgressReporter {
    last_report: Instant,
}

impl ProgressReporter {
    pub(crate) fn new() -> Self {
        Self {
            last_report: Instant::now(),
        }
    }

    /// Prints the line that `text` builds, if enough time has passed since the previous one.
    pub(crate) fn report(&mut self, text: impl FnOnce() -> String) {
        if self.last_report.elapsed() >= REPORT_INTERVAL {
            self.last_report = Instant::now();
            // Ignore write errors, because standard error may be a closed pipe.
            let _ = writeln!(std::io::stderr(), "{}", text());
        }
    }
}
