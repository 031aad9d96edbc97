//! Keeps a file whose deletion frees enough space to start mysqld and delete data on a full disk.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use rustix::fs::FallocateFlags;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};

/// The name of the file in the node directory.
const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The reserve is created only with this much free space, so it does not return right after its deletion.
const FREE_BYTES_MIN: u64 = 2 * RESERVE_BYTES_MAX;
/// The reserve takes at most the free space divided by this.
const FREE_SPACE_DIVISOR: u64 = 8;

/// Creates the reserve. Deletes it only if that lets the node purge more binlog files than the reserve is worth.
pub(super) struct DiskReserveCheck;

impl<N: Net, H: Host> PeriodicCheck<N, H> for DiskReserveCheck {
    const NAME: &'static str = "disk reserve";
    const INTERVAL: Duration = Duration::from_secs(2);

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let disk = &run.context.shared.data_disk;
        let path = run.context.config.dir.join(RESERVE_FILE);
        let purgeable = disk
            .is_probe_full
            .borrow()
            .then(|| *disk.excess_binlog_bytes.borrow());
        let updated = tokio::task::spawn_blocking(move || update_reserve(&path, purgeable)).await;
        if let Ok(Err(error)) = updated {
            tracing::debug!(%error, "failed to create or delete the disk reserve");
        }
        Ok(())
    }
}

/// `purgeable_bytes` is set if the disk is full.
fn update_reserve(path: &Path, purgeable_bytes: Option<u64>) -> io::Result<()> {
    let reserved = path.metadata().map_or(0, |file| file.len());
    match purgeable_bytes {
        Some(purgeable) if reserved > 0 && purgeable >= reserved => {
            tracing::info!(
                "the disk is full; deleting the reserve, so that binlog files can be purged"
            );
            std::fs::remove_file(path)
        }
        None if reserved == 0 => {
            let free_bytes = quorate_storage::free_bytes(path.parent().unwrap_or(path))?;
            if free_bytes >= FREE_BYTES_MIN {
                let bytes = (free_bytes / FREE_SPACE_DIVISOR).min(RESERVE_BYTES_MAX);
                rustix::fs::fallocate(File::create(path)?, FallocateFlags::empty(), 0, bytes)?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn reserve_is_allocated_and_given_up_only_for_a_larger_purge() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RESERVE_FILE);
        update_reserve(&path, Some(0)).unwrap();
        assert!(!path.exists());
        update_reserve(&path, None).unwrap();
        let file = path.metadata().unwrap();
        assert!(file.len() > 0 && file.blocks() * 512 >= file.len());
        update_reserve(&path, Some(file.len() - 1)).unwrap();
        assert!(path.exists());
        update_reserve(&path, Some(file.len())).unwrap();
        assert!(!path.exists());
    }
}
