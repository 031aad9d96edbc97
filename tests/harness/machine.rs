//! Waits for a condition by polling, with timeouts that allow for CPU steal time.
//!
//! Steal time is the time during which the hypervisor does not run this virtual machine's CPUs.

use std::time::Duration;

/// The share of CPU steal time above which timing is unreliable. Steal time comes in bursts, and at
/// this level some of them last 100 ms.
const MUCH: f64 = 0.02;

/// The factor by which a timeout is extended when it is not enforced strictly.
const PATIENCE: u32 = 4;

/// Measures the CPU steal time of this virtual machine since the monitor was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stolen {
    since: Ticks,
}

impl Stolen {
    pub(crate) fn from_now() -> Self {
        Self {
            since: Ticks::read(),
        }
    }

    /// Returns the fraction of all CPU time that was stolen since the start.
    pub(crate) fn share(&self) -> f64 {
        Ticks::read().stolen_since(self.since)
    }

    /// Returns true if the steal time is so high that timing assertions are meaningless.
    pub(crate) fn is_much(&self) -> bool {
        self.share() > MUCH
    }
}

/// Polls until `condition` holds, and returns false if it does not within `bound`. The timeout is
/// extended up to four times if CPU steal time is high.
pub async fn wait_for(bound: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let stolen = Stolen::from_now();
    poll(&mut condition, bound, || !stolen.is_much()).await
}

/// Polls until `condition` holds, and returns false after four times `bound`. Use this when the
/// test does not check the duration, because a busy disk or other load can slow everything down
/// severalfold.
pub async fn eventually(bound: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    poll(&mut condition, bound, || false).await
}

/// Polls until `condition` holds. After `bound`, gives up if `counts` returns true, and otherwise
/// continues until the extended timeout.
async fn poll(
    condition: &mut impl AsyncFnMut() -> bool,
    bound: Duration,
    counts: impl Fn() -> bool,
) -> bool {
    let began = tokio::time::Instant::now();
    loop {
        if condition().await {
            return true;
        }
        let waited = began.elapsed();
        if waited >= bound * PATIENCE || (waited >= bound && counts()) {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// CPU time counters from `/proc/stat`, summed over all CPUs.
#[derive(Clone, Copy, Debug)]
struct Ticks {
    stolen: u64,
    all: u64,
}

impl Ticks {
    /// Returns the fraction of CPU time that was stolen since the `before` sample.
    fn stolen_since(self, before: Self) -> f64 {
        let all = self.all - before.all;
        (self.stolen - before.stolen) as f64 / all.max(1) as f64
    }

    fn read() -> Self {
        let stat = std::fs::read_to_string("/proc/stat").expect("failed to read /proc/stat");
        Self::parse(&stat).expect("/proc/stat does not start with a valid `cpu` line")
    }

    /// Parses the first line of `/proc/stat`. According to proc(5), its fields are user, nice,
    /// system, idle, iowait, irq, softirq and steal. The guest fields that follow are ignored,
    /// because user and nice already include them.
    fn parse(stat: &str) -> Option<Self> {
        let mut words = stat.lines().next()?.split_whitespace();
        if words.next()? != "cpu" {
            return None;
        }
        let ticks: Vec<u64> = words.take(8).filter_map(|word| word.parse().ok()).collect();
        Some(Self {
            stolen: *ticks.get(7)?,
            all: ticks.iter().sum(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guests_are_not_counted_twice() {
        let stat = "cpu  100 10 20 300 5 0 2 63 50 5\ncpu0 1 1 1 1 1 1 1 1 1 1\n";
        let ticks = Ticks::parse(stat).expect("failed to parse the `cpu` line");
        assert_eq!((ticks.stolen, ticks.all), (63, 500));
        let before = Ticks {
            stolen: 13,
            all: 300,
        };
        assert_eq!(ticks.stolen_since(before), 0.25);
    }

    #[tokio::test(start_paused = true)]
    async fn a_bound_holds_unless_it_does_not_count() {
        for (counts, bounds) in [(true, 1), (false, PATIENCE)] {
            let began = tokio::time::Instant::now();
            let bound = Duration::from_secs(1);
            assert!(!poll(&mut async || false, bound, || counts).await);
            assert_eq!(began.elapsed(), bound * bounds);
        }
    }
}
