//! The disk probe: periodically writes and syncs a small file on mysqld's disk.
//!
//! A hung or full disk blocks commits but not queries, so the watchdog's pings would not detect it. Replicas are
//! probed too, so that the primary knows whether one of them would do better.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use tokio::time::Instant;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::set_if_changed;

const PROBE_BYTES: usize = 16 << 10;

/// Publishes how long mysqld's disk takes for a synced write, and whether it is full.
pub(super) struct DiskProbe {
    path: PathBuf,
    has_failed: bool,
}

impl DiskProbe {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            has_failed: false,
        }
    }
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for DiskProbe {
    const NAME: &'static str = "disk probe";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let disk = &run.context.shared.data_disk;
        if !has_stable_datadir(&run.context.phase()) {
            set_if_changed(&disk.is_probe_full, false);
            return Ok(());
        }
        let (path, timer) = (self.path.clone(), disk.probe_syncs.clone());
        let started_at = Instant::now();
        let write = tokio::task::spawn_blocking(move || {
            timer.start();
            let written = write_probe(&path);
            timer.finish();
            written
        });
        let written = write.await.unwrap_or_else(|error| Err(error.into()));
        set_if_changed(&disk.is_probe_full, written.as_ref().is_err_and(is_full));
        if written.is_ok() {
            disk.writable_at.send_replace(Some(started_at));
        }
        let had_failed = std::mem::replace(&mut self.has_failed, written.is_err());
        if let (Err(error), false) = (&written, had_failed) {
            let dir = self.path.parent().unwrap_or(&self.path).display();
            tracing::warn!(%error, dir = %dir, "failed to write to mysqld's disk");
        }
        written.map_err(ServerAccessError::Files)
    }
}

/// Returns whether mysqld runs, and no job is about to replace its data directory.
pub(super) fn has_stable_datadir(phase: &MysqldLifecycleState) -> bool {
    !matches!(
        phase,
        MysqldLifecycleState::Repairing { .. }
            | MysqldLifecycleState::MustClone { .. }
            | MysqldLifecycleState::Stopping
            | MysqldLifecycleState::Witness
    )
}

/// Writes a new file and renames it over the old one. Overwriting in place would reuse the old
/// file's space, and so succeed on a full disk.
fn write_probe(path: &Path) -> std::io::Result<()> {
    use std::io::Write;
    let next = path.with_extension("next");
    let mut file = std::fs::File::create(&next)?;
    file.write_all(&[b'q'; PROBE_BYTES])?;
    file.sync_data()?;
    std::fs::rename(next, path)
}

fn is_full(error: &std::io::Error) -> bool {
    use std::io::ErrorKind;
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}
