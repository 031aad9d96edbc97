//! Measures the CPU time of a system's processes.

use std::ops::Sub;
use std::time::Duration;

use anyhow::Context;

/// The unit of the times in `/proc/PID/stat` (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// The ids of the processes on one simulated machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineProcesses {
    pub(crate) mysqld: u32,
    /// Quorate's sidecar, or HAProxy.
    pub(crate) sidecar: Option<u32>,
}

impl MachineProcesses {
    pub(crate) fn all(self) -> impl Iterator<Item = u32> {
        self.sidecar.into_iter().chain([self.mysqld])
    }
}

/// User and system time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuTimes {
    pub(crate) primary_mysqld: Duration,
    pub(crate) primary_sidecar: Duration,
    /// The three mysqld processes.
    pub(crate) servers: Duration,
    /// All processes on the three servers' machines.
    pub(crate) total: Duration,
}

impl CpuTimes {
    /// Reads the times since the processes started. The first machine is the primary's.
    pub(crate) fn read(machines: &[MachineProcesses]) -> anyhow::Result<Self> {
        let servers = machines.iter().map(|machine| machine.mysqld);
        let servers = servers.map(process_time).sum::<anyhow::Result<_>>()?;
        let sidecars = machines.iter().filter_map(|machine| machine.sidecar);
        let sidecars: Duration = sidecars.map(process_time).sum::<anyhow::Result<_>>()?;
        Ok(Self {
            primary_mysqld: process_time(machines[0].mysqld)?,
            primary_sidecar: machines[0]
                .sidecar
                .map_or(Ok(Duration::ZERO), process_time)?,
            servers,
            total: servers + sidecars,
        })
    }

    /// Returns the sidecars' time divided by the servers'. A machine's varying speed affects both alike.
    pub(crate) fn sidecar_share(self) -> f64 {
        (self.total - self.servers).div_duration_f64(self.servers)
    }
}

impl Sub for CpuTimes {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            primary_mysqld: self.primary_mysqld - earlier.primary_mysqld,
            primary_sidecar: self.primary_sidecar - earlier.primary_sidecar,
            servers: self.servers - earlier.servers,
            total: self.total - earlier.total,
        }
    }
}

pub(crate) fn process_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    let time = stat.ok().as_deref().and_then(parse_stat);
    time.with_context(|| format!("failed to read the CPU time of process {pid}"))
}

/// Adds up `utime` and `stime`. The command name before them may contain any character.
fn parse_stat(stat: &str) -> Option<Duration> {
    let mut times = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let mut next = || times.next()?.parse::<u32>().ok();
    Some(TICK * (next()? + next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_user_and_system_time() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 9 0 3 0 120 35 1000 2000 20 0";
        assert_eq!(parse_stat(stat), Some(Duration::from_millis(1550)));
    }
}
