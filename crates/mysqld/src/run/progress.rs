//! Bounds the wait for work that grows with the data by a lack of progress, instead of by a fixed time.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::host::{DatadirOrProcessError, Host, ProcessActivity, Signal};
use crate::run::process_io::ProcessIo;

/// How long mysqld may be idle during its startup or shutdown. One sync of a large file can look like that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The least activity in one sample that counts as progress. Background threads keep even a hung mysqld slightly active.
const CPU_TIME_MIN: Duration = Duration::from_millis(500);
const DISK_BYTES_MIN: u64 = 1 << 20;

impl ProcessActivity {
    /// Reads the counters from the contents of `/proc/PID/stat` and `/proc/PID/io`.
    pub(crate) fn parse(stat: &str, io: &str) -> Self {
        // The fields after the command name, which may contain spaces, start with the third.
        let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
        let user_and_system = fields.split(' ').skip(11).take(2);
        let ticks = user_and_system.filter_map(|ticks| ticks.parse::<u64>().ok());
        let io = ProcessIo::parse(io);
        Self {
            // Linux reports CPU time in hundredths of a second.
            cpu_time: Duration::from_millis(ticks.sum::<u64>() * 10),
            disk_bytes: io.read_bytes + io.dirtied_bytes,
        }
    }

    fn shows_progress_since(self, before: Self) -> bool {
        self.cpu_time.saturating_sub(before.cpu_time) >= CPU_TIME_MIN
            || self.disk_bytes.saturating_sub(before.disk_bytes) >= DISK_BYTES_MIN
    }
}

/// The error for a mysqld that has stopped working on its startup or shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("mysqld has used almost no CPU time and disk I/O for {} s", IDLE_TIMEOUT.as_secs())]
pub struct ServerStalledError;

/// Awaits `work`, such as a crash recovery or a shutdown, for as long as `process` uses the CPU or the disk.
///
/// # Errors
/// If the process stays idle for five minutes.
pub async fn while_server_works<H: Host, T>(
    host: &H,
    process: &H::Process,
    work: impl Future<Output = T>,
) -> Result<T, ServerStalledError> {
    let result = while_server_is_busy(host, process, IDLE_TIMEOUT, work).await;
    result.ok_or(ServerStalledError)
}

/// Awaits `work` until `process` has been idle for `idle_timeout`, and returns `None` then.
pub async fn while_server_is_busy<H: Host, T>(
    host: &H,
    process: &H::Process,
    idle_timeout: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    while_active(|| host.activity(process), idle_timeout, work).await
}

/// Signals mysqld, and waits until it has exited. Kills it if its shutdown stalls, and returns that cause.
///
/// # Errors
/// If the process cannot be signalled.
pub async fn signal_and_wait<H: Host>(
    host: &H,
    process: &H::Process,
    signal: Signal,
) -> Result<Option<ServerStalledError>, DatadirOrProcessError> {
    host.signal(process, signal)?;
    let exited = while_server_works(host, process, host.wait_for_exit(process)).await;
    if let Err(error) = exited {
        tracing::warn!(%error, "killing mysqld because its shutdown has stalled");
        host.signal(process, Signal::Kill)?;
        host.wait_for_exit(process).await;
    }
    Ok(exited.err())
}

async fn while_active<T>(
    activity: impl Fn() -> ProcessActivity,
    idle_timeout: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    let (mut last, mut active_at) = (activity(), Instant::now());
    while active_at.elapsed() < idle_timeout {
        if let Ok(result) = timeout(SAMPLE_INTERVAL.min(idle_timeout), &mut work).await {
            return Some(result);
        }
        let before = std::mem::replace(&mut last, activity());
        if last.shows_progress_since(before) {
            active_at = Instant::now();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn waits_only_while_the_process_is_active() {
        let (long, short) = (IDLE_TIMEOUT, Duration::from_secs(2));
        for (cpu_percent, bytes_per_s, active_for, idle_timeout, expected) in [
            (100, 0, HOUR, long, Ok(())),
            (0, 1 << 20, HOUR, long, Ok(())),
            (100, 1 << 20, HOUR / 2, long, Err(HOUR / 2 + long)),
            (4, 4096, HOUR, long, Err(long)),
            (100, 0, HOUR, short, Ok(())),
            (4, 4096, HOUR, short, Err(short)),
        ] {
            let start = Instant::now();
            let activity = || {
                let active = start.elapsed().min(active_for);
                ProcessActivity {
                    cpu_time: active * cpu_percent / 100,
                    disk_bytes: active.as_secs() * bytes_per_s,
                }
            };
            let result = while_active(activity, idle_timeout, tokio::time::sleep(HOUR)).await;
            assert_eq!(result.ok_or_else(|| start.elapsed()), expected);
        }
    }

    #[test]
    fn parses_proc_files() {
        let stat = "7 (my) sqld) S 1 7 7 0 -1 4194304 90 0 0 0 120 30 5 5 20 0 38";
        let io = "rchar: 9\nread_bytes: 100\nwrite_bytes: 20\ncancelled_write_bytes: 3\n";
        let expected = ProcessActivity {
            cpu_time: Duration::from_millis(1500),
            disk_bytes: 120,
        };
        assert_eq!(ProcessActivity::parse(stat, io), expected);
        assert_eq!(ProcessActivity::parse("", ""), ProcessActivity::default());
    }
}
