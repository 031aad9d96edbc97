//! Detects GTIDs that a server has assigned a second time (protocol 4.6).
//!
//! A former primary that restarts without its binlog may be missing accepted transactions that
//! originated on it. Until the feed has delivered them, a statement that is allowed on a read-only
//! server, such as FLUSH, can be assigned one of their GTIDs. The feed then skips that transaction,
//! so the server appears complete but is missing a commit.

use std::sync::Arc;
use std::time::Duration;

use quorate_binlog::is_accepted_inert;
use quorate_mysqld::{
    DatadirMarker, DatadirOrProcessError, DatadirStateFile, Host, find_local_statements,
    find_purged_gtids,
};
use quorate_net::Net;
use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::{GtidSet, LogIndex, error_chain};
use tokio::time::timeout;

use super::plan::originated_on;
use crate::core::context::NodeContext;
use crate::core::jobs::error::{GtidReuseCheckError, JobError, MustCloneReason};
use crate::core::server::state::{MysqldProcessAndSessions, is_same_process};
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Checks a replica for reused GTIDs, and requests a clone if it has any. A promotion runs the same
/// check itself.
pub(crate) async fn watch<N: Net, H: Host>(
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    state: Arc<tokio::sync::Mutex<MysqldProcessAndSessions<N, H>>>,
) {
    // The process whose marker is known to list no missing GTIDs.
    let mut cleared = None;
    loop {
        context.clock.sleep_aligned(POLL_INTERVAL).await;
        let process = server.ready_process();
        let is_replica = context.phase() == MysqldLifecycleState::Replica;
        if process.is_none() || !is_replica || is_same_process(cleared.as_ref(), process.as_ref()) {
            continue;
        }
        if !has_all_own_transactions(&context, &server).await {
            continue;
        }
        match check_once(&context, &server, process.clone()).await {
            Ok(()) => {
                // Hold the job lock, so that no job writes the marker concurrently. A repair may have written the list
                // of the next process meanwhile.
                let state = state.lock().await;
                if !is_same_process(process.as_ref(), state.process().as_ref()) {
                    continue;
                }
                match clear_missing_in_marker(&state.host) {
                    Ok(()) => cleared = process,
                    Err(error) => {
                        tracing::debug!(error = %error_chain(&error), "failed to write the marker file")
                    }
                }
            }
            Err(JobError::MustClone(reason)) => {
                let needs_clone = RoleInput::NeedsClone(reason.defect(), reason.to_string());
                context.notify_control(needs_clone).await;
            }
            Err(error) => {
                let error = error_chain(&error);
                tracing::warn!(%error, "failed to check the server for reused GTIDs")
            }
        }
    }
}

/// Returns whether the server has executed all accepted transactions that originated on it.
async fn has_all_own_transactions<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
) -> bool {
    let Some(server_uuid) = context.shared.health.borrow().uuid else {
        return false;
    };
    let has_all = |executed: &GtidSet| {
        originated_on(server_uuid, &context.accepted().difference(executed)).is_empty()
    };
    if !has_all(&context.shared.health.borrow().executed) {
        return false;
    }
    // The last health check may still describe the previous process.
    let executed = async { server.session().await.ok()?.gtid_executed().await.ok() };
    matches!(timeout(SERVER_RESPONSE_TIMEOUT, executed).await, Ok(Some(executed)) if has_all(&executed))
}

/// Records in the marker that the server is no longer missing any of its own transactions.
fn clear_missing_in_marker(host: &impl Host) -> Result<(), DatadirOrProcessError> {
    match host.read_marker()? {
        Some(marker) if !marker.missing_own_gtids.is_empty() => host.write_marker(&DatadirMarker {
            missing_own_gtids: GtidSet::new(),
            ..marker
        }),
        _ => Ok(()),
    }
}

/// Checks `process` for reused GTIDs, unless it has already passed. The process must have executed
/// all of its own accepted transactions.
pub(in crate::core::jobs) async fn check_once<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
    process: Option<Arc<H::Process>>,
) -> Result<(), JobError> {
    if !server.gtid_reuse_check.is_clean(process.as_ref()) {
        check(context, &server.host).await?;
        server.gtid_reuse_check.record_clean(process);
    }
    Ok(())
}

/// Fails with [`JobError::MustClone`] if the server has reused a GTID, or if that can no longer be ruled out.
pub(super) async fn check<H: Host>(context: &NodeContext, host: &H) -> Result<(), JobError> {
    let reused = find(context, host).await?;
    if !reused.is_empty() {
        return Err(MustCloneReason::ReusedGtids(reused).into());
    }
    // This follows the search, so that a file that is purged meanwhile is not overlooked.
    let marker = host.read_marker()?;
    let missing = marker
        .map(|marker| marker.missing_own_gtids)
        .unwrap_or_default();
    if missing.is_empty() {
        return Ok(());
    }
    match missing.intersection(&find_purged_gtids(host).await?) {
        unproven if unproven.is_empty() => Ok(()),
        unproven => Err(MustCloneReason::PossiblyReusedGtids(unproven).into()),
    }
}

/// Fails with [`JobError::MustClone`] if an accepted GTID was purged from a binlog with which the server has not
/// replicated yet. Only a local statement can have logged it.
pub(super) async fn check_new_binlog<H: Host>(
    context: &NodeContext,
    host: &H,
) -> Result<(), JobError> {
    if host.read_state_file(DatadirStateFile::NewBinlog)?.is_none() {
        return Ok(());
    }
    match find_purged_gtids(host)
        .await?
        .intersection(&context.accepted())
    {
        reused if reused.is_empty() => Ok(()),
        reused => Err(MustCloneReason::PossiblyReusedGtids(reused).into()),
    }
}

/// Returns the GTIDs that the server has reused, according to its binlog. mysqld may be running.
pub(super) async fn find<H: Host>(
    context: &NodeContext,
    host: &H,
) -> Result<GtidSet, GtidReuseCheckError> {
    // A file is summarized only after the marker has listed the GTIDs that its server could reuse, and only a
    // successful check clears that list.
    let marker = host.read_marker().ok().flatten();
    let skips_summarized = marker
        .is_some_and(|marker| marker.executed.is_some() && marker.missing_own_gtids.is_empty());
    let mut local = find_local_statements(host, skips_summarized).await?;
    let accepted = context.accepted();
    local.retain(|(gtid, _)| accepted.contains(*gtid));
    if local.is_empty() {
        return Ok(GtidSet::new());
    }
    let others = accepted.difference(&local.iter().map(|(gtid, _)| *gtid).collect::<GtidSet>());
    let log = context.consensus().accepted_log();
    let checksums = log.checksums(&others, LogIndex::ZERO).await?;
    let differs = |(gtid, checksum): &(_, u32)| {
        let accepted = checksums.get(gtid);
        accepted.is_some_and(|accepted| !is_accepted_inert(*gtid, *checksum, accepted))
    };
    let reused = local.into_iter().filter(differs);
    Ok(reused.map(|(gtid, _)| gtid).collect())
}
