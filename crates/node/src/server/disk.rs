//! Writes and syncs a small file beside the data: a disk that hangs stops commits, not queries.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_role::{Input, Phase, ServerEvent};

use crate::context::Context;
use crate::server::successor::has_emergency_successor;

/// A disk hangs if one small synced write takes this many times [`DISK_LOOK`].
const SLOW_WRITE_INTERVALS: u32 = 4;
const DISK_LOOK: Duration = Duration::from_secs(1);
/// So many looks in a row at a full disk are no short shortage.
const FULL_LOOKS: u32 = 2;
const PROBE_BYTES: usize = 16 << 10;

/// Has the primary replaced when its disk hangs or is full. Runs for as long as the node does.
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
            tracing::warn!(%error, "the server's disk takes no writes: {folder}");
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
    tracing::warn!("the server's disk does not answer");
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

/// Writes beside the last probe: one in its place would always find the room that it gave up.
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
