//! Counts the work on the primary's machine, which varies much less between runs than its duration does.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_tests::SqlClient;

/// The work between two readings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkCounts {
    pub(crate) statements: f64,
    /// The sidecar's voluntary context switches, without those of threads that have exited.
    pub(crate) wake_ups: f64,
    /// The bytes that the sidecar has written to disk for each byte that mysqld has received.
    pub(crate) write_factor: f64,
}

#[derive(Default)]
pub(crate) struct CounterReading {
    statements: f64,
    received_bytes: f64,
    written_bytes: f64,
    wake_ups: BTreeMap<PathBuf, f64>,
}

pub(crate) fn read_field(file: &Path, name: &str) -> Option<f64> {
    std::fs::read_to_string(file)
        .ok()?
        .lines()
        .find_map(|line| {
            line.strip_prefix(name)?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        })
}

impl CounterReading {
    pub(crate) async fn take(socket: &Path, sidecar: Option<u32>) -> anyhow::Result<Self> {
        let (mut sql, mut reading) = (SqlClient::connect_root(socket).await?, Self::default());
        for (name, value) in [
            ("Questions", &mut reading.statements),
            ("Bytes_received", &mut reading.received_bytes),
        ] {
            let query = format!(
                "SELECT VARIABLE_VALUE FROM performance_schema.global_status WHERE VARIABLE_NAME = '{name}'"
            );
            *value = sql.value(&query).await?.parse()?;
        }
        if let Some(process) = sidecar.map(|pid| PathBuf::from(format!("/proc/{pid}"))) {
            // Not every kernel accounts for I/O.
            reading.written_bytes =
                read_field(&process.join("io"), "write_bytes:").unwrap_or(f64::NAN);
            for thread in process
                .join("task")
                .read_dir()
                .context("the sidecar has exited")?
                .flatten()
            {
                let count = read_field(&thread.path().join("status"), "voluntary_ctxt_switches:");
                reading
                    .wake_ups
                    .extend(count.map(|count| (thread.path(), count)));
            }
        }
        Ok(reading)
    }

    pub(crate) fn since(&self, earlier: &Self) -> WorkCounts {
        WorkCounts {
            statements: self.statements - earlier.statements,
            wake_ups: self
                .wake_ups
                .iter()
                .map(|(thread, count)| count - earlier.wake_ups.get(thread).unwrap_or(&0.0))
                .sum(),
            write_factor: (self.written_bytes - earlier.written_bytes)
                / (self.received_bytes - earlier.received_bytes),
        }
    }
}
