//! The clone job, which replaces this server's data with a copy of another server's (protocol 4.9).
//!
//! The node first obtains a permit from the Raft leader, so that only one member replaces its data
//! at a time. A scratch mysqld then runs MySQL's `CLONE` into a directory next to the data
//! directory. The copy is started and verified before it replaces the old data.

mod copy;
mod donor;
mod hidden;
mod permit;
mod progress;
mod recipient;

pub(super) use recipient::Recipient;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    Beside, Host, Marker, Signal, ensure_stopped, remove_lost_schemas, wait_until_free,
};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{GtidSet, chain};
use tokio::time::{Instant, timeout};

use self::hidden::Hidden;
use self::progress::Progress;
use super::{JobError, Jobs};
use crate::leader::clone_permits::Granted;
use crate::server::applier::has_donor;
use crate::server::health::never_accepted;
use crate::server::state::ServerState;
use crate::verify::late;

const SHUTDOWN_MAX: Duration = Duration::from_secs(60);
/// How long to wait for a donor before giving up. Longer than a normal failover, during which there
/// is briefly no donor.
const NO_DONOR_TIMEOUT: Duration = Duration::from_secs(3);
const DONOR_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Clones the server from a donor. The old data directory stays in place until the copy has
    /// been verified.
    pub(super) async fn clone_server(&self, state: &mut ServerState<N, H>) -> Result<(), JobError> {
        self.doing("requesting a clone permit");
        let permit = tokio::select! {
            biased;
            permit = self.recipient.obtain(|reason| self.doing(reason)) => permit,
            () = self.needed_without_donor() => {
                let why = "no donor is available to clone from, so this server keeps its data";
                return Err(JobError::Abandoned(why.to_owned()));
            }
        };
        let progress = Progress::default();
        let copied = tokio::select! {
            biased;
            copied = self.replace_data(state, permit, &progress) => copied,
            why = self.recipient.lost(permit, &progress) => Err(why),
        };
        // Whatever the result, stop any temporary mysqld that the clone started.
        clear_beside(&state.host).await?;
        match copied {
            Ok(accepted) => {
                self.recipient.on_cloned(permit, accepted);
                self.server.workarounds.clear();
                Ok(())
            }
            Err(error) => {
                let why = chain(&error);
                self.recipient.on_failure(permit.donor, &why);
                self.doing("");
                let why = format!("donor node {}: {why}", permit.donor);
                Err(JobError::Failed(why))
            }
        }
    }

    /// Returns when no donor is left and this server, which could still catch up from the log, must do without a clone.
    async fn needed_without_donor(&self) {
        let mut donor_seen_at = Instant::now();
        loop {
            let is_usable = matches!(
                self.context.phase(),
                Phase::MustClone { defect, .. } if defect.is_usable_without_donor()
            );
            if !is_usable || has_donor(&self.context.cluster_view(), self.context.node()) {
                donor_seen_at = Instant::now();
            } else if donor_seen_at.elapsed() >= NO_DONOR_TIMEOUT {
                return;
            }
            tokio::time::sleep(DONOR_POLL_INTERVAL).await;
        }
    }

    /// Copies the donor's data, verifies the copy, and makes it the data directory. Returns the
    /// accepted set against which the copy was verified.
    async fn replace_data(
        &self,
        state: &mut ServerState<N, H>,
        permit: Granted,
        progress: &Progress,
    ) -> Result<Arc<GtidSet>, JobError> {
        self.doing("stopping mysqld");
        state.kill().await?;
        ensure_stopped(&state.host).await?;
        wait_until_free(&state.host).await?;
        clear_beside(&state.host).await?;
        let hidden = Hidden::new(state);
        let donor = self.copy(&state.host, &hidden, permit, progress).await?;
        self.doing("verifying the cloned data");
        let cloned = state.host.beside(Beside::Cloned);
        let (accepted, named) = self.verify(&cloned, &hidden).await?;
        let [before, after] = donor;
        let executed = before.executed_by_copy(&after, &named);
        let executed = executed.map_err(JobError::Failed)?;
        self.doing("replacing the data directory with the clone");
        // The copy has never been a primary, so its marker names no epoch.
        cloned.write_marker(&Marker {
            executed: Some(executed),
            ..self.context.new_marker()
        })?;
        if !self.recipient.has(permit) {
            return Err(JobError::Failed("the clone permit is no longer valid".to_owned()));
        }
        state.host.replace_by(&cloned).await?;
        late::on_cloned(&self.context, permit.donor);
        Ok(accepted)
    }

    /// Starts mysqld on the copy and verifies it. It must start, have the node's accounts, contain
    /// only accepted transactions, and be able to catch up from the log. Returns the accepted set
    /// and the copy's `gtid_executed`.
    async fn verify(
        &self,
        cloned: &H,
        hidden: &Hidden<N>,
    ) -> Result<(Arc<GtidSet>, GtidSet), JobError> {
        let failed = |why: String| JobError::Failed(why);
        if !cloned.claim()? {
            return Err(failed("another process has locked the cloned data directory".to_owned()));
        }
        let members = self.context.members();
        let own = members.get(&self.context.node());
        if let Some(uuid) = own.and_then(|member| member.server_uuid) {
            cloned.write_server_uuid(uuid)?;
        }
        let process = hidden.start(cloned).await?;
        let mut session = hidden.logins.control(&hidden.net).await?;
        let removed = remove_lost_schemas(cloned, &mut session).await;
        removed.map_err(|error| failed(chain(&error)))?;
        let executed = session.gtid_executed().await?;
        // A GTID set may be validated only after applying a read index that was obtained after the
        // set was read (A23).
        self.settle(None).await;
        let accepted = self.context.accepted();
        let errant = executed.difference(&accepted);
        if !errant.is_empty() {
            return Err(failed(never_accepted(&errant)));
        }
        let seek = self.context.consensus.accepted_log().seek(&executed).await;
        seek.map_err(|error| failed(format!("the cloned data cannot catch up from the log: {}", chain(&error))))?;
        let signal = match session.is_safe_replica().await? {
            true => Signal::Terminate,
            false => Signal::Kill,
        };
        drop(session);
        cloned.signal(&process, signal)?;
        let exited = timeout(SHUTDOWN_MAX, cloned.exited(&process)).await;
        if exited.is_err() {
            cloned.signal(&process, Signal::Kill)?;
            cloned.exited(&process).await;
        }
        wait_until_free(cloned).await?;
        Ok((accepted, executed))
    }
}

/// Stops any mysqld that an earlier clone left running, and removes the clone's temporary
/// directories. Does not remove the data directory.
pub(super) async fn clear_beside<H: Host>(host: &H) -> Result<(), JobError> {
    host.finish_replacement()?;
    for which in [Beside::Scratch, Beside::Cloned] {
        let beside = host.beside(which);
        ensure_stopped(&beside).await?;
        beside.wipe().await?;
    }
    Ok(host.remove_replaced().await?)
}
