//! Keeps a file from which the Raft log takes space on a full disk. Deleting it lets mysqld start and delete data.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use rustix::fs::FallocateFlags;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::warnings::WarningKind;

const NO_RESERVE: &str = "the file system cannot reserve space, so a full disk stops this node; use ext4 or XFS, or keep \
    the disk from filling up";
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The reserve is created only with this much free space, so it does not return right after its deletion.
const FREE_BYTES_MIN: u64 = 2 * RESERVE_BYTES_MAX;
/// The reserve takes at most the free space divided by this.
const FREE_SPACE_DIVISOR: u64 = 8;
/// The space that a rotation and a purge of the binlog need.
const PURGE_BYTES: u64 = 20 << 20;
/// The part of the reserve that only the Raft log gets.
const LOG_BYTES_MIN: u64 = 40 << 20;

/// Creates the reserve. Gives mysqld a part of it only if that lets the node purge more binlog files than the part is worth.
pub(super) struct DiskReserveCheck;

impl<N: Net, H: Host> PeriodicCheck<N, H> for DiskReserveCheck {
    const NAME: &'static str = "disk reserve";
    const INTERVAL: Duration = Duration::from_secs(2);

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let disk = &run.context.shared.data_disk;
        let path = run.context.config.reserve_file();
        let purgeable = disk
            .is_probe_full
            .borrow()
            .then(|| *disk.excess_binlog_bytes.borrow());
        let update = move || (update_reserve(&path, purgeable), is_sparse(&path));
        let updated = tokio::task::spawn_blocking(update).await;
        let (updated, is_sparse) = updated.unwrap_or_else(|error| (Err(error.into()), false));
        let is_unsupported = |error: &io::Error| error.kind() == io::ErrorKind::Unsupported;
        let has_no_reserve = is_sparse || updated.as_ref().is_err_and(is_unsupported);
        let text = has_no_reserve.then(|| NO_RESERVE.to_owned());
        let warnings = &run.context.shared.warnings;
        warnings.set(WarningKind::NoDiskReserve, text);
        match updated {
            Err(error) if !is_unsupported(&error) => Err(ServerAccessError::Files(error)),
            _ => Ok(()),
        }
    }
}

/// ZFS accepts `fallocate`, but only sets the file's length.
fn is_sparse(path: &Path) -> bool {
    const BLOCK_BYTES: u64 = 512;
    path.metadata()
        .is_ok_and(|file| file.blocks().saturating_mul(BLOCK_BYTES) < file.len() / 2)
}

/// `purgeable_bytes` is set if the disk is full.
fn update_reserve(path: &Path, purgeable_bytes: Option<u64>) -> io::Result<()> {
    let reserved = path.metadata().map_or(0, |file| file.len());
    match purgeable_bytes {
        Some(purgeable) if reserved >= LOG_BYTES_MIN + PURGE_BYTES && purgeable >= PURGE_BYTES => {
            tracing::info!(
                "the disk is full; shrinking the reserve, so that binlog files can be purged"
            );
            File::options()
                .write(true)
                .open(path)?
                .set_len(reserved - PURGE_BYTES)
        }
        None if reserved < RESERVE_BYTES_MAX => {
            let free_bytes = quorate_storage::free_bytes(path.parent().unwrap_or(path))?;
            let bytes = (free_bytes / FREE_SPACE_DIVISOR).min(RESERVE_BYTES_MAX);
            if free_bytes >= FREE_BYTES_MIN && bytes > reserved {
                let file = File::options().create(true).append(true).open(path)?;
                rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes)?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_blocks_is_no_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");
        File::create(&path).unwrap().set_len(1 << 20).unwrap();
        assert!(is_sparse(&path));
        update_reserve(&path, None).unwrap();
        assert!(!is_sparse(&path));
    }

    #[test]
    fn reserve_is_allocated_and_given_up_only_for_a_larger_purge() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");
        update_reserve(&path, Some(0)).unwrap();
        assert!(!path.exists());
        update_reserve(&path, None).unwrap();
        let file = path.metadata().unwrap();
        assert!(file.len() > 0 && file.blocks() * 512 >= file.len());
        update_reserve(&path, Some(PURGE_BYTES - 1)).unwrap();
        assert_eq!(path.metadata().unwrap().len(), file.len());
        for _ in 0..RESERVE_BYTES_MAX / PURGE_BYTES {
            update_reserve(&path, Some(PURGE_BYTES)).unwrap();
        }
        assert!(
            (LOG_BYTES_MIN..LOG_BYTES_MIN + PURGE_BYTES).contains(&path.metadata().unwrap().len())
        );
    }
}
