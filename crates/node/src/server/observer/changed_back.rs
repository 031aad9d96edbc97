//! Somebody changed by hand what makes a server a replica or the primary: it is changed back.
//!
//! All of it happens between two jobs, which do the same themselves: one that comes now waits.

use quorate_mysqld::{ControlError, Host, ReplicationStatus, Session};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{Epoch, Rule};

use super::{Observer, Unseen, answer};
use crate::server::health::Mend;

const FORGOT: &str = "it forgot transactions that it had (RESET BINARY LOGS AND GTIDS)";

impl<N: Net, H: Host> Observer<N, H> {
    /// Has a replica replicate again.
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
                tracing::info!(why, "an error ended the applier: it is started again");
                return answer(session.retry_applier()).await.map(drop);
            }
            Mend::StartReceiver => {
                let why = &status.receive_error;
                tracing::warn!(why, "replication's receiver had ended: it is started again");
                return answer(session.start_receiver(feed)).await;
            }
            Mend::Remind if answer(session.replica_rests()).await? => FORGOT,
            // A long transaction only looks alike.
            Mend::Remind => return Ok(()),
            Mend::BeginAnew(why) => why,
        };
        tracing::warn!("{why}: replication is set up again");
        let stream = self.server.replica_mode.stream();
        answer(session.start_replication(feed, stream)).await
    }

    /// Ends the writes of a replica. Gives what is still wrong.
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
        // What a demotion leaves undone must show.
        if !Rule::ReplicasDoNotWait.holds() || !Rule::WritesEndBeforeTheEpoch.holds() {
            return Ok(Some("a demotion was not finished".to_owned()));
        }
        match session.make_safe_replica().await {
            Ok(()) => {
                tracing::warn!(
                    "somebody let mysqld, a replica, take writes or made it a semi-sync source: that is changed \
                     back"
                );
                Ok(None)
            }
            Err(ControlError::InFlight) => Ok(Some(
                "mysqld, a replica, takes writes, and an open transaction or LOCK TABLES keeps it from being \
                 made read-only: end that session"
                    .to_owned(),
            )),
            Err(error) => Err(error),
        }
    }

    /// Has a read-only primary take writes, unless its log has no room or names another writer. Gives what is still wrong.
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
        // As at a promotion: whatever is written waits for its ACK.
        session.verify_semi_sync_source().await?;
        session.set_writable().await?;
        tracing::warn!("somebody made mysqld, the primary, read-only: that is changed back");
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
