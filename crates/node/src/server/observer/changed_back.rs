//! Restarts stopped replication, and reverts manual changes to the settings that make mysqld a
//! replica or the primary.
//!
//! These fixes run only between jobs, because jobs change the same settings. A job that starts
//! meanwhile waits.

use quorate_mysqld::{ControlError, Host, ReplicationStatus, Session};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{Epoch, Rule};

use super::{Observer, Unseen, answer};
use crate::server::health::Mend;

const FORGOT: &str = "the server lost GTIDs that it had executed (RESET BINARY LOGS AND GTIDS)";

impl<N: Net, H: Host> Observer<N, H> {
    /// Applies `mend` to get the replica replicating again. Does nothing while a job runs.
    pub(super) async fn mend(
        &mut self,
        session: &mut Session,
        mend: &Mend,
        status: &ReplicationStatus,
    ) -> Result<(), Unseen> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(());
        };
        if !self.is_replica() {
            return Ok(());
        }
        self.judge.on_mended();
        let feed = &self.server.feed;
        let why = match mend {
            Mend::RetryApplier => {
                if answer(self.server.retry_with_workaround(session, status)).await? {
                    return Ok(());
                }
                self.judge.on_applier_retried(&status.executed);
                let why = &status.apply_error;
                tracing::info!(why = why, "the replication applier stopped with an error; restarting it");
                return answer(session.retry_applier()).await.map(drop);
            }
            Mend::StartReceiver => {
                let why = &status.receive_error;
                tracing::warn!(why = why, "the replication receiver stopped; restarting it");
                return answer(session.start_receiver(feed)).await;
            }
            Mend::Remind if answer(session.replica_rests()).await? => FORGOT,
            // The replica is still busy with a long transaction, which looks the same.
            Mend::Remind => return Ok(()),
            Mend::BeginAnew(why) => why,
        };
        tracing::warn!(reason = %why, "setting up replication again");
        let stream = self.server.replica_mode.stream();
        answer(session.start_replication(feed, stream)).await
    }

    /// Makes a replica read-only again, and turns its semi-sync source off. Returns the remaining
    /// problem, if any.
    pub(super) async fn end_writes(
        &self,
        session: &mut Session,
    ) -> Result<Option<String>, ControlError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(None);
        };
        if !self.is_replica() {
            return Ok(None);
        }
        // When the simulation disables a step of the demotion, do not hide the effect.
        if !Rule::ReplicasDoNotWait.holds() || !Rule::WritesEndBeforeTheEpoch.holds() {
            return Ok(Some("the demotion is incomplete".to_owned()));
        }
        match session.make_safe_replica().await {
            Ok(()) => {
                tracing::warn!(
                    "this replica was made writable or a semi-sync source manually; reverted the change"
                );
                Ok(None)
            }
            Err(ControlError::InFlight) => Ok(Some(
                "this replica is writable, and an open transaction or LOCK TABLES prevents making \
                 it read-only; kill that session"
                    .to_owned(),
            )),
            Err(error) => Err(error),
        }
    }

    /// Makes a read-only primary writable again, unless the Raft log is near its disk budget or
    /// clients may not write. Returns the remaining problem, if any.
    pub(super) async fn resume_writes(
        &self,
        session: &mut Session,
    ) -> Result<Option<String>, ControlError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(None);
        };
        let Some(epoch) = self.serving_epoch() else {
            return Ok(None);
        };
        let is_wanted =
            *self.server.writes_stopped.borrow() == Some(epoch) || self.server.is_closed_in(epoch);
        if is_wanted || !session.is_read_only().await? {
            return Ok(None);
        }
        // Verify that every commit will wait for its ACK, as a promotion does.
        session.verify_semi_sync_source().await?;
        session.set_writable().await?;
        tracing::warn!("the primary was made read-only manually; reverted the change");
        Ok(None)
    }

    fn serving_epoch(&self) -> Option<Epoch> {
        let now = self.context.clock.boot_time();
        let holds = self.context.roles.lease_holds(now);
        match self.context.phase() {
            Phase::Primary { epoch } => holds.then_some(epoch),
            _ => None,
        }
    }
}
