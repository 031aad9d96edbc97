//! The disk probe: periodically writes and syncs a small file on the primary's data disk.
//!
//! A hung or full disk blocks commits but not queries, so the watchdog's pings would not detect it.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_role::{Input, Phase, ServerEvent};

use crate::context::Context;
use crate::server::successor::has_emergency_successor;

/// The disk counts as hung if one small synced write takes this many times [`DISK_LOOK`].
const SLOW_WRITE_INTERVALS: u32 = 4;
const DISK_LOOK: Duration = Duration::from_secs(1);
/// The number of consecutive probes that must find the disk full, so that a brief shortage causes
/// no failover.
const FULL_LOOKS: u32 = 2;
const PROBE_BYTES: usize = 16 << 10;

/// Triggers a failover when the primary's disk hangs or is full. Runs for the lifetime of the node.
///
/// A restart cannot fix a disk, so mysqld is killed only when another server can take over.
pub(crate) async fn probe(context: Arc<Context>) {
    let Some(path) = context.disk_probe.clone() else {
        return;
    };
    let mut full = 0;
    loop {
        tokio::time::sleep(DISK_LOOK).await;
        if !is_primary(&context) {
            full = 0;
            continue;
        }
        let to = path.clone();
        let write = tokio::task::spawn_blocking(move || write_probe(&to));
        let written = tokio::select! {
            biased;
            written = write => written.unwrap_or_else(|error| Err(error.into())),
            never = watch_slow_write(&context) => match never {},
        };
        full = match &written {
            Err(error) if is_full(error) => full + 1,
            _ => 0,
        };
        if let Err(error) = written {
            let folder = path.parent().unwrap_or(&path).display();
            tracing::warn!(%error, dir = %folder, "failed to write to mysqld's disk");
        }
        // On a full disk mysqld does not exit: it waits for space, and so does every commit.
        if full >= FULL_LOOKS {
            fail_over_if_possible(&context).await;
        }
    }
}

/// Runs while a write is outstanding. Counts intervals, so that a freeze of the whole machine counts as one at most.
async fn watch_slow_write(context: &Context) -> Infallible {
    for _ in 0..SLOW_WRITE_INTERVALS {
        tokio::time::sleep(DISK_LOOK).await;
    }
    tracing::warn!("mysqld's disk is not responding");
    loop {
        fail_over_if_possible(context).await;
        tokio::time::sleep(DISK_LOOK).await;
    }
}

async fn fail_over_if_possible(context: &Context) {
    if is_primary(context) && has_emergency_successor(&context.cluster_view(), context.node()) {
        context.tell_control(Input::Server(ServerEvent::Hung)).await;
    }
}

fn is_primary(context: &Context) -> bool {
    matches!(
        context.phase(),
        Phase::Primary { .. } | Phase::Draining { .. }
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
