//! The copy step of a clone: runs MySQL's `CLONE` on a scratch mysqld and reports its progress.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_mysqld::{CloneProgress, CloneTempDir, Host, Signal};
use quorate_net::{Endpoint, Net};
use quorate_proxy::{CloneTunnel, CloneTunnelError};
use quorate_types::{Epoch, GtidSet, NodeId, Secret};
use tokio::time::Instant;

use super::donor::DonorReplicationState;
use super::isolated_server::TempCloneServerConfig;
use super::progress::CloneProgressCounter;
use crate::core::jobs::{CloneError, JobError, JobRunner};
use crate::core::leader::clone_permits::{GrantedClonePermit, stall_timeout};
use crate::core::server::clone_progress::CloneProgressPoll;

const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A new copy fails if the donor's gate is unreachable and no data has arrived for this long.
const DONOR_UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Runs `CLONE` on a scratch mysqld, which connects to the donor through the donor's gate.
    /// Returns the donor's `gtid_executed` before the copy, and the GTIDs that clients had added to its `gtid_purged`.
    pub(super) async fn copy_from_donor(
        &self,
        host: &H,
        isolated: &TempCloneServerConfig<N>,
        permit: GrantedClonePermit,
        progress: &CloneProgressCounter,
    ) -> Result<(GtidSet, GtidSet), JobError> {
        self.set_progress("starting a temporary mysqld for the clone");
        let scratch = host.sibling(CloneTempDir::Scratch);
        scratch.create_datadir().await?;
        let server = isolated.start(&scratch).await?;
        // The root account of a new data directory has no password.
        let mut session = isolated.log_in(&server, "root", &Secret::default()).await?;
        let any_port = Endpoint::Tcp("127.0.0.1:0".to_owned());
        let listener = isolated.net.listen(&any_port).await;
        let listener = listener.map_err(CloneError::Listen)?;
        let port = listener.local.port().unwrap_or_default();
        let tunnel = CloneTunnel {
            net: isolated.net.clone(),
            tls: self.context.tls.clone(),
            cluster: self.context.cluster,
            recipient: self.context.node(),
            donor: permit.donor,
            gate: self.context.address_book.gate(permit.donor),
            received: progress.byte_counter(),
            failure: Arc::default(),
        };
        let failure = tunnel.failure.clone();
        self.set_progress(&format!("cloning from node {}", permit.donor));
        progress.set_waiting_for_donor(true);
        progress.extend_copy_end(self.recipient.total_log_bytes());
        let (password, target) = (
            &self.context.secrets.clone,
            host.sibling(CloneTempDir::Cloned),
        );
        let copy = async {
            let epoch = self.context.applied_state().epoch;
            let before = DonorReplicationState::query(&isolated.net, port, password).await?;
            let added = self.gtids_added_by_clients(permit.donor, epoch, &before.purged);
            let added = added.await;
            if let Some(collation) = &before.collation {
                session.set_global("collation_server", collation).await?;
            }
            session.clone_into(port, password, target.datadir()).await?;
            Ok((before.executed, added))
        };
        let copied = tokio::select! {
            biased;
            copied = copy => copied,
            reason = wait_for_donor_loss(progress, &failure) => Err(reason),
            never = self.publish_progress(isolated, permit.donor, progress) => match never {},
            () = tunnel.run(listener) => Err(CloneError::TunnelClosed.into()),
        };
        progress.set_waiting_for_donor(false);
        server.stop(Signal::Kill).await?;
        copied.map_err(|error| {
            // Prefer the tunnel's error, because mysqld only sees a closed connection.
            let reason = failure.lock().take();
            reason.map_or(error, |reason| CloneError::Tunnel(reason).into())
        })
    }

    /// Returns the GTIDs in `purged` that stand for no transaction. That is known only if `donor` has been the primary
    /// of `epoch` since before they were read: it began with accepted GTIDs only, and purges no binlog with others.
    async fn gtids_added_by_clients(
        &self,
        donor: NodeId,
        epoch: Option<Epoch>,
        purged: &GtidSet,
    ) -> GtidSet {
        if !self.context.accepted().contains_set(purged) {
            self.wait_until_applied(None).await;
        }
        let applied = self.context.applied_state();
        match applied.epoch == epoch && applied.primary == Some(donor) {
            true => purged.difference(&applied.accepted),
            false => GtidSet::new(),
        }
    }

    /// Publishes the progress of the copy in the status, and to the Raft leader.
    async fn publish_progress(
        &self,
        isolated: &TempCloneServerConfig<N>,
        donor: NodeId,
        progress: &CloneProgressCounter,
    ) -> Infallible {
        let mut poll = CloneProgressPoll::default();
        loop {
            tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
            let connect = isolated.connector.root_session(&isolated.net);
            let Some(stage) = poll.read(connect).await else {
                continue;
            };
            progress.set_waiting_for_donor(!stage.is_syncing_locally());
            if stage.includes_new_transactions() {
                progress.extend_copy_end(self.recipient.total_log_bytes());
            }
            let job_progress = &self.context.shared.job_progress;
            job_progress.send_replace(format_progress(donor, &stage));
        }
    }
}

/// Returns an error once the donor's gate is unreachable, and no data has arrived for too long.
async fn wait_for_donor_loss(
    progress: &CloneProgressCounter,
    failure: &Mutex<Option<CloneTunnelError>>,
) -> JobError {
    let started_at = Instant::now();
    let (mut received, mut received_at) = (0, started_at);
    loop {
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        if progress.received_bytes() != received {
            (received, received_at) = (progress.received_bytes(), Instant::now());
        }
        let limit = stall_timeout(DONOR_UNREACHABLE_TIMEOUT, received_at - started_at);
        if let Some(reason) = failure.lock().clone()
            && received_at.elapsed() >= limit
        {
            return CloneError::Tunnel(reason).into();
        }
    }
}

fn format_progress(donor: NodeId, progress: &CloneProgress) -> String {
    let mib = |bytes: u64| bytes >> 20;
    let CloneProgress {
        stage,
        copied_bytes,
        estimated_bytes,
    } = progress;
    let stage = stage.to_lowercase();
    format!(
        "cloning from node {donor}: {} of {} MiB {stage}",
        mib(*copied_bytes),
        mib(*estimated_bytes),
    )
    .trim_end()
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_clone_progress() {
        let clone_progress = CloneProgress {
            stage: "FILE COPY".to_owned(),
            copied_bytes: 45 << 20,
            estimated_bytes: 120 << 20,
        };
        assert_eq!(
            format_progress(NodeId(2), &clone_progress),
            "cloning from node 2: 45 of 120 MiB file copy"
        );
    }
}
