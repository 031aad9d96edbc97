//! Syncs the current binlog file in the background.
//!
//! With `sync_binlog=0`, mysqld syncs a file only when it rotates it, and all commits wait meanwhile. No guarantee depends
//! on this check, and nothing waits for it.

use std::io;
use std::time::Duration;

use quorate_mysqld::{BinlogFiles, Host};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;

/// A rotation writes less than this quickly, so a server with few writes gets no additional syncs.
const UNSYNCED_BYTES_MIN: u64 = 4 << 20;

/// The part of the binlog that has been synced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BinlogSync {
    file: String,
    length: u64,
}

impl BinlogSync {
    fn is_due(&self, current: &Self) -> bool {
        // A repair can shorten the file, or start another one with the same name.
        let is_same_file = self.file == current.file && self.length <= current.length;
        let synced = if is_same_file { self.length } else { 0 };
        current.length - synced >= UNSYNCED_BYTES_MIN
    }

    fn advance(self, binlogs: &impl BinlogFiles) -> io::Result<Self> {
        let Some(file) = binlogs.list()?.pop() else {
            return Ok(self);
        };
        let length = binlogs.length(&file)?;
        let current = Self { file, length };
        if !self.is_due(&current) {
            return Ok(self);
        }
        match binlogs.write_back(&current.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
            // A retry would succeed without writing anything. mysqld gets the error too, when it rotates the file.
            Err(error) => {
                tracing::error!(file = current.file, %error, "failed to write the binlog to disk; check the disk")
            }
            Ok(()) => {}
        }
        Ok(current)
    }
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for BinlogSync {
    const NAME: &'static str = "the binlog's background sync";
    const INTERVAL: Duration = Duration::from_millis(500);

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(
            phase,
            MysqldLifecycleState::Replica | MysqldLifecycleState::Primary { .. }
        )
    }

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let (before, host) = (self.clone(), &run.server.host);
        let after = host.with_binlogs(|binlogs| before.advance(binlogs)).await;
        *self = after.map_err(ServerAccessError::Files)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_only_after_enough_new_bytes() {
        let at = |file: &str, mib: u64| BinlogSync {
            file: file.to_owned(),
            length: mib << 20,
        };
        let synced = at("binlog.000001", 100);
        assert!(!synced.is_due(&at("binlog.000001", 103)));
        assert!(synced.is_due(&at("binlog.000001", 104)));
        assert!(synced.is_due(&at("binlog.000001", 50)));
        assert!(!synced.is_due(&at("binlog.000002", 3)));
        assert!(synced.is_due(&at("binlog.000002", 101)));
    }
}
