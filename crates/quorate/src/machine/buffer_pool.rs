//! Finds a size of the buffer pool with which mysqld starts, but which cannot be meant.

use procfs::{Current, Meminfo};
use quorate_client::output::size::format_size;
use quorate_config::Config;
use quorate_mysqld::{PreflightFinding, Severity};

/// mysqld raises a smaller value to this without a message.
const BYTES_MIN: u64 = 5 << 20;

pub(crate) fn check(config: &Config) -> Option<PreflightFinding> {
    let memory_bytes = Meminfo::current().map_or(u64::MAX, |memory| memory.mem_total);
    check_size(config.mysqld.buffer_pool, memory_bytes).filter(|_| !config.witness)
}

fn check_size(bytes: u64, memory_bytes: u64) -> Option<PreflightFinding> {
    let (problem, advice) = if bytes < BYTES_MIN {
        (
            format!("is {bytes} bytes, so mysqld runs with only 5 MiB"),
            "add a unit, as in \"8G\"",
        )
    } else if bytes > memory_bytes / 10 * 9 {
        (
            format!(
                "is {}, but the machine has {} of memory",
                format_size(bytes),
                format_size(memory_bytes)
            ),
            "use about two thirds of the memory, or the kernel will kill mysqld as the pool fills",
        )
    } else {
        return None;
    };
    Some(PreflightFinding::new(
        Severity::Warning,
        format!("mysqld.buffer_pool {problem}"),
        advice,
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn warns_of_a_missing_unit_and_of_too_little_memory() {
        let warns =
            [8192, 16 << 30, 100 << 30].map(|bytes| super::check_size(bytes, 24 << 30).is_some());
        assert_eq!(warns, [true, false, true]);
    }
}
