//! Detects GTIDs that a server has assigned a second time (protocol 4.6).
//!
//! A former primary that restarts without its binlog may be missing accepted transactions that
//! originated on it. Until the feed has delivered them, a statement that is allowed on a read-only
//! server, such as FLUSH, can be assigned one of their GTIDs. The feed then skips that transaction,
//! so the server appears complete but is missing a commit.

use std::sync::Arc;
use std::time::Duration;

use quorate_binlog::is_accepted_inert;
use quorate_mysqld::{DatadirMarker, DatadirOrProcessError, Host, find_local_statements};
use quorate_net::Net;
use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::{GtidSet, LogIndex, error_chain};

use super::plan::originated_on;
use crate::context::NodeContext;
use crate::jobs::error::{GtidReuseCheckError, JobError, MustCloneReason};
use crate::server::ManagedServer;
use crate::server::state::MysqldProcessAndSessions;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Checks a replica for reused GTIDs, and requests a clone if it has any. A promotion runs the same
/// check itself.
pub(crate) async fn watch<N: Net, H: Host>(
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    state: Arc<tokio::sync::Mutex<MysqldProcessAndSessions<N, H>>>,
) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let process = server.ready_process();
        let is_replica = context.phase() == MysqldLifecycleState::Replica;
        let is_due = process.is_some() && !server.gtid_reuse_check.is_clean(process.as_ref());
        if !is_due || !is_replica || !has_all_own_transactions(&context) {
            continue;
        }
        match check_once(&context, &server, process).await {
            Ok(()) => {
                // Hold the job lock, so that no job writes the marker concurrently.
                let state = state.lock().await;
                if let Err(error) = clear_missing_in_marker(&state.host) {
                    tracing::warn!(error = %error_chain(&error), "failed to write the marker file");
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
fn has_all_own_transactions(context: &NodeContext) -> bool {
    let health = context.shared.health.borrow();
    let missing = context.accepted().difference(&health.executed);
    let has_all = |server_uuid| originated_on(server_uuid, &missing).is_empty();
    health.uuid.is_some_and(has_all)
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
pub(in crate::jobs) async fn check_once<N: Net, H: Host>(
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

/// Fails with [`JobError::MustClone`] if the server has reused a GTID.
pub(super) async fn check<H: Host>(context: &NodeContext, host: &H) -> Result<(), JobError> {
    match find(context, host).await? {
        reused if reused.is_empty() => Ok(()),
        reused => Err(MustCloneReason::ReusedGtids(reused).into()),
    }
}

/// Returns the GTIDs that the server has reused, according to its binlog. mysqld may be running.
pub(super) async fn find<H: Host>(
    context: &NodeContext,
    host: &H,
) -> Result<GtidSet, GtidReuseCheckError> {
    let mut local = find_local_statements(host).await?;
    let accepted = context.accepted();
    local.retain(|(gtid, _)| accepted.contains(*gtid));
    if local.is_empty() {
        return Ok(GtidSet::new());
    }
    let others = accepted.difference(&local.iter().map(|(gtid, _)| *gtid).collect::<GtidSet>());
    let log = context.consensus.accepted_log();
    let checksums = log.checksums(&others, LogIndex::ZERO).await?;
    let differs = |(gtid, checksum): &(_, u32)| {
        let accepted = checksums.get(gtid);
        accepted.is_some_and(|accepted| !is_accepted_inert(*gtid, *checksum, accepted))
    };
    let reused = local.into_iter().filter(differs);
    Ok(reused.map(|(gtid, _)| gtid).collect())
}
