//! Linux's I/O counters of a process.

use std::path::Path;

/// The counters of `/proc/PID/io`.
#[derive(Clone, Copy, Debug)]
pub struct ProcessIo {
    pub(super) read_bytes: u64,
    /// Too high if a small write dirties a large page of the cache.
    pub(super) dirtied_bytes: u64,
    /// Too high if the process writes to sockets.
    written_bytes: u64,
}

impl ProcessIo {
    /// Reads the counters of the process that `pid_file` names. Blocks if that file's disk hangs.
    #[must_use]
    pub fn read(pid_file: &Path) -> Option<Self> {
        let pid: u32 = std::fs::read_to_string(pid_file)
            .ok()?
            .trim()
            .parse()
            .ok()?;
        let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        Some(Self::parse(&counters))
    }

    /// A missing counter is zero.
    pub(super) fn parse(counters: &str) -> Self {
        let counter = |name: &str| {
            let value = counters.lines().find_map(|line| line.strip_prefix(name));
            value
                .and_then(|value| value.trim().parse().ok())
                .unwrap_or(0)
        };
        Self {
            read_bytes: counter("read_bytes:"),
            dirtied_bytes: counter("write_bytes:"),
            written_bytes: counter("wchar:"),
        }
    }

    /// Estimates how many bytes the process has read from disks and written to them.
    #[must_use]
    pub fn disk_bytes_since(self, before: Self) -> u64 {
        let dirtied = self.dirtied_bytes.saturating_sub(before.dirtied_bytes);
        let written = self.written_bytes.saturating_sub(before.written_bytes);
        self.read_bytes.saturating_sub(before.read_bytes) + dirtied.min(written)
    }
}
