//! Rate-limited progress output for long-running operations.

use std::io::Write as _;
use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between two progress lines.
const SAY: Duration = Duration::from_secs(5);

/// Prints progress lines to standard error, at most one per `SAY`.
pub(crate) struct Progress {
    last: Instant,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self {
            last: Instant::now(),
        }
    }

    /// Prints the line that `text` builds, if enough time has passed since the previous one.
    pub(crate) fn say(&mut self, text: impl FnOnce() -> String) {
        if self.last.elapsed() >= SAY {
            self.last = Instant::now();
            // Ignore write errors, because standard error may be a closed pipe.
            let _ = writeln!(std::io::stderr(), "{}", text());
        }
    }
}
