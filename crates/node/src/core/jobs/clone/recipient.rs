//! The state that a node keeps across clone attempts: its permit, and the donors that failed
//! recently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_role::MysqldLifecycleState;
use quorate_types::{GtidSet, NodeId, error_chain};
use tokio::time::{Instant, timeout};

use super::permit::ClonePermitClient;
use super::progress::CloneProgressCounter;
use crate::core::context::NodeContext;
use crate::core::jobs::{CloneError, JobError};
use crate::core::leader::clone_permits::{ClonePermitManager, GrantedClonePermit};

/// The interval between requests for a permit.
const REQUEST_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between progress reports to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a granted permit to appear in the local log. It arrives promptly unless the
/// leader has failed.
const PERMIT_APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a donor is avoided after a failed clone, if another donor is available.
const FAILED_DONOR_BACKOFF: Duration = Duration::from_secs(60);
/// MySQL's error text for a donor that has not yet noticed the end of an earlier clone.
///
/// The error code cannot be used. The recipient's mysqld reports every error of the donor as 3862
/// (`ER_CLONE_DONOR`), and puts the donor's own code, here `ER_CLONE_TOO_MANY_CONCURRENT_CLONES`,
/// only into the message (`Client::set_error` in MySQL's clone plugin).
const DONOR_IS_BUSY: &str = "Clone Donor Error: 3634";

/// This node as the recipient of clones: tracks its permit and the donors that failed recently.
pub(in crate::core::jobs) struct CloneRecipient {
    context: Arc<NodeContext>,
    client: ClonePermitClient,
    /// The time of the last failed clone from each donor.
    donor_failures: Mutex<BTreeMap<NodeId, Instant>>,
    /// The sequence number of the last permit that this process holds until its server has caught
    /// up. 0 if there was none.
    held_permit: AtomicU64,
    /// The value of [`Self::total_log_bytes`] at the end of the last copy, until that copy has caught up.
    copy_end: Arc<Mutex<Option<u64>>>,
}

impl CloneRecipient {
    pub(in crate::core::jobs) fn new(
        context: &Arc<NodeContext>,
        permits: Arc<ClonePermitManager>,
    ) -> Self {
        Self {
            context: context.clone(),
            client: ClonePermitClient {
                context: context.clone(),
                permits,
            },
            donor_failures: Mutex::default(),
            held_permit: AtomicU64::default(),
            copy_end: Arc::default(),
        }
    }

    /// Requests a permit until one is granted and has been applied on this node. Calls `on_waiting` with
    /// each new reason for the delay.
    pub(super) async fn acquire_permit(&self, on_waiting: impl Fn(&str)) -> GrantedClonePermit {
        let mut last_reason = String::new();
        loop {
            match self.client.request_permit(self.failed_donors()).await {
                Ok(permit) => {
                    let mut state = self.context.consensus().applied_state();
                    let applied = state.wait_for(|state| {
                        let current = state.permits.current();
                        current.is_some_and(|(sequence, _)| sequence == permit.sequence)
                    });
                    if matches!(timeout(PERMIT_APPLY_TIMEOUT, applied).await, Ok(Ok(_))) {
                        return permit;
                    }
                }
                Err(error) => {
                    let reason = error.to_string();
                    if reason != last_reason {
                        on_waiting(&reason);
                        last_reason = reason;
                    }
                }
            }
            tokio::time::sleep(REQUEST_RETRY_INTERVAL).await;
        }
    }

    fn failed_donors(&self) -> BTreeSet<NodeId> {
        let mut donor_failures = self.donor_failures.lock();
        donor_failures.retain(|_, at| at.elapsed() < FAILED_DONOR_BACKOFF);
        donor_failures.keys().copied().collect()
    }

    pub(super) fn holds_permit(&self, permit: GrantedClonePermit) -> bool {
        let current = self.context.applied_state().permits.current();
        current.is_some_and(|(sequence, _)| sequence == permit.sequence)
    }

    /// Reports progress to the leader periodically. Returns an error when the permit is no longer
    /// valid.
    pub(super) async fn report_until_revoked(
        &self,
        permit: GrantedClonePermit,
        progress: &CloneProgressCounter,
    ) -> JobError {
        loop {
            let report = self.client.report(permit.sequence, progress.tick(), false);
            let is_revoked = report.await == Some(false);
            if is_revoked || !self.holds_permit(permit) {
                return CloneError::PermitRevoked.into();
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// Returns the size of all entries that were ever written to this node's Raft log.
    pub(super) fn total_log_bytes(&self) -> u64 {
        self.context.consensus().size_history().0.total_bytes()
    }

    pub(super) fn on_copied(&self, total_log_bytes: u64) {
        *self.copy_end.lock() = Some(total_log_bytes);
    }

    /// Names the budget that a clone needs, if more was written after the last copy's end than the log could keep.
    pub(super) fn warn_if_budget_was_too_small(&self) {
        let Some(copy_end) = self.copy_end.lock().take() else {
            return;
        };
        let written = self.total_log_bytes().saturating_sub(copy_end);
        let Some(budget_bytes) = self.context.config.retention.budget_needed_for(written) else {
            return;
        };
        tracing::warn!(
            budget_bytes,
            "the Raft log's budget is too small for a clone; raise retention.budget_bytes on all nodes"
        );
        let warning = format!(
            "the last clone failed because {} MiB were written during its recovery, more than the Raft log \
             can keep: set retention.budget_bytes to at least {budget_bytes} on all nodes",
            written >> 20
        );
        self.context.recent.record(warning.clone());
        self.context
            .shared
            .clone_warning
            .send_replace(Some(warning));
    }

    pub(super) fn on_failure(&self, donor: NodeId, error: &JobError) {
        if !matches!(error, JobError::Clone(CloneError::CannotCatchUp(_))) {
            *self.copy_end.lock() = None;
            let warning = format!("the clone failed: {}", error_chain(error));
            self.context
                .shared
                .clone_warning
                .send_replace(Some(warning));
        }
        // A busy donor is usable again shortly, so it is not avoided.
        if !error_chain(error).contains(DONOR_IS_BUSY) {
            self.donor_failures.lock().insert(donor, Instant::now());
        }
    }

    pub(super) fn on_cloned(&self, permit: GrantedClonePermit, accepted: Arc<GtidSet>) {
        self.donor_failures.lock().clear();
        self.hold_until_caught_up(permit.sequence, accepted);
    }

    /// Resumes holding a permit that this node obtained before it restarted, once the cloned data
    /// is in place. Otherwise nothing would release the permit, and until it expired it would block
    /// log purges and the clones of other members.
    pub(in crate::core::jobs) fn resume_earlier_permit(&self) {
        let state = self.context.applied_state();
        let own = (self.context.node(), self.context.identity.incarnation);
        if let Some((sequence, permit)) = state.permits.current()
            && (permit.recipient, permit.incarnation) == own
        {
            self.hold_until_caught_up(sequence, state.accepted.clone());
        }
    }

    fn hold_until_caught_up(&self, sequence: u64, accepted: Arc<GtidSet>) {
        if self.held_permit.swap(sequence, Ordering::Relaxed) != sequence {
            let (client, context) = (self.client.clone(), self.context.clone());
            let copy_end = self.copy_end.clone();
            tokio::spawn(async move {
                client.hold_until_caught_up(sequence, accepted).await;
                // If the server already needs another clone, that one reports the cause.
                if !matches!(context.phase(), MysqldLifecycleState::MustClone { .. }) {
                    *copy_end.lock() = None;
                    context.shared.clone_warning.send_replace(None);
                }
            });
        }
    }
}
