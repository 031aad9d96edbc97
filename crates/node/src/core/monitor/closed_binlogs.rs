//! Verifies closed binlog files against the Raft log in the background, so that a later repair has
//! little left to read.

use std::error::Error;
use std::time::Duration;

use quorate_mysqld::{
    BinlogFiles, Host, load_scan_summary, must_renumber, scan_closed_files, unscanned_closed_files,
};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, MysqldLifecycleState, RoleInput};
use quorate_types::error_chain;
use tokio::time::Instant;

use crate::core::context::NodeContext;
use crate::core::log::AcceptedGtidSnapshot;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;

/// The interval between checks for newly closed binlog files.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after files that do not match the log or cannot be read. They may be large, and fixing
/// them is left to the next repair.
const FAILURE_BACKOFF: Duration = Duration::from_secs(600);
/// That delay while the binlog is too large, because only verified files can be purged.
const URGENT_FAILURE_BACKOFF: Duration = Duration::from_secs(10);

/// Verifies the binlog files that mysqld has closed since the last run.
#[derive(Default)]
pub(super) struct ClosedBinlogCheck {
    /// When the last verification ended, and whether it succeeded.
    last: Option<(Instant, bool)>,
    /// The error of the last verification, which remains the result until the next one.
    error: Option<String>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for ClosedBinlogCheck {
    const NAME: &'static str = "closed binlogs";
    const INTERVAL: Duration = Duration::from_secs(1);

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(
            phase,
            MysqldLifecycleState::Replica | MysqldLifecycleState::Primary { .. }
        )
    }

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, host) = (run.context, &run.server.host);
        let is_urgent = *context.shared.data_disk.excess_binlog_bytes.borrow() > 0;
        let (ended_at, has_succeeded) = *self.last.get_or_insert((Instant::now(), true));
        let pause = match (has_succeeded, is_urgent) {
            (true, true) => Duration::ZERO,
            (true, false) => POLL_INTERVAL,
            (false, true) => URGENT_FAILURE_BACKOFF,
            (false, false) => FAILURE_BACKOFF,
        };
        if ended_at.elapsed() < pause {
            return self.result();
        }
        self.error = None;
        let is_verified = !restart_if_numbers_run_out(context, host).await
            && verify_closed_files(context, host).await.unwrap_or_else(|error| {
                tracing::warn!(error = %error_chain(&*error), "failed to verify closed binlog files");
                self.error = Some(error_chain(&*error));
                false
            });
        self.last = Some((Instant::now(), is_verified));
        self.result()
    }
}

impl ClosedBinlogCheck {
    fn result(&self) -> CheckResult {
        let error = self.error.clone().map(std::io::Error::other);
        error.map_or(Ok(()), |error| Err(ServerAccessError::Files(error)))
    }
}

/// Requests a restart of mysqld if it is about to run out of binlog file numbers. Returns whether
/// it did.
async fn restart_if_numbers_run_out(context: &NodeContext, host: &impl Host) -> bool {
    let files = host.with_binlogs(BinlogFiles::list).await;
    let last = files.ok().and_then(|mut files| files.pop());
    let Some(last) = last.filter(|last| must_renumber(last)) else {
        return false;
    };
    tracing::warn!(
        file = %last,
        "restarting mysqld because it is running out of binlog file numbers"
    );
    context
        .notify_control(RoleInput::Server(MysqldHealthEvent::BinlogNumbersLow))
        .await;
    true
}

/// Verifies the closed files that were not verified yet. Returns whether they all match the
/// accepted transactions.
async fn verify_closed_files(
    context: &NodeContext,
    host: &impl Host,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let verified = load_scan_summary(host, context.accepted()).await?;
    let files = unscanned_closed_files(host, &verified).await?;
    if files.is_empty() {
        return Ok(true);
    }
    // Take the snapshot after listing the files, so that it includes every transaction in them.
    let index = AcceptedGtidSnapshot::excluding(&verified, &context.raft).await?;
    Ok(scan_closed_files(host, files, index, verified).await?)
}
