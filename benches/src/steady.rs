//! Measures a system minute by minute at a fixed rate, for long enough to include binlog rotations and purges of the Raft log.

use std::path::PathBuf;
use std::time::Duration;

use crate::counts::read_field;
use crate::system::SystemUnderTest;

/// Transactions per second, unless `--rate` gives another number. The binlog then rotates about once a minute.
pub(crate) const DEFAULT_RATE: u32 = 200;
/// With this retention, the purging starts in the fourth minute.
pub(crate) const LOG_BYTES: u64 = 384 << 20;
const WORKLOAD: &str = "wide_update:8";
const MINUTE: Duration = Duration::from_secs(60);
const HEADER: &str = "| minute | commits/s | P99 ms | longest ms | catch-up ms | MB written | mysqld + sidecar, MiB | binlog files | \
    purged entries |\n|--:|--:|--:|--:|--:|--:|--:|--:|--:|";

/// Prints a row after each minute. Disk writes and memory are those of the primary's machine.
pub(crate) async fn measure(system: &SystemUnderTest, minutes: u32) -> anyhow::Result<()> {
    let (workload, machine) = (WORKLOAD.parse()?, &system.machines()[0]);
    // Not every kernel accounts for I/O.
    let field = |pid: u32, file: &str, name: &str| {
        read_field(&PathBuf::from(format!("/proc/{pid}/{file}")), name).unwrap_or(f64::NAN)
    };
    let written_bytes = || -> f64 {
        machine
            .all()
            .map(|pid| field(pid, "io", "write_bytes:"))
            .sum()
    };
    let resident_mib = |pid| field(pid, "status", "VmRSS:") / 1024.0;
    println!("\n{HEADER}");
    for minute in 1..=minutes {
        let written_before = written_bytes();
        let result = system.measure(&workload, MINUTE).await?;
        let mut sql = system.connect_to_primary().await?;
        println!(
            "| {minute} | {:.0} | {:.1} | {:.0} | {} | {:.0} | {:.0} + {:.0} | {} | {:.0} |",
            result.report.transactions_per_second,
            result.p99_ms(),
            result.report.percentile_ms(100.0),
            result.catch_up_time.as_millis(),
            (written_bytes() - written_before) / 1e6,
            resident_mib(machine.mysqld),
            machine.sidecar.map_or(0.0, resident_mib),
            sql.rows("SHOW BINARY LOGS").await?.len(),
            system
                .metric("quorate_log_purged_index")
                .await
                .unwrap_or(0.0),
        );
    }
    println!();
    Ok(())
}
