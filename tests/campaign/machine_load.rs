//! Measures how much slower than an idle machine this one is, so that time limits can allow for it.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

/// A small synced write that takes longer than this counts as a stall of the disk.
const DISK_STALL_THRESHOLD: Duration = Duration::from_millis(100);

/// Samples of the load on CPUs and disk over a period.
#[derive(Debug, Default)]
pub(crate) struct MachineLoad {
    samples: Vec<CpuSample>,
    /// Total duration of disk stalls. No commit is possible during a stall, however many CPUs are
    /// idle.
    pub(crate) disk_stalls: Duration,
}

#[derive(Clone, Copy, Debug)]
struct CpuSample {
    /// Number of threads that are running or waiting for a CPU or a disk, divided by the number of
    /// CPUs.
    threads_per_cpu: f64,
    stolen_ticks: f64,
    total_ticks: f64,
}

impl MachineLoad {
    /// Reads `/proc/stat`, and times a synced write to a file in `dir`.
    pub(crate) async fn sample(&mut self, dir: &Path) {
        let stat = std::fs::read_to_string("/proc/stat").expect("failed to read /proc/stat");
        self.samples
            .push(parse_proc_stat(&stat).expect("failed to parse /proc/stat"));
        let (path, start) = (dir.join("disk-probe"), Instant::now());
        let write = tokio::task::spawn_blocking(move || {
            let mut file = std::fs::File::create(path)?;
            file.write_all(b"probe")?;
            file.sync_all()
        });
        let written = write.await.expect("the disk probe panicked");
        written.expect("failed to write the disk probe file");
        if start.elapsed() > DISK_STALL_THRESHOLD {
            self.disk_stalls += start.elapsed();
        }
    }

    /// Returns the factor by which a busy thread was slowed down, which is at least 1.
    ///
    /// A fair scheduler gives each of `n` active threads `cpus / n` of a CPU, less the time that a hypervisor steals.
    pub(crate) fn slowdown(&self) -> f64 {
        let (Some(first), Some(last)) = (self.samples.first(), self.samples.last()) else {
            return 1.0;
        };
        let threads: f64 = self
            .samples
            .iter()
            .map(|sample| sample.threads_per_cpu)
            .sum();
        let contention = (threads / self.samples.len() as f64).max(1.0);
        let total = (last.total_ticks - first.total_ticks).max(1.0);
        let available = (total - (last.stolen_ticks - first.stolen_ticks)).max(1.0);
        contention * total / available
    }
}

fn parse_proc_stat(stat: &str) -> Option<CpuSample> {
    let numbers = |name: &str| -> Option<Vec<f64>> {
        let line = stat.lines().find_map(|line| line.strip_prefix(name))?;
        let fields = line.split_whitespace();
        fields.map(|field| field.parse().ok()).collect()
    };
    // The eighth value is steal time. Later ones are guest times, which the first two include.
    let ticks = numbers("cpu ")?;
    let ticks = ticks.get(..8)?;
    let threads = numbers("procs_running ")?.first()? + numbers("procs_blocked ")?.first()?;
    let cpus = stat.lines().filter(|line| line.starts_with("cpu")).count() - 1;
    Some(CpuSample {
        threads_per_cpu: threads / cpus.max(1) as f64,
        stolen_ticks: ticks[7],
        total_ticks: ticks.iter().sum(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slowdown(samples: [(u64, u64, u64); 2]) -> f64 {
        let samples = samples.map(|(user, stolen, running)| {
            let stat = format!(
                "cpu  {user} 0 0 0 0 0 0 {stolen} 9 9\ncpu0 1\ncpu1 1\nprocs_running {running}\nprocs_blocked 1\n"
            );
            parse_proc_stat(&stat).expect("the test input should parse")
        });
        let load = MachineLoad {
            samples: samples.to_vec(),
            ..MachineLoad::default()
        };
        load.slowdown()
    }

    #[test]
    fn slowdown_grows_with_waiting_threads_and_steal_time() {
        assert_eq!(slowdown([(0, 0, 0), (100, 0, 1)]), 1.0);
        assert_eq!(slowdown([(0, 0, 3), (100, 0, 7)]), 3.0);
        assert_eq!(slowdown([(0, 0, 3), (50, 50, 7)]), 6.0);
    }
}
