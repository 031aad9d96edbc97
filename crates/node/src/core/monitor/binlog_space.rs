//! Keeps mysqld's binlog from filling its disk (protocol 4.6).
//!
//! Nothing in the cluster reads old binlog files: replicas and other consumers get their transactions from the Raft log.

use std::time::Duration;

use quorate_mysqld::{BinlogFileSizes, DatadirStateFile, Host, RepairError, load_scan_summary};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::error_chain;
use tokio::time::Instant;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::set_if_changed;

/// The binlog may be as large as the free space divided by this. The rest is left for data, clones and backups.
const FREE_SPACE_DIVISOR: u64 = 4;
/// A smaller binlog is never purged for space, and a smaller file is never rotated.
const KEEP_BYTES_MIN: u64 = 8 << 20;
/// The free space that a rotation needs. mysqld aborts if it cannot create the next file.
const ROTATION_FREE_BYTES_MIN: u64 = 16 << 20;
/// A purge blocks rotations, which block commits.
const FILES_PER_PURGE_MAX: usize = 8;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum BinlogPurgeError {
    #[error(transparent)]
    Files(#[from] RepairError),
    #[error(transparent)]
    Server(#[from] ServerAccessError),
}

/// Deletes the oldest binlog files while the binlog is too large for the free space.
#[derive(Default)]
pub(super) struct BinlogSpaceCheck {
    expired_at: Option<Instant>,
    has_failed: bool,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for BinlogSpaceCheck {
    const NAME: &'static str = "binlog space";
    const INTERVAL: Duration = Duration::from_secs(1);

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(
            phase,
            MysqldLifecycleState::Replica | MysqldLifecycleState::Primary { .. }
        )
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let result = self.limit_binlog(&mut run).await;
        run.close_session();
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        if let (Err(error), false) = (&result, had_failed) {
            tracing::info!(
                error = error_chain(error),
                "failed to purge binlog files; retrying"
            );
        }
        result.map_err(|error| ServerAccessError::Files(std::io::Error::other(error)))
    }
}

impl BinlogSpaceCheck {
    async fn limit_binlog<N: Net, H: Host>(
        &mut self,
        run: &mut CheckRun<'_, N, H>,
    ) -> Result<(), BinlogPurgeError> {
        let disk = &run.context.shared.data_disk;
        let Some(free_bytes) = disk.usage.borrow().free_bytes else {
            return Ok(());
        };
        let sizes = BinlogFileSizes::read(&run.server.host).await?;
        let keep_bytes = (free_bytes / FREE_SPACE_DIVISOR).max(KEEP_BYTES_MIN);
        let is_needed = is_binlog_needed(run);
        let excess_bytes = sizes.total_bytes().saturating_sub(keep_bytes);
        set_if_changed(
            &disk.excess_binlog_bytes,
            if is_needed { 0 } else { excess_bytes },
        );
        if is_needed {
            return Ok(());
        }
        // Otherwise the rotation in a promotion may have to delete a day's worth of files.
        let expired_at = self.expired_at.get_or_insert_with(Instant::now);
        if expired_at.elapsed() >= EXPIRY_INTERVAL
            && sizes.total_bytes() > sizes.current_bytes() + KEEP_BYTES_MIN
        {
            *expired_at = Instant::now();
            run.session()
                .await?
                .purge_expired_binlogs()
                .await
                .map_err(ServerAccessError::from)?;
        } else if sizes.total_bytes() > keep_bytes {
            let summary = load_scan_summary(&run.server.host, run.context.accepted()).await?;
            let shrink = async {
                if let Some(file) = sizes.first_to_keep(&summary, keep_bytes, FILES_PER_PURGE_MAX) {
                    let session = run.session().await?;
                    // Crash recovery needs the binlog of every transaction that the engine has not synced.
                    if session.sync_engine().await?.contains_set(summary.gtids()) {
                        session.purge_binlogs_before(file).await?;
                        tracing::info!(
                            first_kept = file,
                            free_bytes,
                            "purged binlog files to keep disk space free"
                        );
                    }
                }
                if sizes.current_bytes() > keep_bytes && free_bytes >= ROTATION_FREE_BYTES_MIN {
                    run.session().await?.rotate_binlog().await?;
                }
                Ok::<_, ServerAccessError>(())
            };
            shrink.await?;
        }
        Ok(())
    }
}

/// Returns whether an unfinished step of a repair depends on the binlog, or may do so.
fn is_binlog_needed<N: Net, H: Host>(run: &CheckRun<'_, N, H>) -> bool {
    let (server, host) = (run.server, &run.server.host);
    let is_checked = server
        .gtid_reuse_check
        .is_clean(server.ready_process().as_ref());
    let is_marker_clear =
        matches!(host.read_marker(), Ok(Some(marker)) if marker.missing_own_gtids.is_empty());
    let is_recovered = matches!(
        host.read_state_file(DatadirStateFile::ResumePoint),
        Ok(None)
    );
    !(is_checked && is_marker_clear && is_recovered)
}
