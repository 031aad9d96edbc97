//! Predicts when writes will stop, while the Raft log cannot be purged.

use std::time::Duration;

use tokio::time::Instant;

/// How long the log must have grown without a purge before a prediction is made. A restart is usually shorter.
const OBSERVATION_MIN: Duration = Duration::from_secs(5);

/// The growth of the log since purges became impossible.
#[derive(Default)]
pub(super) struct LogGrowthForecast {
    /// When that was, and the log's size then.
    start: Option<(Instant, u64)>,
}

impl LogGrowthForecast {
    /// Records the log's size. Returns a warning for the status if the log is growing towards `stop_bytes`.
    pub(super) fn observe(
        &mut self,
        is_blocked: bool,
        bytes: u64,
        stop_bytes: u64,
    ) -> Option<String> {
        if !is_blocked {
            self.start = None;
            return None;
        }
        let (since, start_bytes) = *self.start.get_or_insert((Instant::now(), bytes));
        let grown = bytes.saturating_sub(start_bytes);
        if since.elapsed() < OBSERVATION_MIN || grown == 0 || bytes >= stop_bytes {
            return None;
        }
        let seconds = since.elapsed().as_secs_f64() * (stop_bytes - bytes) as f64 / grown as f64;
        let time_left = match (seconds / 60.0).ceil() as u64 {
            minutes @ ..120 => format!("{minutes} min"),
            minutes @ ..2880 => format!("{} h", minutes / 60),
            _ => return None,
        };
        Some(format!(
            "the Raft log cannot be purged until another server is healthy; at the current rate, writes \
             stop in about {time_left} unless retention.budget_bytes is raised"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn predicts_from_the_growth_since_purges_stopped() {
        let mut forecast = LogGrowthForecast::default();
        assert_eq!(forecast.observe(true, 100, 1000), None);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(forecast.observe(true, 100, 1000), None, "no writes");
        let warning = forecast.observe(true, 200, 1000).unwrap();
        assert!(warning.contains(" 8 min "), "{warning}");
        let warning = forecast.observe(true, 103, 1000).unwrap();
        assert!(warning.contains(" 4 h "), "{warning}");
        assert_eq!(forecast.observe(false, 200, 1000), None);
        assert_eq!(forecast.observe(true, 300, 1000), None, "a new observation");
    }
}
