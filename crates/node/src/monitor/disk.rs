//! The disk probe: periodically writes and syncs a small file on the primary's data disk.
//!
//! A hung or full disk blocks commits but not queries, so the watchdog's pings would not detect it.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, MysqldLifecycleState, RoleInput};

use crate::context::NodeContext;
use crate::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::server::successor::has_emergency_successor;

/// The disk counts as hung if one small synced write takes this many times [`DISK_PROBE_INTERVAL`].
const SLOW_WRITE_INTERVALS: u32 = 4;
const DISK_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive probes that must find the disk full, so that a brief shortage causes
/// no failover.
const FULL_PROBES_LIMIT: u32 = 2;
const PROBE_BYTES: usize = 16 << 10;

/// Triggers a failover when the primary's disk hangs or is full.
///
/// A restart cannot fix a disk, so mysqld is killed only when another server can take over.
pub(super) struct DiskProbe {
    path: PathBuf,
    /// The number of consecutive probes that found the disk full.
    full_count: u32,
}

impl DiskProbe {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            full_count: 0,
        }
    }
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for DiskProbe {
    const NAME: &'static str = "disk probe";
    const INTERVAL: Duration = DISK_PROBE_INTERVAL;

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        is_primary(phase)
    }

    fn reset(&mut self) {
        self.full_count = 0;
    }

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let path = self.path.clone();
        let write = tokio::task::spawn_blocking(move || write_probe(&path));
        let written = tokio::select! {
            biased;
            written = write => written.unwrap_or_else(|error| Err(error.into())),
            never = watch_slow_write(run.context) => match never {},
        };
        self.full_count = match &written {
            Err(error) if is_full(error) => self.full_count + 1,
            _ => 0,
        };
        if let Err(error) = written {
            let dir = self.path.parent().unwrap_or(&self.path).display();
            tracing::warn!(%error, dir = %dir, "failed to write to mysqld's disk");
        }
        // On a full disk mysqld does not exit: it waits for space, and so does every commit.
        if self.full_count >= FULL_PROBES_LIMIT {
            fail_over_if_possible(run.context, MysqldHealthEvent::DiskFull).await;
        }
        Ok(())
    }
}

/// Runs while a write is outstanding. Counts intervals, so that a freeze of the whole machine counts as one at most.
async fn watch_slow_write(context: &NodeContext) -> Infallible {
    for _ in 0..SLOW_WRITE_INTERVALS {
        tokio::time::sleep(DISK_PROBE_INTERVAL).await;
    }
    tracing::warn!("mysqld's disk is not responding");
    loop {
        fail_over_if_possible(context, MysqldHealthEvent::DiskUnresponsive).await;
        tokio::time::sleep(DISK_PROBE_INTERVAL).await;
    }
}

async fn fail_over_if_possible(context: &NodeContext, cause: MysqldHealthEvent) {
    if is_primary(&context.phase())
        && has_emergency_successor(&context.cluster_view(), context.node())
    {
        context.notify_control(RoleInput::Server(cause)).await;
    }
}

fn is_primary(phase: &MysqldLifecycleState) -> bool {
    matches!(
        phase,
        MysqldLifecycleState::Primary { .. } | MysqldLifecycleState::Draining { .. }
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
