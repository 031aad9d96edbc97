//! Makes the GTIDs of a restarted or adopted server agree with the Raft log (protocol 4.6, 4.7).
//!
//! A repair calls `prepare_binlog` before mysqld starts, and `recover_gtids` before it replicates.
//! The second gathers facts and executes the result of the pure function in `plan`. The submodules
//! `reused_gtids` and `share_inert` finish the recovery, at the latest during a promotion.

mod lost_gtids;
mod plan;
pub(super) mod resume;
pub(crate) mod reused_gtids;
mod share_inert;

use std::time::Duration;

use quorate_binlog::commits_in_binlog_order;
use quorate_mysqld::{
    BinlogRepairOutcome, BinlogRepairReport, BinlogScanCheckpoint, DatadirMarker, DatadirStateFile,
    Host, finish_resume, forget_lost_inert, load_scan_summary, reset_binlog,
};
use quorate_net::Net;
use quorate_types::{AcceptedTransaction, Epoch, GtidSet, LogReadError, Rule, Uuid};

use self::plan::{GtidFacts, GtidGap, GtidGapStatus, GtidRecoveryPlan};
use super::{JobError, JobRunner, MustCloneReason};
use crate::core::log::AcceptedGtidSnapshot;
use crate::core::server::applier::has_donor;
use crate::core::server::state::MysqldProcessAndSessions;

/// The delay before requesting a read index again after a failure.
const READ_INDEX_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Waits until it is known which transactions in the binlog are accepted, then prepares the
    /// server to start without that binlog, or with a resumed recovery.
    pub(super) async fn prepare_binlog(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<BinlogRepairReport, JobError> {
        let marker = self.read_own_marker(state)?;
        self.set_progress("waiting for the Raft log to determine the accepted transactions");
        self.wait_until_applied(marker.last_epoch).await;
        self.set_progress("reading the binlog");
        let applied = self.context.applied_state().index();
        let label = format!("{applied}-{}", self.context.identity.start_counter);
        if state
            .host
            .read_state_file(DatadirStateFile::LostGtids)?
            .is_some()
        {
            if !state.is_forced {
                return Err(MustCloneReason::LostGtids.into());
            }
            // The binlog begins with the reset, and its transactions may have reused accepted GTIDs.
            let index = AcceptedGtidSnapshot::discarding_all(applied);
            return replace_binlog(&state.host, label, index, BinlogScanCheckpoint::default())
                .await;
        }
        reused_gtids::check_new_binlog(&self.context, &state.host).await?;
        if !marker.missing_own_gtids.is_empty() {
            reused_gtids::check(&self.context, &state.host).await?;
        }
        let verified = load_scan_summary(&state.host, self.context.accepted()).await?;
        if let Some(file) = verified.last_file() {
            tracing::info!(
                %file,
                "skipping the binlog files that were already verified, up to this file"
            );
        }
        let index = AcceptedGtidSnapshot::excluding(&verified, &self.context.raft).await;
        let mut index = index.map_err(JobError::ReadAcceptedIndex)?;
        index.allows_irreversible = state.is_forced;
        let resumed = self.resume_if_needed(&state.host, &marker, &label, &index, &verified);
        if let Some(report) = resumed.await? {
            return Ok(report);
        }
        replace_binlog(&state.host, label, index, verified).await
    }

    /// Validates `executed`, the `gtid_executed` of the running server, adds the unrecorded
    /// transactions to it, and stores the result in the marker. Returns the new set. From this point
    /// on the server commits in log order. `started` is false if mysqld was adopted.
    pub(super) async fn recover_gtids(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        server_uuid: Uuid,
        executed: GtidSet,
        started: bool,
    ) -> Result<GtidSet, JobError> {
        self.wait_until_applied(None).await;
        let (accepted, local) = (self.context.accepted(), &self.server.local_transactions);
        let unaccepted = executed.difference(&accepted);
        let mut facts = GtidFacts {
            server_uuid,
            started,
            accepted,
            inert: local.classify(&state.host, &unaccepted).await?,
            logged: local.logged(),
            logged_writes: local.logged_writes(),
            executed_at_first: executed.clone(),
            executed,
            ..GtidFacts::default()
        };
        // An errant server is left untouched, and no later error may hide that it is errant.
        facts.check_errant()?;
        lost_gtids::check(&self.context, &state.host, &facts.executed).await?;
        local.retain(&facts.executed);
        forget_lost_inert(&state.host, facts.executed.clone()).await?;
        let mut marker = self.read_own_marker(state)?;
        facts.marker_executed = marker.executed.clone();
        facts.marker_missing_own = marker.missing_own_gtids.clone();
        let mut plan = self.complete_and_plan(&mut facts).await?;
        if !plan.unrecorded.is_empty() {
            let session = state.session().await?;
            // An adopted mysqld may be in the middle of applying several transactions.
            let stop = async { Ok(session.stop_replication_and_reset().await?) };
            self.unless_applier_stalls(stop).await?;
            facts.executed = session.gtid_executed().await?;
            plan = self.complete_and_plan(&mut facts).await?;
            if !plan.unrecorded.is_empty() {
                tracing::info!(
                    gtids = %plan.unrecorded,
                    "adding executed transactions that are missing from gtid_executed"
                );
                session.mark_as_executed(&plan.unrecorded).await?;
                facts.executed.union(&plan.unrecorded);
            }
        }
        reused_gtids::check_new_binlog(&self.context, &state.host).await?;
        marker.missing_own_gtids = plan.missing_own;
        if !marker.missing_own_gtids.is_empty() {
            // Write this before syncing the engine, which could persist a local statement that
            // reused one of these GTIDs.
            state.host.write_marker(&marker)?;
        }
        // Sync the engine first, so that a power loss cannot lose transactions that the marker
        // lists as executed.
        let synced = state.session().await?.sync_engine().await?;
        let host = &state.host;
        host.write_state_file(DatadirStateFile::SyncedGtids, Some(&synced.to_string()))?;
        marker.executed = Some(synced);
        state.host.write_marker(&marker)?;
        finish_resume(&state.host)?;
        if host.read_state_file(DatadirStateFile::NewBinlog)?.is_some() {
            host.write_state_file(DatadirStateFile::NewBinlog, None)?;
        }
        Ok(facts.executed)
    }

    /// Reads the facts that depend on `facts.executed` or must be newer than it, and returns the plan.
    async fn complete_and_plan(&self, facts: &mut GtidFacts) -> Result<GtidRecoveryPlan, JobError> {
        let log = self.context.consensus().accepted_log();
        let known = facts.marker_executed.clone().unwrap_or_default();
        let found = log.find_unrecorded(&facts.executed, &known, proves_order);
        let (mut unread, entries) = found.await.map_err(log_read_error)?;
        facts.gaps.clear();
        'entries: for entry in entries {
            let transactions = log.read_entry(entry).await.map_err(log_read_error)?;
            for transaction in transactions {
                if !unread.contains(transaction.gtid()) {
                    continue;
                }
                let gap = GtidGap::new(&transaction);
                unread = unread.difference(&GtidSet::from_iter([gap.gtid]));
                facts.gaps.push(gap);
                // This gap alone causes a clone, and the others could fill the entire log.
                if facts.gap_status(gap) == GtidGapStatus::Unknown {
                    break 'entries;
                }
            }
        }
        facts.purged_gaps = unread;
        facts.reused = reused_gtids::find(&self.context, &self.server.host).await?;
        facts.accepted = self.context.accepted();
        facts.has_donor = has_donor(&self.context.cluster_view(), self.context.node());
        Ok(plan::plan(facts)?)
    }

    /// Reads the marker file, and verifies that the data directory belongs to this node, cluster
    /// and Raft directory.
    pub(super) fn read_own_marker(
        &self,
        state: &MysqldProcessAndSessions<N, H>,
    ) -> Result<DatadirMarker, JobError> {
        let marker = state.host.read_marker()?.ok_or(JobError::UnmarkedDatadir)?;
        if marker.cluster == self.context.cluster && marker.node != self.context.node() {
            return Err(MustCloneReason::CopiedDatadir(marker.node).into());
        }
        if marker.cluster != self.context.cluster {
            return Err(JobError::ForeignDatadir {
                owner_node: marker.node,
                owner_cluster: marker.cluster,
                node: self.context.node(),
                cluster: self.context.cluster,
            });
        }
        // If the two directories belong together, this start was counted in both before Raft began.
        if marker.incarnation != self.context.identity.incarnation
            || marker.start_counter != self.context.identity.start_counter
        {
            return Err(MustCloneReason::RaftDirMismatch.into());
        }
        Ok(marker)
    }

    /// Waits until this node has applied a fresh read index and the end of `last_epoch`. Until
    /// then, transactions of that epoch may still be accepted (protocol 4.6).
    pub(super) async fn wait_until_applied(&self, last_epoch: Option<Epoch>) {
        while let Err(error) = self.context.consensus().barrier().await {
            tracing::debug!(
                error = &error as &dyn std::error::Error,
                "no read index yet"
            );
            tokio::time::sleep(READ_INDEX_RETRY_INTERVAL).await;
        }
        let mut applied = self.context.consensus().applied_state();
        let ended = |set_primary| last_epoch.is_none_or(|epoch| set_primary > Some(epoch.0));
        // The first entry of every new leader ends all earlier epochs.
        let _ = applied
            .wait_for(|applied| ended(applied.last_set_primary))
            .await;
    }
}

async fn replace_binlog<H: Host>(
    host: &H,
    label: String,
    index: AcceptedGtidSnapshot,
    verified: BinlogScanCheckpoint,
) -> Result<BinlogRepairReport, JobError> {
    match reset_binlog(host, label, index, verified).await? {
        BinlogRepairOutcome::MustClone(reason) => {
            Err(MustCloneReason::Binlog(Box::new(reason)).into())
        }
        BinlogRepairOutcome::MayStart(report) => {
            host.write_state_file(DatadirStateFile::NewBinlog, Some(""))?;
            Ok(report)
        }
    }
}

/// Returns whether having `transaction` proves that a server executed all earlier ones. Every
/// transaction that could change the effect of an earlier statement does prove it, so returning
/// false for others is harmless.
fn proves_order(transaction: &AcceptedTransaction) -> bool {
    match transaction {
        _ if !Rule::OnlyTurnsProve.holds() => true,
        AcceptedTransaction::Complete(complete) => commits_in_binlog_order(&complete.events),
        AcceptedTransaction::Fragmented(_) => false,
    }
}

/// Converts an error from reading the log entries that the server is missing into a job error.
pub(super) fn log_read_error(error: LogReadError) -> JobError {
    match error {
        LogReadError::Purged { .. } => MustCloneReason::Purged(error).into(),
        LogReadError::Disk(_) => JobError::ReadMissingTransactions(error),
    }
}
