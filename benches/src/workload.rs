//! The loads that `versus` puts on a system.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, bail};

/// The table that `bulk_load` fills.
pub(crate) const CREATE_BULK_TABLE: &str =
    "CREATE TABLE bulk (id BIGINT AUTO_INCREMENT PRIMARY KEY, v VARCHAR(1000))";
/// The table that `wide_update` rewrites.
pub(crate) const CREATE_WIDE_TABLE: &str =
    "CREATE TABLE wide (id INT PRIMARY KEY, v VARBINARY(5000))";
const IDLE: &str = "idle";
const VIA_REPLICA: &str = "via-replica";

/// A sysbench script with a number of clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Workload {
    pub(crate) script: String,
    pub(crate) threads: u32,
    /// Quorate's clients use the read-write port of a replica's node. Other systems have only one port.
    pub(crate) is_via_replica: bool,
}

impl Workload {
    pub(crate) fn new(script: &str, threads: u32) -> Self {
        Self {
            script: script.to_owned(),
            threads,
            is_via_replica: false,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.script == IDLE
    }

    /// Returns the name under which sysbench finds the script. A script of our own is first written to `dir`.
    pub(crate) fn install_script(&self, dir: &Path) -> std::io::Result<String> {
        let source = match self.script.as_str() {
            "bulk_load" => include_str!("../workloads/bulk_load.lua"),
            "connect_select" => include_str!("../workloads/connect_select.lua"),
            "large_commit" => include_str!("../workloads/large_commit.lua"),
            "wide_update" => include_str!("../workloads/wide_update.lua"),
            _ => return Ok(self.script.clone()),
        };
        let path = dir.join(&self.script);
        std::fs::write(path.with_extension("lua"), source)?;
        Ok(path.display().to_string())
    }
}

impl FromStr for Workload {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (script, threads, is_via_replica) = match text.split(':').collect::<Vec<_>>()[..] {
            [IDLE] => return Ok(Self::new(IDLE, 0)),
            [script, threads] => (script, threads, false),
            [script, threads, VIA_REPLICA] => (script, threads, true),
            _ => bail!("expected {IDLE} or SCRIPT:THREADS[:{VIA_REPLICA}], such as oltp_insert:8"),
        };
        let threads = threads.parse().context("THREADS must be a number")?;
        Ok(Self {
            is_via_replica,
            ..Self::new(script, threads)
        })
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.is_idle(), self.is_via_replica) {
            (true, _) => f.write_str(IDLE),
            (false, false) => write!(f, "{}:{}", self.script, self.threads),
            (false, true) => write!(f, "{}:{}:{VIA_REPLICA}", self.script, self.threads),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_what_it_prints_and_refuses_the_rest() {
        for text in ["idle", "bulk_load:2", "oltp_point_select:8:via-replica"] {
            assert_eq!(text.parse::<Workload>().unwrap().to_string(), text);
        }
        for text in ["", "bulk_load", "bulk_load:x", "bulk_load:2:other"] {
            assert!(text.parse::<Workload>().is_err(), "{text}");
        }
    }
}
