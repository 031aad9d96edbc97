//! Describes the hardware and the load of the machine that runs the benchmark.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;

use anyhow::Context;
use tokio::time::Instant;

/// Returns a summary of the CPUs, memory, kernel, disk latency, load and build profile, which a
/// reader needs to interpret the results.
pub(crate) fn describe() -> anyhow::Result<String> {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
        .map_or("unknown", |(_, model)| model);
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let memory = memory.lines().next().unwrap_or_default();
    let memory_kib = memory.split_whitespace().nth(1);
    let memory_gib = memory_kib
        .and_then(|kib| kib.parse::<u64>().ok())
        .unwrap_or(0)
        >> 20;
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let build = if cfg!(debug_assertions) {
        "DEBUG build: the results are not meaningful without --program"
    } else {
        "optimised build"
    };
    Ok(format!(
        "{cpus} CPUs ({model}), {memory_gib} GiB, Linux {}, {}; {}\n\
         all servers and clients share this machine; {build}",
        kernel.trim(),
        measure_sync_latency()?,
        load_average()
    ))
}

/// Returns the one-minute load average as text. Unless it is near 0, other processes distort the
/// results.
pub(crate) fn load_average() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let minute = text.split(' ').next().unwrap_or("?");
    format!("1-minute load average {minute}")
}

/// Measures the latency of a small synced write. Every commit in the benchmark needs several of
/// them.
fn measure_sync_latency() -> anyhow::Result<String> {
    const WRITES: usize = 200;
    let mut file = tempfile::tempfile_in(".").context(
        "failed to create a temporary file in the current directory to measure disk latency",
    )?;
    file.write_all(&vec![0; 1 << 20])?;
    file.sync_all()?;
    let mut times = Vec::with_capacity(WRITES);
    for n in 0..WRITES {
        times.push(timed_write(&file, n)?);
    }
    times.sort_unstable();
    let percentile = |percent: usize| times[(WRITES * percent / 100).min(WRITES - 1)];
    Ok(format!(
        "fdatasync p50 {:?} p99 {:?}",
        percentile(50),
        percentile(99)
    ))
}

fn timed_write(file: &File, n: usize) -> anyhow::Result<std::time::Duration> {
    let start = Instant::now();
    file.write_all_at(&[1; 512], n as u64 * 512)?;
    file.sync_data()?;
    Ok(start.elapsed())
}
