//! Decides whether the repair of a former primary rolls back its last accepted transactions or commits them.
//!
//! A primary that is killed during a commit has the transaction prepared but not committed, although the log may have
//! accepted it. Rolling it back is harmless once another server has executed it, because that shows that an applier can
//! replay it. Until then this server holds the only copy that is known to be executable (protocol 4.6).

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_mysqld::{
    BinlogRepairReport, BinlogScanCheckpoint, DatadirMarker, DatadirStateFile, Host, begin_resume,
    continue_resume, find_resumable,
};
use quorate_net::Net;
use quorate_types::{GtidSet, Role, error_chain};
use tokio::time::Instant;

use crate::core::jobs::{JobError, JobRunner, MustCloneReason};
use crate::core::log::AcceptedGtidSnapshot;
use crate::core::server::applier::has_donor;

/// After a normal failover, another server reports within this time that it has executed all
/// accepted transactions. Waiting for that saves a binlog scan.
const FAILOVER_WAIT: Duration = Duration::from_millis(500);
/// How long running replicas get to execute the last accepted transaction.
const REPLICA_WAIT: Duration = Duration::from_secs(3);
/// How long other servers get to start.
const RESTART_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A single failure says little about the data: mysqld may have been killed while it started.
const RESUME_ATTEMPTS: u32 = 3;

/// Counts the consecutive starts of mysqld that failed during a resumed recovery.
#[derive(Debug, Default)]
pub(in crate::core::jobs) struct MysqldStartFailureCounter(AtomicU32);

impl MysqldStartFailureCounter {
    /// Records a failed start, and returns whether the attempts are used up.
    fn record(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) >= RESUME_ATTEMPTS - 1
    }

    pub(in crate::core::jobs) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Prepares the binlog of the stopped server for a crash recovery that commits its accepted transactions, if that
    /// is needed and safe. Returns `None` if the server should start with an empty binlog as usual.
    pub(super) async fn resume_if_needed(
        &self,
        host: &H,
        marker: &DatadirMarker,
        label: &str,
        index: &AcceptedGtidSnapshot,
        verified: &BinlogScanCheckpoint,
    ) -> Result<Option<BinlogRepairReport>, JobError> {
        if let Some(report) = continue_resume(host, index.clone(), verified.clone()).await? {
            return Ok(Some(report));
        }
        let (Some(_), Some(executed_at_start)) = (marker.last_epoch, &marker.executed) else {
            return Ok(None);
        };
        if self
            .executed_elsewhere(index.accepted(), FAILOVER_WAIT, Duration::ZERO)
            .await
        {
            return Ok(None);
        }
        let expected = index.accepted().difference(executed_at_start);
        let Some(resumable) =
            find_resumable(host, index.clone(), verified.clone(), expected).await?
        else {
            return Ok(None);
        };
        self.set_progress("waiting for another server to apply this server's last transaction");
        let gtid = resumable.last_accepted;
        if self
            .executed_elsewhere(&GtidSet::from_iter([gtid]), REPLICA_WAIT, RESTART_WAIT)
            .await
        {
            return Ok(None);
        }
        tracing::info!(
            %gtid,
            "no other server has applied the last accepted transaction; crash recovery will \
             commit it"
        );
        if let Err(error) = begin_resume(host, label.to_owned(), resumable).await {
            tracing::warn!(
                error = error_chain(&error),
                "failed to prepare crash recovery; replaying from the log instead"
            );
        }
        Ok(continue_resume(host, index.clone(), verified.clone()).await?)
    }

    /// A resumed recovery cannot be undone, so a server that keeps failing to start with it is cloned
    /// when there is a donor.
    pub(in crate::core::jobs) fn clone_if_resume_fails(
        &self,
        host: &H,
        error: JobError,
    ) -> JobError {
        let is_resuming = matches!(
            host.read_state_file(DatadirStateFile::ResumePoint),
            Ok(Some(_))
        );
        // These errors do not come from the server's data.
        let is_lookup = matches!(
            error,
            JobError::ReadAcceptedIndex(_)
                | JobError::ReadMissingTransactions(_)
                | JobError::GtidReuseCheck(_)
                | JobError::DatadirLocked
        );
        let is_exhausted = is_resuming && !is_lookup && self.resume_failures.record();
        if !is_exhausted || !has_donor(&self.context.cluster_view(), self.context.node()) {
            return error;
        }
        self.resume_failures.reset();
        MustCloneReason::CrashRecoveryFailed(Box::new(error)).into()
    }

    /// Waits until another server reports that it has executed `gtids`. The `timeout` restarts while another server is
    /// starting, for at most `restart_wait`.
    async fn executed_elsewhere(
        &self,
        gtids: &GtidSet,
        timeout: Duration,
        restart_wait: Duration,
    ) -> bool {
        let own = self.context.node();
        let members = self.context.members();
        if !members
            .iter()
            .any(|(id, member)| *id != own && !member.witness)
        {
            return false;
        }
        let started_at = Instant::now();
        let mut deadline = started_at + timeout;
        while Instant::now() < deadline {
            let view = self.context.cluster_view();
            for (_, node) in view.nodes.iter().filter(|(id, _)| **id != own) {
                let is_running = node.has_fit_server() || node.role == Role::Promoting;
                if is_running && node.executed.contains_set(gtids) {
                    return true;
                }
                if node.role == Role::Repairing && started_at.elapsed() < restart_wait {
                    deadline = Instant::now() + timeout;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_up_only_after_consecutive_failures() {
        let failures = MysqldStartFailureCounter::default();
        assert!(!failures.record());
        failures.reset();
        let exhausted = [(); 4].map(|()| failures.record());
        assert_eq!(exhausted, [false, false, true, true]);
    }
}
