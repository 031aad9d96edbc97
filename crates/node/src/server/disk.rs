//! Writes and syncs a small file beside the data: a disk that hangs stops commits, not queries.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_role::{Input, Phase, ServerEvent};
use tokio::time::timeout;

use crate::context::Context;

/// How long the server's disk may take for one small synced write.
const DISK_MAX: Duration = Duration::from_secs(4);
const DISK_LOOK: Duration = Duration::from_secs(1);
/// So many looks in a row at a full disk are no short shortage.
const FULL_LOOKS: u32 = 2;
const PROBE_BYTES: usize = 16 << 10;

/// Runs for as long as the node does.
pub(crate) async fn probe(context: Arc<Context>) {
    let Some(path) = context.disk_probe.clone() else {
        return;
    };
    let hung = || context.tell_control(Input::Server(ServerEvent::Hung));
    let mut full = 0;
    loop {
        tokio::time::sleep(DISK_LOOK).await;
        if !matches!(
            context.phase(),
            Phase::Primary { .. } | Phase::Draining { .. }
        ) {
            full = 0;
            continue;
        }
        let to = path.clone();
        let write = tokio::task::spawn_blocking(move || write_probe(&to));
        let written = match timeout(DISK_MAX, write).await {
            Ok(Ok(written)) => written,
            Ok(Err(error)) => Err(error.into()),
            Err(_) => {
                tracing::warn!("the server's disk does not answer");
                hung().await;
                continue;
            }
        };
        full = match &written {
            Err(error) if is_full(error) => full + 1,
            _ => 0,
        };
        if let Err(error) = written {
            let folder = path.parent().unwrap_or(&path).display();
            tracing::warn!(%error, "the server's disk takes no writes: {folder}");
        }
        // mysqld does not end then: it waits for room, and so does every commit. Somebody else may have
        // some.
        let others = context.raft_view().voters.len() > 1;
        if full >= FULL_LOOKS && others {
            hung().await;
            full = 0;
        }
    }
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
