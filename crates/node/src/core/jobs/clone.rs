//! The clone job, which replaces this server's data with a copy of another server's (protocol 4.9).
//!
//! The node first obtains a permit from the Raft leader, so that only one member replaces its data
//! at a time. A scratch mysqld then runs MySQL's `CLONE` into a directory next to the data
//! directory. The copy is started and verified before it replaces the old data.

mod copy;
mod donor;
mod isolated_server;
mod permit;
mod progress;
mod recipient;

pub(super) use recipient::CloneRecipient;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, CONTROL_USER, CloneTempDir, DatadirMarker, Host, Signal, ensure_stopped,
    remove_orphaned_schema_dirs, wait_until_free,
};
use quorate_net::Net;
use quorate_role::{CloneRequiredReason, MysqldLifecycleState};
use quorate_types::{GtidSet, error_chain};
use tokio::time::Instant;

use self::isolated_server::TempCloneServerConfig;
use self::progress::CloneProgressCounter;
use super::{CloneError, JobAbortReason, JobError, JobRunner, OptionalClone};
use crate::core::leader::clone_permits::GrantedClonePermit;
use crate::core::mark_file;
use crate::core::server::applier::{has_donor, log_needs_another_server};
use crate::core::server::state::MysqldProcessAndSessions;

/// How often the queries on a finished copy are tried before the copy is given up.
const INSPECTION_ATTEMPTS: u32 = 5;
const INSPECTION_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a donor before giving up. Longer than a normal failover, during which there
/// is briefly no donor.
const NO_DONOR_TIMEOUT: Duration = Duration::from_secs(3);
const DONOR_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Clones the server from a donor. The old data directory stays in place until the copy has
    /// been verified.
    pub(super) async fn clone_server(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        let is_optional = *self.optional_clone.lock() == OptionalClone::Requested;
        if is_optional {
            *self.optional_clone.lock() = OptionalClone::Used;
        }
        match self.clone_from_donor(state).await {
            Err(error @ JobError::Clone(_)) if is_optional => {
                self.context.shared.clone_warning.send_replace(None);
                Err(JobAbortReason::ReplayInstead(error_chain(&error)).into())
            }
            result => result,
        }
    }

    async fn clone_from_donor(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        self.recipient.warn_if_budget_was_too_small();
        if let Err(error) = self.hooks.divergence.before_clone().await {
            let warning = format!(
                "the clone must keep the current data: {}",
                error_chain(&error)
            );
            self.context
                .shared
                .clone_warning
                .send_replace(Some(warning));
            return Err(CloneError::CannotKeepData(error).into());
        }
        self.set_progress("requesting a clone permit");
        let permit = tokio::select! {
            biased;
            permit = self.recipient.acquire_permit(|reason| self.set_progress(reason)) => permit,
            () = self.wait_until_no_donor() => {
                return Err(JobAbortReason::NoDonor.into());
            }
            reason = self.wait_until_log_needs_server() => return Err(reason),
        };
        let progress = CloneProgressCounter::default();
        let copied = tokio::select! {
            biased;
            copied = self.replace_data(state, permit, &progress) => copied,
            reason = self.recipient.report_until_revoked(permit, &progress) => Err(reason),
            reason = self.wait_until_log_needs_server() => Err(reason),
        };
        if copied.is_ok() {
            self.hooks.divergence.on_cloned(permit.donor).await;
        }
        // Whatever the result, stop any temporary mysqld that the clone started.
        clean_up_clone_dirs(&state.host).await?;
        match copied {
            Ok(accepted) => {
                self.recipient.on_cloned(permit, accepted);
                self.server.workarounds.clear();
                Ok(())
            }
            Err(error @ JobError::Abandoned(_)) => Err(error),
            Err(error) => {
                self.recipient.on_failure(permit.donor, &error);
                self.set_progress("");
                let (donor, cause) = (permit.donor, Box::new(error));
                Err(CloneError::FromDonor { donor, cause }.into())
            }
        }
    }

    /// Returns when no donor is left and this server, which could still catch up from the log, must do without a clone.
    async fn wait_until_no_donor(&self) {
        let mut donor_seen_at = Instant::now();
        loop {
            let is_usable = matches!(
                self.context.phase(),
                MysqldLifecycleState::MustClone { defect, .. } if defect.is_usable_without_donor()
            );
            if !is_usable || has_donor(&self.context.cluster_view(), self.context.node()) {
                donor_seen_at = Instant::now();
            } else if donor_seen_at.elapsed() >= NO_DONOR_TIMEOUT {
                return;
            }
            tokio::time::sleep(DONOR_POLL_INTERVAL).await;
        }
    }

    /// Returns when a server that is only marked must replicate again, so that the log can be purged.
    async fn wait_until_log_needs_server(&self) -> JobError {
        let context = &self.context;
        let is_marked = matches!(
            context.phase(),
            MysqldLifecycleState::MustClone {
                defect: CloneRequiredReason::Marked,
                ..
            }
        );
        while !(is_marked && log_needs_another_server(&context.cluster_view())) {
            tokio::time::sleep(DONOR_POLL_INTERVAL).await;
        }
        mark_file::update_in_memory(context, |marks| marks.clone_fills_log = true).await;
        JobAbortReason::CloneFillsLog.into()
    }

    /// Copies the donor's data, verifies the copy, and makes it the data directory. Returns the
    /// accepted set against which the copy was verified.
    async fn replace_data(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        permit: GrantedClonePermit,
        progress: &CloneProgressCounter,
    ) -> Result<Arc<GtidSet>, JobError> {
        self.set_progress("stopping mysqld");
        state.kill().await?;
        ensure_stopped(&state.host).await?;
        wait_until_free(&state.host).await?;
        clean_up_clone_dirs(&state.host).await?;
        let isolated = TempCloneServerConfig::new(state);
        let (executed, added) = self
            .copy_from_donor(&state.host, &isolated, permit, progress)
            .await?;
        self.recipient.on_copied(progress.log_bytes_at_copy_end());
        self.set_progress("verifying the cloned data");
        let cloned = state.host.sibling(CloneTempDir::Cloned);
        let accepted = self.verify_clone(&cloned, &isolated, &added).await?;
        let executed = executed.difference(&added);
        self.set_progress("replacing the data directory with the clone");
        // The copy has never been a primary, so its marker names no epoch.
        cloned.write_marker(&DatadirMarker {
            executed: Some(executed),
            ..self.context.new_marker()
        })?;
        if !self.recipient.holds_permit(permit) {
            return Err(CloneError::PermitInvalid.into());
        }
        state.host.replace_datadir(&cloned).await?;
        Ok(accepted)
    }

    /// Starts mysqld on the copy and verifies it. It must start, have the node's accounts, contain
    /// only accepted transactions, and be able to catch up from the log. Removes the GTIDs that clients
    /// have `added` on the donor, and returns the accepted set.
    async fn verify_clone(
        &self,
        cloned: &H,
        isolated: &TempCloneServerConfig<N>,
        added: &GtidSet,
    ) -> Result<Arc<GtidSet>, JobError> {
        if !cloned.claim()? {
            return Err(CloneError::CopyLocked.into());
        }
        let members = self.context.members();
        let member_info = members.get(&self.context.node());
        if let Some(uuid) = member_info.and_then(|member| member.server_uuid) {
            cloned.write_server_uuid(uuid)?;
        }
        let server = isolated.start(cloned).await?;
        let password = &isolated.connector.control_password;
        let mut attempts = 1;
        let (mut executed, signal) = loop {
            let session = isolated.log_in(&server, CONTROL_USER, password).await?;
            match inspect_copy(cloned, session).await {
                Err(error) if attempts < INSPECTION_ATTEMPTS => {
                    let error = error_chain(&error);
                    tracing::info!(error, "failed to query the cloned server; retrying");
                    attempts += 1;
                    tokio::time::sleep(INSPECTION_RETRY_DELAY).await;
                }
                result => break result?,
            }
        };
        // This must not be retried: the copy has no GTIDs at all for a moment.
        if !added.is_empty() {
            executed = executed.difference(added);
            let mut session = isolated.log_in(&server, CONTROL_USER, password).await?;
            session.replace_gtids(&executed).await?;
        }
        // A GTID set may be validated only after applying a read index that was obtained after the
        // set was read (A23).
        self.wait_until_applied(None).await;
        let accepted = self.context.accepted();
        let errant = executed.difference(&accepted);
        if !errant.is_empty() {
            return Err(CloneError::Errant(errant).into());
        }
        let seek = self
            .context
            .consensus()
            .accepted_log()
            .seek(&executed)
            .await;
        seek.map_err(CloneError::CannotCatchUp)?;
        // A copy whose server had to be killed is still usable.
        server.stop(signal).await?;
        Ok(accepted)
    }
}

/// Prepares the copy for its use as a replica. Returns its `gtid_executed`, and the signal with which it may be stopped.
async fn inspect_copy<H: Host>(
    cloned: &H,
    mut session: AdminSession,
) -> Result<(GtidSet, Signal), JobError> {
    let removed = remove_orphaned_schema_dirs(cloned, &mut session).await;
    removed.map_err(CloneError::OrphanedSchemas)?;
    session.disable_copied_events().await?;
    let signal = match session.is_safe_replica().await? {
        true => Signal::Terminate,
        false => Signal::Kill,
    };
    Ok((session.gtid_executed().await?, signal))
}

/// Stops any mysqld that an earlier clone left running, and removes the clone's temporary
/// directories. Does not remove the data directory.
pub(super) async fn clean_up_clone_dirs<H: Host>(host: &H) -> Result<(), JobError> {
    host.finish_replacement()?;
    for kind in [CloneTempDir::Scratch, CloneTempDir::Cloned] {
        let sibling = host.sibling(kind);
        ensure_stopped(&sibling).await?;
        sibling.remove_datadir().await?;
    }
    Ok(host.remove_replaced().await?)
}
