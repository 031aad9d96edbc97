//! Waits for a condition by polling, with timeouts that allow for CPU steal time.
//!
//! Steal time is the time during which the hypervisor does not run this virtual machine's CPUs.

use std::time::Duration;

/// The share of CPU steal time above which timing is unreliable. Steal time comes in bursts, and at
/// this level some of them last 100 ms.
const HIGH_STEAL_FRACTION: f64 = 0.02;

/// The factor by which a timeout is extended when it is not enforced strictly.
const TIMEOUT_EXTENSION: u32 = 4;

/// Measures the CPU steal time of this virtual machine since the monitor was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CpuStealMonitor {
    baseline: CpuTicks,
}

impl CpuStealMonitor {
    pub(crate) fn start() -> Self {
        Self {
            baseline: CpuTicks::read(),
        }
    }

    /// Returns the fraction of all CPU time that was stolen since the start.
    pub(crate) fn fraction(&self) -> f64 {
        CpuTicks::read().steal_fraction_since(self.baseline)
    }

    /// Returns true if the steal time is so high that timing assertions are meaningless.
    pub(crate) fn is_high(&self) -> bool {
        self.fraction() > HIGH_STEAL_FRACTION
    }
}

/// Polls until `condition` holds, and returns false if it does not within `timeout`. The timeout is
/// extended up to four times if CPU steal time is high.
pub async fn wait_for(timeout: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let cpu_steal = CpuStealMonitor::start();
    poll(&mut condition, timeout, || !cpu_steal.is_high()).await
}

/// Polls until `condition` holds, and returns false after four times `timeout`. Use this when the
/// test does not check the duration, because a busy disk or other load can slow everything down
/// severalfold.
pub async fn eventually(timeout: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    poll(&mut condition, timeout, || false).await
}

/// Polls until `condition` holds. After `timeout`, gives up if `is_strict` returns true, and otherwise
/// continues until the extended timeout.
async fn poll(
    condition: &mut impl AsyncFnMut() -> bool,
    timeout: Duration,
    is_strict: impl Fn() -> bool,
) -> bool {
    let start = tokio::time::Instant::now();
    loop {
        if condition().await {
            return true;
        }
        let waited = start.elapsed();
        if waited >= timeout * TIMEOUT_EXTENSION || (waited >= timeout && is_strict()) {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// CPU time counters from `/proc/stat`, summed over all CPUs.
#[derive(Clone, Copy, Debug)]
struct CpuTicks {
    steal: u64,
    total: u64,
}

impl CpuTicks {
    /// Returns the fraction of CPU time that was stolen since the `before` sample.
    fn steal_fraction_since(self, before: Self) -> f64 {
        let total = self.total - before.total;
        (self.steal - before.steal) as f64 / total.max(1) as f64
    }

    fn read() -> Self {
        let stat = std::fs::read_to_string("/proc/stat").expect("failed to read /proc/stat");
        Self::parse(&stat).expect("/proc/stat does not start with a valid `cpu` line")
    }

    /// Parses the first line of `/proc/stat`. According to proc(5), its fields are user, nice,
    /// system, idle, iowait, irq, softirq and steal. The guest fields that follow are ignored,
    /// because user and nice already include them.
    fn parse(stat: &str) -> Option<Self> {
        let mut fields = stat.lines().next()?.split_whitespace();
        if fields.next()? != "cpu" {
            return None;
        }
        let ticks: Vec<u64> = fields
            .take(8)
            .filter_map(|field| field.parse().ok())
            .collect();
        Some(Self {
            steal: *ticks.get(7)?,
            total: ticks.iter().sum(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_time_is_not_counted_twice() {
        let stat = "cpu  100 10 20 300 5 0 2 63 50 5\ncpu0 1 1 1 1 1 1 1 1 1 1\n";
        let ticks = CpuTicks::parse(stat).expect("failed to parse the `cpu` line");
        assert_eq!((ticks.steal, ticks.total), (63, 500));
        let before = CpuTicks {
            steal: 13,
            total: 300,
        };
        assert_eq!(ticks.steal_fraction_since(before), 0.25);
    }

    #[tokio::test(start_paused = true)]
    async fn extends_timeout_unless_strict() {
        for (is_strict, factor) in [(true, 1), (false, TIMEOUT_EXTENSION)] {
            let start = tokio::time::Instant::now();
            let timeout = Duration::from_secs(1);
            assert!(!poll(&mut async || false, timeout, || is_strict).await);
            assert_eq!(start.elapsed(), timeout * factor);
        }
    }
}
